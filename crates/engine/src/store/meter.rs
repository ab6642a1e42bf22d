//! Reports each record that enters or leaves an index, so that a server can keep sums of its own.
//!
//! ```text
//!  log   │ counted: each change is reported │ not counted yet │
//!                                           ▲ the first count, which moves on in short steps
//! ```
//!
//! # Invariants
//! - The meter has the weight of exactly those current records that precede the first count. So its
//!   sums are never too high, and exact once the count has reached the end of the log.
//! - A record is reported while its index is locked. That lock is taken before the lock of the count.
//! - Nothing is read or reported while there is no meter.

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
use crate::record::{Header, Record, ValuePlace};
use crate::store::contents::Contents;

/// Keeps sums over the current records of a store.
pub trait Meter: Debug + Send + Sync {
    /// Whether the records of a keyspace are reported.
    fn covers(&self, keyspace: KeyspaceNumber) -> bool;

    /// Maximum length of a value with this tag whose bytes [`weigh`](Meter::weigh) needs.
    fn longest_needed(&self, tag: ValueTag) -> usize;

    /// Must have the same result whenever it is called for a record.
    fn weigh(&self, record: &Weighed<'_>) -> Weight;

    /// Takes the records that one batch has replaced or removed, and those that it has added.
    fn count(&self, removed: &[Weight], added: &[Weight]);

    /// All records of a keyspace were removed.
    fn clear(&self, keyspace: KeyspaceNumber);

    /// The first count begins, or begins again. No record is counted yet.
    fn reset(&self);
}

/// A record whose weight is needed.
#[derive(Clone, Copy, Debug)]
pub struct Weighed<'a> {
    /// The keyspace of the key.
    pub keyspace: KeyspaceNumber,
    /// The kind of that keyspace.
    pub kind: KeyspaceKind,
    /// The key.
    pub key: &'a [u8],
    /// The application's tag of the value.
    pub tag: ValueTag,
    /// The version of the value.
    pub version: Sequence,
    /// Whether the record has an expiry time.
    pub expires: bool,
    /// Length of the value in bytes.
    pub length: usize,
    /// The value. Empty if it is longer than [needed](Meter::longest_needed).
    pub value: &'a [u8],
}

/// What a record adds to the sums. The store gives the fields no meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weight {
    /// The keyspace of the record.
    pub keyspace: KeyspaceNumber,
    /// The kind of that keyspace.
    pub kind: KeyspaceKind,
    /// The version of the record.
    pub version: Sequence,
    /// The amount.
    pub bytes: u64,
    /// Identifies records that belong together.
    pub group: Option<u128>,
}

/// A segment, and an offset in it.
type Place = (SegmentId, u64);

const START: Place = (SegmentId(0), 0);
const END: Place = (SegmentId(u64::MAX), 0);

/// The meter of a store, if it has one.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Metering {
    is_on: AtomicBool,
    count: Mutex<Option<Count>>,
}

#[derive(Debug)]
struct Count {
    meter: Arc<dyn Meter>,
    /// The first place that is not counted.
    next: Place,
}

impl Count {
    fn restart(&mut self) {
        self.next = START;
        self.meter.reset();
    }
}

/// A change of an index: the previous record of a key, and its new one.
pub type Replacement = (Option<Location>, Option<Location>);

impl Metering {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Count>> {
        self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn meter(&self) -> Option<(Arc<dyn Meter>, Place)> {
        self.lock().as_ref().map(|count| (Arc::clone(&count.meter), count.next))
    }

    /// Whether there is a meter whose first count has not ended.
    pub fn is_counting(&self) -> bool {
        self.is_on() && self.lock().as_ref().is_some_and(|count| count.next != END)
    }

    /// Reports that a keyspace has lost all its keys.
    pub fn clear(&self, keyspace: KeyspaceNumber) {
        self.lock().iter().for_each(|count| count.meter.clear(keyspace));
    }

    /// Reports that a keyspace has lost keys whose records were not read.
    pub fn recount(&self, keyspace: KeyspaceNumber) {
        self.lock().iter_mut().filter(|it| it.meter.covers(keyspace)).for_each(Count::restart);
    }
}

/// Weighs the records of a store for its meter.
pub struct Reporter<'c>(pub &'c Contents);

