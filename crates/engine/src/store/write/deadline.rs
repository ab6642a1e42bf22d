//! Changes a key's expiry time without rewriting its value.
//!
//! Rewriting a long value only to change its expiry time would be wasteful. The store instead
//! appends a small `Deadline` record that points to the record with the value. Readers follow the
//! pointer, and in every other respect the record behaves like a `Set`.
//!
//! ```text
//!  log    … [ Set key, 12 MB ] …… [ Deadline key, until 17:00 ] …
//!                   ▲                     │           ▲
//!                   └────── its value ────┘           └─ index
//! ```
//!
//! # Invariants
//! - A value is not moved while a `Deadline` record that points to it is in the index, in an
//!   unapplied write, or in an entry that a replicated log may still read. Compaction never copies
//!   such a value on its own. It merges the value with the newer deadline, gives the result the
//!   `Deadline` record's sequence number, and updates the index.
//! - If a key's newest record points into a removed segment, the key has expired. The segment is
//!   kept while the index contains such a record, but recovery may encounter the record again
//!   before the clock has been set.
//! - A `Deadline` record may outlive its value if a newer record for the key shadows it. Compaction
//!   therefore removes a record that a replicated entry has replaced only after that entry's commit
//!   is durable.
//! - A value becomes durable before any record that points to it.
//! - A `Deadline` record and the copy of the value that was merged with it have the same sequence
//!   number. The merged copy wins regardless of which one recovery reads first.

use std::ops::Range;

use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location, Sequence, ShardId, UnixMillis, ValueTag};
use crate::limits::LONG_VALUE;
use crate::log::append::Appendable;
use crate::log::commit::RecordIndexUpdate;
use crate::log::reserve::SpaceClaim;
use crate::log::segments::ValueHoldGuard;
use crate::log::{Operation, Segment, WriteEffect};
use crate::manifest::SegmentRole;
use crate::reclaim::{Guard, pin};
use crate::record::{BatchPosition, Record, RecordKind, ValuePointer, encoded_length};
use crate::store::contents::StoreContents;
use crate::store::write::BatchWriter;
use crate::store::write::previous::{self, PreviousRecord};
use crate::store::write::syncer::Syncer;

/// The metadata of a `Deadline` record that points to an older value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadlineRecordInfo {
    /// The location of the `Deadline` record.
    pub location: Location,
    /// Length of the record in bytes.
    pub length: u64,
    pub shard: ShardId,
    pub sequence: Sequence,
    pub expires_at: Option<UnixMillis>,
    pub tag: ValueTag,
}

/// The existing values that a batch points to instead of rewriting, sorted by operation index.
#[derive(Debug, Default)]
pub struct ReusedValues(Vec<(usize, ValueHoldGuard)>);

impl FromIterator<(usize, ValueHoldGuard)> for ReusedValues {
    fn from_iter<I: IntoIterator<Item = (usize, ValueHoldGuard)>>(values: I) -> ReusedValues {
        let values: Vec<(usize, ValueHoldGuard)> = values.into_iter().collect();
        debug_assert!(values.is_sorted_by(|one, next| one.0 < next.0));
        ReusedValues(values)
    }
}

impl ReusedValues {
    /// Returns whether the batch reuses no existing values.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the existing value that the operation at index `operation_index` reuses, if any.
    pub fn get(&self, operation_index: usize) -> Option<&ValueHoldGuard> {
        let found = self.0.binary_search_by_key(&operation_index, |(index, _)| *index);
        found.ok().map(|found| &self.0[found].1)
    }

    pub fn iter(&self) -> impl Iterator<Item = &ValueHoldGuard> {
        self.0.iter().map(|(_, value)| value)
    }

    /// Converts the operations to their log form, substituting pointers for reused values.
    pub fn to_log_operations<'o>(
        &self,
        operations: impl Iterator<Item = Operation<'o>>,
    ) -> impl Iterator<Item = PendingLogOperation<'o>> {
        operations
            .enumerate()
            .map(move |(number, it)| PendingLogOperation::new(it, self.get(number)))
    }
}

