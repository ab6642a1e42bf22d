//! `XINFO`, which describes a stream, its consumer groups and their consumers.

use aryavarth_acl::spec::{SpecialCommand, arg};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::stream::{
    EntryRange, StreamLoadScope, decode_groups, no_such_group_error,
};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::stream::{Group, Groups, Stream, StreamBounds, StreamId};
use aryavarth_types::time_to_live::CurrentTime;

use super::{reply_from_groups, unix_millis, write_entries, write_entry, write_id};
use crate::definition::Command;
use crate::help;

pub(crate) const COMMANDS: &[Command] = &[Command::container("xinfo", SUBCOMMANDS).docs(
    "Describes a stream, its groups and their consumers",
    "5.0.0",
    "See each subcommand",
)];

const SUBCOMMANDS: &[Command] = &[
    Command::new("xinfo|consumers", consumers)
        .arity(4)
        .flags("readonly")
        .key(2, "RO access")
        .tips(&["nondeterministic_output"])
        .docs(
            "Describes each consumer of a group: pending entries and idle time",
            "5.0.0",
            "O(log N + M) for M consumers, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("groupname")]),
    Command::new("xinfo|groups", groups)
        .arity(3)
        .flags("readonly")
        .key(2, "RO access")
        .docs(
            "Describes each group of a stream: position, lag and pending entries",
            "5.0.0",
            "O(log N) per group, with N stored elements",
        )
        .arguments(&[arg::KEY]),
    Command::new("xinfo|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of XINFO", "5.0.0", "O(1)"),
    Command::new("xinfo|stream", stream)
        .arity(-3)
        .flags("readonly")
        .key(2, "RO access")
        .docs(
            "Describes a stream; FULL includes its entries, groups and consumers",
            "5.0.0",
            "O(log N + M) for M entries, groups and consumers, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::block("full", &[arg::COUNT]).token("FULL").optional()]),
];

/// `XINFO CONSUMERS key group`
fn consumers(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let now = cx.ttl_base_time().time;
    let needed = [StreamLoadScope::Consumers(&args[3])];
    reply_from_groups(cx, &args[2], &needed, reply, |_, groups, reply| {
        let group = groups.get(&args[3]).ok_or_else(|| no_such_group_error(&args[2], &args[3]))?;
        write_consumer_summaries(reply, group, now);
        Ok(())
    })?
    .ok_or(CommandError::NoSuchKey)
}

fn write_consumer_summaries(reply: &mut Reply<'_>, group: &Group, now: i64) {
    reply.array_header(group.consumer_count());
    let consumers = group.consumers.iter().zip(group.pending_counts());
    for (consumer, pending) in consumers.filter(|(it, _)| !it.holds_nacked_entries()) {
        reply.map_header(4);
        reply.map_key("name").bulk(&consumer.name);
        reply.map_key("pending").unsigned_integer(pending);
        reply.map_key("idle").integer(now.saturating_sub(consumer.seen_at).max(0));
        reply
            .map_key("inactive")
            .integer(consumer.active_at.map_or(-1, |active_at| now.saturating_sub(active_at)));
    }
}

/// `XINFO GROUPS key`
fn groups(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let needed = [StreamLoadScope::FirstEntry, StreamLoadScope::GroupTotals];
    reply_from_groups(cx, &args[2], &needed, reply, |stream, groups, reply| {
        let extent = StreamBounds::from_stream(stream);
        reply.array_header(groups.len());
        for (name, group) in groups {
            reply.map_header(6);
            reply.map_key("name").bulk(name);
            reply.map_key("consumers").unsigned_integer(group.consumer_count());
            reply.map_key("pending").unsigned_integer(group.pending_count());
            write_progress(&extent, group, reply);
        }
        Ok(())
    })?
    .ok_or(CommandError::NoSuchKey)
}

/// Writes the three fields that describe a group's progress: `last-delivered-id`, `entries-read`
/// and `lag` (the number of unread entries).
fn write_progress(extent: &StreamBounds, group: &Group, reply: &mut Reply<'_>) {
    write_id(reply.map_key("last-delivered-id"), group.last_id);
    reply.map_key("entries-read").integer_or_null(group.entries_read.map(|read| read as i64));
    reply.map_key("lag").integer_or_null(extent.lag(group));
}

/// How many entries `XINFO STREAM FULL` shows by default.
const DEFAULT_COUNT: usize = 10;

/// `XINFO STREAM key [FULL [COUNT count]]`
fn stream(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let now = cx.ttl_base_time();
    let start = reply.buffer().len();
    let time = unix_millis(cx);
    let totals = StreamLoadScope::MessageTotals(time);
    // Errors about the key take precedence over invalid options, so a parse error is only reported
    // after the stream has been opened.
    let needed: &[StreamLoadScope<'_>] = match parse_full(args) {
        Ok(None) => &[
            StreamLoadScope::FirstEntry,
            StreamLoadScope::Groups,
            StreamLoadScope::LastEntry,
            totals,
        ],
        Ok(Some(count)) => {
            let entries = EntryRange::starting_at(StreamId::MIN, count);
            &[
                StreamLoadScope::LastEntry,
                StreamLoadScope::Range(entries),
                StreamLoadScope::FirstPending(count),
                totals,
            ]
        }
        Err(_) => &[],
    };
    let found = cx.stream(&args[2]).with_loaded_parts(needed, |stream| -> CommandResult {
        reply.buffer().truncate(start);
        match parse_full(args)? {
            None => {
                write_summary(reply, stream, 10, time);
                write_ends(reply, stream, decode_groups(stream)?.len());
            }
            Some(count) => {
                write_summary(reply, stream, 9, time);
                let groups = decode_groups(stream)?;
                write_all(reply, stream, &groups, (count, now));
            }
        }
        Ok(())
    });
    found?.ok_or(CommandError::NoSuchKey)?
}

/// Parses `FULL [COUNT count]`. Returns the maximum number of entries to show, or `None` if `FULL`
/// is absent.
fn parse_full(args: Args<'_>) -> Result<Option<usize>, CommandError> {
    match (args.len(), args.matches_keyword(3, "FULL"), args.matches_keyword(4, "COUNT")) {
        (3, ..) => Ok(None),
        (4, true, _) => Ok(Some(DEFAULT_COUNT)),
        (6, true, true) => Ok(Some(match usize::try_from(parse_integer(&args[5])?) {
            Ok(0) => usize::MAX,
            count => count.unwrap_or(DEFAULT_COUNT),
        })),
        _ => Err(CommandError::wrong_subcommand("XINFO", &args[1])),
    }
}

/// Starts a reply map with `fields` fields, and writes those shared by the short and `FULL` forms
/// of `XINFO STREAM`. The idempotent producer fields are added only if the stream has used that
/// feature, because older clients parse the reply by position.
fn write_summary(reply: &mut Reply<'_>, stream: &Stream<'_>, fields: usize, time: u64) {
    reply.map_header(fields + stream.producers.as_ref().map_or(0, |_| 6));
    reply.map_key("length").unsigned_integer(stream.count());
    reply.map_key("radix-tree-keys").unsigned_integer(stream.block_count());
    reply.map_key("radix-tree-nodes").unsigned_integer(stream.radix_node_count());
    write_id(reply.map_key("last-generated-id"), stream.last_id);
    write_id(reply.map_key("max-deleted-entry-id"), stream.max_deleted_id);
    reply.map_key("entries-added").integer(stream.entries_added as i64);
    write_id(
        reply.map_key("recorded-first-entry-id"),
        stream.first().map_or(StreamId::MIN, |entry| entry.id),
    );
    if let Some(producers) = &stream.producers {
        let tracked = producers.unexpired_counts(time);
        reply.map_key("idmp-duration").integer(producers.retention.seconds as i64);
        reply.map_key("idmp-maxsize").integer(producers.retention.max_size as i64);
        reply.map_key("pids-tracked").unsigned_integer(tracked.producers);
        reply.map_key("iids-tracked").unsigned_integer(tracked.messages);
        reply.map_key("iids-added").integer(producers.added as i64);
        reply.map_key("iids-duplicates").integer(producers.duplicates as i64);
    }
}

fn write_ends(reply: &mut Reply<'_>, stream: &Stream<'_>, groups: usize) {
    reply.map_key("groups").unsigned_integer(groups);
    for (name, entry) in [("first-entry", stream.first()), ("last-entry", stream.last())] {
        reply.bulk(name.as_bytes());
        match entry {
            Some(entry) => write_entry(reply, &entry),
            None => reply.null(),
        }
    }
}

/// Writes at most `count` entries, and at most `count` pending entries of each group and each
/// consumer.
fn write_all(
    reply: &mut Reply<'_>,
    stream: &Stream<'_>,
    groups: &Groups,
    (count, now): (usize, CurrentTime),
) {
    reply.bulk(b"entries");
    let entries: Vec<_> = stream.range(StreamId::MIN, StreamId::MAX).take(count).collect();
    write_entries(reply, &entries);
    reply.map_key("groups").array_header(groups.len());
    let extent = StreamBounds::from_stream(stream);
    for (name, group) in groups {
        let released = group.nacked_entry_count();
        reply.map_header(7 + usize::from(released > 0));
        reply.map_key("name").bulk(name);
        write_progress(&extent, group, reply);
        reply.map_key("pel-count").unsigned_integer(group.pending_count());
        if released > 0 {
            reply.map_key("nacked-count").unsigned_integer(released);
        }
        reply.map_key("pending").array_header(group.pending_count().min(count));
        for (id, pending) in group.pending.iter().take(count) {
            reply.array_header(4);
            write_id(reply, *id);
            let owner = group.owner(pending);
            reply.bulk(owner.unwrap_or_default());
            reply.integer(owner.map_or(0, |_| pending.delivered_at.saturating_sub(now.deviation)));
            reply.integer(pending.deliveries);
        }
        write_consumers(reply, group, (count, now));
    }
}

fn write_consumers(reply: &mut Reply<'_>, group: &Group, (count, now): (usize, CurrentTime)) {
    reply.map_key("consumers").array_header(group.consumer_count());
    let counts = group.pending_counts();
    let mut loaded = vec![Vec::new(); group.consumers.len()];
    group.pending.iter().for_each(|(id, pending)| loaded[pending.consumer].push((id, pending)));
    let consumers = group.consumers.iter().zip(loaded).enumerate();
    for (place, (consumer, pending)) in consumers.filter(|(_, (it, _))| !it.holds_nacked_entries())
    {
        reply.map_header(5);
        reply.map_key("name").bulk(&consumer.name);
        reply.map_key("seen-time").integer(consumer.seen_at.saturating_sub(now.deviation));
        reply.bulk(b"active-time");
        let active_at = consumer.active_at.map(|time| time.saturating_sub(now.deviation));
        reply.integer(active_at.unwrap_or(-1));
        reply.map_key("pel-count").unsigned_integer(counts[place]);
        reply.map_key("pending").array_header(counts[place].min(count));
        for (id, pending) in pending.into_iter().take(count) {
            reply.array_header(3);
            write_id(reply, *id);
            reply.integer(pending.delivered_at.saturating_sub(now.deviation));
            reply.integer(pending.deliveries);
        }
    }
}
