//! Exports all keys in the order in which their values were written, so that importing a file and
//! exporting it again yields the same file.
//!
//! The export collects the record locations from a snapshot, reads their headers in log order, and
//! sorts the locations by version. This takes 24 bytes per key, or 8 once sorted. Compaction is
//! blocked until the export ends, so the locations stay readable and the snapshot can be dropped as
//! soon as they are collected.

use crate::error::{Error, Result};
use crate::ids::{Location, UnixMillis};
use crate::log::read_ahead::ReadQueue;
use crate::reclaim::pin;
use crate::record::Record;
use crate::store::contents::StoreContents;
use crate::store::maintenance::maintenance_lock::MaintenanceGuard;
use crate::store::{Entry, Keyspace, Snapshot};

/// An iterator over a point-in-time view of all keys, in write order. Created by
/// [`Keyspace::export`]. Compaction is blocked until it is dropped.
#[derive(Debug)]
pub struct Export<'a> {
    contents: &'a StoreContents,
    /// The snapshot's timestamp, against which expiry is evaluated.
    now: UnixMillis,
    /// The locations of the remaining records, sorted by version.
    places: ReadQueue,
    total: u64,
    failed: Vec<Error>,
    _keep: MaintenanceGuard<'a>,
}

/// Sorts record locations by version, appending an error to `failed` for each unreadable header.
/// The caller must hold the maintenance lock.
fn places_by_version(
    contents: &StoreContents,
    places: Vec<Location>,
    failed: &mut Vec<Error>,
) -> Vec<Location> {
    let mut versions = Vec::with_capacity(places.len());
    let mut places = ReadQueue::in_log_order(places);
    while let Some(place) = places.pop(&contents.segments) {
        let guard = pin();
        match contents.segment(place, &guard).read_header(&guard, place.offset()) {
            Ok(header) => versions.push((header.sequence(), place)),
            Err(error) => failed.push(error),
        }
    }
    versions.sort_unstable();
    versions.into_iter().map(|(_, place)| place).collect()
}

impl Export<'_> {
    pub(in crate::store) fn new(keyspace: &Keyspace) -> Result<Export<'_>> {
        let contents = keyspace.contents();
        let maintenance = &keyspace.core().maintenance;
        maintenance.check_not_reentrant()?;
        let keep = maintenance.lock();
        let snapshot = Snapshot::begin(&keyspace.open)?;
        let (places, mut failed) = snapshot.locations(keyspace)?;
        let now = snapshot.now();
        drop(snapshot);
        let places = places_by_version(contents, places, &mut failed);
        let total = places.len() as u64;
        Ok(Export { contents, now, places: ReadQueue::new(places), total, failed, _keep: keep })
    }

    /// Returns the total number of keys to export.
    pub fn total_keys(&self) -> u64 {
        self.total
    }

    /// Reads the entry at `place`. Returns `None` if it had expired when the export started.
    fn read(&self, place: Location) -> Result<Option<Entry>> {
        let has_passed = |at| self.contents.segments.clock.has_passed(at, self.now);
        let is_live = |record: &Record<'_>| !record.expires_at.is_some_and(has_passed);
        self.contents.read_record_if_wanted(&pin(), place, is_live, |record| {
            self.contents.copy_record_to_entry(record)
        })
    }
}

impl Iterator for Export<'_> {
    type Item = Result<Entry>;

    /// Returns the next entry, or an error if it cannot be read. Iteration can continue after an
    /// error.
    fn next(&mut self) -> Option<Result<Entry>> {
        if let Some(error) = self.failed.pop() {
            return Some(Err(error));
        }
        loop {
            let place = self.places.pop(&self.contents.segments)?;
            if let Some(entry) = self.read(place).transpose() {
                return Some(entry);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use crate::disk::sim::SimDisk;
    use crate::options::Options;
    use crate::store::KvStore;

    #[test]
    fn segments_are_read_one_after_the_other() {
        let disk = SimDisk::new();
        let options = Options::tiny_for_tests().disk(Arc::new(disk.clone()));
        let store = KvStore::open_with("/store", options).unwrap();
        for number in 0..500 {
            store.set(format!("key {number}"), "value").unwrap();
        }
        let before = disk.device_call_count() as usize;
        assert_eq!(store.export().unwrap().count(), 500);
        let calls = disk.trace().split_off(before);
        let mut read: Vec<_> = calls.into_iter().map(|call| call.path).collect();
        read.dedup();
        let segments = read.iter().collect::<BTreeSet<_>>().len();
        assert!(segments > 2);
        assert_eq!(read.len(), 2 * segments, "once for the headers, once for the records");
    }
}
