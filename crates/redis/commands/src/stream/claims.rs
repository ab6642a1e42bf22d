//! `XCLAIM` and `XAUTOCLAIM`, which transfer pending entries to another consumer.

use aryavarth_acl::spec::{CommandProperties, arg};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, truncate_for_error};
use aryavarth_keyspace::handles::stream::ClaimOptions;
use aryavarth_resp::{Args, Reply, ReplyItemBuffer};
use aryavarth_types::integer;
use aryavarth_types::stream::{StreamBlockEntry, StreamId};
use aryavarth_types::time_to_live::CurrentTime;

use super::{release, write_entry, write_id};
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("xautoclaim", xautoclaim)
        .property(CommandProperties::ADDS_NO_STREAM_ENTRIES)
        .arity(-6)
        .flags("write fast")
        .key(1, "RW delete")
        .tips(&["nondeterministic_output"])
        .docs(
            "Finds idle pending entries of a group, and gives them to a consumer",
            "6.2.0",
            "O(log N) per examined entry, with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::string("group"),
            arg::string("consumer"),
            arg::string("min-idle-time"),
            arg::string("start"),
            arg::COUNT,
            arg::token("justid", "JUSTID").optional(),
        ]),
    Command::new("xclaim", xclaim)
        .property(CommandProperties::ADDS_NO_STREAM_ENTRIES)
        .property(CommandProperties::ADDS_RECORDS)
        .arity(-6)
        .flags("write fast")
        .key(1, "RW update")
        .tips(&["nondeterministic_output"])
        .docs(
            "Gives the named pending entries to a consumer, if they are idle long enough",
            "5.0.0",
            "O(log N) per id, with N stored elements",
        )
        .arguments(&[
            arg::KEY,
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

fn write_claimed(reply: &mut Reply<'_>, entry: &StreamBlockEntry<'_>, claim: &ClaimOptions) {
    if claim.is_delivery { write_entry(reply, entry) } else { write_id(reply, entry.id) }
}

/// `XCLAIM key group consumer min-idle-time id … [IDLE milliseconds] [TIME milliseconds]
/// [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]`
fn xclaim(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if let Some(release) = release::parse_xclaim_as_xnack(args) {
        let ids = cx.stream(&args[1]).group(&args[2]).release_pending_entries(|| Ok(release))?;
        reply.array_header(ids.len());
        ids.into_iter().for_each(|id| write_id(reply, id));
        return Ok(());
    }
    let ids: Vec<_> = args.iter().skip(5).map_while(|text| StreamId::parse(text, 0).ok()).collect();
    let now = cx.ttl_base_time();
    let mut claimed = ReplyItemBuffer::new(reply);
    // This exact order of options identifies an `XCLAIM` from a rewritten append-only file. Such a
    // file lists every pending ID, even if the entry has been deleted.
    let is_rewritten =
        args.len() == 12 && args.matches_keyword(10, "JUSTID") && args.matches_keyword(11, "FORCE");
    let keeps_deleted = is_rewritten && cx.caller.sender.is_trusted();
    let claim = || {
        let claim = parse_claim(&args[4], args.starting_at(5 + ids.len()), now)?;
        Ok(ClaimOptions { keeps_deleted, ..claim })
    };
    cx.stream(&args[1]).group(&args[2]).claim(&args[3], &ids, claim, |entry, claim| {
        write_claimed(&mut claimed.next_item(), entry, claim);
    })?;
    claimed.write_array(reply);
    Ok(())
}

/// Parses the arguments of `XCLAIM` that precede and follow its ids.
fn parse_claim(
    min_idle: &[u8],
    options: Args<'_>,
    now: CurrentTime,
) -> Result<ClaimOptions, CommandError> {
    let min_idle = parse_i64(min_idle, "ERR Invalid min-idle-time argument for XCLAIM")?;
    let mut claim = ClaimOptions::new(min_idle, now.time);
    let mut delivered_at = now.time;
    let mut at = 0;
    while let Some(option) = options.get(at) {
        match (option.to_ascii_uppercase().as_slice(), options.get(at + 1)) {
            (b"FORCE", _) => claim.is_forced = true,
            (b"JUSTID", _) => claim.is_delivery = false,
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
                claim.last_id = StreamId::parse(id, 0).map_err(CommandError::from_reason)?;
                at += 1;
            }
            _ => {
                let option = truncate_for_error(option);
                let text = format!("ERR Unrecognized XCLAIM option '{option}'");
                return Err(CommandError::new(text));
            }
        }
        at += 1;
    }
    // The client's clock may be wrong, so replace a negative or future delivery time with the
    // current time.
    let is_possible = (0..=now.time).contains(&delivered_at);
    claim.delivered_at = if is_possible { delivered_at } else { now.time };
    Ok(claim)
}

fn parse_i64(text: &[u8], error: &'static str) -> Result<i64, CommandError> {
    integer::parse_i64(text).ok_or(CommandError::text(error))
}

const DEFAULT_COUNT: usize = 100;
const INVALID_COUNT: CommandError = CommandError::text("ERR COUNT must be > 0");

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
///
/// Replies with the ID at which to resume scanning, the claimed entries, and the IDs of pending
/// entries that had been deleted from the stream.
fn xautoclaim(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let now = cx.ttl_base_time().time;
    let min_idle = parse_i64(&args[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let start = StreamId::parse_start(&args[5]).map_err(CommandError::from_reason)?;
    let mut claim = ClaimOptions::new(min_idle, now);
    let mut count = DEFAULT_COUNT;
    let mut at = 6;
    while at < args.len() {
        match args.get(at + 1) {
            Some(value) if args.matches_keyword(at, "COUNT") => {
                count = parse_count(value)?;
                at += 1;
            }
            _ if args.matches_keyword(at, "JUSTID") => claim.is_delivery = false,
            _ => return Err(CommandError::Syntax),
        }
        at += 1;
    }
    let mut stream = cx.stream(&args[1]);
    let mut claimed = ReplyItemBuffer::new(reply);
    let take = |entry: &StreamBlockEntry<'_>, claim: &ClaimOptions| {
        write_claimed(&mut claimed.next_item(), entry, claim)
    };
    let (next, deleted) =
        stream.group(&args[2]).auto_claim(&args[3], (start, count), &claim, take)?;
    reply.array_header(3);
    write_id(reply, next);
    claimed.write_array(reply);
    reply.array_header(deleted.len());
    deleted.into_iter().for_each(|id| write_id(reply, id));
    Ok(())
}

fn parse_count(text: &[u8]) -> Result<usize, CommandError> {
    // Redis enforces the same upper limit on the count.
    let count = integer::parse_i64(text).filter(|count| (1..=i64::MAX / 16).contains(count));
    count.and_then(|count| usize::try_from(count).ok()).ok_or(INVALID_COUNT)
}
