//! The keys that commands without key arguments cover: `DBSIZE SCAN KEYS RANDOMKEY FLUSHALL`. Most
//! of them cover only those of the selected database.
//!
//! ```text
//!  single server                     all keys
//!  cluster                           keys of the shards that this node leads
//!  cluster, READONLY MAXSTALENESS    keys of all shards that this node has a replica of
//!  replicated server, READONLY       the same
//!  asked by a node that forwards     keys of the shards that it names
//! ```
//!
//! A client that asks all nodes therefore sees each key once. Keys that the server stores for
//! itself are never included.

use std::time::Duration;

use aryavarth::{Keyspace, KeyspaceNumber};
use aryavarth_topology::{ShardId, ShardMap, Sharding, Slot, hash_tag, reserved};
use aryavarth_types::glob::{self, Prefix};
use xxhash_rust::xxh3::Xxh3Default;

use crate::Data;
use crate::cluster::Cluster;
use crate::error::CommandError;

/// The error for a client that would take the keys of one node for all.
pub const NEEDS_ALL_SHARDS: CommandError = CommandError::limit(
    "ERR this command covers all shards, and a transaction or a script only one: send it by itself",
);

/// A key that shares its slot with all keys that match `pattern`. `None` if their slots may differ.
pub(crate) fn key_with_slot_of(pattern: &[u8]) -> Option<&[u8]> {
    match glob::prefix(pattern) {
        Prefix::Exact(key) => Some(key),
        Prefix::Opens(start) if hash_tag(start).len() < start.len() => Some(start),
        Prefix::Opens(_) | Prefix::Every => None,
    }
}

/// Which replicas may answer a client's reads, in a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFrom {
    #[default]
    Leader,
    /// The replica of its node, because of `replica-reads = "local"`. The client has not asked for that.
    Local,
    /// Any replica that is fresh enough.
    Replicas {
        /// Maximum staleness; `None` for the setting `replica-max-staleness`.
        max_staleness: Option<Duration>,
    },
}

/// A set of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All keys of clients.
    All,
    /// The keys of some shards.
    Shards(Shards),
}

/// Some shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shards {
    map: ShardMap,
    /// Whether each shard is included, by its number; the meta group is number 0.
    chosen: Box<[bool]>,
}

impl Shards {
    fn of(map: ShardMap, choose: impl Fn(ShardId) -> bool) -> Shards {
        let mut chosen = vec![false; usize::from(map.most().get()) + 1];
        map.shards().for_each(|shard| chosen[usize::from(shard.0)] = choose(shard));
        Shards { map, chosen: chosen.into() }
    }
}

impl Scope {
    /// The keys that a command covers, if its client reads from these replicas.
    pub fn of(data: &Data, reads: ReadFrom) -> Scope {
        match reads {
            ReadFrom::Leader => Scope::led(data),
            // Clients of Redis Cluster send `READONLY` to masters too, where it has no effect.
            ReadFrom::Replicas { max_staleness: None } if data.is_sharded() => Scope::led(data),
            ReadFrom::Local | ReadFrom::Replicas { .. } => Scope::held(data),
        }
    }

    pub fn of_shards(map: ShardMap, choose: impl Fn(ShardId) -> bool) -> Scope {
        Scope::Shards(Shards::of(map, choose))
    }

    /// The keys that this node may write: those of the shards it leads.
    pub fn led(data: &Data) -> Scope {
        Scope::by(data, |cluster, shard| cluster.leased_term(shard).is_some())
    }

    /// Whether this node leads a shard that it may not write now, because the shard is being split
    /// or the lease has expired. A command about all keys would silently miss the keys of that
    /// shard.
    pub fn is_hindered(data: &Data) -> bool {
        data.cluster.as_ref().is_some_and(|cluster| {
            let map = cluster.shard_map();
            map.is_some_and(|map| map.shards().any(|shard| cluster.is_hindered(shard)))
        })
    }

    /// The keys of all shards that this node has a replica of.
    pub fn held(data: &Data) -> Scope {
        Scope::by(data, |cluster, shard| cluster.has_replica(shard))
    }

