//! Commands that add, read and remove stream entries: `XADD`, `XDEL`, `XLEN`, `XRANGE`,
//! `XREVRANGE`, `XSETID` and `XTRIM`.

use aryavarth_acl::spec::CommandProperties;
use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::stream::block_size_limits;
use aryavarth_keyspace::handles::stream::{EntryRange, NewEntry};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::list::ListEnd;
use aryavarth_types::stream::{RequestedId, StreamId};

use super::deletion::POLICY;
use super::producers::PRODUCER;
use super::trim_options::{AddOrTrimOptions, TrimCommand};
use super::{unix_millis, write_entries, write_id};
use crate::definition::Command;

const ID_OF_PRODUCER: CommandError =
    CommandError::text("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs");

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("xadd", xadd)
        .arity(-5)
        .flags("write denyoom fast")
        .key(1, "RW update")
        .tips(&["nondeterministic_output"])
        .docs(
            "Adds an entry at the end of a stream, and can trim the oldest ones",
            "5.0.0",
            "O(log N) per added or trimmed entry, with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::token("nomkstream", "NOMKSTREAM").optional().since("6.2.0"),
            POLICY.since("8.2.0"),
            PRODUCER.optional().since("8.6.0"),
            arg::block("trim", TRIM).optional(),
            arg::one_of("id_or_auto", &[arg::token("auto_id", "*"), arg::string("id")]),
            arg::FIELDS_AND_VALUES,
        ]),
    Command::new("xdel", xdel)
        .property(CommandProperties::ADDS_NO_STREAM_ENTRIES)
        .only_removes()
        .arity(-3)
        .flags("write fast")
        .key(1, "RW delete")
        .docs(
            "Deletes stream entries by their ids",
            "5.0.0",
            "O(log N) per id, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("id").multiple()]),
    Command::new("xlen", xlen)
        .arity(2)
        .flags("readonly fast")
        .key(1, "RO")
        .docs("Counts the entries of a stream", "5.0.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY]),
    Command::new("xrange", xrange)
        .arity(-4)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Reads the stream entries between two ids, the oldest first",
            "5.0.0",
            "O(log N + M) for M entries, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("start"), arg::string("end"), arg::COUNT]),
    Command::new("xrevrange", xrevrange)
        .arity(-4)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Reads the stream entries between two ids, the newest first",
            "5.0.0",
            "O(log N + M) for M entries, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("end"), arg::string("start"), arg::COUNT]),
    Command::new("xsetid", xsetid)
        .arity(-3)
        .flags("write denyoom fast")
        .key(1, "RW update")
        .docs(
            "Overwrites the last id and the counters of a stream",
            "5.0.0",
            "O(log N) with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::string("last-id"),
            arg::integer("entries_added").token("ENTRIESADDED").optional().since("7.0.0"),
            arg::string("max_deleted_entry_id").token("MAXDELETEDID").optional().since("7.0.0"),
        ]),
    Command::new("xtrim", xtrim)
        .property(CommandProperties::ADDS_NO_STREAM_ENTRIES)
        .only_removes()
        .arity(-4)
        .flags("write")
        .key(1, "RW delete")
        .tips(&["nondeterministic_output"])
        .docs(
            "Drops the oldest entries of a stream, down to a length or up to an id",
            "5.0.0",
            "O(log N) per examined entry, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::block("trim", TRIM), POLICY.since("8.2.0")]),
];

const TRIM: &[Argument] = &[
    arg::one_of(
        "strategy",
        &[arg::token("maxlen", "MAXLEN"), arg::token("minid", "MINID").since("6.2.0")],
    ),
    arg::one_of("operator", &[arg::token("equal", "="), arg::token("approximately", "~")])
        .optional(),
    arg::string("threshold"),
    arg::integer("count").token("LIMIT").optional().since("6.2.0"),
];

/// `XADD key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMP producer message | IDMPAUTO producer]
/// [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value …`
fn xadd(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = AddOrTrimOptions::parse(args, TrimCommand::Add, block_size_limits(cx))?;
    // Trusted senders may combine `IDMP` with an explicit entry ID, because a Redis primary
    // replicates idempotent entries in that form.
    if options.producer.is_some()
        && options.id != RequestedId::Automatic
        && !cx.caller.sender.is_trusted()
    {
        return Err(ID_OF_PRODUCER);
    }
    let fields: Vec<&[u8]> = args.starting_at(options.fields).iter().collect();
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(CommandError::WrongArguments("xadd"));
    }
    if options.id == RequestedId::Given(StreamId::MIN) {
        return Err(CommandError::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let AddOrTrimOptions { id, trim, policy, missing, producer, .. } = options;
    let entry = NewEntry { id, now: unix_millis(cx), fields: &fields, trim, policy, missing };
    let added = match producer.map(|it| it.idempotent_message(cx, &fields)).transpose()? {
        Some(message) => cx.stream(&args[1]).add_idempotent(&entry, &message)?,
        None => cx.stream(&args[1]).add(&entry)?,
    };
    match added {
        Some(id) => write_id(reply, id),
        None => reply.null(),
    }
    Ok(())
}

/// `XDEL key id …`
fn xdel(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.stream(&args[1]).remove(|| parse_ids(args.starting_at(2)))?);
    Ok(())
}

pub(super) fn parse_ids(args: Args<'_>) -> Result<Vec<StreamId>, CommandError> {
    let ids = args.iter().map(|text| StreamId::parse(text, 0));
    ids.collect::<Result<_, _>>().map_err(CommandError::from_reason)
}

/// `XLEN key`
fn xlen(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.stream(&args[1]).len()?);
    Ok(())
}

