//! Reports every record that enters or leaves an index to a `RecordMeter`, so that a server can
//! maintain its own running totals.
//!
//! A meter is attached to a store that already contains data, so an *initial scan* works through
//! the log in small steps and reports the existing records. Concurrent changes are reported only
//! for records that the scan has already passed, which avoids counting any record twice.
//!
//! ```text
//!  log   │ counted: each change is reported │ not counted yet │
//!                                           ▲ current position of the initial scan
//! ```
//!
//! # Invariants
//! - The meter includes exactly the live records that precede the scan position. Its totals are
//!   therefore never too high, and are exact once the scan reaches the end of the log.
//! - A record is reported while its index is locked. The index lock is acquired before the metering
//!   lock.
//! - Nothing is read or reported while no meter is attached.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::ids::{KeyspaceNumber, Location, SegmentId, Sequence, ValueTag};
use crate::index::KeyHash;
use crate::keyspaces::KeyspaceState;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::log::Segment;
use crate::log::segment::HEADER_LENGTH;
use crate::reclaim::Guard;
use crate::record::{Header, Record, ValuePointer};
use crate::store::contents::StoreContents;

/// Maintains running totals over the live records of a store.
pub trait RecordMeter: Debug + Send + Sync {
    /// Returns whether the records of `keyspace` should be reported to this meter.
    fn covers(&self, keyspace: KeyspaceNumber) -> bool;

    /// Returns the maximum length of a value with this tag whose contents
    /// [`weigh`](RecordMeter::weigh) needs. Longer values are weighed without their contents.
    fn longest_needed(&self, tag: ValueTag) -> usize;

    /// Computes a record's contribution to the totals. Must always return the same result for the
    /// same record.
    fn weigh(&self, record: &MeteredRecord<'_>) -> RecordWeight;

    /// Updates the totals with the records that one batch replaced or removed, and the records that
    /// it added.
    fn count(&self, removed: &[RecordWeight], added: &[RecordWeight]);

    /// Called when all records of `keyspace` have been removed.
    fn clear(&self, keyspace: KeyspaceNumber);

    /// Resets all totals, because the initial scan of the log is starting or restarting.
    fn reset(&self);
}

/// The details of a record from which a `RecordMeter` computes its weight.
#[derive(Clone, Copy, Debug)]
pub struct MeteredRecord<'a> {
    /// The number of the keyspace that the record belongs to.
    pub keyspace: KeyspaceNumber,
    /// Whether the record's keyspace is hashed or ordered.
    pub kind: KeyspaceKind,
    /// The record's key.
    pub key: &'a [u8],
    /// The application-defined tag stored with the value.
    pub tag: ValueTag,
    /// The version of the value.
    pub version: Sequence,
    /// Whether the record has an expiry time.
    pub expires: bool,
    /// Length of the value in bytes.
    pub length: usize,
    /// The value's contents, or an empty slice if it is longer than the meter
    /// [needs](RecordMeter::longest_needed).
    pub value: &'a [u8],
}

/// A record's contribution to a meter's totals. The store does not interpret these fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordWeight {
    /// The keyspace of the record.
    pub keyspace: KeyspaceNumber,
    /// Whether the record's keyspace is hashed or ordered.
    pub kind: KeyspaceKind,
    /// The version of the record.
    pub version: Sequence,
    /// The size in bytes that the meter attributes to the record.
    pub bytes: u64,
    /// A meter-defined ID shared by related records.
    pub group: Option<u128>,
}

/// A position in the log, as a segment and a byte offset.
type MeterPosition = (SegmentId, u64);

const START: MeterPosition = (SegmentId(0), 0);
const END: MeterPosition = (SegmentId(u64::MAX), 0);

/// A store's optional meter and the progress of its initial scan.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct MeterState {
    is_on: AtomicBool,
    count: Mutex<Option<Count>>,
}

#[derive(Debug)]
struct Count {
    meter: Arc<dyn RecordMeter>,
    /// The first log position that the initial scan has not counted yet.
    next: MeterPosition,
}

impl Count {
    fn restart(&mut self) {
        self.next = START;
        self.meter.reset();
    }
}

/// A change to an index entry: the locations of the key's previous and new records.
pub type Replacement = (Option<Location>, Option<Location>);