    fn by(data: &Data, choose: impl Fn(&dyn Cluster, ShardId) -> bool) -> Scope {
        let Some(cluster) = data.cluster() else { return Scope::All };
        // Before it is known which there are, none is here.
        let map = cluster.shard_map().unwrap_or(Sharding::DEFAULT.first());
        Scope::Shards(Shards::of(map, |shard| choose(cluster, shard)))
    }

    /// Number of shards. A single server has one.
    pub(crate) fn shard_count(&self) -> u64 {
        match self {
            Scope::All => 1,
            Scope::Shards(shards) => shards.chosen.iter().filter(|it| **it).count() as u64,
        }
    }

    /// A hash of the included shards and their slots. `None` on a single server.
    pub fn fingerprint(&self) -> Option<u64> {
        let Scope::Shards(Shards { map, chosen }) = self else { return None };
        let mut hash = Xxh3Default::new();
        let included = map.shards().filter(|shard| chosen[usize::from(shard.0)]);
        for slots in included.filter_map(|shard| map.slots_of(shard)) {
            hash.update(&slots.start().to_be_bytes());
            hash.update(&slots.end().to_be_bytes());
        }
        Some(hash.digest())
    }

    /// Whether no shard was split between two scopes.
    pub(crate) fn has_same_shards(&self, other: &Scope) -> bool {
        match (self, other) {
            (Scope::Shards(one), Scope::Shards(other)) => one.map == other.map,
            _ => self == other,
        }
    }

    /// Whether a key is included.
    #[inline]
    pub fn has(&self, key: &[u8]) -> bool {
        if reserved::is_reserved(key) {
            return false;
        }
        match self {
            Scope::All => true,
            Scope::Shards(Shards { map, chosen }) => {
                let shard = map.shard_of(Slot::of(key));
                chosen.get(usize::from(shard.0)).copied().unwrap_or(false)
            }
        }
    }

    /// Returns the exact number of keys in a keyspace if this scope covers the whole store, so that
    /// no scan is needed. Otherwise returns `None`.
    ///
    /// After blind writes, on a node as on a single server, this waits for the disk, because the
    /// store has to verify whether those writes added keys or replaced them.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub(crate) fn count_at_once(
        &self,
        data: &Data,
        keyspace: &Keyspace,
    ) -> aryavarth::Result<Option<u64>> {
        if *self != Scope::held(data) {
            return Ok(None);
        }
        let own_before = self.own_keys(keyspace)?;
        let records = keyspace.len();
        // A node adds keys of its own in the background. If it has just done so, it is unknown
        // whether `records` includes them, and only a scan gives the right number.
        let is_stable = self.own_keys(keyspace)? == own_before;
        Ok(is_stable.then(|| records.saturating_sub(own_before)))
    }

    /// The number of keys in a keyspace that the server stores for itself.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub(crate) fn own_keys(&self, keyspace: &Keyspace) -> aryavarth::Result<u64> {
        if keyspace.number() != KeyspaceNumber::DEFAULT {
            return Ok(0);
        }
        // A node may have some from its time as a single server.
        let mut own = u64::from(keyspace.contains(reserved::FUNCTIONS)?);
        let Scope::Shards(Shards { map, .. }) = self else { return Ok(own) };
        own += u64::from(keyspace.contains(reserved::TOPOLOGY)?);
        for shard in map.groups() {
            for key in reserved::keys_of(shard) {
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
        let shard = map.shard_of(Slot::of(b"user:1"));
        let of = |chosen: ShardId| Scope::Shards(Shards::of(map, |shard| shard == chosen));
        assert!(Scope::All.has(b"user:1") && of(shard).has(b"user:1"));
        let other = ShardId(if shard.0 == 1 { 2 } else { 1 });
        assert!(!of(other).has(b"user:1"));
    }

    #[test]
    fn the_servers_own_keys_are_in_none() {
        let all = Scope::Shards(Shards::of(Sharding::DEFAULT.first(), |_| true));
        for key in [reserved::TOPOLOGY.to_vec(), reserved::clock_key(ShardId(1))] {
            assert!(!Scope::All.has(&key) && !all.has(&key));
        }
    }
}
