//! The size limits of a write batch, which bound what one command or transaction can change.

use aryavarth::limits::{MAX_BATCH_BYTES, MAX_SEGMENT_SIZE};
use aryavarth_settings::MAX_CLUSTERED_VALUE;

/// Maximum total size of a batch in bytes: the store's limit minus some room for headers.
pub(crate) const MAX_WRITTEN: u64 = MAX_BATCH_BYTES - (1 << 20);
/// Maximum size of a batch without its last record, in bytes.
pub const MAX_BEFORE_LAST: u64 = MAX_SEGMENT_SIZE - (1 << 20);
/// Maximum size of a batch in a cluster, in bytes: the longest allowed value plus room for earlier
/// writes.
pub(crate) const MAX_CLUSTERED: u64 = MAX_CLUSTERED_VALUE + (8 << 20);