impl MeterState {
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Count>> {
        self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn meter(&self) -> Option<(Arc<dyn RecordMeter>, MeterPosition)> {
        self.lock().as_ref().map(|count| (Arc::clone(&count.meter), count.next))
    }

    /// Returns whether a meter is attached and its initial scan is still in progress.
    pub fn is_initial_scan_running(&self) -> bool {
        self.is_enabled() && self.lock().as_ref().is_some_and(|count| count.next != END)
    }

    /// Notifies the meter that a keyspace has been cleared.
    pub fn clear(&self, keyspace: KeyspaceNumber) {
        self.lock().iter().for_each(|count| count.meter.clear(keyspace));
    }

    /// Restarts the initial scan because keys were removed from `keyspace` without their records
    /// being read.
    pub fn restart_initial_scan(&self, keyspace: KeyspaceNumber) {
        self.lock().iter_mut().filter(|it| it.meter.covers(keyspace)).for_each(Count::restart);
    }
}

/// Computes record weights and reports them to the store's meter.
pub struct MeterReporter<'c>(pub &'c StoreContents);

impl MeterReporter<'_> {
    /// Reports index changes to the meter. The caller must hold the locks of the affected indexes.
    #[cold]
    pub fn report_changes<'k>(
        &self,
        changes: impl Iterator<Item = (&'k KeyspaceState, Replacement)>,
        guard: &Guard,
    ) {
        let Some((meter, _)) = self.0.metering.meter() else { return };
        let mut sides = [Vec::new(), Vec::new()];
        for (keyspace, (old, new)) in changes.filter(|(it, _)| meter.covers(it.number)) {
            for (side, location) in sides.iter_mut().zip([old, new]) {
                let Some(location) = location else { continue };
                let segment = self.0.segment(location, guard);
                let offset = location.offset();
                let weight = self.weigh(&*meter, keyspace, segment, offset, guard);
                side.push(((segment.id, offset), weight));
            }
        }
        let mut count = self.0.metering.lock();
        let Some(count) = count.as_mut() else { return };
        let counted =
            |side: &[(MeterPosition, Option<RecordWeight>)]| -> Option<Vec<RecordWeight>> {
                side.iter().filter(|(place, _)| *place < count.next).map(|(_, it)| *it).collect()
            };
        match (counted(&sides[0]), counted(&sides[1])) {
            (Some(removed), Some(added)) => count.meter.count(&removed, &added),
            // The weight of a corrupt record is unknown and cannot be subtracted, so recount from
            // the start.
            _ => count.restart(),
        }
    }

    /// Removes an expired key if its newest record is at `location`, and returns whether it was
    /// removed.
    pub fn remove_expired_key(
        &self,
        keyspace: &KeyspaceState,
        (hash, key): (KeyHash, &[u8]),
        location: Location,
        guard: &Guard,
    ) -> bool {
        keyspace.index.remove_with_callback(hash, key, location, || {
            if self.0.metering.is_enabled() {
                self.report_changes([(keyspace, (Some(location), None))].into_iter(), guard);
            }
        })
    }

    /// Measures the record at `offset` with `meter`. Returns `None` if the record cannot be read.
    fn weigh(
        &self,
        meter: &dyn RecordMeter,
        keyspace: &KeyspaceState,
        segment: &Segment,
        offset: u64,
        guard: &Guard,
    ) -> Option<RecordWeight> {
        let header = segment.read_header(guard, offset).ok()?;
        let longest = meter.longest_needed(header.tag()).max(ValuePointer::LENGTH);
        let weigh = |key: &[u8], length: usize, value: &[u8]| {
            meter.weigh(&MeteredRecord {
                keyspace: keyspace.number,
                kind: keyspace.kind,
                key,
                tag: header.tag(),
                version: header.sequence(),
                expires: header.has_expiry(),
                length,
                value,
            })
        };
        if header.value_length() > longest {
            return Some(weigh(&key_at(segment, offset, &header)?, header.value_length(), &[]));
        }
        let mut whole = |record: &Record<'_>| weigh(record.key, record.value.len(), record.value);
        let weighed = segment.with_record(guard, offset, |_, record| {
            let Some(place) = ValuePointer::from_record(record) else { return Some(whole(record)) };
            let owner = self.0.segments.get_if_referenced(place.segment, guard)?;
            match owner.read_header(guard, place.offset).ok()?.value_length() {
                length if length > longest => Some(weigh(record.key, length, &[])),
                _ => self.0.with_value(guard, record, &mut whole).ok()?,
            }
        });
        weighed.ok()?
    }
}