impl Reporter<'_> {
    /// Reports changes of indexes that the caller has locked.
    #[cold]
    pub fn report<'k>(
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
        let counted = |side: &[(Place, Option<Weight>)]| -> Option<Vec<Weight>> {
            side.iter().filter(|(place, _)| *place < count.next).map(|(_, it)| *it).collect()
        };
        match (counted(&sides[0]), counted(&sides[1])) {
            (Some(removed), Some(added)) => count.meter.count(&removed, &added),
            // The weight of a corrupt record is unknown, so it cannot be subtracted.
            _ => count.restart(),
        }
    }

    /// Removes an expired key if its newest record is at `location`. Returns whether it was.
    pub fn remove_expired(
        &self,
        keyspace: &KeyspaceState,
        (hash, key): (KeyHash, &[u8]),
        location: Location,
        guard: &Guard,
    ) -> bool {
        keyspace.index.remove_then(hash, key, location, || {
            if self.0.metering.is_on() {
                self.report([(keyspace, (Some(location), None))].into_iter(), guard);
            }
        })
    }

    /// `None` if the record cannot be read.
    fn weigh(
        &self,
        meter: &dyn Meter,
        keyspace: &KeyspaceState,
        segment: &Segment,
        offset: u64,
        guard: &Guard,
    ) -> Option<Weight> {
        let header = segment.header(guard, offset).ok()?;
        let longest = meter.longest_needed(header.tag()).max(ValuePlace::LENGTH);
        let weigh = |key: &[u8], length: usize, value: &[u8]| {
            meter.weigh(&Weighed {
                keyspace: keyspace.number,
                kind: keyspace.kind,
                key,
                tag: header.tag(),
                version: header.sequence(),
                expires: header.expires(),
                length,
                value,
            })
        };
        if header.value_length() > longest {
            return Some(weigh(&key_at(segment, offset, &header)?, header.value_length(), &[]));
        }
        let mut whole = |record: &Record<'_>| weigh(record.key, record.value.len(), record.value);
        let weighed = segment.record(guard, offset, |_, record| {
            let Some(place) = ValuePlace::of(record) else { return Some(whole(record)) };
            let owner = self.0.segments.referenced(place.segment, guard)?;
            match owner.header(guard, place.offset).ok()?.value_length() {
                length if length > longest => Some(weigh(record.key, length, &[])),
                _ => self.0.with_value(guard, record, &mut whole).ok()?,
            }
        });
        weighed.ok()?
    }
}

/// The key of a record, without a check of its checksum. `None` if the record exceeds its segment.
fn key_at(segment: &Segment, offset: u64, header: &Header) -> Option<Vec<u8>> {
    if offset + header.record_length() > segment.end() {
        return None;
    }
    let file = segment.file();
    let key = header.key_range();
    file.read(offset + key.start as u64, key.len()).ok().map(|key| key.into_owned())
}

#[cfg(feature = "server")]
impl crate::KvStore {
    /// Reports records to `meter` from now on, or to none. The caller must then
    /// [count](crate::KvStore::count_some) the records that the store already has.
    pub fn set_meter(&self, meter: Option<Arc<dyn Meter>>) {
        let metering = &self.contents().metering;
        let mut count = metering.lock();
        count.iter_mut().for_each(Count::restart);
        *count = meter.map(|meter| Count { meter, next: START });
        metering.is_on.store(count.is_some(), Ordering::SeqCst);
    }

    /// Whether the meter still lacks some records.
    pub fn is_counting(&self) -> bool {
        self.contents().metering.is_counting()
    }

    /// Reads at most so many records for the first count. Skips corrupt records, and the rest of a
    /// segment with a corrupt header. Only one thread may call this.
    pub fn count_some(&self, records: usize) {
        let contents = self.contents();
        let guard = crate::reclaim::pin();
        let mut segment = None::<Arc<Segment>>;
        for _ in 0..records {
            let Some((meter, next)) = contents.metering.meter().filter(|it| it.1 != END) else {
                return;
            };
            if segment.as_ref().is_none_or(|segment| segment.id != next.0) {
                segment = contents.segments.from(next.0);
            }
            match &segment {
                Some(segment) if segment.id == next.0 && next.1 >= HEADER_LENGTH => {
                    Reporter(contents).count_record(&*meter, segment, next.1, &guard);
                }
                // Looked up again under the lock: a new segment may have an applied record by now.
                _ => Reporter(contents).advance(next, |_| {
                    contents.segments.from(next.0).map_or(END, |it| (it.id, HEADER_LENGTH))
                }),
            }
        }
    }
}

impl Reporter<'_> {
    /// Moves the first count on from `place`, unless it was restarted meanwhile.
    fn advance(&self, place: Place, next: impl FnOnce(&dyn Meter) -> Place) {
        if let Some(count) = self.0.metering.lock().as_mut().filter(|count| count.next == place) {
            count.next = next(&*count.meter);
        }
    }

    /// Counts the record at `offset` if it is current, and moves the first count behind it.
    fn count_record(&self, meter: &dyn Meter, segment: &Segment, offset: u64, guard: &Guard) {
        let place = (segment.id, offset);
        let next_segment = (SegmentId(segment.id.0 + 1), 0);
        if offset >= segment.end() {
            return self
                .advance(place, |_| if offset < segment.end() { place } else { next_segment });
        }
        let header = segment.header(guard, offset).ok();
        let Some((header, key)) = header.and_then(|it| Some((it, key_at(segment, offset, &it)?)))
        else {
            return self.advance(place, |_| next_segment);
        };
        let behind = (segment.id, offset + header.record_length());
        let is_covered = header.kind().gives_value() && meter.covers(header.keyspace());
        let Some(keyspace) = self.0.keyspaces.get(header.keyspace(), guard).filter(|_| is_covered)
        else {
            return self.advance(place, |_| behind);
        };
        let hash = self.0.hash(&key);
        let location = segment.location(offset);
        let weigh = || self.weigh(meter, keyspace, segment, offset, guard);
        // Read before the index is locked, as the value may not be in memory.
        let weight = keyspace.index.contains(guard, hash, &key, location).then(weigh);
        let index = keyspace.index.lock();
        let weight = index.contains(hash, &key, location).then(|| weight.unwrap_or_else(weigh));
        self.advance(place, |meter| {
            meter.count(&[], weight.flatten().as_slice());
            behind
        });
    }
}
