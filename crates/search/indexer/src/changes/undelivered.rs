//! A queue of changes that have yet to be delivered to the indexes. All indexes share it. A change
//! stays in the queue until its delivery is complete, which allows several threads to deliver
//! concurrently.

use std::collections::BTreeMap;
use std::ops::Bound;

use aryavarth::KeyspaceNumber;

use super::changed::OVERHEAD;
use super::{ChangedItem, KEYS_PER_STEP, Key};

/// Maximum memory for undelivered changes, in bytes.
const MAX_BYTES: usize = 64 << 20;
/// Memory usage in bytes above which no more keys are queued. The remainder is reserved for
/// collections, because dropping a change to a collection forces all indexes to be rebuilt.
pub(super) const MAX_WITH_KEYS: usize = 32 << 20;

/// An entry in the queue of undelivered changes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueuedChange {
    /// The full queue has dropped a change to a collection, which any index may cover.
    DroppedCollection,
    /// The full queue has dropped a key, which the same indexes cover as this prefix.
    DroppedKey(KeyspaceNumber, Key),
    Item(ChangedItem),
}

impl QueuedChange {
    fn memory_usage(&self) -> usize {
        match self {
            Self::DroppedKey(_, key) | Self::Item(ChangedItem::Key(_, key)) => {
                2 * OVERHEAD + key.len()
            }
            Self::DroppedCollection | Self::Item(ChangedItem::Collection(_)) => OVERHEAD,
        }
    }

    /// Returns the queue size in bytes above which this entry is rejected. Records of dropped
    /// changes are always accepted, because the index definitions bound their number and size.
    fn queue_limit(&self) -> usize {
        match self {
            Self::Item(ChangedItem::Key(..)) => MAX_WITH_KEYS,
            Self::Item(ChangedItem::Collection(_)) => MAX_BYTES,
            Self::DroppedCollection | Self::DroppedKey(..) => usize::MAX,
        }
    }
}

#[derive(Default)]
pub(super) struct UndeliveredChanges {
    /// The queued changes, each with the logical `clock` values of its first and last write.
    changes: BTreeMap<QueuedChange, [u64; 2]>,
    clock: u64,
    bytes: usize,
}

/// A cursor over all changes that were queued when a delivery pass began.
pub(super) struct DeliveryPass {
    start: u64,
    next: Bound<QueuedChange>,
}

impl UndeliveredChanges {
    /// Queues a change. Returns false if the queue is full.
    pub fn add(&mut self, changed: QueuedChange) -> bool {
        self.clock += 1;
        match self.changes.get_mut(&changed) {
            Some([_, last]) => *last = self.clock,
            None if self.bytes > changed.queue_limit() => return false,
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

    pub fn next_batch(&self, pass: &mut DeliveryPass) -> Option<Vec<QueuedChange>> {
        let batch = self.changes.range((pass.next.as_ref(), Bound::Unbounded)).take(KEYS_PER_STEP);
        pass.next = Bound::Excluded(batch.clone().last()?.0.clone());
        Some(batch.filter(|(_, [first, _])| *first <= pass.start).map(|it| it.0.clone()).collect())
    }

    /// Removes a delivered change, unless it was written again during the pass.
    pub fn remove(&mut self, changed: &QueuedChange, pass: &DeliveryPass) {
        if self.changes.get(changed).is_some_and(|[_, last]| *last <= pass.start) {
            self.changes.remove(changed);
            self.bytes -= changed.memory_usage();
        }
    }
}
