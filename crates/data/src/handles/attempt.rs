//! An attempt at a request on a thread that must not wait for the disk.
//!
//! ```text
//!  begin ─▶ reads fail for records that are not in memory ─▶ end ─ no miss ─▶ the reply counts
//!    ▲                                                        └ a miss: the writes are taken back
//!    └──────────────── another thread has fetched the misses ◀─┘
//! ```
//!
//! A miss decides at the end, whatever the command has made of the failed read. So no command needs
//! code for this, and none can hide a miss by ignoring an error.

use aryavarth::{Misses, Waiting};
use aryavarth_write_path::{BatchId, QueueGuard, QueueId, Savepoint};

/// Whether the reads of the current request may wait, and where its writes begin.
#[derive(Debug)]
pub struct Attempt {
    waiting: Waiting,
    /// The open batch before the first write. Its queue stays locked from then on.
    before_writes: Option<(BatchId, Savepoint)>,
}

impl Attempt {
    /// Outside of an attempt, reads wait.
    pub(super) const NONE: Attempt = Attempt { waiting: Waiting::Allowed, before_writes: None };

    pub fn begin(&mut self) {
        *self = Attempt { waiting: Waiting::Refused, before_writes: None };
    }

    #[inline]
    pub(super) fn waiting(&self) -> Waiting {
        self.waiting
    }

    #[inline]
    pub fn is_running(&self) -> bool {
        self.waiting == Waiting::Refused
    }

    /// Whether the attempt has failed, so that further work on it is wasted.
    #[inline]
    pub fn has_missed(&self) -> bool {
        self.is_running() && Misses::exist()
    }

    /// Called before anything is added to the open batch.
    #[inline]
    pub(super) fn note_write(&mut self, guard: &mut QueueGuard<'_>, queue_id: QueueId) {
        if self.is_running() && self.before_writes.is_none() {
            let state = guard.lock(queue_id);
            self.before_writes = Some((state.open_batch(), state.savepoint()));
        }
    }

    /// Called when the open batch is proposed. The request has written nothing visible until then.
    pub(super) fn note_proposed(&mut self) {
        self.before_writes = None;
    }

    /// Ends the attempt. Returns whether it has missed a record; its writes are taken back then.
    pub fn end(&mut self, guard: &mut QueueGuard<'_>) -> bool {
        let has_missed = self.has_missed();
        let Attempt { before_writes, .. } = std::mem::replace(self, Attempt::NONE);
        if let Some((batch, savepoint)) = before_writes.filter(|_| has_missed) {
            let state = guard.lock(batch.queue_id);
            assert_eq!(state.open_batch(), batch, "all effects of a request are in one batch");
            state.roll_back(savepoint);
        }
        has_missed
    }
}
