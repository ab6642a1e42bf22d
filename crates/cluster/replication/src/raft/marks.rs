//! Marks are no-op log entries at which every replica pauses, so that all can inspect their records
//! at the same log position.
//!
//! ```text
//!  each replica registers the mark ─▶ the leader proposes it
//!      ─▶ each replica records the entry's id on append ─▶ and pauses after applying the entry
//! ```
//!
//! A replica that is not expecting a mark applies it like any other entry.

use std::sync::Arc;

use aryavarth::WriteBatch;
use aryavarth_raft::Payload;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::entry_log::{EntryId, EntryIndex};
use crate::raft::apply_gate::RecordsLock;
use crate::raft::entry::Entry;
use crate::raft::group::Group;
use crate::raft::replica::Replica;

/// A random identifier for a no-op log entry at which replicas pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogBarrier(pub u64);

impl LogBarrier {
    /// Returns the write batch for the barrier's log entry. The batch has no effect, because it
    /// only deletes a key that never exists.
    pub fn to_write_batch(self) -> Arc<WriteBatch> {
        let mut effects = WriteBatch::new();
        effects.remove(self.key());
        Arc::new(effects)
    }

    fn key(self) -> Vec<u8> {
        format!("\0aryavarth\0mark\0{}", self.0).into_bytes()
    }
}

/// The marker entries at which a replica has been asked to pause.
#[derive(Default)]
pub(crate) struct PendingBarriers(Mutex<Vec<Expected>>);

struct Expected {
    key: Vec<u8>,
    /// The log entry that marks the barrier, or `None` until it is appended. The entry may still be
    /// truncated later.
    entry: Option<EntryId>,
    reached: oneshot::Sender<(EntryIndex, RecordsLock)>,
}

impl PendingBarriers {
    pub fn record_appended(&self, entries: &[Entry]) {
        let mut all = self.0.lock();
        all.retain(|expected| !expected.reached.is_closed());
        for Expected { key, entry, .. } in all.iter_mut().filter(|it| it.entry.is_none()) {
            let is_mark = |entry: &&Entry| match &entry.payload {
                Payload::Data(batch) => batch.len() == 1 && batch.operation(0).key == &key[..],
                Payload::NoOp | Payload::Members(_) => false,
            };
            *entry = entries.iter().find(is_mark).map(|entry| entry.id);
        }
    }

    /// Shortens the range `start..end` of entries to apply, and returns its new end. The range
    /// stops right after the first marker entry that a caller is waiting for.
    pub fn limit_apply_range(&self, start: EntryIndex, end: EntryIndex) -> EntryIndex {
        let all = self.0.lock();
        let ends = all.iter().filter_map(|it| Some(it.entry?.index.next()));
        ends.filter(|end| *end > start).fold(end, Ord::min)
    }

    /// Notifies the callers that are waiting for a barrier at log index `last`. Call this after
    /// applying `last` and before applying the next entry.
    pub fn record_applied(&self, replica: &Replica, last: EntryIndex) {
        let is_passed = |it: &mut Expected| it.entry.is_some_and(|entry| entry.index <= last);
        let passed: Vec<Expected> = self.0.lock().extract_if(.., is_passed).collect();
        for expected in passed {
            if let Some(records) = replica.gate.lock_records()
                && replica.log.state().applied == expected.entry
            {
                let _ = expected.reached.send((last, records));
            }
        }
    }
}

impl Group {
    /// Asks this replica to pause when it applies the marker entry `mark`, which must not have been
    /// proposed yet.
    ///
    /// The returned channel yields the entry's index and a lock that keeps later entries from being
    /// applied. There is no guarantee that the channel ever yields a value.
    pub fn register_barrier(
        &self,
        mark: LogBarrier,
    ) -> oneshot::Receiver<(EntryIndex, RecordsLock)> {
        let (reached, receiver) = oneshot::channel();
        self.replica().marks.0.lock().push(Expected { key: mark.key(), entry: None, reached });
        receiver
    }
}
