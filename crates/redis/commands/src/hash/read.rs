//! Commands that read hashes, such as `HGET`, `HGETALL`, `HRANDFIELD` and `HSCAN`.
use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::Sample;
use aryavarth_keyspace::handles::draws::OUT_OF_RANGE;
use aryavarth_resp::{Args, Protocol, Reply};

use crate::definition::{Command, Handler};
use crate::element_scan::{ElementScan, ScanCollectionType, reply_with_page};
use crate::random_elements::SampleCount;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("hget", hget)
        .arity(3)
        .flags("readonly fast")
        .key(1, "RO access")
        .element_argument(2)
        .docs("Reads one field of a hash", "2.0.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY, arg::string("field")]),
    Command::new("hmget", hmget)
        .arity(-3)
        .flags("readonly fast")
        .key(1, "RO access")
        .docs(
            "Reads the named fields of a hash",
            "2.0.0",
            "O(log N) per field, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("field").multiple()]),
    Command::new("hexists", hexists)
        .arity(3)
        .flags("readonly fast")
        .key(1, "RO")
        .element_argument(2)
        .docs("Checks that a hash has a field", "2.0.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY, arg::string("field")]),
    Command::new("hstrlen", hstrlen)
        .arity(3)
        .flags("readonly fast")
        .key(1, "RO")
        .element_argument(2)
        .docs("Counts the bytes in a hash field", "3.2.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY, arg::string("field")]),
    Command::new("hlen", hlen)
        .arity(2)
        .flags("readonly fast")
        .key(1, "RO")
        .docs("Counts the fields of a hash", "2.0.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY]),
    reading_all("hgetall", hgetall).docs(
        "Reads a whole hash, as names and values",
        "2.0.0",
        "O(N) for N fields",
    ),
    reading_all("hkeys", hkeys).docs(
        "Lists the field names of a hash",
        "2.0.0",
        "O(N) for N fields",
    ),
    reading_all("hvals", hvals).docs(
        "Lists the values of a hash, without their names",
        "2.0.0",
        "O(N) for N fields",
    ),
    Command::new("hrandfield", hrandfield)
        .arity(-2)
        .flags("readonly")
        .key(1, "RO access")
        .tips(&["nondeterministic_output"])
        .docs(
            "Draws fields of a hash at random",
            "6.2.0",
            "O(log N) per drawn field, with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::block(
                "options",
                &[arg::integer("count"), arg::token("withvalues", "WITHVALUES").optional()],
            )
            .optional(),
        ]),
    Command::new("hscan", hscan)
        .arity(-3)
        .flags("readonly")
        .key(1, "RO access")
        .tips(&["nondeterministic_output"])
        .docs(
            "Reads the next page of a hash, from a cursor",
            "2.8.0",
            "O(log N + M) for a page of M, with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::integer("cursor"),
            arg::MATCH,
            arg::COUNT,
            arg::token("novalues", "NOVALUES").optional(),
        ]),
];

const fn reading_all(name: &'static str, run: Handler) -> Command {
    Command::new(name, run)
        .arity(2)
        .flags("readonly")
        .key(1, "RO access")
        .tips(&["nondeterministic_output_order"])
        .arguments(&[arg::KEY])
}

/// `HGET key field`
fn hget(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let start = reply.buffer().len();
    cx.hash(&args[1]).get(&args[2], |value| {
        reply.buffer().truncate(start);
        reply.bulk_or_null(value);
    })
}

/// `HMGET key field [field …]`
fn hmget(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.hash(&args[1]).reply_with_fields(args.starting_at(2), reply, |field, reply| {
        reply.bulk_or_null(field.map(|field| field.bytes));
    })
}

/// `HEXISTS key field`
fn hexists(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let exists = cx.hash(&args[1]).get(&args[2], |value| value.is_some())?;
    reply.integer(i64::from(exists));
    Ok(())
}

/// `HSTRLEN key field`
fn hstrlen(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let length = |value: Option<&[u8]>| value.map_or(0, <[u8]>::len);
    reply.unsigned_integer(cx.hash(&args[1]).get(&args[2], length)?);
    Ok(())
}

/// `HLEN key`
fn hlen(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.hash(&args[1]).len()?);
    Ok(())
}

/// `HGETALL key`
fn hgetall(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let header = |reply: &mut Reply<'_>, count| reply.map_header(count);
    cx.hash(&args[1]).reply_with_all_fields(reply, header, |reply, name, value| {
        reply.bulk(name);
        reply.bulk(value);
    })
}

/// `HKEYS key`
fn hkeys(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let header = |reply: &mut Reply<'_>, count| reply.array_header(count);
    cx.hash(&args[1]).reply_with_all_fields(reply, header, |reply, name, _| reply.bulk(name))
}

/// `HVALS key`
fn hvals(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let header = |reply: &mut Reply<'_>, count| reply.array_header(count);
    cx.hash(&args[1]).reply_with_all_fields(reply, header, |reply, _, value| reply.bulk(value))
}

/// Maximum number of fields that `HRANDFIELD` returns with their values, as in Redis.
const MOST_PAIRS: usize = i64::MAX as usize / 2;

/// Whether `HRANDFIELD` returns only field names or also their values.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldFormat {
    Name,
    /// Both the name and the value, as requested by `WITHVALUES`.
    Pair,
}

impl FieldFormat {
    fn header(self, count: usize, reply: &mut Reply<'_>) {
        let is_flat = self == FieldFormat::Pair && reply.protocol() == Protocol::Two;
        reply.array_header(if is_flat { 2 * count } else { count });
    }

    fn show(self, fields: &Sample, index: usize, reply: &mut Reply<'_>) {
        if self == FieldFormat::Pair && reply.protocol() == Protocol::Three {
            reply.array_header(2);
        }
        reply.bulk(fields.name(index));
        if self == FieldFormat::Pair {
            reply.bulk(fields.value(index));
        }
    }
}

/// `HRANDFIELD key [count [WITHVALUES]]`
fn hrandfield(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(count) = args.get(2) else {
        reply.bulk_or_null(cx.hash(&args[1]).sample(1)?.names().next());
        return Ok(());
    };
    let wanted = SampleCount::parse(count)?;
    let shown = match args.len() {
        3 => FieldFormat::Name,
        4 if args.matches_keyword(3, "WITHVALUES") => FieldFormat::Pair,
        _ => return Err(CommandError::Syntax),
    };
    if shown == FieldFormat::Pair && wanted.count() > MOST_PAIRS {
        return Err(OUT_OF_RANGE);
    }
    match wanted {
        SampleCount::Distinct(count) => {
            let fields = cx.hash(&args[1]).sample(count)?;
            shown.header(fields.len(), reply);
            (0..fields.len()).for_each(|index| shown.show(&fields, index, reply));
            Ok(())
        }
        SampleCount::Repeated(count) => {
            let draws = cx.hash(&args[1]).sample_with_replacement(count)?;
            shown.header(draws.count, reply);
            draws.write_reply(cx, reply, |fields, index, reply| shown.show(fields, index, reply))
        }
    }
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
fn hscan(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let scan = ElementScan::parse(cx, args, ScanCollectionType::Hash)?;
    let page = cx.hash(&args[1]).with_scan_page(scan.page_request(), |fields, extent| {
        let mut page =
            scan.begin_reply_page(fields.clone().map(|field| field.name), extent, reply)?;
        for field in fields {
            if page.includes(field.name) {
                page.add(field.name);
                page.add_value(field.value);
            }
        }
        Ok::<_, CommandError>(page)
    })?;
    reply_with_page(page.transpose()?, reply);
    Ok(())
}
