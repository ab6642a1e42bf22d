//! `XCLAIM` and `XAUTOCLAIM`: pending entries get another consumer.

use super::{enter, no_group, note_seen, write_entry, write_id};
use crate::command::definition::Command;
use crate::data::context::Context;
use crate::data::stream::{Needed, OpenStream, PendingRange, is_idle};
use crate::error::{CommandError, CommandResult};
use crate::resp::{Args, CountedItems, Reply};
use crate::spec::arg;
use crate::value::integer;
use crate::value::stream::{Group, Groups, Pending, StreamId};
use crate::value::time_to_live::Now;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("xautoclaim", xautoclaim)
        .arity(-6)
        .write()
        .fast()
        .key(1, "RW delete")
        .tips(&["nondeterministic_output"])
        .docs(
            "Changes (or acquires) ownership of messages in a consumer group, as if the messages \
             were delivered to the specified consumer.",
            "6.2.0",
            "O(1) if COUNT is small.",
        )
        .arguments(&[
            arg::key("key", 0),
            arg::string("group"),
            arg::string("consumer"),
            arg::string("min-idle-time"),
            arg::string("start"),
            arg::integer("count").token("COUNT").optional(),
            arg::token("justid", "JUSTID").optional(),
        ]),
    Command::new("xclaim", xclaim)
        .arity(-6)
        .write()
        .fast()
        .key(1, "RW update")
        .tips(&["nondeterministic_output"])
        .docs(
            "Changes (or acquires) ownership of a message in a consumer group, as if the message \
             was delivered to the specified consumer.",
            "5.0.0",
            "O(log N) with N being the number of messages in the PEL of the consumer group.",
        )
        .arguments(&[
            arg::key("key", 0),
            arg::string("group"),
            arg::string("consumer"),
            arg::string("min-idle-time"),
            arg::string("id").multiple(),
            arg::integer("ms").token("IDLE").optional(),
            arg::unix_time("unix-time-milliseconds").token("TIME").optional(),
            arg::integer("count").token("RETRYCOUNT").optional(),
            arg::token("force", "FORCE").optional(),
            arg::token("justid", "JUSTID").optional(),
            arg::string("id").token("LASTID").optional(),
        ]),
];

/// What the reply contains of a claimed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shown {
    Entry,
    /// `JUSTID`, which also does not count as a delivery.
    Id,
}

/// The result of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Claimed,
    /// The stream no longer has the entry, so it is no longer pending.
    Deleted,
    Unchanged,
}

/// The group of a command, separate from the others of its stream.
struct Target {
    found: OpenStream,
    others: Groups,
    group: Group,
}

impl Target {
    /// Loads the group and the consumer, and the pending entries that the command needs.
    fn open(
        cx: &mut Context<'_, '_>,
        args: Args<'_>,
        pending: Needed<'_>,
    ) -> Result<Target, CommandError> {
        let missing = || no_group(&args[1], &args[2]);
        let mut found = cx.stream(&args[1]).open()?.ok_or_else(missing)?;
        found.load(cx, Needed::Consumer(&args[2], &args[3]))?;
        found.load(cx, pending)?;
        let mut others = found.groups()?;
        let group = others.remove(&args[2]).ok_or_else(missing)?;
        Ok(Target { found, others, group })
    }

    fn save(
        self,
        cx: &mut Context<'_, '_>,
        args: Args<'_>,
        event: Option<&'static str>,
    ) -> CommandResult {
        let Target { mut found, others: mut groups, group } = self;
        groups.insert(args[2].to_vec(), group);
        found.value.set_groups(&groups);
        found.save(cx, &args[1], event)
    }
}

/// How entries are claimed.
struct Claim {
    min_idle: i64,
    /// `FORCE`: also claims entries that are not pending.
    is_forced: bool,
    shown: Shown,
    now: i64,
    delivered_at: i64,
    deliveries: Option<i64>,
}

