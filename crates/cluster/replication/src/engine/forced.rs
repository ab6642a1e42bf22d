//! Forces a stopped replica to become the only member of its group, without the consent of the
//! other members.
//!
//! ```text
//!  apply all entries ─▶ move to a higher term ─▶ reset the log with the new membership
//! ```
//!
//! The reset is a single atomic write, so a crash leaves either the old group or the new one. The
//! new log starts beyond the end of every other replica's log. Each of those replicas therefore
//! needs a snapshot, which replaces all of its records.

use std::collections::BTreeSet;

use aryavarth::{ChangesOnLogReset, WriteBatch};
use aryavarth_raft::{Membership, Vote};

use super::{EngineStore, SCAN_STEP_BYTES};
use crate::entry_log::{EntryId, EntryIndex, LoggedPayload, ShardId};
use crate::error::{Error, Result};
use crate::raft::{membership, vote};
use crate::security::identity::NodeId;
use crate::split;
use crate::store::{NodeStore, ShardData};

/// Parameters for forcibly restarting a Raft group with this node as its only member.
#[derive(Debug)]
pub struct ForcedRestart {
    pub shard: ShardId,
    /// The entry at which the new log starts. Its term and index are higher than any that a
    /// surviving replica has seen.
    pub base: EntryId,
    /// The id and address of this node.
    pub member: (NodeId, String),
    /// All shards ordered after this one. The replica may have missed the splits that created some
    /// of them.
    pub later: BTreeSet<ShardId>,
    /// The split-off shards for which a local replica is created. Each inherits its keys from this
    /// replica, which still holds them because it missed the split.
    pub heirs: BTreeSet<ShardId>,
    /// A node that will never respond. It is made a voter of the shards in `heirs`, so that they
    /// have no quorum until they are forcibly restarted too.
    pub lost: NodeId,
    /// Additional writes that are applied atomically with the new membership.
    pub effects: WriteBatch,
}

/// Returns the last entry of a replica, or `None` if the replica has not received its first
/// snapshot.
///
/// # Errors
/// Fails if this node has no replica of `shard`.
pub fn last_entry(data: &EngineStore, shard: ShardId) -> Result<Option<EntryId>> {
    let state = data.replica(shard)?.state()?;
    Ok(state.applied.and(state.last))
}

/// Returns every voter set in which a replica needs a majority, either now or once its pending
/// entries are committed.
///
/// # Errors
/// Fails if the log cannot be read.
pub fn voter_sets(store: &EngineStore, shard: ShardId) -> Result<Vec<BTreeSet<NodeId>>> {
    let log = store.replica(shard)?;
    let state = log.state()?;
    let after = |id: Option<EntryId>| id.map_or(EntryIndex(0), |id| id.index.next());
    let mut configs: Vec<_> = state.config.into_iter().map(|(_, config)| config).collect();
    let mut next = after(state.applied);
    let end = after(state.last);
    while next < end {
        let entries = log.read(next..end, SCAN_STEP_BYTES)?;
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

/// Applies all entries of a stopped replica, because any of them may have been acknowledged to a
/// client.
///
/// # Errors
/// Fails if the log cannot be read.
pub fn apply_all_log_entries(data: &EngineStore, shard: ShardId) -> Result<()> {
    let Some(last) = last_entry(data, shard)? else { return Ok(()) };
    Ok(data.log(shard)?.apply(last.index)?)
}

impl ForcedRestart {
    /// Durably resets the replica's log and membership. Call [`apply_all_log_entries`] first.
    ///
    /// # Errors
    /// Fails if the store is not accepting writes.
    pub fn reset_replica(self, store: &EngineStore) -> Result<()> {
        let ForcedRestart { shard, base, member, later, heirs, lost, mut effects } = self;
        let config = config_of(std::slice::from_ref(&member))?;
        let log = store.replica(shard)?;
        log.save_vote(&vote::encode(Vote { term: base.term, ..Vote::default() }))?;
        if last_entry(store, shard)?.is_none() {
            if let Some(next) = later.first() {
                effects.set(split::split_key(shard), split::encode(&[*next].into()));
            }
            // Go through snapshot installation, which removes any records left by an unfinished
            // snapshot.
            let mut install = store.begin_install(shard)?;
            install.chunk(&effects)?;
            return Ok(install.finish(base, &config)?);
        }
        let known = store.split_off(shard)?;
        let is_missed = |other: &ShardId| known.first().is_none_or(|end| other < end);
        let missed: BTreeSet<ShardId> = later.into_iter().filter(is_missed).collect();
        let all = &known | &missed;
        if !missed.is_empty() {
            effects.set(split::split_key(shard), split::encode(&all));
        }
        let waiting = config_of(&[member, (lost, String::new())])?;
        for &heir in missed.intersection(&heirs) {
            effects.set(split::initial_config_key(heir), &waiting);
            let behind: BTreeSet<ShardId> = all.range(heir..).skip(1).copied().collect();
            if !behind.is_empty() {
                effects.set(split::split_key(heir), split::encode(&behind));
            }
        }
        let writes = ChangesOnLogReset { effects, left_behind: &missed - &heirs };
        // Hold the lock so that a concurrent key removal sees either both the orphaned keys and the
        // new splits, or neither.
        let locked = store.splits.as_ref().map(|splits| (splits, splits.notified.lock()));
        log.reset_with_writes(base, Some((base, &config)), &writes)?;
        if let Some((splits, mut notified)) = locked {
            store.notify_splits(shard, splits, &mut notified)?;
        }
        Ok(store.sync()?)
    }
}

fn config_of(voters: &[(NodeId, String)]) -> Result<Vec<u8>> {
    membership::encode(&Membership::from_voters(voters).map_err(rejected)?).map_err(rejected)
}

fn rejected(cause: impl ToString) -> Error {
    Error::Change { cause: cause.to_string() }
}