/// An operation to be logged, either in full or as a `Deadline` record that points to an existing
/// value.
pub struct PendingLogOperation<'a> {
    operation: Operation<'a>,
    place: Option<[u8; ValuePointer::LENGTH]>,
}

impl<'a> PendingLogOperation<'a> {
    /// Prepares `operation` for being written to the log. If `value` is given, the new record will
    /// point to that stored value instead of containing a copy.
    pub fn new(
        operation: Operation<'a>,
        value: Option<&ValueHoldGuard>,
    ) -> PendingLogOperation<'a> {
        PendingLogOperation { operation, place: value.map(|value| value.place.encode()) }
    }

    pub fn as_log_record(
        &self,
        shard: ShardId,
        sequence: Sequence,
        batch: BatchPosition,
    ) -> Record<'_> {
        let record = self.operation.as_log_record(shard, sequence, batch);
        match &self.place {
            Some(place) => Record { kind: RecordKind::Deadline, value: place, ..record },
            None => record,
        }
    }
}

impl Appendable for PendingLogOperation<'_> {
    fn record(&self, sequence: Sequence, batch: BatchPosition) -> Record<'_> {
        self.as_log_record(ShardId(0), sequence, batch)
    }

    fn encoded_length(&self) -> u64 {
        match (self.place, self.operation.effect) {
            (Some(place), WriteEffect::Set { expires_at, .. }) => {
                encoded_length(self.operation.key.len(), place.len(), expires_at)
            }
            _ => self.operation.encoded_length(),
        }
    }

    fn claim(&self) -> SpaceClaim {
        self.operation.claim()
    }
}

impl BatchWriter {
    /// Finds the values in `operations` that are already stored, so that a replicated log entry can
    /// point to them instead of writing them again. Prevents compaction from moving those values.
    pub fn hold_reusable_values<'o>(
        &self,
        operations: impl Iterator<Item = Operation<'o>>,
    ) -> ReusedValues {
        let guard = pin();
        let held = |(number, operation): (usize, Operation<'o>)| {
            let is_long = matches!(operation.effect, WriteEffect::Set { value, .. } if value.len() >= LONG_VALUE);
            if !is_long {
                return None;
            }
            let hash = self.contents.hash(operation.key);
            let keyspace = self.contents.keyspace(operation.keyspace, &guard).ok()?;
            let wanted = (keyspace, hash, operation.key);
            // Do not try to reuse the old value if it would have to be read from disk. Writing the
            // new value is cheaper than that read, and the two values are rarely identical anyway.
            if self.contents.segments.memory.is_exceeded()
                && previous::lookup_requires_disk_read(&self.contents, &guard, wanted)
            {
                return None;
            }
            // Ignore lookup errors here, because corruption is reported when the entry is applied.
            let found = previous::find(&self.contents, &guard, wanted);
            Some((number, self.hold_value_if_reusable(&guard, &operation, found.ok()?)?))
        };
        operations.enumerate().filter_map(held).collect()
    }

    /// If the operation only changes a key's expiry time and sets the same value again, returns a
    /// guard that prevents compaction from moving the current value. `found` is the key's index
    /// entry. The caller must have held its epoch guard ever since it read that entry.
    pub fn hold_value_if_reusable(
        &self,
        guard: &Guard,
        operation: &Operation<'_>,
        PreviousRecord { hash, record: found, .. }: PreviousRecord,
    ) -> Option<ValueHoldGuard> {
        let WriteEffect::Set { value, expires_at, .. } = operation.effect else { return None };
        if value.len() < LONG_VALUE {
            return None;
        }
        let (location, _) = found?;
        let segment = self.contents.segment(location, guard);
        let known = segment.match_key(guard, location.offset(), operation.key).ok()??;
        if known.expires_at == expires_at {
            // The deadline is unchanged. A write that changes nothing may be intended to replace a
            // corrupt record, so write a full record that includes the value.
            return None;
        }
        let (owner, place) = if known.kind == RecordKind::Deadline {
            let place = self.contents.value_pointer(guard, location)?;
            (self.contents.segments.get_if_referenced(place.segment, guard)?, place)
        } else {
            let offset = location.offset();
            let length = known.length;
            let place =
                ValuePointer { segment: segment.id, offset, length, sequence: known.sequence };
            (segment, place)
        };
        // If the value is in an old segment, write it again instead of pointing to it. Every
        // replicated log entry that points to a value pins the value's segment until the entry is
        // purged, so repeated expiry changes could block compaction forever.
        if self.replicas.is_in_use() && !owner.has_retained_log_entries() {
            return None;
        }
        // The value must become durable before the pointer to it. The log is synced in order, but
        // compaction output is synced only when its segment is complete.
        let is_synced_before =
            owner.role == SegmentRole::Log || place.offset + place.length <= owner.synced_offset();
        if !is_synced_before || !owner.has_value(guard, place.offset, value) {
            return None;
        }
        // Check under the index lock that the record is still at this location. If so, compaction
        // has not moved the value yet, and it will see the hold acquired here and keep the segment.
        let index = self.contents.keyspace(operation.keyspace, guard).ok()?.index.lock();
        index
            .contains(hash, operation.key, location)
            .then(|| self.contents.segments.prevent_value_relocation(owner, place))
    }
}

