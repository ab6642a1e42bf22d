//! Iterates over the entries that a transaction sees, by merging its snapshot with newer writes.

use std::ops;

use super::gaps::single_key_range;
use super::overlay::{Overlay, OverlayWrite, SharedOverlay};
use crate::error::Result;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::store::ordered::{End, Range};
use crate::store::read::iterate::Iter;
use crate::store::{Entry, Snapshot};

type Pair = (Vec<u8>, Vec<u8>);

/// A function that reads the next snapshot entry from one end of an iterator.
type Read<I> = fn(&mut I) -> Option<Result<Entry>>;

/// The minimum number of consecutive removed keys that are recorded as a [gap](super::gaps).
/// Reading through a shorter run is as fast as seeking past it.
const SHORTEST_GAP: usize = if cfg!(any(test, feature = "simulation")) { 2 } else { 8 };

/// An iterator over the keys and values that a [`Transaction`](crate::Transaction) sees. It is
/// double-ended if it was created for a [range](crate::Transaction::range). Writes that the
/// transaction makes after creating the iterator are not visible to it.
#[derive(Debug)]
pub struct TransactionEntries<I = Iter> {
    overlay: SharedOverlay,
    merge: Merge<I>,
}

#[derive(Debug)]
struct Merge<I> {
    snapshot: Snapshot,
    /// The index of this iterator's scan in the transaction's list of scans for the keyspace.
    scan: usize,
    stored: I,
    /// Converts a range over the snapshot into an iterator of the same type as `stored`. This is
    /// used to resume iteration with a new range after skipping removed keys.
    convert: fn(Range) -> I,
    /// The snapshot entries that have been read ahead from the front and from the back.
    ahead: [Option<Entry>; 2],
    /// Whether this iterator has failed to read an entry. After a failure it stops marking key
    /// ranges as empty, because other iterators would skip those ranges and miss the error.
    has_failed: bool,
}

impl<I> TransactionEntries<I> {
    pub(super) fn new(
        overlay: SharedOverlay,
        snapshot: Snapshot,
        scan: usize,
        stored: I,
        convert: fn(Range) -> I,
    ) -> TransactionEntries<I> {
        let merge =
            Merge { snapshot, scan, stored, convert, ahead: [None, None], has_failed: false };
        TransactionEntries { overlay, merge }
    }

    fn step(&mut self, end: End, read: Read<I>) -> Option<Result<Pair>> {
        let overlay = &mut *self.overlay.lock();
        let merge = &mut self.merge;
        let kind = overlay.keyspace.kind();
        let next = match kind {
            KeyspaceKind::Hashed => merge.next_hashed(overlay, read),
            KeyspaceKind::Ordered => merge.next_in_order(overlay, end, read),
        };
        merge.has_failed |= next.is_err();
        if kind == KeyspaceKind::Hashed || !matches!(next, Ok(Some(_))) {
            overlay.scans[merge.scan].add_full_range_to_read_set();
        }
        next.transpose()
    }
}

impl<I> Merge<I> {
    /// Returns the next entry of a hashed keyspace. Unmodified keys come first, followed by the
    /// keys in the overlay.
    fn next_hashed(&mut self, overlay: &mut Overlay, read: Read<I>) -> Result<Option<Pair>> {
        while let Some(entry) = read(&mut self.stored).transpose()? {
            if overlay.get_for_scan(self.scan, &entry.key).is_none() {
                return Ok(Some(track_expiry(overlay, entry)));
            }
        }
        while let Some(keys) = overlay.next_key(self.scan, End::Start).map(single_key_range) {
            overlay.scans[self.scan].mark_read(End::Start, keys.clone());
            if let Some(pair) = self.resolve(overlay, &keys.start, None)? {
                return Ok(Some(pair));
            }
        }
        Ok(None)
    }

