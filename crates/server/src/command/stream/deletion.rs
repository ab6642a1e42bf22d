//! `XDELEX` and `XACKDEL`: delete entries with regard to the groups that refer to them.

use super::entries::parse_ids;
use crate::command::counts::parse_positive;
use crate::command::definition::Command;
use crate::data::context::Context;
use crate::data::stream::{Needed, OpenStream};
use crate::error::{CommandError, CommandResult};
use crate::resp::{Args, Reply};
use crate::spec::arg::{self, Argument};
use crate::value::stream::{DeletionPolicy, StreamId};

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("xackdel", xackdel)
        .arity(-6)
        .write()
        .fast()
        .key(1, "RW update delete")
        .docs(
            "Acknowledges and deletes one or multiple messages for a stream consumer group.",
            "8.2.0",
            "O(1) for each message ID processed.",
        )
        .arguments(&[arg::key("key", 0), arg::string("group"), POLICY, IDS]),
    Command::new("xdelex", xdelex)
        .arity(-5)
        .write()
        .fast()
        .key(1, "RW delete")
        .docs(
            "Deletes one or multiple entries from the stream.",
            "8.2.0",
            "O(1) for each single item to delete in the stream, regardless of the stream size.",
        )
        .arguments(&[arg::key("key", 0), POLICY, IDS]),
];

/// The option for a [`DeletionPolicy`].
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
    let (mut policy, mut ids, mut at) = (None, None, 0);
    while let Some(word) = options.get(at) {
        if policy.is_none()
            && let Some(named) = parse_policy(word)
        {
            policy = Some(named);
            at += 1;
        } else if options.is(at, "IDS")
            && let Some(count) = options.get(at + 1)
        {
            let count = parse_positive(count, "ERR Number of IDs must be a positive integer")?;
            let (named, _) = options.from(at + 2).split_at(count);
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

/// What happened to an entry. The reply contains the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// There is no such entry; for `XACKDEL`, it is not pending.
    NotFound = -1,
    Deleted = 1,
    /// A group has not read or acknowledged the entry, so it remains.
    Referenced = 2,
}

fn write_outcomes(reply: &mut Reply<'_>, outcomes: &[Outcome]) {
    reply.array(outcomes.len());
    outcomes.iter().for_each(|outcome| reply.integer(*outcome as i64));
}

/// `XDELEX key [KEEPREF|DELREF|ACKED] IDS count id …`
fn xdelex(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let found = cx.stream(&args[1]).open()?;
    let (policy, ids) = parse_options(args.from(2))?;
    let outcomes = match found {
        None => vec![Outcome::NotFound; ids.len()],
        Some(found) => delete(cx, &args[1], found, policy, parse_ids(ids)?)?,
    };
    write_outcomes(reply, &outcomes);
    Ok(())
}

fn delete(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    mut found: OpenStream,
    policy: DeletionPolicy,
    ids: Vec<StreamId>,
) -> Result<Vec<Outcome>, CommandError> {
    load(cx, &mut found, policy, &ids)?;
    let mut groups = found.groups()?;
    let (mut deleted, mut released) = (0, 0);
    let delete_one = |id: StreamId| {
        let Some(references) = policy.release(&mut groups, id) else { return Outcome::Referenced };
        released += references;
        if !found.value.delete(id) {
            return Outcome::NotFound;
        }
        deleted += 1;
        Outcome::Deleted
    };
    let outcomes = ids.into_iter().map(delete_one).collect();
    if released > 0 {
        found.value.set_groups(&groups);
    }
    if deleted + released > 0 {
        found.save(cx, key, (deleted > 0).then_some("xdel"))?;
    }
    Ok(outcomes)
}

/// Loads entries, and what a policy needs to know of the groups.
fn load(
    cx: &mut Context<'_, '_>,
    stream: &mut OpenStream,
    policy: DeletionPolicy,
    ids: &[StreamId],
) -> CommandResult {
    stream.load(cx, Needed::Entries(ids))?;
    match policy {
        DeletionPolicy::KeepReferences => Ok(()),
        _ => stream.load(cx, Needed::References(ids)),
    }
}

/// `XACKDEL key group [KEEPREF|DELREF|ACKED] IDS count id …`
fn xackdel(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut found = cx.stream(&args[1]).open()?;
    let (policy, ids) = parse_options(args.from(3))?;
    if let Some(stream) = &mut found {
        stream.load(cx, Needed::Group(&args[2]))?;
        if !stream.groups()?.contains_key(&args[2]) {
            found = None;
        }
    }
    let outcomes = match found {
        None => vec![Outcome::NotFound; ids.len()],
        Some(found) => acknowledge(cx, args, found, policy, parse_ids(ids)?)?,
    };
    write_outcomes(reply, &outcomes);
    Ok(())
}

/// Acknowledges entries, and deletes those that were pending in the group.
fn acknowledge(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    mut found: OpenStream,
    policy: DeletionPolicy,
    ids: Vec<StreamId>,
) -> Result<Vec<Outcome>, CommandError> {
    load(cx, &mut found, policy, &ids)?;
    found.load(cx, Needed::Pending(&args[2], &ids))?;
    let mut groups = found.groups()?;
    let (mut acknowledged, mut deleted) = (0, 0);
    let delete_one = |id: StreamId| {
        let group = groups.get_mut(&args[2]);
        if group.and_then(|group| group.pending.remove(&id)).is_none() {
            return Outcome::NotFound;
        }
        acknowledged += 1;
        if policy.release(&mut groups, id).is_none() {
            return Outcome::Referenced;
        }
        deleted += usize::from(found.value.delete(id));
        Outcome::Deleted
    };
    let outcomes = ids.into_iter().map(delete_one).collect();
    if acknowledged > 0 {
        found.value.set_groups(&groups);
        found.save(cx, &args[1], (deleted > 0).then_some("xdel"))?;
    }
    Ok(outcomes)
}