impl Claim {
    fn new(min_idle: i64, now: i64) -> Claim {
        let (is_forced, shown) = (false, Shown::Entry);
        Claim { min_idle, is_forced, shown, now, delivered_at: now, deliveries: None }
    }

    /// Gives an entry to a consumer, and adds it to `claimed`. The entry must be loaded.
    fn take(
        &self,
        target: &mut Target,
        consumer: usize,
        id: StreamId,
        claimed: &mut CountedItems,
    ) -> Outcome {
        let group = &mut target.group;
        let Some(entry) = target.found.value.entry(id) else {
            let removed = group.pending.remove(&id);
            return removed.map_or(Outcome::Unchanged, |_| Outcome::Deleted);
        };
        let is_new = self.is_forced && !group.pending.contains_key(&id);
        if is_new {
            let pending = Pending { consumer, delivered_at: self.delivered_at, deliveries: 1 };
            group.pending.insert(id, pending);
        }
        let Some(pending) = group.pending.get_mut(&id) else { return Outcome::Unchanged };
        if !is_new && !is_idle(pending.delivered_at, self.min_idle, self.now) {
            return Outcome::Unchanged;
        }
        (pending.consumer, pending.delivered_at) = (consumer, self.delivered_at);
        let counted = i64::from(self.shown == Shown::Entry);
        pending.deliveries = self.deliveries.unwrap_or(pending.deliveries.saturating_add(counted));
        group.consumers[consumer].active_at = Some(self.now);
        match self.shown {
            Shown::Entry => write_entry(&mut claimed.add(), &entry),
            Shown::Id => write_id(&mut claimed.add(), id),
        }
        Outcome::Claimed
    }
}

/// `XCLAIM key group consumer min-idle-time id … [IDLE milliseconds] [TIME milliseconds]
/// [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]`
fn xclaim(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let ids = claimed_ids(args);
    let mut target = Target::open(cx, args, Needed::Pending(&args[2], &ids))?;
    let now = cx.beginning();
    let min_idle = parse_i64(&args[4], "ERR Invalid min-idle-time argument for XCLAIM")?;
    let options = args.from(5 + ids.len());
    let (claim, last_id) = parse_claim(options, Claim::new(min_idle, now.time), now)?;
    let mut is_changed = last_id > target.group.last_id;
    target.group.last_id = target.group.last_id.max(last_id);
    let (consumer, event) = enter(&mut target.group, &args[3], now.time);
    is_changed |= event.is_some() | note_seen(&mut target.group, consumer, now.time);
    let mut claimed = CountedItems::new(reply);
    for id in ids {
        target.found.load(cx, Needed::Entries(&[id]))?;
        is_changed |= claim.take(&mut target, consumer, id, &mut claimed) != Outcome::Unchanged;
    }
    if is_changed {
        target.save(cx, args, event)?;
    }
    claimed.write_array(reply);
    Ok(())
}

/// The ids of `XCLAIM`, which precede its options.
fn claimed_ids(args: Args<'_>) -> Vec<StreamId> {
    args.iter().skip(5).map_while(|text| StreamId::parse(text, 0).ok()).collect()
}