/// `XRANGE key start end [COUNT count]`
fn xrange(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    range(cx, args, ListEnd::Left, reply)
}

/// `XREVRANGE key end start [COUNT count]`
fn xrevrange(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    range(cx, args, ListEnd::Right, reply)
}

/// Replies with a range of stream entries: oldest first for `ListEnd::Left`, and newest first for
/// `ListEnd::Right`.
fn range(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    end: ListEnd,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let (from, to) = match end {
        ListEnd::Left => (&args[2], &args[3]),
        ListEnd::Right => (&args[3], &args[2]),
    };
    let from = StreamId::parse_start(from).map_err(CommandError::from_reason)?;
    let to = StreamId::parse_end(to).map_err(CommandError::from_reason)?;
    let mut count = usize::MAX;
    for at in (4..args.len()).step_by(2) {
        if !args.matches_keyword(at, "COUNT") || at + 1 == args.len() {
            return Err(CommandError::Syntax);
        }
        count = usize::try_from(parse_integer(&args[at + 1])?).unwrap_or(0);
    }
    let start = reply.buffer().len();
    let found = cx.stream(&args[1]).range(EntryRange { from, to, count, end }, |entries| {
        reply.buffer().truncate(start);
        if count == 0 { reply.null_array() } else { write_entries(reply, entries) }
    })?;
    if found.is_none() {
        reply.array_header(0);
    }
    Ok(())
}

/// `XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]`
fn xsetid(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let parse = |text| StreamId::parse(text, 0).map_err(CommandError::from_reason);
    let last_id = parse(&args[2])?;
    let mut entries_added = None;
    let mut max_deleted_id = StreamId::MIN;
    // Replaying a backup or a file must restore the stream's original counters, even if they have
    // overflowed, so validation is relaxed for trusted senders.
    let is_replayed = cx.caller.sender.is_trusted();
    for at in (3..args.len()).step_by(2) {
        let Some(value) = args.get(at + 1) else { return Err(CommandError::Syntax) };
        if args.matches_keyword(at, "ENTRIESADDED") {
            let unsigned = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
            entries_added = Some(match unsigned {
                Some(count) if is_replayed => count,
                _ => u64::try_from(parse_integer(value)?).map_err(|_| NEGATIVE_COUNT)?,
            });
        } else if args.matches_keyword(at, "MAXDELETEDID") {
            max_deleted_id = parse(value)?;
            if last_id < max_deleted_id && !is_replayed {
                return Err(BELOW_GIVEN_DELETED);
            }
        } else {
            return Err(CommandError::Syntax);
        }
    }
    cx.stream(&args[1]).set_last_id(last_id, entries_added, max_deleted_id)?;
    reply.ok();
    Ok(())
}

const NEGATIVE_COUNT: CommandError = CommandError::text("ERR entries_added must be positive");
const BELOW_GIVEN_DELETED: CommandError = CommandError::text(
    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
);

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`
fn xtrim(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = AddOrTrimOptions::parse(args, TrimCommand::Trim, block_size_limits(cx))?;
    reply.unsigned_integer(cx.stream(&args[1]).trim(options.trim, options.policy)?);
    Ok(())
}
