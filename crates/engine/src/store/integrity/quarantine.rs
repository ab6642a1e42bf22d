//! Quarantines corrupt data that is no longer needed, so that recovery does not read it and fail.
//!
//! The necessary steps depend on the state of the affected segment:
//!
//! ```text
//!  sealed, checkpointed, no replicated entries ─▶ nothing to do, because recovery skips it
//!  still being written ─────────────────────────▶ close it and write new replica state records
//!  has entries that a replicated log may read ──▶ the caller must purge those entries first
//! ```
//!
//! The corrupt bytes remain in the file. They are still reported by `verify`, and by recovery if
//! there is no valid checkpoint.

use crate::error::{Error, Result};
use crate::ids::{EntryIndex, ShardId};
use crate::log::Segment;
use crate::replicated::read_entry;
use crate::store::core::StoreCore;

/// The result of trying to make recovery skip a corrupt position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuarantineOutcome {
    /// Recovery will skip the corrupt position, provided that the checkpoint is valid.
    Yes,
    /// The segment contains entries that recovery needs. Purge each listed shard's log up to the
    /// given index, and try again.
    Needed(Vec<(ShardId, EntryIndex)>),
    /// An operation on the segment has not finished. Try again later.
    NotYet,
    /// The segment contains an unapplied entry that cannot be read, so the replicated log that owns
    /// the entry can never make progress. The store must be replaced.
    Never,
}

impl StoreCore {
    /// Returns the segment and offset that a corruption error refers to, or `None` if the segment
    /// has been removed.
    pub(in crate::store) fn locate_corruption(
        &self,
        corruption: &Error,
    ) -> Option<(std::sync::Arc<Segment>, u64)> {
        let Error::Corrupt { path, offset, .. } = corruption else { return None };
        let segment =
            self.contents.segments.all().into_iter().find(|segment| segment.path == *path)?;
        Some((segment, *offset))
    }