impl StoreContents {
    /// Calls `take` with the record and its value, following the pointer of a `Deadline` record.
    /// Returns `None` if the value has been removed because the key expired.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`] or [`Error::Io`] if the value cannot be read.
    #[inline]
    pub fn with_value<R>(
        &self,
        guard: &Guard,
        record: &Record<'_>,
        take: &mut impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        match ValuePointer::from_record(record) {
            None => Ok(Some(take(record))),
            Some(place) => {
                let mut taken = None;
                self.with_value_at(guard, place, record, &mut |record| taken = Some(take(record)))?;
                Ok(taken)
            }
        }
    }

    #[cold]
    fn with_value_at(
        &self,
        guard: &Guard,
        place: ValuePointer,
        record: &Record<'_>,
        take: &mut dyn FnMut(&Record<'_>),
    ) -> Result<()> {
        let lost = || {
            let path = self.segments.names.segment_path(place.segment);
            Error::corrupt(
                &path,
                place.offset,
                "the value that a later record refers to is missing",
            )
        };
        // Compaction may have removed the segment, or truncated the part that held the value.
        let segment = self.segments.get_if_referenced(place.segment, guard);
        let segment = match segment.filter(|segment| place.offset < segment.end_offset()) {
            Some(segment) => segment,
            None if record.expires_at.is_some() => return Ok(()),
            None => return Err(lost()),
        };
        let taken = segment.with_record(guard, place.offset, |_, old| {
            let is_it = (old.kind, old.sequence) == (RecordKind::Set, place.sequence);
            let is_it = is_it && old.key == record.key;
            is_it.then(|| take(&Record { kind: RecordKind::Set, value: old.value, ..*record }))
        })?;
        taken.ok_or_else(lost)
    }

    /// Returns the value pointer of the record at `location`, or `None` if the record holds its own
    /// value or cannot be read.
    pub fn value_pointer(&self, guard: &Guard, location: Location) -> Option<ValuePointer> {
        let segment = self.segment(location, guard);
        let offset = location.offset();
        if !segment.has_deadline_records()
            || segment.read_header(guard, offset).ok()?.kind() != RecordKind::Deadline
        {
            return None;
        }
        segment.with_record(guard, offset, |_, record| ValuePointer::from_record(record)).ok()?
    }

    /// Follows the record at `location` to its separately stored value, and counts that value as
    /// stale. The record must already have been removed from the index, and no other record may
    /// point to the value.
    pub fn mark_value_stale(&self, guard: &Guard, location: Location) {
        let place = self.value_pointer(guard, location);
        if let Some(place) = place
            && let Some(owner) = self.segments.get_if_referenced(place.segment, guard)
        {
            owner.add_stale_bytes(place.length);
        }
    }

    /// Counts the record that a change replaced as stale. A separately stored value is also
    /// counted, unless the new record still points to it.
    pub fn mark_replaced_record_stale(
        &self,
        guard: &Guard,
        change: &RecordIndexUpdate,
        (old, length): (Location, u64),
    ) {
        let segment = self.segment(old, guard);
        segment.evict_from_cache(old.offset());
        if change.kind != RecordKind::Deadline {
            segment.add_stale_bytes(length);
            return self.mark_value_stale(guard, old);
        }
        let kept = self.value_pointer(guard, change.location);
        if !kept.is_some_and(|place| place.points_to(segment.id, old.offset())) {
            segment.add_stale_bytes(length);
        }
        if self.value_pointer(guard, old) != kept {
            self.mark_value_stale(guard, old);
        }
    }

    /// Returns the offset, keyspace and key of each value in the given part of a segment that a
    /// live `Deadline` record points to. Scans all indexes.
    pub fn referenced_values_in_range(
        &self,
        segment: &Segment,
        part: &Range<u64>,
    ) -> Vec<(u64, KeyspaceNumber, Vec<u8>)> {
        if !segment.is_referenced() {
            return Vec::new();
        }
        let guard = pin();
        let referred = |location: Location| {
            let place = self.value_pointer(&guard, location)?;
            if place.segment != segment.id || !part.contains(&place.offset) {
                return None;
            }
            let owner = self.segment(location, &guard);
            let key = owner.with_record(&guard, location.offset(), |_, record| {
                (record.keyspace, record.key.to_vec())
            });
            let (keyspace, key) = key.ok()?;
            Some((place.offset, keyspace, key))
        };
        self.all_locations().filter_map(referred).collect()
    }

    /// Returns the live `Deadline` record that refers to the value at `location`, which is not
    /// itself in the index. Returns `None` if there is no such record, in which case the value is
    /// no longer needed.
    ///
    /// # Errors
    /// Fails if the key's current record cannot be read.
    pub fn find_deadline_record(
        &self,
        record: &Record<'_>,
        location: Location,
    ) -> Result<Option<DeadlineRecordInfo>> {
        let guard = pin();
        let segment = self.segment(location, &guard);
        if record.value.len() < LONG_VALUE || !segment.is_referenced() {
            return Ok(None);
        }
        let Some(keyspace) = self.keyspaces.get(record.keyspace, &guard) else { return Ok(None) };
        let found = self.find(&guard, keyspace, self.hash(record.key), record.key)?;
        let Some((newer, length)) = found else { return Ok(None) };
        let owner = self.segment(newer, &guard);
        let offset = newer.offset();
        // The header is read without verifying the checksum, so check the length as well as the
        // kind. A single flipped bit must not cause a live value to be discarded.
        let header = owner.read_header(&guard, offset)?;
        if header.kind() != RecordKind::Deadline && header.value_length() != ValuePointer::LENGTH {
            return Ok(None);
        }
        owner.with_record(&guard, offset, |_, deadline| {
            let refers =
                ValuePointer::from_record(deadline)?.points_to(segment.id, location.offset());
            refers.then_some(DeadlineRecordInfo {
                location: newer,
                length,
                shard: deadline.shard,
                sequence: deadline.sequence,
                expires_at: deadline.expires_at,
                tag: deadline.tag,
            })
        })
    }
}

impl DeadlineRecordInfo {
    /// Syncs this `Deadline` record before compaction merges its expiry time into a copy of the
    /// value. Otherwise, a power failure could preserve the new expiry time while losing writes
    /// that preceded it.
    pub fn sync(&self, contents: &StoreContents, syncer: &Syncer) -> Result<()> {
        let guard = pin();
        let segment = contents.segment(self.location, &guard);
        let end = self.location.offset() + self.length;
        // A record in compaction output needs no sync, because compaction copies only synced
        // records.
        if segment.role == SegmentRole::Survivors || segment.synced_offset() >= end {
            return Ok(());
        }
        drop(guard);
        syncer.sync()
    }
}
#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::disk::sim::{CrashPlan, SimDisk};
    use crate::ids::{EntryId, EntryIndex, Term};
    use crate::options::Options;
    use crate::replicated::{LoggedPayload, NewEntry, Payload};
    use crate::store::KvStore;
    use crate::store::write::batch::WriteBatch;

