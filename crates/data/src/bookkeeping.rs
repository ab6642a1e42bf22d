//! Writes that change no data of clients, such as those of backups and of the sweep. After them, the last RDB
//! file is still current.

use std::ops::{DerefMut, Range};

use aryavarth::Sequence;
use aryavarth_write_path::{BatchId, State};

use crate::Data;
use crate::error::CommandResult;

/// A batch of such writes that was proposed.
#[derive(Debug, PartialEq, Eq)]
pub struct Bookkeeping {
    pub batch: BatchId,
    /// The last write before the batch, if all earlier ones were committed.
    before: Option<Sequence>,
    next: BatchId,
}

impl Bookkeeping {
    pub fn propose(
        data: &Data,
        mut state: impl DerefMut<Target = State>,
        propose: impl FnOnce(&mut State) -> BatchId,
    ) -> Bookkeeping {
        let before = state.is_quiet().then(|| data.store.last_version());
        Bookkeeping { before, batch: propose(&mut state), next: state.open_batch() }
    }

    /// Proposes the open batch, after `stage` has added to it.
    pub(crate) fn stage(
        data: &Data,
        state: impl DerefMut<Target = State>,
        stage: impl FnOnce(&mut State),
    ) -> Bookkeeping {
        Bookkeeping::propose(data, state, |state| {
            stage(state);
            let batch = state.open_batch();
            state.flush();
            batch
        })
    }

    /// Blocks until the batch is committed. If a client has written meanwhile, the batch counts as a change.
    pub fn commit(self, data: &Data) -> CommandResult {
        data.await_commit(self.batch)?;
        let state = data.write_queues.of(self.batch.queue_id).lock();
        let was_alone = state.is_quiet() && state.open_batch() == self.next && !data.is_sharded();
        if let Some(before) = self.before.filter(|_| was_alone) {
            let mut span = data.unchanged.lock();
            *span = if span.end == before.0 { span.start } else { before.0 }
                ..data.store.last_version().0;
        }
        Ok(())
    }
}

/// The latest sequence numbers between which only bookkeeping was written.
pub fn unchanged(data: &Data) -> Range<u64> {
    data.unchanged.lock().clone()
}
