//! A queue of changes that have yet to be delivered to the indexes. All indexes share it. A change
//! stays in the queue until its delivery is complete, which allows several threads to deliver
//! concurrently.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::{ChangedItem, KEYS_PER_STEP};

/// Maximum memory for undelivered changes, in bytes. Changes to plain keys are subject to the lower
/// limit `MAX_WITH_KEYS`, because a writer can deliver those directly instead of queueing them.
const MAX_BYTES: usize = 32 << 20;
const MAX_WITH_KEYS: usize = 1 << 20;

#[derive(Default)]
pub(super) struct UndeliveredChanges {
    /// The queued changes, each with the logical `clock` values of its first and last write.
    changes: BTreeMap<ChangedItem, [u64; 2]>,
    clock: u64,
    bytes: usize,
}

/// A cursor over all changes that were queued when a delivery pass began.
pub(super) struct DeliveryPass {
    start: u64,
    next: Bound<ChangedItem>,
}

impl UndeliveredChanges {
    /// Queues a change. Returns false if the queue is full.
    pub fn add(&mut self, changed: ChangedItem) -> bool {
        self.clock += 1;
        let most = if matches!(changed, ChangedItem::Key(..)) { MAX_WITH_KEYS } else { MAX_BYTES };
        match self.changes.get_mut(&changed) {
            Some([_, last]) => *last = self.clock,
            None if self.bytes > most => return false,
            None => {
                self.bytes += changed.memory_usage();
                self.changes.insert(changed, [self.clock; 2]);
            }
        }
        true
    }

    pub fn begin_pass(&self) -> DeliveryPass {
        DeliveryPass { start: self.clock, next: Bound::Unbounded }
    }

    pub fn next_batch(&self, pass: &mut DeliveryPass) -> Option<Vec<ChangedItem>> {
        let batch = self.changes.range((pass.next.as_ref(), Bound::Unbounded)).take(KEYS_PER_STEP);
        pass.next = Bound::Excluded(batch.clone().last()?.0.clone());
        Some(batch.filter(|(_, [first, _])| *first <= pass.start).map(|it| it.0.clone()).collect())
    }

    /// Removes a delivered change, unless it was written again during the pass.
    pub fn remove(&mut self, changed: &ChangedItem, pass: &DeliveryPass) {
        if self.changes.get(changed).is_some_and(|[_, last]| *last <= pass.start) {
            self.changes.remove(changed);
            self.bytes -= changed.memory_usage();
        }
    }
}
