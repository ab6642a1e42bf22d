//! Commands for suggestion dictionaries, which complete the text that a user has started to type. A
//! dictionary is an ordinary key, and is independent of search indexes.

use aryavarth_acl::spec::{CommandProperties, arg};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, truncate_for_error};
use aryavarth_keyspace::handles::sorted_set::SuggestionUpdate;
use aryavarth_resp::{Args, Reply};
use aryavarth_types::score;
use aryavarth_types::suggestions::PrefixQuery;

use crate::definition::{Command, Handler};

const DEFAULT_LIMIT: usize = 5;
const MAX_PREFIX_BYTES: usize = 199;
const LOGARITHMIC: &str = "O(log N) with N stored elements";

pub(crate) const COMMANDS: &[Command] = &[
    command("ft.sugadd", sugadd)
        .arity(-4)
        .flags("write denyoom")
        .key(1, "RW update")
        .docs("Writes a weighted suggestion into a dictionary", "1.0.0", LOGARITHMIC)
        .arguments(&[
            arg::KEY,
            arg::string("string"),
            arg::double("score"),
            arg::token("incr", "INCR").optional(),
            arg::string("payload").token("PAYLOAD").optional(),
        ]),
    command("ft.sugget", sugget)
        .arity(-3)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Reads the best suggestions that start with a prefix",
            "1.0.0",
            "O(log N + M) with N stored elements, of which M match",
        )
        .arguments(&[
            arg::KEY,
            arg::string("prefix"),
            arg::token("fuzzy", "FUZZY").optional(),
            arg::token("withscores", "WITHSCORES").optional(),
            arg::token("withpayloads", "WITHPAYLOADS").optional(),
            arg::integer("max").token("MAX").optional(),
        ]),
    command("ft.sugdel", sugdel)
        .only_removes()
        .arity(3)
        .flags("write")
        .key(1, "RW delete")
        .docs("Takes a suggestion out of a dictionary", "1.0.0", LOGARITHMIC)
        .arguments(&[arg::KEY, arg::string("string")]),
    command("ft.suglen", suglen)
        .arity(2)
        .flags("readonly")
        .key(1, "RO")
        .docs("Counts the suggestions in a dictionary", "1.0.0", LOGARITHMIC)
        .arguments(&[arg::KEY]),
];

const fn command(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).property(CommandProperties::USES_NO_SEARCH_INDEX)
}

/// `FT.SUGADD key string score [INCR] [PAYLOAD payload]`
fn sugadd(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 7 {
        return Err(CommandError::WrongArguments("ft.sugadd"));
    }
    let mut is_increment = false;
    let mut payload: &[u8] = &[];
    let mut options = args.starting_at(4).iter();
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"INCR") {
            is_increment = true;
        } else if option.eq_ignore_ascii_case(b"PAYLOAD") {
            payload = options.next().ok_or_else(|| missing_argument("Invalid payload"))?;
        } else {
            let option = truncate_for_error(option);
            return Err(CommandError::new(format!("Unknown argument `{option}`")));
        }
    }
    let mut set = cx.sorted_set(&args[1]);
    let Some(weight) = score::parse(&args[3]) else {
        // A key of the wrong type takes precedence over an invalid score.
        set.count_suggestions()?;
        return Err(CommandError::text("ERR invalid score"));
    };
    let update = SuggestionUpdate { text: &args[2], weight: weight as f32, is_increment, payload };
    reply.unsigned_integer(set.add_suggestion(&update)?);
    Ok(())
}

/// `FT.SUGGET key prefix [FUZZY] [WITHSCORES] [WITHPAYLOADS] [MAX max]`
fn sugget(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 10 {
        return Err(CommandError::WrongArguments("ft.sugget"));
    }
    if args[2].len() > MAX_PREFIX_BYTES {
        return Err(CommandError::text("Invalid query length"));
    }
    let LookupOptions { is_fuzzy, with_scores, with_payloads, limit } =
        parse_lookup_options(args.starting_at(3))?;
    let mut set = cx.sorted_set(&args[1]);
    let Some(query) = PrefixQuery::new(&args[2], is_fuzzy) else {
        // A key of the wrong type takes precedence over an invalid prefix.
        set.count_suggestions()?;
        return Err(CommandError::text("Invalid query"));
    };
    let Some(completions) = set.complete(&query, limit, with_payloads)? else {
        reply.null();
        return Ok(());
    };
    let width = 1 + usize::from(with_scores) + usize::from(with_payloads);
    reply.array_header(width * completions.len());
    for completion in completions {
        reply.bulk(&completion.text);
        if with_scores {
            reply.double(f64::from(completion.score));
        }
        if with_payloads {
            reply.bulk_or_null(completion.payload.as_deref());
        }
    }
    Ok(())
}

/// `FT.SUGDEL key string`
fn sugdel(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(i64::from(cx.sorted_set(&args[1]).remove_suggestion(&args[2])?));
    Ok(())
}

/// `FT.SUGLEN key`
fn suglen(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.sorted_set(&args[1]).count_suggestions()?);
    Ok(())
}

#[derive(Default)]
struct LookupOptions {
    is_fuzzy: bool,
    with_scores: bool,
    with_payloads: bool,
    limit: usize,
}

fn parse_lookup_options(args: Args<'_>) -> Result<LookupOptions, CommandError> {
    let mut options = LookupOptions { limit: DEFAULT_LIMIT, ..LookupOptions::default() };
    let mut words = args.iter();
    while let Some(word) = words.next() {
        if word.eq_ignore_ascii_case(b"FUZZY") {
            options.is_fuzzy = true;
        } else if word.eq_ignore_ascii_case(b"WITHSCORES") {
            options.with_scores = true;
        } else if word.eq_ignore_ascii_case(b"WITHPAYLOADS") {
            options.with_payloads = true;
        } else if word.eq_ignore_ascii_case(b"MAX") {
            options.limit = parse_limit(words.next().ok_or_else(|| missing_argument("MAX"))?)?;
        } else {
            let word = truncate_for_error(word);
            return Err(CommandError::new(format!("Unrecognized argument: {word}")));
        }
    }
    Ok(options)
}

/// Parses the argument of `MAX`. As in Redis, a fraction is rounded down.
fn parse_limit(word: &[u8]) -> Result<usize, CommandError> {
    match score::parse(word) {
        Some(limit) if (1.0..=f64::from(u32::MAX)).contains(&limit) => Ok(limit as usize),
        Some(_) => Err(CommandError::text("MAX: Value is outside acceptable bounds")),
        None => Err(CommandError::text("MAX: Could not convert argument to expected type")),
    }
}

fn missing_argument(subject: &str) -> CommandError {
    CommandError::new(format!("{subject}: Expected an argument, but none provided"))
}
