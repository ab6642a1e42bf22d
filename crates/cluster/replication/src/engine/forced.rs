//! Makes a stopped replica the only member of its group, without asking the other members.
//!
//! ```text
//!  all its entries are applied ─▶ a later term ─▶ the log is reset, as after a snapshot, with the new members
//! ```
//!
//! The reset is one write, so a crash leaves the old group or the new one. The new log begins after
//! the logs of all other replicas, so each of them needs a snapshot, which replaces all its records.

use std::collections::BTreeSet;

use aryavarth::{ResetWrites, WriteBatch};
use aryavarth_raft::{Membership, Vote};

use super::{EngineStore, SCANNED_AT_ONCE};
use crate::entry_log::{EntryId, EntryIndex, LoggedPayload, ShardId};
use crate::error::{Error, Result};
use crate::raft::{membership, vote};
use crate::security::identity::NodeId;
use crate::split;
use crate::store::{NodeStore, ShardData};

/// The new beginning of a group.
#[derive(Debug)]
pub struct Restart {
    pub shard: ShardId,
    /// Has a later term and a higher index than any remaining replica knows.
    pub base: EntryId,
    /// This node, and its address.
    pub member: (NodeId, String),
    /// All shards after this one. The replica may have missed the splits that created some of them.
    pub later: BTreeSet<ShardId>,
    /// Shards among them that get a replica with the keys from before such a split.
    pub heirs: BTreeSet<ShardId>,
    /// A node that never answers. It is a voter of the heirs, so that they wait for their own restart.
    pub lost: NodeId,
    /// Written together with the new members.
    pub effects: WriteBatch,
}

/// The last entry of a replica. `None` if it has not received its first snapshot.
///
/// # Errors
/// If there is no such replica.
pub fn last_entry(data: &EngineStore, shard: ShardId) -> Result<Option<EntryId>> {
    let state = data.replica(shard)?.state()?;
    Ok(state.applied.and(state.last))
}

/// The sets of voters whose majorities a replica needs: now, and once its entries are committed.
///
/// # Errors
/// If the log cannot be read.
pub fn voter_sets(data: &EngineStore, shard: ShardId) -> Result<Vec<BTreeSet<NodeId>>> {
    let log = data.replica(shard)?;
    let state = log.state()?;
    let after = |id: Option<EntryId>| id.map_or(EntryIndex(0), |id| id.index.next());
    let mut configs: Vec<_> = state.config.into_iter().map(|(_, config)| config).collect();
    let mut next = after(state.applied);
    let end = after(state.last);
    while next < end {
        let entries = log.read(next..end, SCANNED_AT_ONCE)?;
        next = entries.last().map_or(end, |entry| entry.id.index.next());
        configs.extend(entries.into_iter().filter_map(|entry| match entry.payload {
            LoggedPayload::Config(config) => Some(config),
            _ => None,
        }));
    }
    let mut sets = Vec::new();
    for config in configs {
        sets.extend_from_slice(membership::decode(&config).map_err(rejected)?.voter_sets());
    }
    Ok(sets)
}

/// Applies all entries of a stopped replica: each of them may have been acknowledged.
///
/// # Errors
/// If the log cannot be read.
pub fn apply_all(data: &EngineStore, shard: ShardId) -> Result<()> {
    let Some(last) = last_entry(data, shard)? else { return Ok(()) };
    Ok(data.log(shard)?.apply(last.index)?)
}

impl Restart {
    /// Call this after [`apply_all`]. Durable when it returns.
    ///
    /// # Errors
    /// If the store takes no writes.
    pub fn write(self, data: &EngineStore) -> Result<()> {
        let Restart { shard, base, member, later, heirs, lost, mut effects } = self;
        let config = config_of(std::slice::from_ref(&member))?;
        let log = data.replica(shard)?;
        log.save_vote(&vote::encode(Vote { term: base.term, ..Vote::default() }))?;
        if last_entry(data, shard)?.is_none() {
            if let Some(next) = later.first() {
                effects.set(split::split_key(shard), split::encode(&[*next].into()));
            }
            // Removes what an unfinished snapshot has left.
            let mut install = data.begin_install(shard)?;
            install.chunk(&effects)?;
            return Ok(install.finish(base, &config)?);
        }
        let known = data.split_off(shard)?;
        let is_missed = |other: &ShardId| known.first().is_none_or(|end| other < end);
        let missed: BTreeSet<ShardId> = later.into_iter().filter(is_missed).collect();
        let all = &known | &missed;
        if !missed.is_empty() {
            effects.set(split::split_key(shard), split::encode(&all));
        }
        let waiting = config_of(&[member, (lost, String::new())])?;
        for &heir in missed.intersection(&heirs) {
            effects.set(split::born_key(heir), &waiting);
            let behind: BTreeSet<ShardId> = all.range(heir..).skip(1).copied().collect();
            if !behind.is_empty() {
                effects.set(split::split_key(heir), split::encode(&behind));
            }
        }
        let writes = ResetWrites { effects, left_behind: &missed - &heirs };
        // Locked, so that a removal sees the keys that are left behind together with the splits.
        let locked = data.splits.as_ref().map(|splits| (splits, splits.notified.lock()));
        log.reset_with(base, Some((base, &config)), &writes)?;
        if let Some((splits, mut notified)) = locked {
            data.notify_splits(shard, splits, &mut notified)?;
        }
        Ok(data.sync()?)
    }
}

fn config_of(voters: &[(NodeId, String)]) -> Result<Vec<u8>> {
    membership::encode(&Membership::of_voters(voters).map_err(rejected)?).map_err(rejected)
}

fn rejected(cause: impl ToString) -> Error {
    Error::Change { cause: cause.to_string() }
}
