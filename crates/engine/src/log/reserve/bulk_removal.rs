//! Enlarges the share of the disk reserve for removals, so that it can hold one very large batch.
//!
//! The ordinary share is a fixed fraction of the log, which suffices for removals that can be split
//! into small batches. Only the application knows how large its largest indivisible removal can
//! be, so it requests the additional space. The request is not stored, and has to be repeated after
//! the store is reopened. The reserve file keeps its size until then, unless data is added first.

use std::sync::atomic::Ordering;

use super::{DiskReserve, SpaceClaim};

/// While space is reserved for a bulk removal, a segment preallocates at most the free space
/// divided by this number.
const PREALLOCATION_DIVISOR: u64 = 8;

impl DiskReserve {
    /// Returns how many bytes are reserved for removals in addition to their ordinary share.
    pub fn bulk_removal_bytes(&self) -> u64 {
        self.bulk_removal.load(Ordering::Relaxed)
    }

    /// Stops protecting the size that the reserve file had when the store was opened, and returns
    /// whether it was still protected.
    pub fn allow_shrinking(&self) -> bool {
        !self.may_shrink.swap(true, Ordering::Relaxed)
    }

    /// Sizes the share for removals so that a batch of `bytes` fits, and returns whether the share
    /// has changed, in which case the caller must replenish the reserve.
    ///
    /// The share grows only into free space. Otherwise it would take over the share for updates,
    /// which would then be rejected although they have not used any of it.
    #[cfg(feature = "server")]
    pub fn resize_for_bulk_removal(&self, bytes: u64) -> bool {
        let mut state = self.state();
        // After a restart, the space is in a file that may not have been opened yet.
        let _ = self.open(&mut state, super::Missing::Leave);
        let before = self.bulk_removal_bytes();
        state.shares.bulk_removal = before;
        let unused = state.shares.room(SpaceClaim::Growth, state.held() + self.free());
        let wanted = bytes.saturating_sub(state.shares.removes).min(before + unused);
        let after = wanted - wanted % super::BLOCK;
        self.bulk_removal.store(after, Ordering::Relaxed);
        state.shares.bulk_removal = after;
        let total = state.shares.total_bytes();
        if let Some(file) = state.file.as_ref().filter(|it| after < before && it.length() > total) {
            // A failure only leaves the reserve larger than necessary.
            let _ = file.truncate(total);
        }
        after != before
    }

    /// Returns how many bytes a segment may allocate ahead of its records. The space for a bulk
    /// removal has to grow with those records, which it could not do if the segment had already
    /// taken the rest of the volume.
    pub fn max_preallocation(&self) -> u64 {
        match self.bulk_removal_bytes() {
            0 => u64::MAX,
            _ => {
                self.cached_available_space().available_now(SpaceClaim::Growth)
                    / PREALLOCATION_DIVISOR
            }
        }
    }
}
