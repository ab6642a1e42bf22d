//! All limits of the engine. A value beyond a limit is an error that names the limit.

/// Longest key, in bytes (64 KiB).
pub const MAX_KEY_LENGTH: usize = 64 << 10;
/// Longest value, in bytes (512 MiB).
pub const MAX_VALUE_LENGTH: usize = 512 << 20;
/// Shortest value that is kept in place when its key gets another deadline, in bytes (4 KiB).
#[cfg(not(any(test, feature = "simulation")))]
pub const LONG_VALUE: usize = 4 << 10;
/// The same for tests, which use small stores.
#[cfg(any(test, feature = "simulation"))]
pub const LONG_VALUE: usize = 100;
/// Largest total size of the records in a batch, in bytes (1 GiB). A batch is written to one
/// segment.
pub const MAX_BATCH_BYTES: u64 = 1 << 30;
/// Smallest segment, in bytes (4 KiB).
pub const MIN_SEGMENT_SIZE: u64 = 4 << 10;
/// Largest segment, in bytes (128 MiB). The index stores the offset of a record in 24 bits, in
/// units of 8 bytes.
pub const MAX_SEGMENT_SIZE: u64 = 128 << 20;
/// Longest vote of a replicated log, in bytes.
#[cfg_attr(not(feature = "server"), doc(hidden))]
pub const MAX_VOTE_LENGTH: usize = 64;
/// Longest configuration that an entry of a replicated log may carry, in bytes (32 KiB).
#[cfg_attr(not(feature = "server"), doc(hidden))]
pub const MAX_CONFIG_LENGTH: usize = 32 << 10;
/// Maximum number of keyspaces in a store, without the default one.
pub const MAX_KEYSPACES: usize = 65_000;
/// Longest name of a keyspace, in bytes.
pub const MAX_KEYSPACE_NAME_LENGTH: usize = 255;
/// Longest name of the type of keys or values, in bytes.
pub const MAX_TYPE_NAME_LENGTH: usize = 255;
/// Length of the list of removed ranges in the manifest, in bytes, at which ranges are removed key by
/// key (256 KiB).
pub(crate) const MAX_REMOVED_RANGES_LENGTH: usize = 256 << 10;
/// Largest number of keys of a range that are removed one by one, in a batch. That takes one sync, and
/// a new manifest takes several.
#[cfg(not(any(test, feature = "simulation")))]
pub(crate) const FEW_KEYS: u64 = 1000;
/// The same for tests, which use small stores.
#[cfg(any(test, feature = "simulation"))]
pub(crate) const FEW_KEYS: u64 = 2;
/// Maximum number of segments in a store.
pub const MAX_LIVE_SEGMENTS: usize = 1 << 16;

const _: () = assert!(MAX_SEGMENT_SIZE == 8 << 24, "a location holds 24 bits of 8-byte units");
const _: () = assert!(MAX_KEY_LENGTH - 1 <= u16::MAX as usize, "a record stores length - 1");
const _: () = assert!(MAX_VALUE_LENGTH as u64 <= u32::MAX as u64);
const _: () =
    assert!(MAX_BATCH_BYTES > MAX_VALUE_LENGTH as u64 + MAX_KEY_LENGTH as u64 + (64 << 10));
