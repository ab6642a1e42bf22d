//! `XPENDING`, which reports the entries that were delivered to a consumer group but not yet
//! acknowledged.

use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::stream::{
    PendingRange, StreamLoadScope, no_such_key_or_group_error,
};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::integer;
use aryavarth_types::stream::{Group, StreamId};

use super::{reply_from_groups, write_id};
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[Command::new("xpending", xpending)
    .arity(-3)
    .flags("readonly")
    .key(1, "RO access")
    .tips(&["nondeterministic_output"])
    .docs(
        "Summarizes or lists the entries that a group has not acknowledged",
        "5.0.0",
        "O(N) for N examined pending entries; in the summary, N consumers",
    )
    .arguments(&[
        arg::KEY,
        arg::string("group"),
        arg::block(
            "filters",
            &[
                arg::integer("min-idle-time").token("IDLE").optional().since("6.2.0"),
                arg::string("start"),
                arg::string("end"),
                arg::integer("count"),
                arg::string("consumer").optional(),
            ],
        )
        .optional(),
    ])];

/// `XPENDING key group [[IDLE milliseconds] start end count [consumer]]`
fn xpending(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let now = cx.ttl_base_time().time;
    let range = parse_range(args, now)?;
    let needed = match &range {
        None => StreamLoadScope::PendingEnds(&args[2]),
        Some(range) => StreamLoadScope::PendingRange(&args[2], range),
    };
    let missing = || no_such_key_or_group_error(&args[1], &args[2]);
    reply_from_groups(cx, &args[1], &[needed], reply, |_, groups, reply| {
        let group = groups.get(&args[2]).ok_or_else(missing)?;
        match &range {
            None => summarize(group, reply),
            Some(range) => list(group, range, now, reply),
        }
        Ok(())
    })?
    .ok_or_else(missing)
}

/// Replies with the total number of pending entries, the lowest and highest pending ID, and a count
/// for each consumer that owns any.
fn summarize(group: &Group, reply: &mut Reply<'_>) {
    reply.array_header(4);
    reply.unsigned_integer(group.pending_count());
    let ends = group.pending.first_key_value().zip(group.pending.last_key_value());
    let Some(((first, _), (last, _))) = ends else {
        reply.null();
        reply.null();
        return reply.null_array();
    };
    write_id(reply, *first);
    write_id(reply, *last);
    let counts = group.pending_counts();
    let owners = group
        .consumers
        .iter()
        .zip(counts)
        .filter(|(it, count)| *count > 0 && !it.holds_nacked_entries());
    let owners: Vec<_> = owners.collect();
    reply.array_header(owners.len());
    for (consumer, count) in owners {
        reply.array_header(2);
        reply.bulk(&consumer.name);
        reply.bulk(integer::IntegerText::from_u64(count as u64).as_bytes());
    }
}

fn list(group: &Group, range: &PendingRange<'_>, now: i64, reply: &mut Reply<'_>) {
    let pending = group.pending.range(range.from..).take_while(|(id, _)| **id <= range.to);
    let pending = pending.filter(|(_, pending)| {
        range.matches_filters(&group.consumers[pending.consumer].name, pending.delivered_at)
    });
    let pending: Vec<_> = pending.take(range.count).collect();
    reply.array_header(pending.len());
    for (id, pending) in pending {
        reply.array_header(4);
        write_id(reply, *id);
        let owner = group.owner(pending);
        reply.bulk(owner.unwrap_or_default());
        reply.integer(owner.map_or(-1, |_| now.saturating_sub(pending.delivered_at).max(0)));
        reply.integer(pending.deliveries);
    }
}

/// Parses the range options of `XPENDING`. Returns `None` for the summary form, which takes no
/// options.
fn parse_range<'a>(args: Args<'a>, now: i64) -> Result<Option<PendingRange<'a>>, CommandError> {
    match args.len() {
        3 => return Ok(None),
        6..=9 => {}
        _ => return Err(CommandError::Syntax),
    }
    let mut min_idle = 0;
    let mut first = 3;
    if args.matches_keyword(3, "IDLE") {
        min_idle = parse_integer(&args[4])?;
        first = 5;
    }
    let [Some(from), Some(to), Some(count)] = [0, 1, 2].map(|at| args.get(first + at)) else {
        return Err(CommandError::Syntax);
    };
    let count = usize::try_from(parse_integer(count)?).unwrap_or(0);
    let from = StreamId::parse_start(from).map_err(CommandError::from_reason)?;
    let to = StreamId::parse_end(to).map_err(CommandError::from_reason)?;
    let consumer = args.get(first + 3);
    Ok(Some(PendingRange { from, to, count, consumer, except: None, min_idle, now }))
}
