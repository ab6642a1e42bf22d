//! Tracks bookkeeping writes, such as those made by backups and the background sweep. They change
//! no client data, so the last RDB file is still up to date afterwards.

use std::ops::{DerefMut, Range};

use aryavarth::{Claim, Sequence, Term};
use aryavarth_write_path::{BatchId, State};

use crate::Data;
use crate::error::CommandResult;

/// A proposed batch of internal writes that change no client data.
#[derive(Debug, PartialEq, Eq)]
pub struct Bookkeeping {
    pub batch: BatchId,
    /// The sequence number of the last write before this batch, or `None` if earlier writes were
    /// still uncommitted.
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

    /// Calls `stage` to add element removals to the open batch, and then proposes the batch.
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

    /// Blocks until the batch is committed. If a client wrote concurrently or the leader changed,
    /// the batch is conservatively treated as a data change.
    pub fn commit(self, data: &Data) -> CommandResult {
        data.await_commit(self.batch)?;
        let Some(before) = self.before.filter(|_| !data.is_sharded()) else { return Ok(()) };
        let mut state = data.write_queues.of(self.batch.queue_id).lock();
        let last = data.store.last_version();
        let was_alone = state.is_quiet() && state.open_batch() == self.next;
        // Another leader's writes would bypass the queue, so check the lease after reading `last`.
        if was_alone && data.leads(&mut state) && state.term() == self.term {
            let mut span = data.unchanged.lock();
            *span = if span.end == before.0 { span.start } else { before.0 }..last.0;
        }
        Ok(())
    }
}

/// Returns the most recent range of sequence numbers that contains only bookkeeping writes.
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
        // Simulate a follower, which applies entries without going through its write queue.
        data.store.set("key", "of a client").unwrap();
        let _ = queue.lock().lead(Term(2));
        batch.commit(&data).unwrap();
        assert_eq!(unchanged(&data), before);
    }
}
