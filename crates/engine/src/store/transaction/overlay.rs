//! A transaction's private state for one keyspace: its buffered writes and the ranges that it has
//! read.
//!
//! An iterator must not see writes made after it was created, and creating one must not copy the
//! buffered writes. Scans are therefore numbered in ascending order, each write records the first
//! scan that can see it, and a key's older writes are kept while an open iterator may need them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::gaps::EmptyKeyRanges;
use super::scan::TransactionScan;
use crate::ids::UnixMillis;
use crate::keyspaces::removed_ranges::KeySpan;
use crate::log::in_flight::{InFlightWrite, InFlightWrites};
use crate::store::Keyspace;
use crate::store::ordered::End;

#[derive(Debug)]
pub(super) enum OverlayWrite {
    Set {
        value: Vec<u8>,
        expires_at: Option<UnixMillis>,
    },
    Remove,
    /// Another thread's in-flight write, which the snapshot does not include.
    InFlight(InFlightWrite),
}

#[derive(Debug)]
struct Version {
    /// The transaction's range scans are numbered in order. This write is visible to the scan with
    /// this number and to all later ones.
    from_scan: usize,
    write: OverlayWrite,
}

#[derive(Debug)]
pub(super) struct Overlay {
    pub keyspace: Keyspace,
    /// The buffered writes to each key, oldest first.
    writes: BTreeMap<Vec<u8>, Vec<Version>>,
    gaps: EmptyKeyRanges,
    /// The number of the first scan to which all removals in `gaps` are visible.
    gaps_from: usize,
    pub scans: Vec<TransactionScan>,
    /// The numbers of the scans whose iterators have not been dropped.
    open_scans: BTreeSet<usize>,
    /// The earliest wall-clock expiry time of any entry that a scan has returned.
    pub first_expiry: Option<UnixMillis>,
    pub has_read_in_flight: bool,
}

/// An overlay that is shared between a transaction and its iterators.
#[derive(Clone, Debug)]
pub(super) struct SharedOverlay(Arc<Mutex<Overlay>>);

impl SharedOverlay {
    pub fn new(keyspace: &Keyspace) -> SharedOverlay {
        SharedOverlay(Arc::new(Mutex::new(Overlay {
            keyspace: keyspace.clone(),
            writes: BTreeMap::new(),
            gaps: EmptyKeyRanges::default(),
            gaps_from: 0,
            scans: Vec::new(),
            open_scans: BTreeSet::new(),
            first_expiry: None,
            has_read_in_flight: false,
        })))
    }

    pub fn lock(&self) -> MutexGuard<'_, Overlay> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn seen_by(versions: &[Version], scan: usize) -> Option<&OverlayWrite> {
    let count = versions.partition_point(|version| version.from_scan <= scan);
    versions[..count].last().map(|version| &version.write)
}

impl Overlay {
    pub fn write(&mut self, key: &[u8], write: OverlayWrite) {
        if !matches!(write, OverlayWrite::Remove) {
            self.gaps.split_at_key(key);
        }
        let versions = self.writes.entry(key.to_vec()).or_insert_with(|| Vec::with_capacity(1));
        let last_open = self.open_scans.last().copied();
        versions.truncate(versions.partition_point(|it| Some(it.from_scan) <= last_open));
        versions.push(Version { from_scan: self.scans.len(), write });
    }

    /// Returns the most recent write to `key`.
    pub fn get(&self, key: &[u8]) -> Option<&OverlayWrite> {
        self.get_for_scan(self.scans.len(), key)
    }

    /// Returns the most recent write to `key` that was made before the given scan began.
    pub fn get_for_scan(&self, scan_index: usize, key: &[u8]) -> Option<&OverlayWrite> {
        seen_by(self.writes.get(key)?, scan_index)
    }

    /// Iterates over the most recent write to each key.
    pub fn writes(&self) -> impl Iterator<Item = (&[u8], &OverlayWrite)> {
        self.writes.iter().filter_map(|(key, versions)| Some((&**key, &versions.last()?.write)))
    }

    /// Returns the next key with a buffered write in the scan's unread range, starting from the
    /// given end. The write may be too recent to be visible to the scan.
    pub fn next_key(&self, scan_index: usize, end: End) -> Option<&[u8]> {
        let mut unread =
            self.writes.range::<[u8], _>(self.scans[scan_index].unread_range()?.bounds());
        let next = if end == End::Start { unread.next() } else { unread.next_back() };
        next.map(|(key, _)| &**key)
    }

    /// Returns the index of the first of the transaction's scans that can see the most recent write
    /// to `key`.
    pub fn first_scan_after_write(&self, key: &[u8]) -> usize {
        self.writes.get(key).and_then(|versions| versions.last()).map_or(0, |last| last.from_scan)
    }

    /// If `key` lies in a range whose keys have all been removed, returns that range. Returns
    /// `None` if any of the recorded removals is too recent for `scan_index` to see.
    pub fn empty_range_containing(&self, scan_index: usize, key: &[u8]) -> Option<Range<Vec<u8>>> {
        self.gaps.range_containing(key).filter(|_| scan_index >= self.gaps_from)
    }

    /// Records that the key range `gap` contains no keys, as seen by scan number
    /// `first_scan_number` and all later scans.
    pub fn add_empty_range(&mut self, gap: Range<Vec<u8>>, first_scan_number: usize) {
        self.gaps_from = self.gaps_from.max(first_scan_number);
        self.gaps.add(gap);
    }

    /// Registers a new scan of `range` and returns its number.
    pub fn begin_scan(&mut self, range: KeySpan, in_flight: &InFlightWrites) -> usize {
        let number = self.scans.len();
        if number == 0 {
            for (key, effect) in in_flight.iter_keyspace(self.keyspace.number()) {
                let version = Version { from_scan: 0, write: OverlayWrite::InFlight(effect) };
                self.writes.entry(key.to_vec()).or_insert_with(|| vec![version]);
            }
        }
        self.scans.push(TransactionScan::new(range));
        self.open_scans.insert(number);
        number
    }

    pub fn end_scan(&mut self, scan_index: usize) {
        self.open_scans.remove(&scan_index);
    }
}
