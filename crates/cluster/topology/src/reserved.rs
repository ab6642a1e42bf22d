//! Keys and topology settings that are reserved for the server's internal state.

use crate::ShardId;

/// The prefix of reserved keys.
pub const PREFIX: &[u8] = b"\0aryavarth\0";

/// The topology, encoded by [`Topology::encode`](crate::Topology::encode).
pub const TOPOLOGY: &[u8] = b"\0aryavarth\0topology";
/// The key under which a standalone server stores its catalog of function libraries and index
/// definitions.
pub const FUNCTIONS: &[u8] = b"\0aryavarth\0functions";
/// The topology setting in which a cluster stores its function libraries and index definitions.
pub const FUNCTIONS_SETTING: &str = "functions";
/// Name prefix of the function libraries that represent search indexes in RDB files.
pub const INDEX_LIBRARY: &str = "aryavarth_index_";
/// The topology setting that names the Redis server from which the cluster replicates.
pub const REPLICA_OF_SETTING: &str = "replica-of";
/// The key under which a standalone server records the progress of a full data replacement. It is
/// stored in the staging area for database 0.
pub const REPLACEMENT: &[u8] = b"\0aryavarth\0replacement";
/// The topology setting in which a cluster records the progress of a full data replacement.
pub const REPLACEMENT_SETTING: &str = "replacement";
/// The key that holds a standalone server's replication id and offset, in the
/// [`CHANGES`](crate::CHANGES) keyspace.
pub const REPLICATION_POSITION: &[u8] = b"\0aryavarth\0replication-position";
/// The topology setting that holds the [cluster-wide settings and users](crate::shared).
pub const SHARED_SETTING: &str = "shared";

/// Prefix of the change stream keys in the [`CHANGES`](crate::CHANGES) keyspace. It is followed by
/// the shard number.
const CHANGES: &[u8] = b"\0aryavarth\0changes\0";

const SPLIT: &[u8] = b"\0aryavarth\0split\0";
const BORN: &[u8] = b"\0aryavarth\0born\0";
const BOOKMARK: &[u8] = b"\0aryavarth\0bookmark\0";
const HORIZON: &[u8] = b"\0aryavarth\0horizon\0";

/// Prefix of the keys that store each shard's replicated timestamp (its time mark).
pub const CLOCK: &[u8] = b"\0aryavarth\0clock\0";

pub fn clock_key(shard: ShardId) -> Vec<u8> {
    [CLOCK, shard.to_string().as_bytes()].concat()
}

/// Returns the reserved key that lists the shards split off from `shard`.
pub fn split_key(shard: ShardId) -> Vec<u8> {
    [SPLIT, shard.to_string().as_bytes()].concat()
}

/// Returns the reserved key that stores the initial configuration of `shard`.
pub fn initial_config_key(shard: ShardId) -> Vec<u8> {
    [BORN, shard.to_string().as_bytes()].concat()
}

/// Returns the reserved key that stores the progress of the first snapshot received by a replica of
/// `shard`.
pub fn snapshot_progress_key(shard: ShardId) -> Vec<u8> {
    [BOOKMARK, shard.to_string().as_bytes()].concat()
}

/// Returns the reserved key that stores the snapshot horizon of `shard`. The horizon identifies the
/// newest log entry whose effects may be included in the shard's snapshot.
pub fn snapshot_horizon_key(shard: ShardId) -> Vec<u8> {
    [HORIZON, shard.to_string().as_bytes()].concat()
}

/// Returns the shard to which a reserved per-shard key belongs, or `None` for any other key.
pub fn shard_for_reserved_key(key: &[u8]) -> Option<ShardId> {
    let digits =
        [SPLIT, BORN, BOOKMARK, HORIZON].into_iter().find_map(|kind| key.strip_prefix(kind))?;
    Some(ShardId(std::str::from_utf8(digits).ok()?.parse().ok()?))
}

/// Returns the reserved keys that a shard may store in the default keyspace.
pub fn reserved_keys_for_shard(shard: ShardId) -> [Vec<u8>; 5] {
    [clock_key, split_key, initial_config_key, snapshot_progress_key, snapshot_horizon_key]
        .map(|key| key(shard))
}

/// Returns the key that records the end of a shard's change stream, which is also the prefix of the
/// stream's records. Deleting this key tells consumers that changes are missing.
pub fn change_stream_head_key(shard: ShardId) -> Vec<u8> {
    [CHANGES, &shard.0.to_be_bytes()].concat()
}

/// Returns the shard that a change stream key belongs to, or `None` for any other key.
pub fn shard_for_change_stream_key(key: &[u8]) -> Option<ShardId> {
    Some(ShardId(u16::from_be_bytes(*key.strip_prefix(CHANGES)?.first_chunk()?)))
}

/// Returns whether a key is reserved for internal use.
#[inline]
pub fn is_reserved(key: &[u8]) -> bool {
    // Check the first byte separately as a fast path, because it rules out nearly all keys.
    key.first() == Some(&0) && key.starts_with(PREFIX)
}
