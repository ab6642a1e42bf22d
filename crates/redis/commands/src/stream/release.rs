//! `XNACK`, which releases a consumer's pending entries back to its group.

use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer, truncate_for_error};
use aryavarth_keyspace::handles::stream::{DeliveryCountUpdate, NackRequest};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::integer::parse_i64;
use aryavarth_types::stream::{RELEASE_COUNTER_LIMIT, StreamId};

use super::entries::parse_ids;
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[Command::new("xnack", xnack)
    .arity(-7)
    .flags("write fast")
    .key(1, "RW update")
    .docs(
        "Takes pending entries from their consumers, so that others can claim them at once",
        "8.8.0",
        "O(log N) per id, with N stored elements",
    )
    .arguments(&[
        arg::KEY,
        arg::string("group"),
        arg::one_of(
            "mode",
            &[
                arg::token("silent", "SILENT"),
                arg::token("fail", "FAIL"),
                arg::token("fatal", "FATAL"),
            ],
        ),
        arg::block("ids", &[arg::integer("numids"), arg::string("id").multiple()]).token("IDS"),
        arg::integer("count").token("RETRYCOUNT").optional(),
        arg::token("force", "FORCE").optional(),
    ])];

const NO_MODE: CommandError = CommandError::text("ERR mode must be SILENT, FAIL, or FATAL");
const NO_IDS: CommandError = CommandError::text("ERR syntax error, expected IDS keyword");
const INVALID_COUNT: CommandError = CommandError::text("ERR numids must be a positive integer");
const TOO_FEW_IDS: CommandError = CommandError::text("ERR number of IDs doesn't match numids");
const NEGATIVE_RETRIES: CommandError =
    CommandError::text("ERR Invalid RETRYCOUNT value, must be >= 0");

/// `XNACK key group SILENT|FAIL|FATAL IDS count id … [RETRYCOUNT count] [FORCE]`
fn xnack(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(
        cx.stream(&args[1]).group(&args[2]).release_pending_entries(|| parse(args))?.len(),
    );
    Ok(())
}

fn parse(args: Args<'_>) -> Result<NackRequest, CommandError> {
    let modes = [
        ("SILENT", DeliveryCountUpdate::OneLess),
        ("FAIL", DeliveryCountUpdate::Unchanged),
        ("FATAL", DeliveryCountUpdate::Exactly(i64::MAX)),
    ];
    let (_, mut deliveries) =
        modes.into_iter().find(|(it, _)| args.matches_keyword(3, it)).ok_or(NO_MODE)?;
    let mut ids = None;
    let mut is_forced = false;
    let mut at = 4;
    while at < args.len() {
        match args.get(at + 1) {
            _ if args.matches_keyword(at, "FORCE") => is_forced = true,
            Some(count) if args.matches_keyword(at, "IDS") => {
                let count = parse_i64(count).and_then(|count| usize::try_from(count).ok());
                let count = count.filter(|count| *count > 0).ok_or(INVALID_COUNT)?;
                let rest = Some(args.starting_at(at + 2)).filter(|rest| rest.len() >= count);
                ids = Some(rest.ok_or(TOO_FEW_IDS)?.split_at(count).0);
                at += 1 + count;
            }
            Some(count) if args.matches_keyword(at, "RETRYCOUNT") => {
                let count = Some(parse_integer(count)?).filter(|count| *count >= 0);
                deliveries = DeliveryCountUpdate::Exactly(count.ok_or(NEGATIVE_RETRIES)?);
                at += 1;
            }
            _ => {
                let option = truncate_for_error(&args[at]);
                return Err(CommandError::new(format!("ERR Unrecognized XNACK option '{option}'")));
            }
        }
        at += 1;
    }
    Ok(NackRequest { ids: parse_ids(ids.ok_or(NO_IDS)?)?, deliveries, is_forced })
}

/// Recognizes the `XCLAIM` form that represents an `XNACK` in replication streams and backups:
/// `XCLAIM key group "" 0 id TIME release RETRYCOUNT count FORCE JUSTID`. Returns `None` for any
/// other `XCLAIM`.
pub(super) fn parse_xclaim_as_xnack(args: Args<'_>) -> Option<NackRequest> {
    let words = [(3, ""), (6, "TIME"), (8, "RETRYCOUNT"), (10, "FORCE"), (11, "JUSTID")];
    if args.len() != 12 || !words.iter().all(|(at, word)| args.matches_keyword(*at, word)) {
        return None;
    }
    parse_i64(&args[7]).filter(|time| (0..RELEASE_COUNTER_LIMIT).contains(time))?;
    let deliveries = DeliveryCountUpdate::Exactly(parse_i64(&args[9]).filter(|count| *count >= 0)?);
    Some(NackRequest { ids: vec![StreamId::parse(&args[5], 0).ok()?], deliveries, is_forced: true })
}