    const DAY: Duration = Duration::from_secs(86_400);

    fn open(disk: &SimDisk) -> KvStore {
        KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(disk.clone())))
            .unwrap()
    }

    /// Simulates a power failure and reopens the store twice, with and without its checkpoint.
    fn reopened(disk: &SimDisk) -> [KvStore; 2] {
        let checkpoint = PathBuf::from("/store/segments/checkpoint");
        let without = disk.crashed_image(CrashPlan::LoseUnsynced);
        if without.files().iter().any(|(path, _)| *path == checkpoint) {
            without.delete(&checkpoint);
        }
        [open(&disk.crashed_image(CrashPlan::LoseUnsynced)), open(&without)]
    }

    /// Returns whether the newest record for `key` points to a value in another record.
    fn is_elsewhere(store: &KvStore, key: &str) -> bool {
        let core = store.core();
        let guard = pin();
        let hash = core.contents.hash(key.as_bytes());
        let keyspace = core.contents.keyspaces.default_keyspace();
        let found = core.contents.find(&guard, keyspace, hash, key.as_bytes()).unwrap();
        let (location, _) = found.unwrap();
        core.contents.value_pointer(&guard, location).is_some()
    }

    fn film() -> Vec<u8> {
        (0..300).map(|number| number as u8).collect()
    }

    /// Creates a store with a large value in a segment that is worth compacting.
    fn store_with_film(disk: &SimDisk) -> KvStore {
        let store = open(disk);
        store.set("film", film()).unwrap();
        store.set("other", [1_u8; 3000]).unwrap();
        (0..3_u8).for_each(|number| store.set("other", [number; 2000]).unwrap());
        store
    }

    fn check(store: &KvStore, expires: bool) {
        let entry = store.get_entry("film").unwrap().unwrap();
        assert_eq!((entry.value, entry.expires_at.is_some()), (film(), expires));
        let mut all = store.iter().map(|entry| entry.unwrap());
        assert!(all.any(|entry| entry.key == b"film" && entry.value == film()));
    }

    #[test]
    fn changing_the_expiry_time_does_not_rewrite_a_large_value() {
        let disk = SimDisk::new();
        let store = open(&disk);
        let value = vec![7_u8; 1 << 20];
        store.set("film", &value).unwrap();
        let before = store.stats().bytes_written;
        for days in 1..=100 {
            assert!(store.expire_in("film", DAY * days).unwrap());
        }
        assert!(store.persist("film").unwrap());
        assert!(store.stats().bytes_written - before < 100_000);
        assert!(!store.persist("nothing").unwrap());
        for store in reopened(&disk).iter().chain([&store]) {
            let entry = store.get_entry("film").unwrap().unwrap();
            assert_eq!((entry.value == value, entry.expires_at), (true, None));
        }
    }

    #[test]
    fn writers_do_not_wait_while_a_long_value_is_compared() {
        let store = store_with_film(&SimDisk::new());
        let segment = store.contents().segments.all().remove(0);
        let holds = segment.total_value_holds();
        let appender = store.core().log_end.lock();
        std::thread::scope(|scope| {
            let change = scope.spawn(|| store.expire_in("film", DAY));
            aryavarth_testkit::eventually("the value is compared", || {
                segment.total_value_holds() > holds
            });
            drop(appender);
            assert!(change.join().unwrap().unwrap());
        });
        assert!(is_elsewhere(&store, "film"));
        check(&store, true);
    }

    #[test]
    fn compaction_writes_the_value_with_its_newest_deadline() {
        let disk = SimDisk::new();
        let store = store_with_film(&disk);
        store.expire_in("film", Duration::from_secs(1)).unwrap();
        store.checkpoint().unwrap();
        store.persist("film").unwrap();
        assert!(is_elsewhere(&store, "film"));
        reopened(&disk).iter().for_each(|store| check(store, false));
        disk.advance_clocks(Duration::from_secs(2));
        check(&store, false);
        store.compact().unwrap();
        assert!(!is_elsewhere(&store, "film"));
        check(&store, false);
        reopened(&disk).iter().for_each(|store| check(store, false));
        store.expire_in("film", DAY).unwrap();
        reopened(&disk).iter().for_each(|store| check(store, true));
    }

    #[test]
    fn a_value_stays_as_long_as_a_write_that_is_not_applied_refers_to_it() {
        let disk = SimDisk::new();
        let store = store_with_film(&disk);
        let mut batch = WriteBatch::new();
        batch.set_expiring("film", film(), UnixMillis(store.now().0 + 100_000));
        let appended = store.append(&batch).unwrap();
        store.sync().unwrap();
        store.compact().unwrap();
        check(&store, false);
        store.apply(&batch, appended).unwrap();
        assert!(is_elsewhere(&store, "film"));
        check(&store, true);
        store.compact().unwrap();
        check(&store, true);
        reopened(&disk).iter().for_each(|store| check(store, true));
    }

    #[test]
    fn a_key_expired_by_a_deadline_record_stays_expired() {
        let disk = SimDisk::new();
        let store = store_with_film(&disk);
        store.expire_in("film", Duration::from_secs(1)).unwrap();
        disk.advance_clocks(Duration::from_secs(5));
        for _ in 0..3 {
            assert_eq!(store.get("film").unwrap(), None);
            for store in reopened(&disk) {
                assert_eq!(store.get("film").unwrap(), None);
            }
            store.sweep_expired().unwrap();
            store.compact().unwrap();
        }
        assert_eq!(store.len(), 1);
    }

    #[test]
    fn an_entry_is_read_with_its_value() {
        let disk = SimDisk::new();
        let store = store_with_film(&disk);
        let log = store.create_replica(ShardId(1)).unwrap();
        let id = |index| EntryId { term: Term(1), index: EntryIndex(index) };
        // Write the value through the replicated log first. A log entry can point to an existing
        // value only if that value is in a segment that still contains log entries.
        let mut batch = WriteBatch::new();
        batch.set("film", film());
        log.append(&[NewEntry { id: id(0), payload: Payload::Effects(&batch) }]).unwrap();
        log.apply(EntryIndex(0)).unwrap();
        store.sync().unwrap();
        let mut batch = WriteBatch::new();
        batch.set("key", "1");
        batch.set_expiring("film", film(), UnixMillis(store.now().0 + 100_000));
        log.append(&[NewEntry { id: id(1), payload: Payload::Effects(&batch) }]).unwrap();
        store.sync().unwrap();
        store.compact().unwrap();
        let effects = |store: &KvStore| {
            let log = store.existing_replica(ShardId(1)).unwrap();
            let mut entries = log.read(EntryIndex(1)..EntryIndex(2), 1).unwrap();
            let LoggedPayload::Effects(batch) = entries.remove(0).payload else { panic!() };
            let WriteEffect::Set { value, .. } = batch.operation(1).effect else { panic!() };
            value.to_vec()
        };
        assert_eq!(effects(&store), film());
        reopened(&disk).iter().for_each(|store| assert_eq!(effects(store), film()));
        log.apply(EntryIndex(1)).unwrap();
        assert!(is_elsewhere(&store, "film"));
        store.compact().unwrap();
        assert_eq!(effects(&store), film());
        log.purge(id(1)).unwrap();
        store.compact().unwrap();
        check(&store, true);
        reopened(&disk).iter().for_each(|store| check(store, true));
    }

    #[test]
    fn a_corrupt_value_that_a_later_record_refers_to_is_found() {
        let disk = SimDisk::new();
        let store = store_with_film(&disk);
        store.expire_in("film", DAY).unwrap();
        let segment = &store.contents().segments.all()[0];
        let contents = disk.contents(&segment.path);
        let place = contents.windows(300).position(|bytes| *bytes == film()).unwrap();
        disk.flip_bit(&segment.path, place as u64 + 7, 0);
        let mut scrub = store.begin_scrub().unwrap();
        let mut found = Vec::new();
        while scrub.remaining_bytes() > 0 {
            store.scrub(&mut scrub, 1 << 20, |place| found.push(place)).unwrap();
        }
        assert_eq!(found.len(), 1);
        let key = crate::store::integrity::scrub::CorruptContent::Key(b"film".to_vec());
        assert_eq!(found[0].content, key);
        assert!(store.get("film").is_err());
        store.compact().unwrap();
        store.repair_record(&found[0].error, b"film", &film()).unwrap();
        check(&store, true);
    }
}
