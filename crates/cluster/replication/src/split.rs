//! Splits a Raft group, so that from a certain log entry onwards, some of its keys belong to a new
//! group.
//!
//! ```text
//!  group 1   … ──┬── 41 ──┬── 42 ──┬── …          entry 41 moves the keys of shard 22 out,
//!                         │                       and names the voters of shard 22
//!  group 22               └ (0) ──┬── 1 ──┬── …   begins with the keys after entry 41
//! ```
//!
//! The split entry consists of ordinary writes to two reserved keys, so it is replicated, included
//! in snapshots and recovered after a crash like any other write.
//!
//! ```text
//!  \0aryavarth\0split\0<shard>  the ids of the shards split off from it, two bytes each
//!  \0aryavarth\0born\0<shard>   the shard's initial Raft configuration
//! ```
//!
//! Because no data is moved, keys of the new group also appear in the old group's log. A scan for a
//! shard's keys must therefore read both logs.
//!
//! A node that applies the split entry already has the new group's keys. It creates the new replica
//! with the configuration from the entry and an empty log that follows an entry in term 0, which
//! gives the same result on every node. A node that instead receives a snapshot of the old group
//! does not have those keys, so its replica of the new group starts empty and needs a snapshot of
//! its own.
//!
//! # Invariants
//! - A replica created by a split contains every write to its keys that the old group acknowledged.
//!   Otherwise it is created empty, and an empty replica can vote but cannot lead.
//! - The new replica exists on disk only if the split entry is known to be committed on that node.
//!   Entries from before the split are therefore never applied over writes of the new group.
//! - The leader of the old group appends nothing after the split entry until it has applied it. The
//!   proposing leader enforces this itself, and any later leader applies the entry before it
//!   accepts writes.
//! - A node with a replica of the new group never installs a snapshot of the old group from before
//!   the split, and every replica starts from a snapshot. Records from before the split therefore
//!   never overwrite a write of the new group.
//! - A snapshot contains all keys that belonged to the group at its base. If the group is split
//!   while a snapshot is being read, the snapshot is aborted.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use aryavarth::{KvStore, Result, WriteBatch};
use aryavarth_raft::Membership;

use crate::entry_log::ShardId;
use crate::error::Error;
use crate::raft::membership;
use crate::security::identity::NodeId;

pub use aryavarth_topology::reserved::{
    initial_config_key, shard_for_reserved_key as shard_of, snapshot_horizon_key,
    snapshot_progress_key, split_key,
};

/// A callback that receives the set of shards that have been split off from a local shard.
pub type SplitListener = Arc<dyn Fn(&BTreeSet<ShardId>) + Send + Sync>;

/// A predicate that returns whether a key belongs to a particular shard.
pub type KeyPredicate = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// A function that takes a shard and the shards split off from it, and returns a predicate for the
/// keys that remain. It ignores any later splits that this node knows of.
pub type ShardExtent = Arc<dyn Fn(ShardId, &BTreeSet<ShardId>) -> KeyPredicate + Send + Sync>;

/// Returns the shards that have been split off from `shard`.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn child_shards(store: &KvStore, shard: ShardId) -> Result<BTreeSet<ShardId>> {
    Ok(decode(&store.get(split_key(shard))?.unwrap_or_default()))
}

/// Decodes the value of a [`split_key`].
pub(crate) fn decode(record: &[u8]) -> BTreeSet<ShardId> {
    let numbers = record.chunks_exact(2).map(|pair| u16::from_le_bytes([pair[0], pair[1]]));
    numbers.map(ShardId).collect()
}

/// Returns the writes that split `shard` in two. `into` is the id of the new shard, and `voters`
/// are the voters of its Raft group.
///
/// # Errors
/// Fails if the store cannot be read or `voters` is not a valid configuration.
pub fn build_split_batch(
    store: &KvStore,
    shard: ShardId,
    into: ShardId,
    voters: &[(NodeId, String)],
) -> std::result::Result<WriteBatch, Error> {
    let mut all = child_shards(store, shard)?;
    // Record the higher-numbered shards from earlier splits for the new shard too, because its slot
    // range ends where the first of them begins.
    let behind: BTreeSet<ShardId> = all.range(into..).copied().filter(|s| *s != into).collect();
    all.insert(into);
    let mut batch = WriteBatch::new();
    batch.set(split_key(shard), encode(&all));
    if !behind.is_empty() {
        batch.set(split_key(into), encode(&behind));
    }
    let unusable = |error: &dyn fmt::Display| Error::Change { cause: error.to_string() };
    let group = Membership::from_voters(voters).map_err(|error| unusable(&error))?;
    let config = membership::encode(&group).map_err(|error| unusable(&error))?;
    batch.set(initial_config_key(into), config);
    Ok(batch)
}

