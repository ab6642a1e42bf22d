//! The keys that belong to the nodes of a cluster, not to clients.

use crate::ShardId;

/// The prefix of reserved keys.
pub const PREFIX: &[u8] = b"\0aryavarth\0";

/// The topology, encoded by [`Topology::encode`](crate::Topology::encode).
pub const TOPOLOGY: &[u8] = b"\0aryavarth\0topology";
/// The catalog of a single server: its libraries of functions and definitions of indexes.
pub const FUNCTIONS: &[u8] = b"\0aryavarth\0functions";
/// The setting of the topology with the catalog of a cluster.
pub const FUNCTIONS_SETTING: &str = "functions";
/// The start of the name of a library that stands for a search index in the RDB format.
pub const INDEX_LIBRARY: &str = "aryavarth_index_";
/// The setting of the topology with the Redis that a cluster follows.
pub const REPLICA_OF_SETTING: &str = "replica-of";
/// The state of a replacement of all data on a single server. It is in the staged twin of database 0.
pub const REPLACEMENT: &[u8] = b"\0aryavarth\0replacement";
/// The setting of the topology with that state in a cluster.
pub const REPLACEMENT_SETTING: &str = "replacement";
/// The replication id and the offset of a single server's data. It is in [`CHANGES`](crate::CHANGES).
pub const REPLICATION_POSITION: &[u8] = b"\0aryavarth\0replication-position";
/// The setting of the topology with the [cluster-wide settings and users](crate::shared).
pub const SHARED_SETTING: &str = "shared";

/// The prefix of all keys in [`CHANGES`](crate::CHANGES). The number of a shard follows it.
const CHANGES: &[u8] = b"\0aryavarth\0changes\0";

const SPLIT: &[u8] = b"\0aryavarth\0split\0";
const BORN: &[u8] = b"\0aryavarth\0born\0";
const BOOKMARK: &[u8] = b"\0aryavarth\0bookmark\0";
const HORIZON: &[u8] = b"\0aryavarth\0horizon\0";

/// The prefix of time marks.
pub const CLOCK: &[u8] = b"\0aryavarth\0clock\0";

pub fn clock_key(shard: ShardId) -> Vec<u8> {
    [CLOCK, shard.to_string().as_bytes()].concat()
}

/// The reserved key that lists the shards split off `shard`.
pub fn split_key(shard: ShardId) -> Vec<u8> {
    [SPLIT, shard.to_string().as_bytes()].concat()
}

/// The reserved key with the first configuration of `shard`.
pub fn born_key(shard: ShardId) -> Vec<u8> {
    [BORN, shard.to_string().as_bytes()].concat()
}

/// The reserved key with the progress of the first snapshot that a replica of `shard` receives.
pub fn bookmark_key(shard: ShardId) -> Vec<u8> {
    [BOOKMARK, shard.to_string().as_bytes()].concat()
}

/// The reserved key with the newest entry whose effects a snapshot of `shard` may have brought.
pub fn horizon_key(shard: ShardId) -> Vec<u8> {
    [HORIZON, shard.to_string().as_bytes()].concat()
}

/// The shard that a reserved key of one of these kinds belongs to.
pub fn shard_of_split_key(key: &[u8]) -> Option<ShardId> {
    let digits =
        [SPLIT, BORN, BOOKMARK, HORIZON].into_iter().find_map(|kind| key.strip_prefix(kind))?;
    Some(ShardId(std::str::from_utf8(digits).ok()?.parse().ok()?))
}

/// The reserved keys that a shard may have in the default keyspace.
pub fn keys_of(shard: ShardId) -> [Vec<u8>; 5] {
    [clock_key, split_key, born_key, bookmark_key, horizon_key].map(|key| key(shard))
}

/// The key with the end of a shard's change stream, and the prefix of its records. Its removal shows
/// consumers that changes are missing.
pub fn changes_head(shard: ShardId) -> Vec<u8> {
    [CHANGES, &shard.0.to_be_bytes()].concat()
}

/// The shard of a key of a change stream.
pub fn shard_of_changes(key: &[u8]) -> Option<ShardId> {
    Some(ShardId(u16::from_be_bytes(*key.strip_prefix(CHANGES)?.first_chunk()?)))
}

/// Whether a key is reserved.
#[inline]
pub fn is_reserved(key: &[u8]) -> bool {
    // Nearly all keys differ in the first byte.
    key.first() == Some(&0) && key.starts_with(PREFIX)
}
