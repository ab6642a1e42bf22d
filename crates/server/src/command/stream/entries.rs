//! Entries of streams: `XADD`, `XDEL`, `XLEN`, `XRANGE`, `XREVRANGE`, `XSETID` and `XTRIM`.

use super::deletion::POLICY;
use super::trim_options::{Missing, Options, Trimmer};
use super::{time_of_day, write_entries, write_id};
use crate::command::definition::Command;
use crate::config::KeyEvents;
use crate::data::context::Context;
use crate::data::open_stream::{Appending, NewEntry, OpenStream, try_append, view};
use crate::error::{CommandError, CommandResult, whole};
use crate::resp::{Args, Reply};
use crate::spec::arg::{self, Argument};
use crate::value::list::End;
use crate::value::stream::{NewId, StreamId};
use crate::write_path::planted;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("xadd", xadd)
        .arity(-5)
        .write()
        .denyoom()
        .fast()
        .key(1, "RW update")
        .tips(&["nondeterministic_output"])
        .docs(
            "Appends a new entry to a stream",
            "5.0.0",
            "O(1) when adding a new entry, O(N) when trimming where N being the number of entries \
             evicted.",
        )
        .arguments(&[
            arg::key("key", 0),
            arg::token("nomkstream", "NOMKSTREAM").optional().since("6.2.0"),
            POLICY.since("8.2.0"),
            arg::block("trim", TRIM).optional(),
            arg::one_of("id_or_auto", &[arg::token("auto_id", "*"), arg::string("id")]),
            arg::block("field_value", &[arg::string("field"), arg::string("value")]).multiple(),
        ]),
    Command::new("xdel", xdel)
        .arity(-3)
        .write()
        .fast()
        .key(1, "RW delete")
        .docs(
            "Removes the specified entries from the stream. Returns the number of items actually \
             deleted, that may be different from the number of IDs passed in case certain IDs do \
             not exist.",
            "5.0.0",
            "O(1) for each single item to delete in the stream, regardless of the stream size.",
        )
        .arguments(&[arg::key("key", 0), arg::string("id").multiple()]),
    Command::new("xlen", xlen)
        .arity(2)
        .readonly()
        .fast()
        .key(1, "RO")
        .docs("Return the number of entries in a stream", "5.0.0", "O(1)")
        .arguments(&[arg::key("key", 0)]),
    Command::new("xrange", xrange)
        .arity(-4)
        .readonly()
        .key(1, "RO access")
        .docs(
            "Return a range of elements in a stream, with IDs matching the specified IDs interval",
            "5.0.0",
            RANGE_COMPLEXITY,
        )
        .arguments(&[
            arg::key("key", 0),
            arg::string("start"),
            arg::string("end"),
            arg::integer("count").token("COUNT").optional(),
        ]),
    Command::new("xrevrange", xrevrange)
        .arity(-4)
        .readonly()
        .key(1, "RO access")
        .docs(
            "Return a range of elements in a stream, with IDs matching the specified IDs interval, \
             in reverse order (from greater to smaller IDs) compared to XRANGE",
            "5.0.0",
            RANGE_COMPLEXITY,
        )
        .arguments(&[
            arg::key("key", 0),
            arg::string("end"),
            arg::string("start"),
            arg::integer("count").token("COUNT").optional(),
        ]),
    Command::new("xsetid", xsetid)
        .arity(-3)
        .write()
        .denyoom()
        .fast()
        .key(1, "RW update")
        .docs("An internal command for replicating stream values", "5.0.0", "O(1)")
        .arguments(&[
            arg::key("key", 0),
            arg::string("last-id"),
            arg::integer("entries_added").token("ENTRIESADDED").optional().since("7.0.0"),
            arg::string("max_deleted_entry_id").token("MAXDELETEDID").optional().since("7.0.0"),
        ]),
    Command::new("xtrim", xtrim)
        .arity(-4)
        .write()
        .key(1, "RW delete")
        .tips(&["nondeterministic_output"])
        .docs(
            "Trims the stream to (approximately if '~' is passed) a certain size",
            "5.0.0",
            "O(N), with N being the number of evicted entries. Constant times are very small \
             however, since entries are organized in macro nodes containing multiple entries that \
             can be released with a single deallocation.",
        )
        .arguments(&[arg::key("key", 0), arg::block("trim", TRIM), POLICY.since("8.2.0")]),
];

const RANGE_COMPLEXITY: &str = "O(N) with N being the number of elements being returned. If N is \
                                constant (e.g. always asking for the first 10 elements with \
                                COUNT), you can consider it O(1).";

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

