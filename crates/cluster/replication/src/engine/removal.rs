//! Removes the keys of a shard: after its replica was removed, or the old ones after a snapshot.
//!
//! Another replica on this node may own some of these keys, for example after a split that the
//! removed replica never applied. A key is removed only if no other replica owns it.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use aryavarth::{
    CorruptContent, CorruptPlace, Error, KeyspaceNumber, Result, ScanStatus, Sequence, WriteBatch,
};

use super::bookmark::Bookmark;
use super::{EngineStore, SCANNED_AT_ONCE, Splits};
use crate::entry_log::ShardId;
use crate::snapshot::throttle::{Throttle, Urgency};
use crate::split;

/// The keys of other replicas on this node.
#[derive(Default)]
struct OtherReplicas {
    /// Complete replicas.
    whole: Vec<split::Keys>,
    whole_sections: Vec<Range<u16>>,
    /// Replicas that are still receiving a snapshot.
    coming_in: Vec<split::Keys>,
}

/// Whether keys remain that may have to be removed later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leftover {
    Nothing,
    /// Keys that a snapshot in progress may own. This can be decided when the snapshot is complete.
    Something,
}

impl EngineStore {
    /// Removes all keys of `shard`, which has no replica here. Not synced. Blocks for long. Keys
    /// that a snapshot in progress may own stay, and the shard remains in
    /// [`left_behind`](EngineStore::left_behind).
    ///
    /// # Errors
    /// If the store accepts no writes, or cannot be read. Retry after [`Error::Corrupt`]: corrupt
    /// records of the shard are removed by then, if their keys are readable.
    pub fn clear(&self, shard: ShardId) -> Result<()> {
        if self.store.existing_replica(shard).is_some() {
            // A split has created a new replica meanwhile, which owns the keys.
            return Ok(());
        }
        // The removed replica may not have applied its last splits. Keys that no other replica owns
        // are removed, too.
        let keys = self.keys_of(shard, &BTreeSet::new());
        if self.remove(shard, &BTreeSet::new(), &keys, self.newest()?)? == Leftover::Something {
            self.empty().remove(&shard);
            return self.store.note_left_behind(shard);
        }
        self.empty().insert(shard);
        self.store.note_cleared(shard)
    }

    /// The keys of all replicas here except that of `shard`.
    fn keys_of_others(
        &self,
        shard: ShardId,
        coming_in: &BTreeMap<ShardId, usize>,
    ) -> OtherReplicas {
        let mut others = OtherReplicas::default();
        // Without splits the shard of a key never changes, so no check is needed.
        let Some(Splits { notified, .. }) = &self.splits else { return others };
        // Locked, so that no split happens meanwhile: each key belongs to the old or to the new
        // replica.
        let notified = notified.lock();
        for other in self.store.replicated_shards().into_iter().filter(|other| *other != shard) {
            let log = self.store.existing_replica(other);
            let nothing = BTreeSet::new();
            let split_off = notified.get(&other).unwrap_or(&nothing);
            let keys = self.keys_of(other, split_off);
            if log.and_then(|log| log.state().ok()?.applied).is_some() {
                others.whole.push(keys);
                others
                    .whole_sections
                    .extend(self.sections_of(other, split_off).unwrap_or_default());
            } else if coming_in.contains_key(&other) {
                others.coming_in.push(keys);
            }
        }
        others
    }

    /// The sections of a shard that no other complete replica here owns.
    fn unowned_sections(
        &self,
        shard: ShardId,
        split_off: &BTreeSet<ShardId>,
    ) -> Option<Vec<Range<u16>>> {
        let mut sections = self.sections_of(shard, split_off)?;
        for owned in self.keys_of_others(shard, &BTreeMap::new()).whole_sections {
            let around = |it: Range<u16>| {
                [it.start..it.end.min(owned.start), it.start.max(owned.end)..it.end]
            };
            sections = sections.into_iter().flat_map(around).filter(|it| !it.is_empty()).collect();
        }
        Some(sections)
    }

