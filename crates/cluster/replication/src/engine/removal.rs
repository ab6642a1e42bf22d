//! Deletes the keys of a shard whose replica has been removed, and the stale keys that remain after
//! a snapshot is installed.
//!
//! Another replica on this node may own some of these keys, for example after a split that the
//! removed replica never applied. A key is deleted only if no other replica owns it.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use aryavarth::{
    CorruptContent, Error, KeyspaceNumber, Result, ScanStatus, ScrubFinding, Sequence, WriteBatch,
};

use super::bookmark::SnapshotResumePoint;
use super::{EngineStore, SCAN_STEP_BYTES, Splits};
use crate::entry_log::ShardId;
use crate::snapshot::throttle::{SnapshotUrgency, Throttle};
use crate::split;

/// The keys of other replicas on this node.
#[derive(Default)]
struct OtherReplicas {
    /// Predicates that match the keys owned by the fully initialized replicas.
    whole: Vec<split::KeyPredicate>,
    whole_sections: Vec<Range<u16>>,
    /// The keys of the replicas that are still receiving their first snapshot.
    coming_in: Vec<split::KeyPredicate>,
}

/// Whether keys remain that may have to be removed later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeftoverKeys {
    Nothing,
    /// Some keys were kept because an in-progress snapshot may own them. Their ownership is known
    /// once the snapshot completes.
    Something,
}

impl EngineStore {
    /// Removes all keys of `shard`, which has no local replica. This can block for a long time, and
    /// the deletions are not synced.
    ///
    /// Keys are kept if they may belong to a snapshot that is still in progress. In that case, the
    /// shard remains in [`shards_pending_cleanup`](EngineStore::shards_pending_cleanup).
    ///
    /// # Errors
    /// Fails if the store cannot be read or is not accepting writes. The caller should retry after
    /// [`Error::Corrupt`], because the failed call removes each of the shard's corrupt records
    /// whose key is readable.
    pub fn clear_shard(&self, shard: ShardId) -> Result<()> {
        if self.store.existing_replica(shard).is_some() {
            // A concurrent split has created a new replica, which now owns the keys.
            return Ok(());
        }
        // Use the shard's key range from before any splits, because the removed replica may not
        // have applied the most recent splits. The keys of split-off shards are therefore removed
        // too, unless another replica owns them.
        let keys = self.keys_of(shard, &BTreeSet::new());
        if self.remove_unowned_keys(shard, &BTreeSet::new(), &keys, self.newest()?)?
            == LeftoverKeys::Something
        {
            self.empty().remove(&shard);
            return self.store.mark_has_leftover_keys(shard);
        }
        self.empty().insert(shard);
        self.store.mark_leftover_keys_cleared(shard)
    }

    /// Returns the keys owned by all local replicas other than that of `shard`.
    fn keys_of_others(
        &self,
        shard: ShardId,
        coming_in: &BTreeMap<ShardId, usize>,
    ) -> OtherReplicas {
        let mut others = OtherReplicas::default();
        // If shards are never split, a key always belongs to the same shard, so there is no need to
        // check the other replicas.
        let Some(Splits { notified, .. }) = &self.splits else { return others };
        // Hold the lock to exclude concurrent splits, so that every key is attributed to either the
        // old or the new replica.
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

    /// Returns the index sections of `shard`, excluding those that are owned by another fully
    /// initialized replica on this node.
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

    /// Removes the keys that match the given predicate. A key is kept if another replica on this
    /// node owns it, or if its sequence number is greater than `newest`.
    pub(super) fn remove_unowned_keys(
        &self,
        shard: ShardId,
        split_off: &BTreeSet<ShardId>,
        keys: &split::KeyPredicate,
        newest: Sequence,
    ) -> Result<LeftoverKeys> {
        let removed = self.remove_intact(shard, split_off, keys, newest);
        if removed.as_ref().is_err_and(Error::is_corruption) {
            self.remove_corrupt(shard, keys)?;
        }
        removed
    }

    /// Returns the priority of removing a shard's keys. It is critical during snapshot
    /// installation, because the replica accepts no entries until its old keys are gone.
    fn urgency_of_removal(&self, shard: ShardId) -> SnapshotUrgency {
        self.store
            .existing_replica(shard)
            .map_or(SnapshotUrgency::Routine, |_| SnapshotUrgency::Critical)
    }

    fn write_removals(
        &self,
        removed: &WriteBatch,
        coming_in: &BTreeMap<ShardId, usize>,
    ) -> Result<()> {
        if self.splits.is_some() {
            // Discard the saved progress of interrupted snapshot transfers, because this batch may
            // delete some of the keys that they have received. Those keys do not belong to any
            // replica yet.
            let shards = self.store.replicated_shards().into_iter();
            SnapshotResumePoint::remove(
                &self.store,
                shards.filter(|shard| !coming_in.contains_key(shard)),
            )?;
        }
        self.store.write_unsynced(removed).map(drop)
    }

    fn remove_intact(
        &self,
        shard: ShardId,
        split_off: &BTreeSet<ShardId>,
        keys: &split::KeyPredicate,
        newest: Sequence,
    ) -> Result<LeftoverKeys> {
        let sections = self.unowned_sections(shard, split_off);
        let mut scan = self.begin_shard_scan(shard, sections, newest.next())?;
        let mut removed = WriteBatch::new();
        let mut throttle = Throttle::begin();
        let left = Cell::new(LeftoverKeys::Nothing);
        let mut known = None;
        loop {
            // Hold the lock so that a snapshot cannot write a key between the ownership check and
            // the key's removal.
            let coming_in = self.incoming();
            if known.as_ref().is_none_or(|(then, _)| *then != *coming_in) {
                known = Some((coming_in.clone(), self.keys_of_others(shard, &coming_in)));
            }
            let others = known.as_ref().map(|(_, others)| others);
            let is_unowned = |key: &[u8]| {
                let has = |replicas: fn(&OtherReplicas) -> &[split::KeyPredicate]| {
                    others.is_some_and(|others| replicas(others).iter().any(|keys| keys(key)))
                };
                let may_go = keys(key) && !has(|others| &others.whole);
                if may_go && has(|others| &others.coming_in) {
                    left.set(LeftoverKeys::Something);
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
            throttle.pause(self.urgency_of_removal(shard));
        }
    }

    /// Removes the `keys` that have corrupt records and are not owned by another replica. Even
    /// recently written keys are removed, because a corrupt record's version is unknown and so its
    /// age cannot be checked.
    fn remove_corrupt(&self, shard: ShardId, keys: &split::KeyPredicate) -> Result<()> {
        let mut scrub = self.store.begin_scrub()?;
        let mut throttle = Throttle::begin();
        loop {
            let mut removed = WriteBatch::new();
            let coming_in = self.incoming();
            let others = self.keys_of_others(shard, &coming_in);
            let note = |place: ScrubFinding| {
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
            let status = self.store.scrub(&mut scrub, SCAN_STEP_BYTES, note)?;
            if !removed.is_empty() {
                self.write_removals(&removed, &coming_in)?;
            }
            drop(coming_in);
            if status == ScanStatus::Complete {
                return Ok(());
            }
            throttle.pause(self.urgency_of_removal(shard));
        }
    }
}
