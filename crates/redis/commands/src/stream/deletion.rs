//! `XDELEX` and `XACKDEL`, which delete stream entries and let the client choose how to treat
//! entries that consumer groups still reference.

use aryavarth_acl::spec::CommandProperties;
use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::stream::EntryDeletionOutcome;
use aryavarth_resp::{Args, Reply};
use aryavarth_types::stream::DeletionPolicy;

use super::entries::parse_ids;
use crate::counts::parse_positive;
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("xackdel", xackdel)
        .property(CommandProperties::ADDS_NO_STREAM_ENTRIES)
        .only_removes()
        .arity(-6)
        .flags("write fast")
        .key(1, "RW update delete")
        .docs(
            "Acknowledges entries for a group, and deletes them from the stream",
            "8.2.0",
            "O(log N) per id and group, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("group"), POLICY, IDS]),
    Command::new("xdelex", xdelex)
        .property(CommandProperties::ADDS_NO_STREAM_ENTRIES)
        .only_removes()
        .arity(-5)
        .flags("write fast")
        .key(1, "RW delete")
        .docs(
            "Deletes stream entries, with a rule for those that groups still refer to",
            "8.2.0",
            "O(log N) per id and group, with N stored elements",
        )
        .arguments(&[arg::KEY, POLICY, IDS]),
];

/// Argument metadata for the option that selects a [`DeletionPolicy`].
pub(super) const POLICY: Argument = arg::one_of(
    "condition",
    &[
        arg::token("keepref", "KEEPREF"),
        arg::token("delref", "DELREF"),
        arg::token("acked", "ACKED"),
    ],
)
.optional();

const IDS: Argument =
    arg::block("ids", &[arg::integer("numids"), arg::string("id").multiple()]).token("IDS");

const POLICIES: [(&str, DeletionPolicy); 3] = [
    ("KEEPREF", DeletionPolicy::KeepReferences),
    ("DELREF", DeletionPolicy::RemoveReferences),
    ("ACKED", DeletionPolicy::Acknowledged),
];

pub(super) fn parse_policy(word: &[u8]) -> Option<DeletionPolicy> {
    let found = POLICIES.iter().find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(word));
    found.map(|(_, policy)| *policy)
}

const WRONG_COUNT: CommandError =
    CommandError::text("ERR The `numids` parameter must match the number of arguments");

/// Parses `[KEEPREF|DELREF|ACKED] IDS count id …`. The ids may precede the policy.
fn parse_options(options: Args<'_>) -> Result<(DeletionPolicy, Args<'_>), CommandError> {
    let mut policy = None;
    let mut ids = None;
    let mut at = 0;
    while let Some(word) = options.get(at) {
        if policy.is_none()
            && let Some(named) = parse_policy(word)
        {
            policy = Some(named);
            at += 1;
        } else if options.matches_keyword(at, "IDS")
            && let Some(count) = options.get(at + 1)
        {
            let count = parse_positive(count, "ERR Number of IDs must be a positive integer")?;
            let (named, _) = options.starting_at(at + 2).split_at(count);
            if named.len() < count {
                return Err(WRONG_COUNT);
            }
            ids = Some(named);
            at += 2 + count;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok((policy.unwrap_or_default(), ids.ok_or(CommandError::Syntax)?))
}

/// Replies with a status code for each of `ids`. `outcomes` is `None` if the stream or group does
/// not exist, in which case every ID is reported as not found.
fn write_outcomes(
    reply: &mut Reply<'_>,
    ids: Args<'_>,
    outcomes: Option<Vec<EntryDeletionOutcome>>,
) {
    reply.array_header(ids.len());
    for outcome in outcomes.unwrap_or_else(|| vec![EntryDeletionOutcome::NotFound; ids.len()]) {
        reply.integer(match outcome {
            EntryDeletionOutcome::NotFound => -1,
            EntryDeletionOutcome::Removed => 1,
            EntryDeletionOutcome::Referenced => 2,
        });
    }
}

/// `XDELEX key [KEEPREF|DELREF|ACKED] IDS count id …`
fn xdelex(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut stream = cx.stream(&args[1]);
    // As in Redis, a `WRONGTYPE` error takes precedence over an error in the options.
    let (policy, ids) =
        parse_options(args.starting_at(2)).or_else(|error| stream.len().and(Err(error)))?;
    write_outcomes(reply, ids, stream.remove_with_policy(policy, || parse_ids(ids))?);
    Ok(())
}

/// `XACKDEL key group [KEEPREF|DELREF|ACKED] IDS count id …`
fn xackdel(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut stream = cx.stream(&args[1]);
    let (policy, ids) =
        parse_options(args.starting_at(3)).or_else(|error| stream.len().and(Err(error)))?;
    let outcomes = stream.group(&args[2]).acknowledge_and_remove(policy, || parse_ids(ids))?;
    write_outcomes(reply, ids, outcomes);
    Ok(())
}
