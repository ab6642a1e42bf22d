//! `FT.ADD`, the deprecated command behind redis-py's `add_document`. It writes an ordinary hash,
//! so indexes, replicas and keyspace events need no special handling.
//!
//! Per-document scores, languages and payloads are rejected. Redis implements them by changing the
//! index definition as a side effect, which a cluster could not commit atomically with the key.

use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, truncate_for_error};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::hash::Hash;
use aryavarth_types::score;
use aryavarth_types::types::ValueType;

use super::check_index_exists;
use crate::run::ServerContext;

/// The options that are rejected, each with what to use instead.
const UNSUPPORTED: [(&str, &str); 3] =
    [("LANGUAGE", "LANGUAGE_FIELD"), ("PAYLOAD", "PAYLOAD_FIELD"), ("IF", "a script")];

#[derive(Default)]
struct AddOptions {
    may_exist: bool,
    must_exist: bool,
    keeps_other_fields: bool,
}

/// `FT.ADD index key score [REPLACE] [PARTIAL] [NOCREATE] FIELDS [field value …]`
pub(super) fn add(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_score(&args[3])?;
    let (options, fields) = parse_options(args.starting_at(4))?;
    check_index_exists(cx, &args[1])?;
    cx.data_context().run_catching_panics(|cx| write_hash(cx, &args[2], fields, &options))?;
    reply.ok();
    Ok(())
}

fn check_score(text: &[u8]) -> CommandResult {
    match score::parse(text) {
        Some(1.0) => Ok(()),
        Some(0.0..1.0) => Err(unsupported("a score other than 1", "SCORE_FIELD")),
        Some(_) => Err(CommandError::text("Score must be between 0 and 1")),
        None => Err(CommandError::text("Could not parse document score")),
    }
}

/// Returns the options, and the alternating names and values that follow `FIELDS`.
fn parse_options(args: Args<'_>) -> Result<(AddOptions, Args<'_>), CommandError> {
    let mut options = AddOptions::default();
    for (at, word) in args.iter().enumerate() {
        let is = |keyword: &str| args.matches_keyword(at, keyword);
        if is("FIELDS") {
            let fields = args.starting_at(at + 1);
            if !fields.len().is_multiple_of(2) {
                return Err(CommandError::text("Fields must be specified in FIELD VALUE pairs"));
            }
            return Ok((options, fields));
        } else if is("REPLACE") {
            options.may_exist = true;
        } else if is("NOCREATE") {
            options.must_exist = true;
        } else if is("PARTIAL") {
            options.keeps_other_fields = true;
        } else if let Some((option, alternative)) = UNSUPPORTED.into_iter().find(|it| is(it.0)) {
            return Err(unsupported(option, alternative));
        } else {
            let word = truncate_for_error(word);
            return Err(CommandError::new(format!("Unknown keyword `{word}` provided")));
        }
    }
    Err(CommandError::text("No field list found"))
}

fn unsupported(option: &str, alternative: &str) -> CommandError {
    CommandError::new(format!("ERR FT.ADD does not support {option}: use {alternative} instead"))
}

fn write_hash(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    fields: Args<'_>,
    options: &AddOptions,
) -> CommandResult {
    match cx.key(key).value_type()? {
        Some(ValueType::Hash) if !options.may_exist => {
            return Err(CommandError::text("Document already exists"));
        }
        None if options.must_exist => return Err(CommandError::text("Document does not exist")),
        Some(ValueType::Hash) | None => {}
        Some(_) => return Err(CommandError::text("Invalid Redis key")),
    }
    if options.keeps_other_fields {
        return if fields.is_empty() { Ok(()) } else { cx.hash(key).set(fields).map(drop) };
    }
    let mut hash = Hash::default();
    for (name, value) in fields.pairs() {
        hash.set(name, value, None);
    }
    cx.hash(key).replace(&hash, "hset")
}