/// The options of `XCLAIM`, and the id of `LASTID`.
fn parse_claim(
    options: Args<'_>,
    mut claim: Claim,
    now: Now,
) -> Result<(Claim, StreamId), CommandError> {
    let (mut last_id, mut delivered_at) = (StreamId::MIN, now.time);
    let mut at = 0;
    while let Some(option) = options.get(at) {
        match (option.to_ascii_uppercase().as_slice(), options.get(at + 1)) {
            (b"FORCE", _) => claim.is_forced = true,
            (b"JUSTID", _) => claim.shown = Shown::Id,
            (b"IDLE", Some(idle)) => {
                let idle = parse_i64(idle, "ERR Invalid IDLE option argument for XCLAIM")?;
                delivered_at = now.time.saturating_sub(idle);
                at += 1;
            }
            (b"TIME", Some(time)) => {
                let time = parse_i64(time, "ERR Invalid TIME option argument for XCLAIM")?;
                delivered_at = time.saturating_add(now.deviation);
                at += 1;
            }
            (b"RETRYCOUNT", Some(count)) => {
                let count = parse_i64(count, "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                claim.deliveries = Some(count).filter(|count| *count >= 0);
                at += 1;
            }
            (b"LASTID", Some(id)) => {
                last_id = StreamId::parse(id, 0).map_err(CommandError::because)?;
                at += 1;
            }
            _ => {
                let option = String::from_utf8_lossy(option);
                let text = format!("ERR Unrecognized XCLAIM option '{option}'");
                return Err(CommandError::new(text));
            }
        }
        at += 1;
    }
    // The clock of the client may be wrong.
    let is_possible = (0..=now.time).contains(&delivered_at);
    claim.delivered_at = if is_possible { delivered_at } else { now.time };
    Ok((claim, last_id))
}

fn parse_i64(text: &[u8], error: &'static str) -> Result<i64, CommandError> {
    integer::parse_i64(text).ok_or(CommandError::text(error))
}

/// Number of pending entries that `XAUTOCLAIM` checks for each entry that it may return.
const ATTEMPTS: usize = 10;
const DEFAULT_COUNT: usize = 100;
const INVALID_COUNT: CommandError = CommandError::text("ERR COUNT must be > 0");

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`: replies with the id
/// to go on from, the claimed entries, and the ids of those that were deleted.
fn xautoclaim(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let now = cx.beginning().time;
    let min_idle = parse_i64(&args[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let start = StreamId::parse_start(&args[5]).map_err(CommandError::because)?;
    let mut claim = Claim::new(min_idle, now);
    let (mut count, mut at) = (DEFAULT_COUNT, 6);
    while at < args.len() {
        match args.get(at + 1) {
            Some(value) if args.is(at, "COUNT") => {
                count = parse_count(value)?;
                at += 1;
            }
            _ if args.is(at, "JUSTID") => claim.shown = Shown::Id,
            _ => return Err(CommandError::Syntax),
        }
        at += 1;
    }
    let attempts = count * ATTEMPTS;
    let range = PendingRange { from: start, count: attempts + 1, ..PendingRange::ALL };
    let mut target = Target::open(cx, args, Needed::PendingRange(&args[2], &range))?;
    let (consumer, event) = enter(&mut target.group, &args[3], now);
    let mut is_changed = event.is_some() | note_seen(&mut target.group, consumer, now);

    let candidates = target.group.pending.range(start..).map(|(id, _)| *id).take(attempts + 1);
    let candidates: Vec<StreamId> = candidates.collect();
    let (mut claimed, mut deleted) = (CountedItems::new(reply), Vec::new());
    let mut next = StreamId::MIN;
    for (attempt, id) in candidates.into_iter().enumerate() {
        if attempt == attempts || claimed.count() + deleted.len() == count {
            next = id;
            break;
        }
        target.found.load(cx, Needed::Entries(&[id]))?;
        let outcome = claim.take(&mut target, consumer, id, &mut claimed);
        is_changed |= outcome != Outcome::Unchanged;
        if outcome == Outcome::Deleted {
            deleted.push(id);
        }
    }
    if is_changed {
        target.save(cx, args, event)?;
    }
    reply.array(3);
    write_id(reply, next);
    claimed.write_array(reply);
    reply.array(deleted.len());
    deleted.into_iter().for_each(|id| write_id(reply, id));
    Ok(())
}

fn parse_count(text: &[u8]) -> Result<usize, CommandError> {
    // The limit is that of Redis.
    let count = integer::parse_i64(text).filter(|count| (1..=i64::MAX / 16).contains(count));
    count.and_then(|count| usize::try_from(count).ok()).ok_or(INVALID_COUNT)
}
