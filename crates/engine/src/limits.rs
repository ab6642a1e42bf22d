//! The engine's limits. Exceeding one produces an error that states the limit.

/// Longest key, in bytes (64 KiB).
pub const MAX_KEY_LENGTH: usize = 64 << 10;
/// Longest value, in bytes (512 MiB).
pub const MAX_VALUE_LENGTH: usize = 512 << 20;
/// A value of at least this many bytes (4 KiB) is not rewritten when only its expiry time changes.
#[cfg(not(any(test, feature = "simulation")))]
pub const LONG_VALUE: usize = 4 << 10;
/// A value of at least this many bytes is not rewritten when only its expiry time changes. Tests
/// use this lower threshold because their stores are small.
#[cfg(any(test, feature = "simulation"))]
pub const LONG_VALUE: usize = 100;
/// Maximum total size of the records in a batch, in bytes (1 GiB). A batch is always written to a
/// single segment.
pub const MAX_BATCH_BYTES: u64 = 1 << 30;
/// Minimum size of a segment, in bytes (4 KiB).
pub const MIN_SEGMENT_SIZE: u64 = 4 << 10;
/// Largest segment, in bytes (128 MiB). The index stores the offset of a record in 24 bits, in
/// units of 8 bytes.
pub const MAX_SEGMENT_SIZE: u64 = 128 << 20;
/// Maximum length in bytes of the election vote that a replicated log stores.
#[cfg_attr(not(feature = "server"), doc(hidden))]
pub const MAX_VOTE_LENGTH: usize = 64;
/// Longest configuration that an entry of a replicated log may carry, in bytes (32 KiB).
#[cfg_attr(not(feature = "server"), doc(hidden))]
pub const MAX_CONFIG_LENGTH: usize = 32 << 10;
/// Maximum number of keyspaces in a store, not counting the default one.
pub const MAX_KEYSPACES: usize = 65_000;
/// Longest name of a keyspace, in bytes.
pub const MAX_KEYSPACE_NAME_LENGTH: usize = 255;
/// Maximum length in bytes of a key or value type name.
pub const MAX_TYPE_NAME_LENGTH: usize = 255;
/// Size limit in bytes (256 KiB) for the manifest's list of removed ranges. Once it is reached,
/// ranges are removed key by key.
pub(crate) const MAX_REMOVED_RANGES_LENGTH: usize = 256 << 10;
/// A range with at most this many keys is removed with a batch of individual tombstones. Such a
/// batch takes one sync, whereas recording the removed range in the manifest takes several.
#[cfg(not(any(test, feature = "simulation")))]
pub(crate) const FEW_KEYS: u64 = 1000;
/// A range with at most this many keys is removed with individual tombstones. Tests use this lower
/// limit because their stores are small.
#[cfg(any(test, feature = "simulation"))]
pub(crate) const FEW_KEYS: u64 = 2;
/// Maximum number of segments in a store.
pub const MAX_LIVE_SEGMENTS: usize = 1 << 16;

const _: () = assert!(MAX_SEGMENT_SIZE == 8 << 24, "a location holds 24 bits of 8-byte units");
const _: () = assert!(MAX_KEY_LENGTH - 1 <= u16::MAX as usize, "a record stores length - 1");
const _: () = assert!(MAX_VALUE_LENGTH as u64 <= u32::MAX as u64);
const _: () =
    assert!(MAX_BATCH_BYTES > MAX_VALUE_LENGTH as u64 + MAX_KEY_LENGTH as u64 + (64 << 10));