    /// Removes the `keys` that no other replica here owns and that are not newer than `newest`.
    pub(super) fn remove(
        &self,
        shard: ShardId,
        split_off: &BTreeSet<ShardId>,
        keys: &split::Keys,
        newest: Sequence,
    ) -> Result<Leftover> {
        let removed = self.remove_intact(shard, split_off, keys, newest);
        if removed.as_ref().is_err_and(Error::is_corruption) {
            self.remove_corrupt(shard, keys)?;
        }
        removed
    }

    /// A replica that installs a snapshot takes no entries until its old keys are removed.
    fn urgency_of_removal(&self, shard: ShardId) -> Urgency {
        self.store.existing_replica(shard).map_or(Urgency::Routine, |_| Urgency::Critical)
    }

    fn write_removals(
        &self,
        removed: &WriteBatch,
        coming_in: &BTreeMap<ShardId, usize>,
    ) -> Result<()> {
        if self.splits.is_some() {
            // No replica owns the keys of an interrupted snapshot, so they may be among these.
            let shards = self.store.replicated_shards().into_iter();
            Bookmark::remove(&self.store, shards.filter(|shard| !coming_in.contains_key(shard)))?;
        }
        self.store.write_unsynced(removed).map(drop)
    }

    fn remove_intact(
        &self,
        shard: ShardId,
        split_off: &BTreeSet<ShardId>,
        keys: &split::Keys,
        newest: Sequence,
    ) -> Result<Leftover> {
        let sections = self.unowned_sections(shard, split_off);
        let mut scan = self.begin_shard_scan(shard, sections, newest.next())?;
        let mut removed = WriteBatch::new();
        let mut throttle = Throttle::begin();
        let left = Cell::new(Leftover::Nothing);
        let mut known = None;
        loop {
            // Locked, so that no snapshot writes a key between the check and its removal.
            let coming_in = self.incoming();
            if known.as_ref().is_none_or(|(then, _)| *then != *coming_in) {
                known = Some((coming_in.clone(), self.keys_of_others(shard, &coming_in)));
            }
            let others = known.as_ref().map(|(_, others)| others);
            let is_unowned = |key: &[u8]| {
                let has = |replicas: fn(&OtherReplicas) -> &[split::Keys]| {
                    others.is_some_and(|others| replicas(others).iter().any(|keys| keys(key)))
                };
                let may_go = keys(key) && !has(|others| &others.whole);
                if may_go && has(|others| &others.coming_in) {
                    left.set(Leftover::Something);
                    return false;
                }
                may_go
            };
            let status = self.scan_shard(&is_unowned, &mut scan, |entry| {
                removed.in_keyspace(entry.keyspace).remove(entry.key);
            })?;
            if !removed.is_empty() {
                self.write_removals(&removed, &coming_in)?;
                removed.clear();
            }
            drop(coming_in);
            if status == ScanStatus::Complete {
                return Ok(left.get());
            }
            throttle.rest(self.urgency_of_removal(shard));
        }
    }

    /// Removes the `keys` that no other replica owns and that have corrupt records. New ones too,
    /// as their versions are unknown.
    fn remove_corrupt(&self, shard: ShardId, keys: &split::Keys) -> Result<()> {
        let mut scrub = self.store.begin_scrub()?;
        let mut throttle = Throttle::begin();
        loop {
            let mut removed = WriteBatch::new();
            let coming_in = self.incoming();
            let others = self.keys_of_others(shard, &coming_in);
            let note = |place: CorruptPlace| {
                let (keyspace, key) = match place.content {
                    CorruptContent::Key(key) => (KeyspaceNumber::DEFAULT, key),
                    CorruptContent::KeyIn(keyspace, key) => (keyspace, key),
                    _ => return,
                };
                let mut others = others.whole.iter().chain(&others.coming_in);
                if keys(&key) && !others.any(|keys| keys(&key)) {
                    removed.in_keyspace(keyspace).remove(key);
                }
            };
            let status = self.store.scrub(&mut scrub, SCANNED_AT_ONCE, note)?;
            if !removed.is_empty() {
                self.write_removals(&removed, &coming_in)?;
            }
            drop(coming_in);
            if status == ScanStatus::Complete {
                return Ok(());
            }
            throttle.rest(self.urgency_of_removal(shard));
        }
    }
}
