//! Enlarges the part of the disk reserve that is set aside for removals, so that it can hold one
//! very large batch.
//!
//! Normally that part is a fixed fraction of the log size, which suffices for removals that can be
//! split into small batches. Only the application knows how large its largest indivisible removal
//! can be, so it requests the additional space. The request is not stored, and has to be repeated
//! after the store is reopened. The reserve file keeps its size until then, unless data is added
//! first.

use std::sync::atomic::Ordering;

use super::{DiskReserve, SpaceClaim};

/// While space is reserved for a bulk removal, a segment preallocates at most the free space
/// divided by this number.
const PREALLOCATION_DIVISOR: u64 = 8;

impl DiskReserve {
    /// Returns how many extra bytes are reserved for one large removal, on top of the space that is
    /// always reserved for removals.
    pub fn bulk_removal_bytes(&self) -> u64 {
        self.bulk_removal.load(Ordering::Relaxed)
    }

    /// Allows the reserve file to shrink below the size that it had when the store was opened.
    /// Returns `true` if that was not allowed before this call.
    pub fn allow_shrinking(&self) -> bool {
        !self.may_shrink.swap(true, Ordering::Relaxed)
    }

    /// Resizes the space reserved for removals so that it can hold a batch of the given size.
    /// Returns whether the reservation changed, in which case the caller must replenish the
    /// reserve.
    ///
    /// The reservation grows only into free disk space. Otherwise it would consume the space
    /// reserved for updates, and cause updates to be rejected.
    #[cfg(feature = "server")]
    pub fn resize_for_bulk_removal(&self, bytes: u64) -> bool {
        let mut state = self.state();
        // After a restart, the space is in a file that may not have been opened yet.
        let _ = self.open(&mut state, super::Missing::Leave);
        let before = self.bulk_removal_bytes();
        state.shares.bulk_removal = before;
        let free = state.shares.room(SpaceClaim::Growth, state.held() + self.free());
        // Leave room for the replicated writes that have been accepted but not yet appended.
        let unused = free.saturating_sub(state.shares.margin);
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

    /// Returns how many bytes a segment may allocate ahead of its records. The space reserved for a
    /// bulk removal must grow as data is added, so preallocation must not take all the free space
    /// on the volume.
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