    fn next_in_order(
        &mut self,
        overlay: &mut Overlay,
        end: End,
        read: Read<I>,
    ) -> Result<Option<Pair>> {
        let mut removed: Option<ops::Range<Vec<u8>>> = None;
        let mut count = 0;
        let mut from_scan = 0;
        let next = loop {
            let Some((key, stored)) = self.take_key(overlay, end, read)? else { break None };
            overlay.scans[self.scan].mark_read(end, single_key_range(&key));
            if let Some(pair) = self.resolve(overlay, &key, stored)? {
                break Some(pair);
            }
            from_scan = from_scan.max(overlay.first_scan_after_write(&key));
            self.skip_gap(overlay, end, &key);
            let key = single_key_range(&key);
            removed = Some(match removed {
                Some(others) => others.start.min(key.start)..others.end.max(key.end),
                None => key,
            });
            count += 1;
        };
        if let Some(gap) = removed.filter(|_| count >= SHORTEST_GAP && !self.has_failed)
            && from_scan <= self.scan
        {
            overlay.add_empty_range(gap, from_scan);
        }
        Ok(next)
    }

    /// Returns the next key at the given end, from either the snapshot or the overlay, together
    /// with its snapshot entry if it has one.
    fn take_key(
        &mut self,
        overlay: &Overlay,
        end: End,
        read: Read<I>,
    ) -> Result<Option<(Vec<u8>, Option<Entry>)>> {
        let here = end as usize;
        if self.ahead[here].is_none() {
            // The last remaining entry may already have been read ahead from the other end.
            self.ahead[here] =
                read(&mut self.stored).transpose()?.or_else(|| self.ahead[1 - here].take());
        }
        let stored = self.ahead[here].as_ref().map(|entry| &*entry.key);
        let keys = stored.into_iter().chain(overlay.next_key(self.scan, end));
        let key = if end == End::Start { keys.min() } else { keys.max() };
        let Some(key) = key.map(<[u8]>::to_vec) else { return Ok(None) };
        let stored = self.ahead[here].take_if(|entry| entry.key == key);
        Ok(Some((key, stored)))
    }

    /// Returns the entry for `key` after applying the overlay's writes that are visible to this
    /// scan.
    fn resolve(
        &self,
        overlay: &mut Overlay,
        key: &[u8],
        stored: Option<Entry>,
    ) -> Result<Option<Pair>> {
        let entry = match overlay.get_for_scan(self.scan, key) {
            None => stored,
            Some(OverlayWrite::Set { value, .. }) => {
                return Ok(Some((key.to_vec(), value.clone())));
            }
            Some(OverlayWrite::Remove) => None,
            Some(&OverlayWrite::InFlight(effect)) => {
                overlay.has_read_in_flight = true;
                effect.location.map_or(Ok(None), |location| self.snapshot.entry_at(location))?
            }
        };
        Ok(entry.map(|entry| track_expiry(overlay, entry)))
    }

    fn skip_gap(&mut self, overlay: &mut Overlay, end: End, key: &[u8]) {
        let Some(gap) = overlay.empty_range_containing(self.scan, key) else {
            return;
        };
        let scan = &mut overlay.scans[self.scan];
        scan.mark_read(end, gap);
        self.stored = (self.convert)(match scan.unread_range() {
            Some(unread) => self.snapshot.range(&overlay.keyspace, unread.bounds()),
            None => self.snapshot.range(&overlay.keyspace, key..key),
        });
        self.ahead = [None, None];
    }
}

fn track_expiry(overlay: &mut Overlay, entry: Entry) -> Pair {
    overlay.first_expiry = overlay.first_expiry.into_iter().chain(entry.expires_at).min();
    (entry.key, entry.value)
}

impl<I> Drop for TransactionEntries<I> {
    fn drop(&mut self) {
        self.overlay.lock().end_scan(self.merge.scan);
    }
}

impl<I: Iterator<Item = Result<Entry>>> Iterator for TransactionEntries<I> {
    type Item = Result<(Vec<u8>, Vec<u8>)>;

    /// Returns the next key and value, or an error if that entry cannot be read.
    fn next(&mut self) -> Option<Self::Item> {
        self.step(End::Start, I::next)
    }
}

impl<I: DoubleEndedIterator<Item = Result<Entry>>> DoubleEndedIterator for TransactionEntries<I> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(End::End, I::next_back)
    }
}
