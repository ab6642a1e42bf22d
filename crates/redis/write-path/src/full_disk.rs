//! How a queue behaves while its disk is full.
//!
//! Each batch has a [`Claim`](aryavarth::Claim) on the reserve of the store, which is the weakest
//! claim of its commands. On a full disk, a queue changes its behavior in three ways:
//!
//! - Each command gets its own batch. Otherwise a refused `SET` would take the `LPOP` of another
//!   client with it, and many small removals together could exceed the reserve.
//! - A replicated log has only a few bytes in flight, because the replicas report the state of
//!   their disks only after they have appended an entry.
//! - No command is accepted while garbage occupies the reserve. The batches in flight then complete,
//!   so that compaction can rewrite their segments.

use std::time::Duration;

use aryavarth::Fullness;
use aryavarth_base::clock;

use super::State;

/// Maximum time for which writes wait until compaction has restored the reserve.
const MAX_COMPACTION_WAIT: Duration = Duration::from_secs(10);
/// Bytes in flight to the replicas, above which a queue with a full disk accepts no command.
const MAX_IN_FLIGHT: u64 = 32 << 10;

/// What a queue knows about its disk.
#[derive(Default)]
pub(crate) struct DiskState {
    /// The state when the first command of the open batch was accepted. It applies to all commands
    /// of that batch.
    of_open_batch: Option<Fullness>,
    /// When writes began to wait for compaction, by the monotonic clock.
    backlogged_since: Option<Duration>,
}

impl State {
    /// Asks the log for the state of its disk. If compaction has not caught up in time, it may be
    /// unable to free anything, so the rest of the reserve is kept for removes.
    fn check_disk(&mut self) -> Fullness {
        let fullness = self.log.fullness();
        if fullness != Fullness::Backlogged {
            self.disk.backlogged_since = None;
            return fullness;
        }
        let now = clock::monotonic();
        let since = *self.disk.backlogged_since.get_or_insert(now);
        if now < since + MAX_COMPACTION_WAIT { fullness } else { Fullness::Exhausted }
    }

    /// Whether work that proposes many batches of its own must let compaction catch up first.
    pub fn awaits_compaction(&mut self) -> bool {
        self.check_disk() == Fullness::Backlogged
    }

    /// Whether the next command must wait because the disk is full.
    #[inline]
    pub(super) fn awaits_disk(&mut self) -> bool {
        // Background work may have begun the batch without a check.
        let needs_check = matches!(self.disk.of_open_batch, None | Some(Fullness::Backlogged));
        if self.open.batch.is_empty() || needs_check {
            self.disk.of_open_batch = Some(self.check_disk());
        }
        self.has_full_disk()
            && (self.disk.of_open_batch == Some(Fullness::Backlogged)
                || self.log.window().is_some() && self.bytes_in_flight >= MAX_IN_FLIGHT)
    }

    /// Whether the disk was full, or about to be, when the open batch began.
    #[inline]
    pub(super) fn has_full_disk(&self) -> bool {
        self.disk.of_open_batch >= Some(Fullness::Tight)
    }

    /// Forgets the state of the disk, because the open batch is replaced by one from elsewhere.
    pub(super) fn forget_disk_state(&mut self) {
        self.disk.of_open_batch = None;
    }

    /// Returns the state of the disk that applies to the open batch, which is being proposed.
    pub(super) fn take_disk_state(&mut self) -> Fullness {
        self.disk.of_open_batch.take().unwrap_or_else(|| self.check_disk())
    }
}
