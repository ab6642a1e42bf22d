//! Conditional deletion based on a string's value or digest (`DELEX`, `DELIFEQ`), and `DIGEST`,
//! which computes that digest.

use aryavarth_acl::spec::arg;
use aryavarth_acl::spec::flags::KeyFlags;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Arguments, Reply};
use aryavarth_types::digest::Digest;
use aryavarth_types::types::ValueType;

use super::options::ValueComparison;
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("delex", delex)
        .only_removes()
        .arity(-2)
        .flags("write fast")
        .key(1, "RW access delete variable_flags")
        .dynamic_key_flags(delex_flags)
        .docs(
            "Deletes a key, optionally only if its string or digest passes a comparison",
            "8.4.0",
            "O(1); a comparison reads the whole string",
        )
        .arguments(&[
            arg::KEY,
            arg::one_of(
                "condition",
                &[
                    arg::string("ifeq-value").token("IFEQ"),
                    arg::string("ifne-value").token("IFNE"),
                    arg::string("ifdeq-digest").token("IFDEQ"),
                    arg::string("ifdne-digest").token("IFDNE"),
                ],
            )
            .optional(),
        ]),
    Command::new("delifeq", delifeq)
        .only_removes()
        .arity(3)
        .flags("write fast")
        .key(1, "RW access delete")
        .docs(
            "Deletes a key if it has this string; the name that Valkey has for DELEX IFEQ",
            "9.0.0",
            "O(N) for a string of N bytes",
        )
        .arguments(&[arg::KEY, arg::string("value")]),
    Command::new("digest", digest)
        .arity(2)
        .flags("readonly fast")
        .key(1, "RO access")
        .docs(
            "Computes the XXH3 digest of a string, for conditional writes",
            "8.4.0",
            "O(N) for a string of N bytes",
        )
        .arguments(&[arg::KEY]),
];

/// `DELEX key [IFEQ … | IFNE … | IFDEQ … | IFDNE …]`
fn delex(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let key = &args[1];
    let found = match (args.get(2), args.get(3), args.get(4)) {
        (None, ..) => cx.exists(key)?.then_some(Ok(true)),
        (Some(name), Some(with), None) => {
            if cx.key(key).has_wrong_type(ValueType::String)? {
                return Err(CommandError::text(
                    "ERR Key should be of string type if conditions are specified",
                ));
            }
            let comparison = ValueComparison::parse(name, with);
            let unknown =
                CommandError::text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
            cx.string(key)
                .read(|value, _| comparison.ok_or(unknown.clone())?.is_satisfied_by(value))?
        }
        _ => return Err(CommandError::WrongArguments("delex")),
    };
    let removed = found.unwrap_or(Ok(false))?;
    if removed {
        cx.remove(key);
    }
    reply.integer(i64::from(removed));
    Ok(())
}

/// Returns the key flags for `DELEX`. The conditional form requires read permission because its
/// result reveals something about the value.
fn delex_flags(args: &dyn Arguments) -> KeyFlags {
    match args.count() > 2 {
        true => const { KeyFlags::parse("RW access delete") },
        false => const { KeyFlags::parse("RM delete") },
    }
}

/// `DELIFEQ key value`
fn delifeq(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let is_equal = cx.string(&args[1]).read(|value, _| *value == args[2])? == Some(true);
    if is_equal {
        cx.remove(&args[1]);
    }
    reply.integer(i64::from(is_equal));
    Ok(())
}

/// `DIGEST key`
fn digest(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.work_budget().declare_full_value_read(&args[1])?;
    match cx.string(&args[1]).read(|value, _| Digest::from_value(value))? {
        Some(digest) => reply.bulk(&digest.to_hex()),
        None => reply.null(),
    }
    Ok(())
}
