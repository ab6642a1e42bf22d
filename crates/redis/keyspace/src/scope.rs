//! Determines which keys are covered by commands without key arguments, such as `DBSIZE`, `SCAN`,
//! `KEYS`, `RANDOMKEY` and `FLUSHALL`. Most of these are also limited to the selected database.
//!
//! ```text
//!  standalone server                 all keys
//!  cluster                           keys of the shards that this node leads
//!  cluster, READONLY MAXSTALENESS    keys of all shards that this node has a replica of
//!  replicated server, READONLY       keys of all shards that this node has a replica of
//!  forwarded by another node         keys of the shards that the forwarding node specifies
//! ```
//!
//! A client that queries every node therefore sees each key exactly once. The server's own reserved
//! keys are never included.

use std::time::Duration;

use aryavarth::{Keyspace, KeyspaceNumber};
use aryavarth_topology::{ShardId, ShardMap, Sharding, Slot, hash_tag, reserved};
use aryavarth_types::glob::{self, LiteralPrefix};
use xxhash_rust::xxh3::Xxh3Default;

use crate::Data;
use crate::cluster::Cluster;
use crate::error::CommandError;

/// The error returned when a transaction or script runs a command that covers all shards. Without
/// it, the client would mistake one node's keys for the whole keyspace.
pub const NEEDS_ALL_SHARDS: CommandError = CommandError::limit(
    "ERR this command covers all shards, and a transaction or a script only one: send it by itself",
);

/// Returns a key in the same hash slot as all keys that match `pattern`, or `None` if their slots
/// may differ.
pub(crate) fn routing_key_for_pattern(pattern: &[u8]) -> Option<&[u8]> {
    match glob::literal_prefix(pattern) {
        LiteralPrefix::Exact(key) => Some(key),
        LiteralPrefix::Opens(start) if hash_tag(start).len() < start.len() => Some(start),
        LiteralPrefix::Opens(_) | LiteralPrefix::Every => None,
    }
}

/// Which replicas may answer a client's reads, in a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadPreference {
    #[default]
    Leader,
    /// Read from the replica on the node that the client is connected to. This preference comes
    /// from the setting `replica-reads = "local"`, and is not requested by the client.
    Local,
    /// Any replica that is fresh enough.
    Replicas {
        /// The maximum staleness, or `None` to use the `replica-max-staleness` setting.
        max_staleness: Option<Duration>,
    },
}

/// The set of keys that a keyspace-wide command covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyScope {
    /// All keys except the server's reserved ones.
    All,
    /// Only the keys in the given shards.
    Shards(ShardSubset),
}

/// A subset of the cluster's shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardSubset {
    map: ShardMap,
    /// Whether each shard is included, indexed by shard number. Index 0 is the meta group.
    chosen: Box<[bool]>,
}

impl ShardSubset {
    fn of(map: ShardMap, choose: impl Fn(ShardId) -> bool) -> ShardSubset {
        let mut chosen = vec![false; usize::from(map.max_shards().get()) + 1];
        map.shards().for_each(|shard| chosen[usize::from(shard.0)] = choose(shard));
        ShardSubset { map, chosen: chosen.into() }
    }
}

impl KeyScope {
    /// Returns the keys that a command covers, given its client's read preference.
    pub fn for_reads(data: &Data, reads: ReadPreference) -> KeyScope {
        match reads {
            ReadPreference::Leader => KeyScope::leader_shards(data),
            // Clients of Redis Cluster send `READONLY` to masters too, where it has no effect.
            ReadPreference::Replicas { max_staleness: None } if data.is_sharded() => {
                KeyScope::leader_shards(data)
            }
            ReadPreference::Local | ReadPreference::Replicas { .. } => KeyScope::local_shards(data),
        }
    }

    pub fn from_shards(map: ShardMap, is_included: impl Fn(ShardId) -> bool) -> KeyScope {
        KeyScope::Shards(ShardSubset::of(map, is_included))
    }

    /// Returns the scope of the shards that this node leads and may therefore write to.
    pub fn leader_shards(data: &Data) -> KeyScope {
        KeyScope::by(data, |cluster, shard| cluster.leased_term(shard).is_some())
    }

    /// Returns whether this node leads a shard that is temporarily unwritable because of a split or
    /// an expired lease. A keyspace-wide command would silently miss that shard's keys.
    pub fn leads_unavailable_shard(data: &Data) -> bool {
        data.cluster.as_ref().is_some_and(|cluster| {
            let map = cluster.shard_map();
            map.is_some_and(|map| map.shards().any(|shard| cluster.is_hindered(shard)))
        })
    }

    /// Returns the scope of all shards for which this node holds a replica.
    pub fn local_shards(data: &Data) -> KeyScope {
        KeyScope::by(data, |cluster, shard| cluster.has_replica(shard))
    }

