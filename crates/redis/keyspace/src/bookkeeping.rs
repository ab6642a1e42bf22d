//! Writes that change no data of clients, such as those of backups and of the sweep. After them, the last RDB
//! file is still current.

use std::ops::{DerefMut, Range};

use aryavarth::{Claim, Sequence, Term};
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
    term: Term,
}

impl Bookkeeping {
    pub fn propose(
        data: &Data,
        mut state: impl DerefMut<Target = State>,
        propose: impl FnOnce(&mut State) -> BatchId,
    ) -> Bookkeeping {
        let before = state.is_quiet().then(|| data.store.last_version());
        let batch = propose(&mut state);
        Bookkeeping { before, batch, next: state.open_batch(), term: state.term() }
    }

    /// Proposes the open batch, after `stage` has added removals of elements to it.
    pub(crate) fn stage(
        data: &Data,
        state: impl DerefMut<Target = State>,
        stage: impl FnOnce(&mut State),
    ) -> Bookkeeping {
        Bookkeeping::propose(data, state, |state| {
            state.declare(Claim::Remove);
            stage(state);
            let batch = state.open_batch();
            state.flush();
            batch
        })
    }

    /// Blocks until the batch is committed. If a client has written meanwhile, or the leader has changed,
    /// the batch counts as a change.
    pub fn commit(self, data: &Data) -> CommandResult {
        data.await_commit(self.batch)?;
        let Some(before) = self.before.filter(|_| !data.is_sharded()) else { return Ok(()) };
        let mut state = data.write_queues.of(self.batch.queue_id).lock();
        let last = data.store.last_version();
        let was_alone = state.is_quiet() && state.open_batch() == self.next;
        // The writes of another leader bypass the queue. The lease is checked after `last` was read.
        if was_alone && data.leads(&mut state) && state.term() == self.term {
            let mut span = data.unchanged.lock();
            *span = if span.end == before.0 { span.start } else { before.0 }..last.0;
        }
        Ok(())
    }
}

/// The latest sequence numbers between which only bookkeeping was written.
pub fn unchanged(data: &Data) -> Range<u64> {
    data.unchanged.lock().clone()
}

#[cfg(test)]
mod tests {
    use aryavarth::WriteBatch;
    use aryavarth_write_path::QueueId;

    use super::*;
    use crate::testing::{RefusingLog, data_with_log};

    #[test]
    fn writes_of_another_leader_are_changes() {
        let (data, _) = data_with_log(RefusingLog::new);
        let queue = data.write_queues.of(QueueId::FIRST);
        let propose = || {
            let mut batch = WriteBatch::new();
            batch.set("bookkeeping", "");
            Bookkeeping::propose(&data, queue.lock(), |state| state.propose(batch))
        };
        propose().commit(&data).unwrap();
        let before = unchanged(&data);
        assert!(!before.is_empty());

        let batch = propose();
        // A follower applies entries without its queue.
        data.store.set("key", "of a client").unwrap();
        let _ = queue.lock().lead(Term(2));
        batch.commit(&data).unwrap();
        assert_eq!(unchanged(&data), before);
    }
}