pub(crate) fn encode(shards: &BTreeSet<ShardId>) -> Vec<u8> {
    shards.iter().flat_map(|shard| shard.0.to_le_bytes()).collect()
}

/// Creates local replicas for the shards that have been split off from `shard`.
///
/// # Errors
/// Fails if the store cannot be read or is not accepting writes.
pub(crate) fn create_child_replicas(
    store: &KvStore,
    shard: ShardId,
    split_off: &BTreeSet<ShardId>,
) -> Result<()> {
    for &into in split_off {
        if store.existing_replica(into).is_some() {
            continue;
        }
        let config = store.get(initial_config_key(into));
        if !store.has_ever_had_replica(into) {
            if let Some(config) = config? {
                store.split_replica(shard, into, &config)?;
            }
        } else if let Ok(Some(_)) = config {
            // This node had a replica of the new shard, but the shard has since moved to other
            // nodes. Schedule the shard's keys for removal.
            store.mark_has_leftover_keys(into)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use aryavarth::disk::sim::SimDisk;
    use aryavarth::{EntryId, EntryIndex, NewEntry, Options, Payload, Term};

    use super::*;

    fn open(disk: &SimDisk) -> KvStore {
        KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(disk.clone())))
            .unwrap()
    }

    fn voters() -> [(NodeId, String); 1] {
        [(NodeId(1), "10.0.0.1:1".to_owned())]
    }

    #[test]
    fn keys_reveal_their_shards() {
        assert_eq!(shard_of(&split_key(ShardId(22))), Some(ShardId(22)));
        assert_eq!(shard_of(&initial_config_key(ShardId(1024))), Some(ShardId(1024)));
        assert_eq!(shard_of(b"\0aryavarth\0clock\x001"), None);
        assert_eq!(shard_of(b"user"), None);
    }

    #[test]
    fn a_shard_that_is_split_again_bounds_both() {
        let store = open(&SimDisk::new());
        for (shard, into) in [(1, 43), (1, 22), (22, 33)] {
            let batch =
                build_split_batch(&store, ShardId(shard), ShardId(into), &voters()).unwrap();
            store.write(&batch).unwrap();
        }
        let of = |shard| child_shards(&store, ShardId(shard)).unwrap().into_iter().map(|s| s.0);
        assert_eq!(of(1).collect::<Vec<_>>(), [22, 43]);
        assert_eq!(of(22).collect::<Vec<_>>(), [33, 43]);
        assert_eq!(of(33).collect::<Vec<_>>(), [43]);
        assert_eq!(of(43).count(), 0);
    }

    /// After a crash during a split, the new replica exists only if the split entry is known to be
    /// committed. Otherwise, the replica is created when the entry is applied again.
    #[test]
    fn a_crash_leaves_the_new_replica_or_makes_it_again() {
        let old = ShardId(1);
        let new = ShardId(22);
        let id = EntryId { term: Term(1), index: EntryIndex(0) };
        for synced in [false, true] {
            let disk = SimDisk::new();
            let store = open(&disk);
            let log = store.create_replica(old).unwrap();
            let batch = build_split_batch(&store, old, new, &voters()).unwrap();
            log.append(&[NewEntry { id, payload: Payload::Effects(&batch) }]).unwrap();
            store.sync().unwrap();
            log.apply(id.index).unwrap();
            assert_eq!(child_shards(&store, old).unwrap(), BTreeSet::from([new]));
            create_child_replicas(&store, old, &[new].into()).unwrap();
            assert!(store.replicated_shards().contains(&new));
            if synced {
                store.sync().unwrap();
            }
            let plan = aryavarth::disk::sim::CrashPlan::LoseUnsynced;
            let store = open(&disk.crashed_image(plan));
            let state = store.create_replica(old).unwrap().state().unwrap();
            assert_eq!(store.has_ever_had_replica(new), synced);
            assert_eq!(state.applied, synced.then_some(id));
            store.create_replica(old).unwrap().apply(id.index).unwrap();
            create_child_replicas(&store, old, &[new].into()).unwrap();
            let state = store.create_replica(new).unwrap().state().unwrap();
            let base = EntryId { term: Term(0), index: EntryIndex(0) };
            assert_eq!((state.last, state.applied), (Some(base), Some(base)));
            assert!(state.config.is_some() && state.vote.is_none());
        }
    }
}
