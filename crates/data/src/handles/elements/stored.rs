//! The elements in the store: the newest ones, or those of the snapshot that a long command reads.

use std::ops::Bound;

use aryavarth::{Keyspace, OrderedView, Range, Snapshot, Waiting};

pub(super) struct StoredElements<'s> {
    pub keyspace: &'s Keyspace,
    /// `None` for the newest elements.
    pub snapshot: Option<Snapshot>,
    /// Applies to all reads, also to those of a [`range`](StoredElements::range).
    pub waiting: Waiting,
}

impl StoredElements<'_> {
    /// Calls `take` with the value of the element with this key. It may be called twice; the last result
    /// counts.
    pub fn read<R>(
        &self,
        key: &[u8],
        mut take: impl FnMut(&[u8]) -> R,
    ) -> aryavarth::Result<Option<R>> {
        match &self.snapshot {
            None => {
                self.waiting.during(|| self.keyspace.reader().read(key, |entry| take(entry.value)))
            }
            Some(snapshot) => snapshot.read_entry(self.keyspace, key, |entry| take(entry.value)),
        }
    }

    /// Calls `read` with one version of the elements.
    pub fn in_order<T>(
        &self,
        read: impl FnMut(&OrderedView<'_>) -> aryavarth::Result<T>,
    ) -> aryavarth::Result<T> {
        match &self.snapshot {
            None => self.waiting.during(|| self.keyspace.in_order(read)),
            Some(snapshot) => snapshot.in_order(self.keyspace, read),
        }
    }

    pub fn range(&self, bounds: (Bound<&[u8]>, Bound<&[u8]>)) -> Range {
        match &self.snapshot {
            None => self.keyspace.range(bounds),
            Some(snapshot) => snapshot.range(self.keyspace, bounds),
        }
    }
}