/// Reads a record's key without verifying the checksum. Returns `None` if the record extends past
/// the end of its segment.
fn key_at(segment: &Segment, offset: u64, header: &Header) -> Option<Vec<u8>> {
    if offset + header.record_length() > segment.end_offset() {
        return None;
    }
    let file = segment.file();
    let key = header.key_range();
    file.read(offset + key.start as u64, key.len()).ok().map(|key| key.into_owned())
}

#[cfg(feature = "server")]
impl crate::KvStore {
    /// Attaches `meter` to the store, or detaches the current one if it is `None`. The caller must
    /// then [scan](crate::KvStore::advance_meter_scan) the existing records.
    pub fn set_meter(&self, meter: Option<Arc<dyn RecordMeter>>) {
        let metering = &self.contents().metering;
        let mut count = metering.lock();
        count.iter_mut().for_each(Count::restart);
        *count = meter.map(|meter| Count { meter, next: START });
        metering.is_on.store(count.is_some(), Ordering::SeqCst);
    }

    /// Returns whether the meter's initial scan is still in progress, so that its totals are
    /// incomplete.
    pub fn is_meter_scan_running(&self) -> bool {
        self.contents().metering.is_initial_scan_running()
    }

    /// Advances the meter's initial scan by up to `max_records` records. Corrupt records are
    /// skipped, as is the rest of a segment after a corrupt header. Only one thread may call this.
    pub fn advance_meter_scan(&self, max_records: usize) {
        let contents = self.contents();
        let guard = crate::reclaim::pin();
        let mut segment = None::<Arc<Segment>>;
        for _ in 0..max_records {
            let Some((meter, next)) = contents.metering.meter().filter(|it| it.1 != END) else {
                return;
            };
            if segment.as_ref().is_none_or(|segment| segment.id != next.0) {
                segment = contents.segments.first_segment_at_or_after(next.0);
            }
            match &segment {
                Some(segment) if segment.id == next.0 && next.1 >= HEADER_LENGTH => {
                    MeterReporter(contents).count_record(&*meter, segment, next.1, &guard);
                }
                // Look up the segment again under the lock, because a record may have been written
                // to a new segment and applied in the meantime.
                _ => MeterReporter(contents).advance(next, |_| {
                    contents
                        .segments
                        .first_segment_at_or_after(next.0)
                        .map_or(END, |it| (it.id, HEADER_LENGTH))
                }),
            }
        }
    }
}

impl MeterReporter<'_> {
    /// Advances the meter's initial scan to the position returned by the `next` callback. `place`
    /// is the position at which the caller last saw the scan. If the scan is no longer there
    /// because it has been restarted, this does nothing.
    fn advance(&self, place: MeterPosition, next: impl FnOnce(&dyn RecordMeter) -> MeterPosition) {
        if let Some(count) = self.0.metering.lock().as_mut().filter(|count| count.next == place) {
            count.next = next(&*count.meter);
        }
    }

    /// Counts the record at `offset` if it is live, and advances the initial scan past it.
    fn count_record(&self, meter: &dyn RecordMeter, segment: &Segment, offset: u64, guard: &Guard) {
        let place = (segment.id, offset);
        let next_segment = (SegmentId(segment.id.0 + 1), 0);
        if offset >= segment.end_offset() {
            return self.advance(place, |_| {
                if offset < segment.end_offset() { place } else { next_segment }
            });
        }
        let header = segment.read_header(guard, offset).ok();
        let Some((header, key)) = header.and_then(|it| Some((it, key_at(segment, offset, &it)?)))
        else {
            return self.advance(place, |_| next_segment);
        };
        let behind = (segment.id, offset + header.record_length());
        let is_covered = header.kind().has_value() && meter.covers(header.keyspace());
        let Some(keyspace) = self.0.keyspaces.get(header.keyspace(), guard).filter(|_| is_covered)
        else {
            return self.advance(place, |_| behind);
        };
        let hash = self.0.hash(&key);
        let location = segment.location(offset);
        let weigh = || self.weigh(meter, keyspace, segment, offset, guard);
        // Measure the record before locking the index, because measuring may require reading the
        // record's value from disk.
        let weight = keyspace.index.contains(guard, hash, &key, location).then(weigh);
        let index = keyspace.index.lock();
        let weight = index.contains(hash, &key, location).then(|| weight.unwrap_or_else(weigh));
        self.advance(place, |meter| {
            meter.count(&[], weight.flatten().as_slice());
            behind
        });
    }
}
