//! Applies a replayed record to the index, unless the index already has a newer record for the same
//! key.

use std::sync::Arc;

use crate::error::{Error, Result, ignore_unreadable};
use crate::ids::{KeyspaceNumber, Location, Sequence};
use crate::index::{DisplacedEntry, EntryChange, KeyHash};
use crate::keyspaces::blind::{self, DisplacedEntryBacklog};
use crate::keyspaces::key_index::KeyIndex;
use crate::log::Segment;
use crate::log::keys::LogKeyReader;
use crate::manifest::SegmentRole;
use crate::ordered::{RecordContent, Target};
use crate::reclaim::{Guard, pin};
use crate::record::{Record, RecordKind, ValuePointer};
use crate::recovery::{CorruptionPolicy, Recovery};
use crate::replicated::replay::CheckpointCoverage;

impl Recovery<'_> {
    /// Applies a record to its keyspace's index.
    ///
    /// The record is skipped if the index has a newer one for the key, or if the key was later
    /// deleted by a range removal or by clearing or dropping the keyspace. A previously applied
    /// record that is no longer in the index acts as a tombstone, shadowing older records until
    /// replay finishes.
    pub(super) fn replay_record(
        &mut self,
        segment: &Arc<Segment>,
        (offset, length): (u64, u64),
        record: &Record<'_>,
        coverage: CheckpointCoverage,
    ) -> Result<()> {
        let is_counted = coverage == CheckpointCoverage::Reflected;
        let guard = pin();
        let keyspace = self.keyspaces.get(record.keyspace, &guard);
        if keyspace.is_none_or(|keyspace| keyspace.is_removed(record.key, record.sequence)) {
            if !is_counted {
                segment.add_stale_bytes(length);
            }
            return self.check_keyspace(segment, offset, record.keyspace);
        }
        if record.expires_at.is_some() && !is_counted {
            segment.add_expiring_records(1);
        }
        if record.kind == RecordKind::Remove && !is_counted {
            segment.add_tombstone(length, record.sequence);
        }
        let location = segment.location(offset);
        let hash = KeyHash::for_key(self.segments.hash_seed, record.key);
        let is_blind = !is_counted && self.segments.memory.is_exceeded();
        if is_blind && self.displace(record, hash, location)? {
            return Ok(());
        }
        let old = self.newest_of(record, hash, location);
        // Recovery must not fail just because the key's previous record is unreadable. The write
        // being replayed may have been acknowledged without that record ever being read.
        if old.is_err() && !is_counted && self.displace(record, hash, location)? {
            return Ok(());
        }
        let old = match old {
            Ok(old) => old,
            Err(error) if error.is_corruption() => {
                self.handle_corruption(error)?;
                None
            }
            Err(error) => return Err(error),
        };
        let Some(keyspace) = self.keyspaces.get(record.keyspace, &guard) else { return Ok(()) };
        let target = Target { location, content: RecordContent::from_record(record) };
        match old {
            Some(old) if old.location == location => return Ok(()),
            Some(old)
                if old.sequence > record.sequence
                    || old.sequence == record.sequence
                        && !supersedes_duplicate(record.kind, old.kind, coverage) =>
            {
                let is_kept = old.value.is_some_and(|value| value.points_to(segment.id, offset));
                if record.kind.has_value() && !is_counted && !is_kept {
                    segment.add_stale_bytes(length);
                }
                return Ok(());
            }
            Some(old) => {
                if let Some(place) = self.overflow.get_mut(record.keyspace, record.key) {
                    *place = target;
                } else {
                    let replaced = keyspace.index.replace(hash, record.key, old.location, target);
                    assert!(replaced, "recovery is the only writer of the index");
                }
                if old.kind.has_value() {
                    self.count_stale(&old, ValuePointer::from_record(record));
                }
            }
            None if keyspace.index.is_full() => {
                self.overflow.insert(record.keyspace, record.key, target);
            }
            None => {
                let records = LogKeyReader { segments: &self.segments, guard: &guard };
                match keyspace.index.insert(hash, record.key, target, &records) {
                    Err(error) if error.is_corruption() => return self.handle_corruption(error),
                    inserted => inserted?,
                }
            }
        }
        if record.kind == RecordKind::Remove || coverage == CheckpointCoverage::Reflected {
            let offset = u32::try_from(offset).expect("a location has room for the offset");
            self.tombstones.entry(segment.id).or_default().push(offset);
        }
        Ok(())
    }

    /// Applies a `Set` without reading the record that it replaces, provided that record is known
    /// to be older. Returns whether the `Set` was applied.
    fn displace(&mut self, record: &Record<'_>, hash: KeyHash, location: Location) -> Result<bool> {
        if record.kind != RecordKind::Set
            || self.on_corruption == CorruptionPolicy::Skip
            || self.checkpointed.is_none_or(|newest| record.sequence <= newest)
        {
            return Ok(false);
        }
        if self.displaced_bytes >= DisplacedEntryBacklog::memory_limit(&self.segments) {
            self.verify_displaced_entries()?;
        }
        let guard = pin();
        let Some(keyspace) = self.keyspaces.get(record.keyspace, &guard) else { return Ok(false) };
        let found =
            blind::find_blind_write_target(&self.segments, keyspace, (hash, record.key), &guard);
        // Skip reading the old record only if it precedes the replayed part of the log. A record
        // within that part may be newer than this one, or may be a tombstone.
        let found = found.filter(|(segment, old)| {
            self.checkpoint.get(&segment.id).is_some_and(|it| old.offset() < it.replay_start())
        });
        let (Some((_, old)), KeyIndex::Hashed(index)) = (found, &keyspace.index) else {
            return Ok(false);
        };
        let mut index = index.writer();
        index.save_displaced_entry(hash, record.key, old, &self.keyspaces.backlog.bytes);
        index.apply_change(EntryChange { hash, old: Some(old), new: Some(location) });
        self.displaced_bytes += DisplacedEntry::estimated_memory(record.key);
        Ok(true)
    }

    /// Verifies the index entries that were replaced without their records being read. If a record
    /// is unreadable, its entry stays unverified and recovery continues. This is not an error,
    /// because the original write may likewise have been acknowledged without reading that record.
    pub(in crate::recovery) fn verify_displaced_entries(&mut self) -> Result<()> {
        self.displaced_bytes = 0;
        ignore_unreadable(blind::verify_all_blind_writes(&self.segments, &self.keyspaces))
    }

    /// Reports corruption if a record belongs to a keyspace that the manifest does not list.
    fn check_keyspace(
        &mut self,
        segment: &Segment,
        offset: u64,
        keyspace: KeyspaceNumber,
    ) -> Result<()> {
        if self.segments.with_catalog(|catalog| catalog.is_known_keyspace(keyspace)) {
            return Ok(());
        }
        let detail =
            format!("the record is in keyspace {keyspace}, which the manifest does not name");
        self.handle_corruption(Error::corrupt(&segment.path, offset, detail))
    }

    /// Counts a replaced record as stale. A separately stored value is also counted, unless the new
    /// record still refers to it through the same [`ValuePointer`].
    fn count_stale(&self, old: &IndexedRecord, kept: Option<ValuePointer>) {
        let guard = pin();
        let segment = self.segments.get(old.location, &guard).expect("it was just read");
        if !kept.is_some_and(|kept| kept.points_to(segment.id, old.location.offset())) {
            segment.add_stale_bytes(old.length);
        }
        if let Some(value) = old.value
            && old.value != kept
            && let Some(owner) = self.segments.get_by_id(value.segment)
        {
            owner.add_stale_bytes(value.length);
        }
    }

    /// Returns the record that the index currently holds for the same key as `record`.
    fn newest_of(
        &self,
        record: &Record<'_>,
        hash: KeyHash,
        own: Location,
    ) -> Result<Option<IndexedRecord>> {
        let guard = pin();
        let mut old = None;
        let Some(keyspace) = self.keyspaces.get(record.keyspace, &guard) else { return Ok(None) };
        let mut confirm = |location: Location| {
            if location == own {
                let sequence = record.sequence;
                let kind = record.kind;
                old = Some(IndexedRecord { location, length: 0, sequence, kind, value: None });
                return Ok::<_, Error>(true);
            }
            let segment =
                self.segments.get(location, &guard).expect("only what is there is indexed");
            let read = segment.with_record(&guard, location.offset(), |header, other| {
                let same = other.key == record.key;
                if same {
                    old = Some(IndexedRecord {
                        location,
                        length: header.record_length(),
                        sequence: other.sequence,
                        kind: other.kind,
                        value: ValuePointer::from_record(other),
                    });
                }
                same
            });
            if !read.as_ref().is_err_and(Error::is_corruption)
                || !self.precedes(location, &guard, own)
            {
                return read;
            }
            // The key's previous record is corrupt, and the record being replayed overwrote it.
            // Such a write is allowed if only the old value is damaged, so compare the keys without
            // verifying the value.
            let found = segment.match_key(&guard, location.offset(), record.key)?;
            let sequence = Sequence(0);
            let kind = RecordKind::Set;
            old = found.map(|it| IndexedRecord {
                location,
                length: it.length,
                sequence,
                kind,
                value: None,
            });
            Ok(old.is_some())
        };
        match self.overflow.get(record.keyspace, record.key) {
            Some(location) => _ = confirm(location)?,
            None => _ = keyspace.index.find(&guard, hash, record.key, confirm)?,
        }
        Ok(old)
    }

    /// Returns whether the record at `location` is known to be older than the record being
    /// replayed, whose location is `own`. This is the case if the checkpoint covers `location` and
    /// the replayed record was not written by compaction.
    fn precedes(&self, location: Location, guard: &Guard, own: Location) -> bool {
        let segment = |location| self.segments.get(location, guard);
        let (Some(old), Some(new)) = (segment(location), segment(own)) else { return false };
        let covered = self.checkpoint.get(&old.id).map_or(0, |known| known.covered);
        new.role == SegmentRole::Log && location.offset() < covered
    }
}

/// The record that the index currently holds for a key being replayed.
struct IndexedRecord {
    location: Location,
    length: u64,
    sequence: Sequence,
    kind: RecordKind,
    /// A pointer to the value, if it is stored in another record.
    value: Option<ValuePointer>,
}

/// Returns whether a record should replace another with the same key and sequence number.
fn supersedes_duplicate(new: RecordKind, old: RecordKind, coverage: CheckpointCoverage) -> bool {
    // Prefer the later of two copies, because the earlier one may exist only to shadow older
    // records. Also prefer a `Set` to a `Deadline`: once a value has been merged with its newer
    // deadline, the `Deadline` record's pointer may dangle.
    let is_preferred = matches!(
        (new, old),
        (RecordKind::Set, RecordKind::Set | RecordKind::Deadline)
            | (RecordKind::Deadline, RecordKind::Deadline)
    );
    // A record that was already applied and has since left the index must not be resurrected.
    is_preferred && coverage == CheckpointCoverage::Unknown
}
