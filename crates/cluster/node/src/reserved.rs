//! Reserved keys, which hold the server's own metadata. They are stored alongside client keys, so
//! that they are replicated, recovered and included in snapshots in the same way.
//!
//! ```text
//!  \0aryavarth\0topology        in the meta group: the nodes, shards and replicas
//!  \0aryavarth\0clock\0<shard>  in each shard: the time up to which its keys may expire
//! ```
//!
//! Each shard also has two keys for [splits](aryavarth_replication::split), as well as the keys of
//! its change stream. While a replica is being copied, it additionally has a bookmark key and a
//! horizon key.
//!
//! # Invariant
//! - No client reads or writes a key that begins with [`PREFIX`].

use std::sync::Arc;

use aryavarth::KvStore;
use aryavarth_replication::{EngineStore, ShardResolver, ShardSections, split};
use aryavarth_topology::reserved::{CLOCK, change_stream_head_key, shard_for_change_stream_key};
use aryavarth_topology::{
    CHANGES, META_GROUP, ShardCount, ShardId, Slot, SlotOwners, Topology, slots_after_splits,
};

pub use aryavarth_topology::reserved::{
    PREFIX, TOPOLOGY, clock_key, is_reserved, reserved_keys_for_shard,
};

/// Name of the topology setting that holds the id of the current backup history.
pub const BACKUP_HISTORY_SETTING: &str = "backup-history";

/// Returns the Raft group that owns `key`. For client keys, this is determined by the hash slot.
pub fn group_for_key(slots: &SlotOwners, key: &[u8]) -> ShardId {
    if is_reserved(key) { group_of_reserved(key) } else { slots.owner_of(Slot::for_key(key)) }
}

/// Returns the slot range that contains `key`. A reserved key is assigned to the first slot range
/// of the Raft group that owns it.
pub(crate) fn slot_range_for_key(range_count: ShardCount, key: &[u8]) -> ShardId {
    if is_reserved(key) {
        group_of_reserved(key)
    } else {
        range_count.range_for_slot(Slot::for_key(key))
    }
}

/// Returns the Raft group that owns `key` according to `topology`. Used instead of
/// [`group_for_key`] before the node has started.
pub(crate) fn group_for_key_in_topology(topology: &Topology, key: &[u8]) -> ShardId {
    if is_reserved(key) {
        group_of_reserved(key)
    } else {
        topology.shards().shard_of(Slot::for_key(key))
    }
}

fn group_of_reserved(key: &[u8]) -> ShardId {
    if let Some(shard) = shard_for_change_stream_key(key).or_else(|| split::shard_of(key)) {
        return shard;
    }
    let number = key.strip_prefix(CLOCK).and_then(|digits| std::str::from_utf8(digits).ok());
    number.and_then(|digits| digits.parse().ok()).map_or(META_GROUP, ShardId)
}

/// Wraps [`group_for_key`] in the callback with which a node's store maps keys to Raft groups.
pub fn key_owner_callback(slots: Arc<SlotOwners>) -> ShardResolver {
    Arc::new(move |key| group_for_key(&slots, key))
}

/// Wraps `store` for use by the Raft groups, with each key assigned to exactly one group.
pub(crate) fn build_engine_store(store: KvStore, slots: &Arc<SlotOwners>) -> EngineStore {
    EngineStore::new(store, key_owner_callback(Arc::clone(slots)))
        .with_sections(section_for_key, shard_sections_callback(Arc::clone(slots)))
}

/// Returns the store section that a key belongs to. An ordinary key's section is its hash slot, and
/// reserved keys have one section per Raft group. If this mapping changes for existing keys, the
/// version of the engine's section indexes must change too.
pub(crate) fn section_for_key(key: &[u8]) -> u16 {
    if is_reserved(key) {
        reserved_section(group_of_reserved(key))
    } else {
        Slot::for_key(key).number()
    }
}

fn reserved_section(group: ShardId) -> u16 {
    Slot::COUNT.saturating_add(group.0)
}

/// Returns a callback that maps a Raft group to the index sections containing its keys.
pub(crate) fn shard_sections_callback(slots: Arc<SlotOwners>) -> ShardSections {
    Arc::new(move |shard, split_off| {
        let reserved = reserved_section(shard)..=reserved_section(shard);
        let all = slots_after_splits(&slots, shard, split_off).into_iter().chain([reserved]);
        all.map(|sections| *sections.start()..sections.end() + 1).collect()
    })
}

/// Returns whether a shard has a change stream that consumers can resume.
///
/// # Errors
/// Fails if the store cannot be read.
pub(crate) fn has_change_stream_head(store: &KvStore, shard: ShardId) -> aryavarth::Result<bool> {
    let Some(known) =
        store.keyspaces_with_estimated_len().into_iter().find(|it| it.name == CHANGES.name)
    else {
        return Ok(false);
    };
    store.keyspace(CHANGES.name, known.kind)?.contains(change_stream_head_key(shard))
}

/// Returns whether `key` is local bookkeeping that each replica writes independently and can safely
/// lose.
pub(crate) fn is_replica_local_key(key: &[u8]) -> bool {
    split::shard_of(key).is_some_and(|shard| {
        key == split::snapshot_progress_key(shard) || key == split::snapshot_horizon_key(shard)
    })
}

#[cfg(test)]
mod tests {
    use aryavarth_topology::{ShardCount, Sharding};

    use super::*;

    #[test]
    fn reserved_keys_belong_to_their_groups_and_others_to_their_slots() {
        let slots = SlotOwners::default();
        slots.set_sharding(Sharding::Fixed(ShardCount::new(16).unwrap()));
        assert_eq!(group_for_key(&slots, TOPOLOGY), META_GROUP);
        for key in reserved_keys_for_shard(ShardId(12)) {
            assert_eq!(group_for_key(&slots, &key), ShardId(12));
            assert!(is_reserved(&key));
        }
        let head = change_stream_head_key(ShardId(12));
        assert_eq!(group_for_key(&slots, &[&head[..], b"position"].concat()), ShardId(12));
        let shard = ShardCount::new(16).unwrap().range_for_slot(Slot::for_key(b"user:1"));
        assert_eq!(group_for_key(&slots, b"user:1"), shard);
        assert!(is_reserved(TOPOLOGY));
        assert!(!is_reserved(b"\0ary") && !is_reserved(b"") && !is_reserved(b"aryavarth"));
    }
}
