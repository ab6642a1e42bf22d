//! The entries that a transaction sees: those of the snapshot, changed by newer writes.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::error::Result;
use crate::ids::UnixMillis;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::store::Entry;
use crate::store::iterate::Iter;

type Pair = (Vec<u8>, Vec<u8>);

/// Writes that the snapshot lacks: those in flight, and those of the transaction. `None` removes the key.
pub(super) type Newer = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The earliest time of day at which an entry expires that a transaction has read from a range.
#[derive(Debug)]
pub(super) struct FirstExpiry(AtomicU64);

impl FirstExpiry {
    pub fn new() -> Arc<FirstExpiry> {
        Arc::new(FirstExpiry(AtomicU64::new(u64::MAX)))
    }

    /// Notes that an entry is read.
    pub fn note(&self, entry: Entry) -> Pair {
        if let Some(at) = entry.expires_at {
            self.0.fetch_min(at.0, Relaxed);
        }
        (entry.key, entry.value)
    }

    pub fn get(&self) -> Option<UnixMillis> {
        Some(self.0.load(Relaxed)).filter(|at| *at != u64::MAX).map(UnixMillis)
    }
}

/// Iterates over keys and values in a [`Transaction`](crate::Transaction); over a
/// [range](crate::Transaction::range), from either end. Writes of the transaction after the iterator was created have no
/// effect on it.
#[derive(Debug)]
pub struct TransactionEntries<I = Iter> {
    stored: I,
    kind: KeyspaceKind,
    /// The writes that were not returned yet.
    newer: Newer,
    /// The next stored entries at the front and at the back, if they were read already.
    ahead: [Option<Pair>; 2],
    first_expiry: Arc<FirstExpiry>,
}

#[derive(Clone, Copy)]
enum End {
    Front = 0,
    Back = 1,
}

impl<I> TransactionEntries<I> {
    pub(super) fn new(
        stored: I,
        kind: KeyspaceKind,
        newer: Newer,
        first_expiry: Arc<FirstExpiry>,
    ) -> TransactionEntries<I> {
        TransactionEntries { stored, kind, newer, ahead: [None, None], first_expiry }
    }

    /// The next entry at an end. `read` reads the next stored one there.
    fn step(
        &mut self,
        end: End,
        read: fn(&mut I) -> Option<Result<Entry>>,
    ) -> Result<Option<Pair>> {
        loop {
            let mut stored = self.ahead[end as usize].take();
            if stored.is_none() {
                stored = read(&mut self.stored).transpose()?.map(|it| self.first_expiry.note(it));
            }
            // The other end may have read the last one.
            let stored = stored.or_else(|| self.ahead[1 - end as usize].take());
            let (newer, before) = match end {
                End::Front => (self.newer.first_entry(), Ordering::Less),
                End::Back => (self.newer.last_entry(), Ordering::Greater),
            };
            // In a hashed keyspace, new keys follow all stored ones.
            let is_first = |key: &Vec<u8>| {
                let is_ordered = self.kind == KeyspaceKind::Ordered;
                stored.as_ref().is_none_or(|(other, _)| is_ordered && key.cmp(other) == before)
            };
            let (key, value) = match (newer.filter(|newer| is_first(newer.key())), stored) {
                (Some(newer), stored) => {
                    self.ahead[end as usize] = stored;
                    newer.remove_entry()
                }
                (None, Some((key, value))) => {
                    let value = self.newer.remove(&key).unwrap_or(Some(value));
                    (key, value)
                }
                (None, None) => return Ok(None),
            };
            if let Some(value) = value {
                return Ok(Some((key, value)));
            }
        }
    }
}

impl<I: Iterator<Item = Result<Entry>>> Iterator for TransactionEntries<I> {
    type Item = Result<(Vec<u8>, Vec<u8>)>;

    /// The next key, or an error for one key that cannot be read.
    fn next(&mut self) -> Option<Self::Item> {
        self.step(End::Front, I::next).transpose()
    }
}

impl<I: DoubleEndedIterator<Item = Result<Entry>>> DoubleEndedIterator for TransactionEntries<I> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(End::Back, I::next_back).transpose()
    }
}