    fn by(data: &Data, choose: impl Fn(&dyn Cluster, ShardId) -> bool) -> KeyScope {
        let Some(cluster) = data.cluster() else { return KeyScope::All };
        // Until the shard map is known, this node holds no shards, so it does not matter which map
        // is used.
        let map = cluster.shard_map().unwrap_or(Sharding::DEFAULT.initial_map());
        KeyScope::Shards(ShardSubset::of(map, |shard| choose(cluster, shard)))
    }

    /// Returns the number of shards in this scope, which is 1 on a standalone server.
    pub(crate) fn shard_count(&self) -> u64 {
        match self {
            KeyScope::All => 1,
            KeyScope::Shards(shards) => shards.chosen.iter().filter(|it| **it).count() as u64,
        }
    }

    /// Returns a hash of the included shards' slot ranges, or `None` on a standalone server.
    pub fn fingerprint(&self) -> Option<u64> {
        let KeyScope::Shards(ShardSubset { map, chosen }) = self else { return None };
        let mut hash = Xxh3Default::new();
        let included = map.shards().filter(|shard| chosen[usize::from(shard.0)]);
        for slots in included.filter_map(|shard| map.shard_slots(shard)) {
            hash.update(&slots.start().to_be_bytes());
            hash.update(&slots.end().to_be_bytes());
        }
        Some(hash.digest())
    }

    /// Returns whether both scopes use the same shard map, meaning that no shard was split in
    /// between.
    pub(crate) fn has_same_shards(&self, other: &KeyScope) -> bool {
        match (self, other) {
            (KeyScope::Shards(one), KeyScope::Shards(other)) => one.map == other.map,
            _ => self == other,
        }
    }

    /// Returns whether `key` is in this scope.
    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        if reserved::is_reserved(key) {
            return false;
        }
        match self {
            KeyScope::All => true,
            KeyScope::Shards(ShardSubset { map, chosen }) => {
                let shard = map.shard_of(Slot::for_key(key));
                chosen.get(usize::from(shard.0)).copied().unwrap_or(false)
            }
        }
    }

    /// Returns the exact number of keys in a keyspace if this scope covers the whole store, or
    /// `None` if a scan is needed.
    ///
    /// This may block on the disk. Some writes skip reading the record they overwrite, and the
    /// store must first check whether they added or replaced a key.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub(crate) fn count_without_scan(
        &self,
        data: &Data,
        keyspace: &Keyspace,
    ) -> aryavarth::Result<Option<u64>> {
        if *self != KeyScope::local_shards(data) {
            return Ok(None);
        }
        let own_before = self.reserved_key_count(keyspace)?;
        let records = keyspace.len();
        // The node writes reserved keys in the background. If their number has just changed, we
        // cannot tell whether `records` includes the new ones, and must fall back to a scan.
        let is_stable = self.reserved_key_count(keyspace)? == own_before;
        Ok(is_stable.then(|| records.saturating_sub(own_before)))
    }

    /// Returns the number of reserved keys in a keyspace, which the server stores for its own use.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub(crate) fn reserved_key_count(&self, keyspace: &Keyspace) -> aryavarth::Result<u64> {
        if keyspace.number() != KeyspaceNumber::DEFAULT {
            return Ok(0);
        }
        // A cluster node may still have this key from when it ran as a standalone server.
        let mut own = u64::from(keyspace.contains(reserved::FUNCTIONS)?);
        let KeyScope::Shards(ShardSubset { map, .. }) = self else { return Ok(own) };
        own += u64::from(keyspace.contains(reserved::TOPOLOGY)?);
        for shard in map.groups() {
            for key in reserved::reserved_keys_for_shard(shard) {
                own += u64::from(keyspace.contains(&key)?);
            }
        }
        Ok(own)
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_topology::ShardCount;

    use super::*;

    #[test]
    fn a_scope_has_keys_of_its_shards_only() {
        let map = ShardMap::from(ShardCount::new(16).unwrap());
        let shard = map.shard_of(Slot::for_key(b"user:1"));
        let of = |chosen: ShardId| KeyScope::Shards(ShardSubset::of(map, |shard| shard == chosen));
        assert!(KeyScope::All.contains(b"user:1") && of(shard).contains(b"user:1"));
        let other = ShardId(if shard.0 == 1 { 2 } else { 1 });
        assert!(!of(other).contains(b"user:1"));
    }

    #[test]
    fn reserved_keys_are_in_no_scope() {
        let all = KeyScope::Shards(ShardSubset::of(Sharding::DEFAULT.initial_map(), |_| true));
        for key in [reserved::TOPOLOGY.to_vec(), reserved::clock_key(ShardId(1))] {
            assert!(!KeyScope::All.contains(&key) && !all.contains(&key));
        }
    }
}