/// `XADD key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id
/// field value …`
fn xadd(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(args, Trimmer::Add)?;
    let fields: Vec<&[u8]> = args.from(options.fields).iter().collect();
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(CommandError::WrongArguments("xadd"));
    }
    if options.id == NewId::Given(StreamId::MIN) {
        return Err(CommandError::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let key = &args[1];
    let Options { id, trim, policy, .. } = options;
    let entry = NewEntry { id, now: time_of_day(cx), fields: &fields, trim, policy };
    let mut found = match try_append(cx, key, &entry)? {
        Appending::Done(id) => {
            write_id(reply, id);
            return Ok(());
        }
        Appending::Left(Some(found)) => found,
        Appending::Left(None) if options.missing == Missing::Leave => {
            reply.null();
            return Ok(());
        }
        Appending::Left(None) => OpenStream::default(),
    };
    found.load_last(cx)?;
    let id = found.value.next_id(id, entry.now).map_err(CommandError::because)?;
    found.value.append(id, &fields);
    let trimmed = found.trim(cx, trim, policy)?;
    if !(planted::stream_entry_is_lost() && found.is_large()) {
        found.cache_last(cx)?;
        found.save(cx, key, Some("xadd"))?;
    }
    if trimmed > 0 {
        cx.note_event(key, (KeyEvents::STREAM, "xtrim"));
    }
    write_id(reply, id);
    Ok(())
}

/// `XDEL key id …`
fn xdel(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(mut found) = OpenStream::find(cx, &args[1])? else {
        reply.integer(0);
        return Ok(());
    };
    let ids = parse_ids(args.from(2))?;
    ids.iter().try_for_each(|id| found.load_entry(cx, *id))?;
    let deleted = ids.into_iter().filter(|id| found.value.delete(*id)).count();
    if deleted > 0 {
        found.save(cx, &args[1], Some("xdel"))?;
    }
    reply.count(deleted);
    Ok(())
}

pub(super) fn parse_ids(args: Args<'_>) -> Result<Vec<StreamId>, CommandError> {
    let ids = args.iter().map(|text| StreamId::parse(text, 0));
    ids.collect::<Result<_, _>>().map_err(CommandError::because)
}

/// `XLEN key`
fn xlen(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let count = view(cx, &args[1], |_, _| Ok(()), |stream| stream.count())?;
    reply.count(count.unwrap_or(0));
    Ok(())
}

/// `XRANGE key start end [COUNT count]`
fn xrange(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    range(cx, args, End::Left, reply)
}

/// `XREVRANGE key end start [COUNT count]`
fn xrevrange(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    range(cx, args, End::Right, reply)
}

/// Replies with a range of entries, beginning at an end.
fn range(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    end: End,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let (from, to) = match end {
        End::Left => (&args[2], &args[3]),
        End::Right => (&args[3], &args[2]),
    };
    let from = StreamId::parse_start(from).map_err(CommandError::because)?;
    let to = StreamId::parse_end(to).map_err(CommandError::because)?;
    let mut count = usize::MAX;
    for at in (4..args.len()).step_by(2) {
        if !args.is(at, "COUNT") || at + 1 == args.len() {
            return Err(CommandError::Syntax);
        }
        count = usize::try_from(whole(&args[at + 1])?).unwrap_or(0);
    }
    let start = reply.buffer().len();
    let load = |stream: &mut OpenStream, cx: &mut Context<'_, '_>| {
        stream.load_range(cx, (from, to), count, end)
    };
    let found = view(cx, &args[1], load, |stream| {
        reply.buffer().truncate(start);
        match (count, end) {
            (0, _) => reply.null_array(),
            (_, End::Left) => write_entries(reply, stream.range(from, to).take(count)),
            (_, End::Right) => write_entries(reply, stream.range_back(from, to).take(count)),
        }
    })?;
    if found.is_none() {
        reply.array(0);
    }
    Ok(())
}

/// `XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]`
fn xsetid(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let parse = |text| StreamId::parse(text, 0).map_err(CommandError::because);
    let last_id = parse(&args[2])?;
    let (mut entries_added, mut max_deleted_id) = (None, StreamId::MIN);
    for at in (3..args.len()).step_by(2) {
        let Some(value) = args.get(at + 1) else { return Err(CommandError::Syntax) };
        if args.is(at, "ENTRIESADDED") {
            let count = u64::try_from(whole(value)?);
            entries_added = Some(count.map_err(|_| NEGATIVE_COUNT)?);
        } else if args.is(at, "MAXDELETEDID") {
            max_deleted_id = parse(value)?;
            if last_id < max_deleted_id {
                return Err(BELOW_GIVEN_DELETED);
            }
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let mut found = OpenStream::find(cx, &args[1])?.ok_or(CommandError::NoSuchKey)?;
    found.load_last(cx)?;
    let stream = &mut found.value;
    if stream.last().is_some_and(|entry| last_id < entry.id) {
        return Err(BELOW_LAST);
    }
    if last_id < stream.max_deleted_id {
        return Err(BELOW_DELETED);
    }
    if entries_added.is_some_and(|added| added < stream.count() as u64) {
        return Err(BELOW_LENGTH);
    }
    stream.last_id = last_id;
    stream.entries_added = entries_added.unwrap_or(stream.entries_added);
    if max_deleted_id != StreamId::MIN {
        stream.max_deleted_id = max_deleted_id;
    }
    found.save(cx, &args[1], Some("xsetid"))?;
    reply.ok();
    Ok(())
}

const NEGATIVE_COUNT: CommandError = CommandError::text("ERR entries_added must be positive");
const BELOW_GIVEN_DELETED: CommandError = CommandError::text(
    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
);
const BELOW_DELETED: CommandError = CommandError::text(
    "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
);
const BELOW_LAST: CommandError =
    CommandError::text("ERR The ID specified in XSETID is smaller than the target stream top item");
const BELOW_LENGTH: CommandError = CommandError::text(
    "ERR The entries_added specified in XSETID is smaller than the target stream length",
);

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`
fn xtrim(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(args, Trimmer::Trim)?;
    let mut trimmed = 0;
    if let Some(mut found) = OpenStream::find(cx, &args[1])? {
        trimmed = found.trim(cx, options.trim, options.policy)?;
        if trimmed > 0 {
            found.save(cx, &args[1], Some("xtrim"))?;
        }
    }
    reply.count(trimmed);
    Ok(())
}
