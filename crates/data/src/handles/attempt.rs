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

use aryavarth::{Misses, Reader, Waiting};
use aryavarth_write_path::{BatchId, QueueGuard, QueueId, Savepoint};

use crate::error::{CommandError, CommandResult};

/// Ends an attempt that was abandoned. Clients never get it.
const ABANDONED: CommandError = CommandError::text("TRYAGAIN The request runs again");

/// Whether the reads of the current request may wait, and where its writes begin.
#[derive(Debug)]
pub struct Attempt {
    waiting: Waiting,
    is_abandoned: bool,
    /// The open batch before the first write. Its queue stays locked from then on.
    before_writes: Option<(BatchId, Savepoint)>,
}

impl Attempt {
    /// Outside of an attempt, reads wait.
    pub(super) const NONE: Attempt =
        Attempt { waiting: Waiting::Allowed, is_abandoned: false, before_writes: None };

    pub fn begin(&mut self) {
        *self = Attempt { waiting: Waiting::Refused, ..Attempt::NONE };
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
        self.is_running() && (self.is_abandoned || Misses::exist())
    }

    /// Called before reads that must wait, and are too many to repeat after a later miss.
    ///
    /// # Errors
    /// During an attempt. The request then runs again without one, on another thread if it can.
    pub(super) fn abandon(&mut self) -> CommandResult {
        self.is_abandoned = self.is_running();
        if self.is_abandoned { Err(ABANDONED) } else { Ok(()) }
    }

    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// Called before anything is added to the open batch.
    #[inline]
    pub(super) fn note_write(
        &mut self,
        guard: &mut QueueGuard<'_>,
        reader: &mut Reader<'_>,
        queue_id: QueueId,
    ) {
        if self.is_running() && self.before_writes.is_none() {
            let state = guard.lock_as_reader(queue_id, reader);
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
