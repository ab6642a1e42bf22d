//! Exposes the two steps of a write, append and apply, as separate calls. This lets the caller
//! decide when a batch takes effect, for example after a sync or after a quorum has stored it.
//!
//! ```text
//!  append(a)   append(b)   sync()   apply(a)   apply(b)
//!     │           │          │         │          │
//!  bytes in the log, nothing visible   │   visible, and may be acknowledged
//!                                      ▼
//!                           in the order of the appends
//! ```
//!
//! # Invariants
//! - The caller must be the only writer, because any other write between an append and its apply
//!   would take effect out of order.

use std::mem::ManuallyDrop;

use crate::error::Result;
use crate::ids::Sequence;
use crate::log::commit::RecordIndexUpdate;
use crate::reclaim::pin;
use crate::store::write::BatchWriter;
use crate::store::write::batch::WriteBatch;
use crate::store::write::deadline::ReusedValues;

/// A batch that has been appended to the log but not applied yet. If it is dropped without being
/// applied, the batch still takes effect when the store is reopened.
#[derive(Debug)]
#[must_use = "an appended batch must be applied"]
pub struct AppendedBatch {
    changes: Vec<RecordIndexUpdate>,
    last: Sequence,
    /// The number of segment removals that had occurred when the keys were looked up. If it has
    /// changed since, the locations that were found may be stale.
    retirements: u64,
    /// Guards that keep the existing values referenced by this batch from being moved. If the batch
    /// is never applied, the guards are leaked on purpose, because recovery will still need those
    /// values.
    values: ManuallyDrop<ReusedValues>,
}

impl AppendedBatch {
    /// Returns the version of the batch's last operation.
    pub fn version(&self) -> Sequence {
        self.last
    }
}

impl BatchWriter {
    pub(in crate::store) fn append_without_applying(
        &self,
        batch: &WriteBatch,
    ) -> Result<AppendedBatch> {
        batch.assert_unconditional();
        let operations = batch.to_vec();
        self.check_operations(&operations)?;
        assert!(!self.replicas.is_in_use(), "replicated logs have the store for themselves");
        let claim = batch.space_claim();
        self.compactor.retry_if_disk_full(
            || claim,
            || {
                let guard = pin();
                let retirements = self.contents.segments.segment_removal_count();
                let mut seen = self.look_up_previous_records(&guard, &operations)?;
                seen.claim = claim;
                let mut appender = self.log_end.lock();
                let last = self.append(&mut appender, &operations, &seen)?;
                let changes = appender.changes.clone();
                let values = ManuallyDrop::new(seen.values);
                Ok(AppendedBatch { changes, last, retirements, values })
            },
        )
    }

    pub(in crate::store) fn apply_appended_batch(
        &self,
        batch: &WriteBatch,
        appended: AppendedBatch,
    ) -> Result<Sequence> {
        self.apply_changes(batch, &appended)?;
        drop(ManuallyDrop::into_inner(appended.values));
        Ok(appended.last)
    }

    fn apply_changes(&self, batch: &WriteBatch, appended: &AppendedBatch) -> Result<()> {
        let changes = &appended.changes;
        assert_eq!(changes.len(), batch.len(), "a batch is applied with its own append");
        let guard = pin();
        // Segments may have been removed since the keys were looked up, because no epoch guard was
        // held in between. The saved record locations are valid only if that has not happened.
        let valid = self.contents.segments.segment_removal_count() == appended.retirements;
        let strip = |change: &RecordIndexUpdate| RecordIndexUpdate {
            old: change.old.filter(|_| valid),
            ..*change
        };
        let keys = batch.operations().map(|operation| operation.key);
        self.contents.apply(keys.zip(changes.iter().map(strip)), &guard)?;
        // Holding the appender lock ensures that a checkpoint sees the batch in either all segments
        // or none.
        let _appender = self.log_end.lock();
        if let Some(change) = changes.last() {
            let end = change.location.offset() + change.length;
            self.contents.segment(change.location, &guard).set_applied_offset(end);
            self.contents
                .segments
                .set_applied_sequence(self.replicas.applied_sequence(appended.last));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::error::Error;
    use crate::options::Options;
    use crate::store::KvStore;

    fn store() -> KvStore {
        let options = Options::tiny_for_tests().disk(Arc::new(SimDisk::new()));
        KvStore::open_with("/store", options).unwrap()
    }

    #[test]
    fn an_appended_batch_becomes_visible_when_applied() {
        let store = store();
        let mut first = WriteBatch::new();
        let mut second = WriteBatch::new();
        first.set("a", "1").set("b", "1");
        second.set("a", "2").remove("b");
        let one = store.append(&first).unwrap();
        let two = store.append(&second).unwrap();
        assert_eq!(store.get("a").unwrap(), None);
        store.sync().unwrap();
        store.apply(&first, one).unwrap();
        assert_eq!(store.get("b").unwrap().as_deref(), Some(&b"1"[..]));
        store.apply(&second, two).unwrap();
        assert_eq!(store.get("a").unwrap().as_deref(), Some(&b"2"[..]));
        assert_eq!(store.len(), 1);
    }

    #[test]
    fn an_unapplied_batch_is_recovered_after_reopening() {
        let disk = Arc::new(SimDisk::new());
        let options = Options::tiny_for_tests().disk(disk);
        let store = KvStore::open_with("/store", options.clone()).unwrap();
        let mut batch = WriteBatch::new();
        batch.set("a", "1");
        let appended = store.append(&batch).unwrap();
        store.sync().unwrap();
        drop(appended);
        store.close().unwrap();
        let store = KvStore::open_with("/store", options).unwrap();
        assert_eq!(store.get("a").unwrap().as_deref(), Some(&b"1"[..]));
    }

    #[test]
    fn a_refused_append_leaves_no_trace() {
        let store = store();
        let mut batch = WriteBatch::new();
        batch.set([0; 65537], "the key is too long");
        assert!(matches!(store.append(&batch), Err(Error::TooLarge { .. })));
        assert!(matches!(store.write_unsynced(&batch), Err(Error::TooLarge { .. })));
        assert_eq!(store.len(), 0);
    }
}
