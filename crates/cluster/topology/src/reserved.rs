//! The keys that belong to the nodes of a cluster, not to clients.

use crate::ShardId;

/// The prefix of reserved keys.
pub const PREFIX: &[u8] = b"\0aryavarth\0";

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
