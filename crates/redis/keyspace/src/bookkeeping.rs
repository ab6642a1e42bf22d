//! Tracks bookkeeping writes, such as those made by backups and the background sweep. They change
//! no client data, so the last RDB file is still up to date afterwards.

use std::ops::{DerefMut, Range};

use aryavarth::{Sequence, SpaceClaim, Term};
use aryavarth_write_path::{BatchId, QueueState};

use crate::Data;
use crate::error::CommandResult;

/// A proposed batch of internal writes that change no client data.
#[derive(Debug, PartialEq, Eq)]
pub struct BookkeepingBatch {
    pub batch: BatchId,
    /// The sequence number of the last write before this batch, or `None` if earlier writes were
    /// still uncommitted.
    before: Option<Sequence>,
    next: BatchId,
    term: Term,
}

impl BookkeepingBatch {
    pub fn propose(
        data: &Data,
        mut state: impl DerefMut<Target = QueueState>,
        propose: impl FnOnce(&mut QueueState) -> BatchId,
    ) -> BookkeepingBatch {
        let before = state.is_quiescent().then(|| data.store.last_version());
        let batch = propose(&mut state);
        BookkeepingBatch { before, batch, next: state.open_batch_id(), term: state.term() }
    }

    /// Calls `stage` to add element removals to the open batch, and then proposes the batch.
    pub(crate) fn stage(
        data: &Data,
        state: impl DerefMut<Target = QueueState>,
        stage: impl FnOnce(&mut QueueState),
    ) -> BookkeepingBatch {
        BookkeepingBatch::propose(data, state, |state| {
            state.set_disk_space_claim(SpaceClaim::Remove);
            stage(state);
            let batch = state.open_batch_id();
            state.flush();
            batch
        })
    }

    /// Blocks until the batch is committed. A bookkeeping batch normally does not count as a change
    /// to the data. If a client wrote concurrently or the leader changed, it is counted as one to
    /// be safe.
    pub fn commit(self, data: &Data) -> CommandResult {
        data.await_commit(self.batch)?;
        let Some(before) = self.before.filter(|_| !data.is_sharded()) else { return Ok(()) };
        let mut state = data.write_queues.get(self.batch.queue_id).lock();
        let last = data.store.last_version();
        let was_alone = state.is_quiescent() && state.open_batch_id() == self.next;
        // Check that this node is still the leader after reading `last`. If another node had taken
        // over, its writes would have reached the store without passing through this queue.
        if was_alone && data.prepare_write_if_leader(&mut state) && state.term() == self.term {
            let mut span = data.unchanged.lock();
            *span = if span.end == before.0 { span.start } else { before.0 }..last.0;
        }
        Ok(())
    }
}

/// Returns the most recent range of sequence numbers that contains only bookkeeping writes.
pub fn latest_bookkeeping_range(data: &Data) -> Range<u64> {
    data.unchanged.lock().clone()
}

#[cfg(test)]
mod tests {
    use aryavarth::WriteBatch;
    use aryavarth_write_path::QueueId;

    use super::*;
    use crate::testing::{RejectingLog, new_test_dataset};

    #[test]
    fn writes_of_another_leader_are_changes() {
        let (data, _) = new_test_dataset(RejectingLog::new);
        let queue = data.write_queues.get(QueueId::FIRST);
        let propose = || {
            let mut batch = WriteBatch::new();
            batch.set("bookkeeping", "");
            BookkeepingBatch::propose(&data, queue.lock(), |state| state.propose(batch))
        };
        propose().commit(&data).unwrap();
        let before = latest_bookkeeping_range(&data);
        assert!(!before.is_empty());

        let batch = propose();
        // Simulate a follower, which applies entries without going through its write queue.
        data.store.set("key", "of a client").unwrap();
        let _ = queue.lock().begin_term(Term(2));
        batch.commit(&data).unwrap();
        assert_eq!(latest_bookkeeping_range(&data), before);
    }
}
