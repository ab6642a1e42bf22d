//! How a write queue behaves while its disk is full.
//!
//! The store reserves some disk space, and each batch has a [`SpaceClaim`](aryavarth::SpaceClaim)
//! on that reserve, which is the weakest claim among its commands. On a full disk, a queue changes
//! its behavior in three ways:
//!
//! - Each command gets its own batch. Otherwise, a rejected `SET` would also fail another client's
//!   `LPOP`, and many small removals could together exceed the reserve.
//! - A replicated log keeps only a few bytes in flight, because replicas report the state of their
//!   disks only after appending an entry.
//! - No command is accepted while garbage occupies the reserve. This lets the batches in flight
//!   complete, so that compaction can rewrite their segments.

use std::time::Duration;

use aryavarth::DiskFullness;
use aryavarth_base::clock;

use super::QueueState;

/// Maximum time that writes wait for compaction to restore the disk reserve.
const MAX_COMPACTION_WAIT: Duration = Duration::from_secs(10);
/// When the disk is full, a write queue stops accepting commands once this many bytes are in flight
/// to the replicas.
const MAX_IN_FLIGHT: u64 = 32 << 10;

/// A write queue's cached view of how full its disk is.
#[derive(Default)]
pub(crate) struct DiskState {
    /// How full the disk was when the open batch accepted its first command. This applies to every
    /// command in the batch.
    of_open_batch: Option<DiskFullness>,
    /// Monotonic timestamp at which writes started waiting for compaction.
    backlogged_since: Option<Duration>,
}

impl QueueState {
    /// Returns how full the log's disk is. If writes have waited too long for compaction, it may be
    /// unable to free anything, and the remaining reserved space is kept for removals.
    fn check_disk(&mut self) -> DiskFullness {
        let fullness = self.log.fullness();
        if fullness != DiskFullness::Backlogged {
            self.disk.backlogged_since = None;
            return fullness;
        }
        let now = clock::monotonic_now();
        let since = *self.disk.backlogged_since.get_or_insert(now);
        if now < since + MAX_COMPACTION_WAIT { fullness } else { DiskFullness::Exhausted }
    }

    /// Returns whether bulk work that proposes its own batches must wait for compaction to catch
    /// up.
    pub fn must_wait_for_compaction(&mut self) -> bool {
        self.check_disk() == DiskFullness::Backlogged
    }

    /// Returns whether the next command must wait because the disk is full.
    #[inline]
    pub(super) fn must_wait_for_disk_space(&mut self) -> bool {
        // Background work may have started the open batch without checking the disk.
        let needs_check = matches!(self.disk.of_open_batch, None | Some(DiskFullness::Backlogged));
        if self.open.batch.is_empty() || needs_check {
            self.disk.of_open_batch = Some(self.check_disk());
        }
        self.is_disk_full()
            && (self.disk.of_open_batch == Some(DiskFullness::Backlogged)
                || self.log.window().is_some() && self.bytes_in_flight >= MAX_IN_FLIGHT)
    }

    /// Returns whether the disk was full or almost full when the open batch was started.
    #[inline]
    pub(super) fn is_disk_full(&self) -> bool {
        self.disk.of_open_batch >= Some(DiskFullness::Tight)
    }

    /// Clears the cached disk state when the open batch is replaced by one that was built
    /// elsewhere.
    pub(super) fn clear_cached_disk_state(&mut self) {
        self.disk.of_open_batch = None;
    }

    /// Returns the state of the disk that applies to the open batch, which is being proposed.
    pub(super) fn take_disk_state(&mut self) -> DiskFullness {
        self.disk.of_open_batch.take().unwrap_or_else(|| self.check_disk())
    }
}