    pub(in crate::store) fn quarantine(
        &self,
        segment: &Segment,
        offset: u64,
    ) -> Result<QuarantineOutcome> {
        if offset < segment.replay_start() {
            return Ok(QuarantineOutcome::Yes);
        }
        let unapplied = self.replicas.unapplied_entries_in_segment(segment.id);
        if unapplied.iter().any(|place| read_entry(place).is_err_and(|error| error.is_corruption()))
        {
            return Ok(QuarantineOutcome::Never);
        }
        let mut appender = self.log_end.lock();
        if appender.active_segment().is_some_and(|active| active.id == segment.id) {
            appender.retire_segment_if_nonempty();
        }
        drop(appender);
        self.syncer.seal_full_segments()?;
        // Ignore errors. If there is no space to save the replica states, the old state records in
        // this segment remain in use. That only means that the segment cannot be quarantined yet.
        let _ = self.save_replica_states();
        let needed = self.replicas.last_entries_in_segment(segment.id);
        if !needed.is_empty() {
            return Ok(QuarantineOutcome::Needed(needed));
        }
        self.checkpointer.write()?;
        segment.resume_compaction();
        Ok(if offset < segment.replay_start() {
            QuarantineOutcome::Yes
        } else {
            QuarantineOutcome::NotYet
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::sim::{CrashPlan, SimDisk};
    use crate::ids::{EntryId, Term};
    use crate::options::{Maintenance, Options};
    use crate::replicated::{NewEntry, Payload};
    use crate::store::KvStore;
    use crate::store::integrity::scrub::{CorruptContent, ScrubFinding};
    use crate::store::read::shard_scan::ScanStatus;
    use crate::store::write::batch::WriteBatch;

    fn open(disk: &SimDisk) -> Result<KvStore> {
        let options = Options::tiny_for_tests().maintenance(Maintenance::Manual);
        KvStore::open_with("/store", options.disk(Arc::new(disk.clone())))
    }

    fn killed(disk: &SimDisk) -> SimDisk {
        disk.crashed_image(CrashPlan::LoseUnsynced)
    }

    /// Flips a bit in the first occurrence of `bytes`.
    fn corrupt(disk: &SimDisk, bytes: &[u8]) {
        let find = |contents: &[u8]| contents.windows(bytes.len()).position(|part| part == bytes);
        let files = disk.files().into_iter().map(|(path, _)| path);
        let mut places = files.filter_map(|path| Some((find(&disk.contents(&path))?, path)));
        let (place, path) = places.next().unwrap();
        disk.flip_bit(&path, place as u64, 0);
    }

    fn scrub(store: &KvStore) -> ScrubFinding {
        let mut scrub = store.begin_scrub().unwrap();
        let mut found = Vec::new();
        while store.scrub(&mut scrub, 1 << 20, |place| found.push(place)).unwrap()
            == ScanStatus::InProgress
        {}
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }

    /// Asserts that the corruption prevents the store from opening until it is quarantined, but not
    /// afterwards.
    fn is_quarantined(store: &KvStore, disk: &SimDisk, content: &CorruptContent) {
        assert!(matches!(open(&killed(disk)), Err(Error::Corrupt { .. })));
        let place = scrub(store);
        assert_eq!(place.content, *content);
        assert!(!store.is_quarantined(&place.error).unwrap());
        assert_eq!(store.quarantine(&place.error).unwrap(), QuarantineOutcome::Yes);
        assert!(store.is_quarantined(&place.error).unwrap());
        // The quarantine survives another checkpoint, and later writes are still recovered.
        store.checkpoint().unwrap();
        store.set("later", "<later>").unwrap();
        let again = open(&killed(disk)).unwrap();
        assert!(again.is_quarantined(&place.error).unwrap());
        assert_eq!(again.get("later").unwrap().as_deref(), Some(&b"<later>"[..]));
        assert_eq!(again.len(), store.len());
        // `verify` still reports the quarantined corruption.
        assert_eq!(again.verify(|_| ()).unwrap().corruption.len(), 1);
    }

    fn written(disk: &SimDisk, keys: usize) -> KvStore {
        let store = open(disk).unwrap();
        for number in 0..keys {
            store.set(format!("key {number}"), format!("value <{number}>")).unwrap();
        }
        store
    }

    #[test]
    fn recovery_skips_quarantined_stale_records() {
        for (keys, number) in [(400, 3), (400, 399), (20, 7)] {
            let disk = SimDisk::new();
            let store = written(&disk, keys);
            store.set(format!("key {number}"), "another").unwrap();
            corrupt(&disk, format!("value <{number}>").as_bytes());
            is_quarantined(&store, &disk, &CorruptContent::Unused);
        }
    }

    #[test]
    fn a_removed_key_stays_removed_though_its_tombstone_is_corrupt() {
        let disk = SimDisk::new();
        let store = written(&disk, 50);
        store.remove("key 7").unwrap();
        store.set("key 8", "behind").unwrap();
        // The last occurrence of the key in the log is in its tombstone.
        let bytes = b"key 7";
        let path = disk.files().into_iter().map(|(path, _)| path);
        let (path, place) = path
            .filter_map(|path| {
                let contents = disk.contents(&path);
                let place = contents.windows(bytes.len()).rposition(|part| part == bytes)?;
                Some((path, place))
            })
            .next_back()
            .unwrap();
        disk.flip_bit(&path, place as u64, 0);
        is_quarantined(&store, &disk, &CorruptContent::Unused);
        assert_eq!(open(&killed(&disk)).unwrap().get("key 7").unwrap(), None);
    }

    #[test]
    fn a_quarantined_record_with_an_unknown_key_still_fails_reads_and_writes() {
        let disk = SimDisk::new();
        let store = written(&disk, 50);
        corrupt(&disk, b"key 30");
        is_quarantined(&store, &disk, &CorruptContent::UnknownKey);
        let again = open(&killed(&disk)).unwrap();
        assert!(matches!(again.get("key 30"), Err(Error::Corrupt { .. })));
        assert!(matches!(again.set("key 30", "new"), Err(Error::Corrupt { .. })));
        assert_eq!(again.get("key 31").unwrap().as_deref(), Some(&b"value <31>"[..]));
    }

    #[test]
    fn an_entry_that_writes_a_corrupt_key_stalls_only_its_own_log() {
        let disk = SimDisk::new();
        let store = open(&disk).unwrap();
        let log = store.create_replica(ShardId(3)).unwrap();
        let other = store.create_replica(ShardId(4)).unwrap();
        let write = |log: &crate::ReplicatedLog, index, keys: &[&str]| {
            let mut batch = WriteBatch::new();
            keys.iter().for_each(|key| _ = batch.set(key, format!("value {index}")));
            let id = EntryId { term: Term(1), index: EntryIndex(index) };
            log.append(&[NewEntry { id, payload: Payload::Effects(&batch) }]).unwrap();
            log.apply(EntryIndex(index))
        };
        for (index, key) in (0..).zip(["first", "hidden", "third"]) {
            write(&log, index, &[key]).unwrap();
        }
        corrupt(&disk, b"hidden");
        assert_eq!(scrub(&store).content, CorruptContent::UnknownKey);
        write(&log, 3, &["first"]).unwrap();
        // An entry that touches the corrupt key is not applied at all, not even for its other keys.
        for index in [4, 5] {
            let applied = write(&log, index, &["third", "hidden"]);
            assert!(matches!(applied, Err(Error::Corrupt { .. })), "{applied:?}");
        }
        let value = |key: &str| String::from_utf8(store.get(key).unwrap().unwrap()).unwrap();
        assert_eq!((value("first"), value("third")), ("value 3".into(), "value 2".into()));
        assert_eq!(log.state().unwrap().applied.unwrap().index, EntryIndex(3));
        assert!(matches!(store.get("hidden"), Err(Error::Corrupt { .. })));
        write(&other, 0, &["other"]).unwrap();
        assert_eq!(value("other"), "value 0");
    }

    #[test]
    fn a_corrupt_unapplied_entry_cannot_be_quarantined() {
        let disk = SimDisk::new();
        let store = open(&disk).unwrap();
        let log = store.create_replica(ShardId(3)).unwrap();
        for (index, value) in (0..).zip(["<applied>", "<waits>"]) {
            let mut batch = WriteBatch::new();
            batch.set("key", value);
            let id = EntryId { term: Term(1), index: EntryIndex(index) };
            log.append(&[NewEntry { id, payload: Payload::Effects(&batch) }]).unwrap();
        }
        log.apply(EntryIndex(0)).unwrap();
        corrupt(&disk, b"<waits>");
        assert!(log.apply(EntryIndex(1)).is_err());
        let place = scrub(&store);
        assert_eq!(place.content, CorruptContent::Unused);
        assert_eq!(store.quarantine(&place.error).unwrap(), QuarantineOutcome::Never);
    }

    #[test]
    fn retained_entries_must_be_purged_before_quarantine() {
        let disk = SimDisk::new();
        let store = open(&disk).unwrap();
        let log = store.create_replica(ShardId(3)).unwrap();
        for index in 0..40 {
            let mut batch = WriteBatch::new();
            batch.set(format!("key {}", index % 20), format!("value <{index}>"));
            let id = EntryId { term: Term(1), index: EntryIndex(index) };
            log.append(&[NewEntry { id, payload: Payload::Effects(&batch) }]).unwrap();
            log.apply(EntryIndex(index)).unwrap();
        }
        store.sync().unwrap();
        corrupt(&disk, b"value <7>");
        let place = scrub(&store);
        assert_eq!(place.content, CorruptContent::Unused);
        let QuarantineOutcome::Needed(entries) = store.quarantine(&place.error).unwrap() else {
            panic!()
        };
        let [(ShardId(3), last)] = entries[..] else { panic!("{entries:?}") };
        assert!((7..40).contains(&last.0));
        log.purge(EntryId { term: Term(1), index: last }).unwrap();
        is_quarantined(&store, &disk, &CorruptContent::Unused);
    }
}
