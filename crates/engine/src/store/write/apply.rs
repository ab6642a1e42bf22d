//! Applies appended records to the index. This is the second step of a write, and the one that
//! makes it visible to readers.
//!
//! ```text
//!  keep the last change to each key ─▶ look up the records being replaced
//!                                   ─▶ update the index atomically ─▶ count stale bytes
//! ```
//!
//! Only the lookup can fail, and it happens before anything is published, so a batch is applied
//! either completely or not at all. If a batch spans several keyspaces, their indexes are locked in
//! ascending order of keyspace number.

use std::sync::Arc;

use crate::error::{Error, Result};
use crate::ids::Location;
use crate::index::{
    EntryChange, IndexWriter, VisibilityGate, apply_and_publish_changes, update_indexes_atomically,
};
use crate::keyspaces::key_index::{IndexLock, KeyIndex};
use crate::keyspaces::{KeyspaceState, blind};
use crate::log::commit::RecordIndexUpdate;
use crate::log::keys::LogKeyReader;
use crate::ordered::{Batch, PathHint};
use crate::reclaim::Guard;
use crate::record::RecordKind;
use crate::store::changes::meter::{MeterReporter, Replacement};
use crate::store::contents::StoreContents;
use crate::store::write::superseded::{find_colliding_tags, find_superseded_changes};

/// While one change is applied, the leaf for the change this many positions ahead is prefetched.
/// This is needed in a large batch, where the leaves loaded by the earlier lookup have already been
/// evicted from the CPU cache.
const PREFETCH_DISTANCE: usize = 4;
/// A batch with at most this many changes is applied without prefetching. Its leaves take about
/// 1 KiB each at most, so they should still be in the CPU's second-level cache.
const MAX_CHANGES_WITHOUT_PREFETCH: usize = 256;

impl StoreContents {
    /// Applies changes to the index once their records are as durable as required.
    ///
    /// # Errors
    /// Returns [`Error::OutcomeUnknown`] if the changes cannot be applied. The store is then fenced
    /// against further writes, because the log contains records that are missing from the index.
    pub fn apply<'a>(
        &self,
        changes: impl Iterator<Item = (&'a [u8], RecordIndexUpdate)> + Clone,
        guard: &Guard,
    ) -> Result<()> {
        self.try_apply(changes, guard).map_err(|error| {
            self.segments.fence.raise(&error);
            Error::OutcomeUnknown { cause: error.to_string() }
        })
    }

    /// Applies changes like [`apply`](StoreContents::apply), but allows a failed call to be
    /// retried. The changes become visible atomically, and only the last change to each key takes
    /// effect.
    ///
    /// # Errors
    /// Fails, leaving the index unchanged, if a record that may belong to one of the keys cannot be
    /// read.
    pub fn try_apply<'a>(
        &self,
        mut changes: impl Iterator<Item = (&'a [u8], RecordIndexUpdate)> + Clone,
        guard: &Guard,
    ) -> Result<()> {
        let superseded = find_superseded_changes(changes.clone());
        if superseded.is_empty() {
            let Some((key, change)) = changes.next() else { return Ok(()) };
            return self.apply_one(key, &change, guard);
        }
        let mut indexes = self.lock_indexes(changes.clone().map(|(_, change)| change), guard);
        let mut all_replaced = Vec::with_capacity(superseded.len());
        let shared = find_colliding_tags(changes.clone().map(|(_, change)| change), &superseded);
        let should_prefetch = superseded.len() > MAX_CHANGES_WITHOUT_PREFETCH;
        let mut later = changes.clone().map(|(_, change)| change).skip(PREFETCH_DISTANCE);
        for ((key, mut change), is_superseded) in changes.clone().zip(superseded) {
            // If two keys in the batch share a hash tag, the existing entry could belong to either,
            // so its record must be read.
            change.is_blind &= shared.binary_search(&change.hash.tag()).is_err();
            if should_prefetch
                && let Some(later) = later.next().filter(|later| later.way != PathHint::UNKNOWN)
            {
                indexes.iter().for_each(|index| index.prefetch(&later));
            }
            all_replaced.push(match indexes.iter_mut().find(|it| it.is_of(&change)) {
                Some(index) if !is_superseded => self.prepare(index, key, &change, guard)?,
                _ => Replaced::Superseded,
            });
        }
        for ((key, change), replaced) in changes.clone().zip(&all_replaced) {
            if let Replaced::Unread(old) = replaced
                && let Some(locked) = indexes.iter().find(|it| it.is_of(&change))
                && let IndexLock::Hashed(index) = &locked.index
            {
                index.save_displaced_entry(change.hash, key, *old, &self.keyspaces.backlog.bytes);
            }
        }
        if self.metering.is_enabled() {
            let replacements = changes.clone().zip(&all_replaced).filter_map(|((_, it), old)| {
                let index = indexes.iter().find(|index| index.is_of(&it))?;
                Some((index.keyspace, old.replacement(&it)))
            });
            MeterReporter(self).report_changes(replacements, guard);
        }
        self.watching
            .notify_before_key_changes(changes.clone().map(|(key, change)| (change.keyspace, key)));
        let mut hashed = Vec::new();
        let mut ordered = Vec::new();
        for LockedIndex { index, changes, .. } in indexes {
            match index {
                IndexLock::Hashed(index) => hashed.push((index, changes)),
                IndexLock::Ordered(batch) => ordered.push(batch),
            }
        }
        publish(&mut hashed, ordered);
        let changes = changes.map(|(_, change)| change).zip(&all_replaced);
        changes.for_each(|(change, replaced)| self.count(&change, *replaced, guard));
        Ok(())
    }

    fn apply_one(&self, key: &[u8], change: &RecordIndexUpdate, guard: &Guard) -> Result<()> {
        let Some(keyspace) = self.keyspaces.get(change.keyspace, guard) else {
            self.count(change, Replaced::Superseded, guard);
            return Ok(());
        };
        let report = |replaced: Replaced| {
            self.watching.notify_before_key_changes([(change.keyspace, key)].into_iter());
            if self.metering.is_enabled() {
                MeterReporter(self).report_changes(
                    [(&**keyspace, replaced.replacement(change))].into_iter(),
                    guard,
                );
            }
        };
        match &keyspace.index {
            KeyIndex::Hashed(index) => {
                let mut index = index.writer();
                let replaced = self.replaced(keyspace, &mut index, key, change, guard)?;
                if let Replaced::Unread(old) = replaced {
                    index.save_displaced_entry(
                        change.hash,
                        key,
                        old,
                        &self.keyspaces.backlog.bytes,
                    );
                }
                report(replaced);
                replaced.entry_change(change).into_iter().for_each(|it| index.apply_change(it));
                self.count(change, replaced, guard);
            }
            KeyIndex::Ordered(tree) => {
                let mut batch = tree.begin_batch();
                let replaced = self.replace_in_order(keyspace, &mut batch, key, change, guard)?;
                report(replaced);
                batch.commit();
                self.count(change, replaced, guard);
            }
        }
        Ok(())
    }

    /// Locks the index of every keyspace that `changes` touches and that still exists.
    fn lock_indexes<'g>(
        &'g self,
        changes: impl Iterator<Item = RecordIndexUpdate>,
        guard: &'g Guard,
    ) -> Vec<LockedIndex<'g>> {
        let mut numbers: Vec<_> = changes.map(|change| change.keyspace).collect();
        numbers.sort_unstable();
        numbers.dedup();
        let existing = numbers.into_iter().filter_map(|number| self.keyspaces.get(number, guard));
        let lock = |keyspace: &'g Arc<KeyspaceState>| {
            let index = keyspace.index.lock();
            LockedIndex { keyspace, index, changes: Vec::new() }
        };
        existing.map(lock).collect()
    }

    /// Stages a change in its locked index without making it visible to readers.
    fn prepare(
        &self,
        LockedIndex { keyspace, index, changes }: &mut LockedIndex<'_>,
        key: &[u8],
        change: &RecordIndexUpdate,
        guard: &Guard,
    ) -> Result<Replaced> {
        match index {
            IndexLock::Hashed(index) => {
                let replaced = self.replaced(keyspace, index, key, change, guard)?;
                changes.extend(replaced.entry_change(change));
                Ok(replaced)
            }
            IndexLock::Ordered(batch) => self.replace_in_order(keyspace, batch, key, change, guard),
        }
    }

    /// Stages a change in an ordered index's batch, and returns what it replaces.
    fn replace_in_order(
        &self,
        keyspace: &KeyspaceState,
        batch: &mut Batch<'_>,
        key: &[u8],
        change: &RecordIndexUpdate,
        guard: &Guard,
    ) -> Result<Replaced> {
        if keyspace.is_removed(key, change.sequence) {
            return Ok(Replaced::Superseded);
        }
        batch.set_path_hint(change.way);
        if replace_known(batch, key, change) {
            return Ok(Replaced::Record(change.old));
        }
        let records = LogKeyReader { segments: &self.segments, guard };
        let old = match change.kind {
            RecordKind::Remove => batch.remove(key, &records)?,
            _ if batch.is_full() && batch.view().find(key, &records)?.is_none() => {
                return Err(Error::KeyspaceFull { number: keyspace.number });
            }
            _ => batch.insert(key, change.target(), &records)?,
        };
        Ok(match old {
            None => Replaced::Record(None),
            Some(old) if old == change.location => Replaced::Itself,
            Some(old) => {
                let found = self.metadata_if_key_matches(old, key, guard)?;
                Replaced::Record(found.map(|found| (old, found.length)))
            }
        })
    }

    /// Determines what a change replaces in a hash index. The caller must hold the index's writer
    /// lock.
    fn replaced(
        &self,
        keyspace: &KeyspaceState,
        index: &mut IndexWriter<'_>,
        key: &[u8],
        change: &RecordIndexUpdate,
        guard: &Guard,
    ) -> Result<Replaced> {
        if keyspace.is_removed(key, change.sequence) {
            // The keyspace was cleared, or a range containing the key was removed, after this
            // record was written.
            return Ok(Replaced::Superseded);
        }
        if change.is_blind
            && !self.metering.is_enabled()
            && let Some((segment, old)) =
                blind::find_blind_write_target(&self.segments, keyspace, (change.hash, key), guard)
            // The old record may be replaced without being read, but only if its log entry has been
            // fully applied. After a restart, the index may already point to records from the
            // entries that are being reapplied.
            && old.offset() < segment.applied_offset()
        {
            return Ok(Replaced::Unread(old));
        }
        let old = match change.old {
            // The earlier lookup is still valid. A location cannot be reused while this thread
            // holds an epoch pin, so if it is still in the index, it belongs to the same key.
            Some((old, length)) if index.contains(change.hash, old) => Some((old, length)),
            _ => {
                let found = self.find(guard, keyspace, change.hash, key)?;
                found.inspect(|(old, _)| index.restore_key(change.hash, key, *old))
            }
        };
        Ok(match old {
            Some((old, _)) if old == change.location => Replaced::Itself,
            old => Replaced::Record(old),
        })
    }

    /// Accounts for the bytes that a change makes stale. Called after the index has been updated.
    fn count(&self, change: &RecordIndexUpdate, replaced: Replaced, guard: &Guard) {
        let segment = self.segment(change.location, guard);
        match replaced {
            Replaced::Itself => return,
            Replaced::Superseded if change.kind.has_value() => {
                segment.add_stale_bytes(change.length)
            }
            Replaced::Record(Some(old)) => self.mark_replaced_record_stale(guard, change, old),
            Replaced::Superseded | Replaced::Record(None) | Replaced::Unread(_) => {}
        }
        if change.kind == RecordKind::Remove {
            segment.add_tombstone(change.length, change.sequence);
        }
    }
}

/// Applies a change without reading the key's previous record, using the location from an earlier
/// lookup. Returns `false` if that location is unknown or the record has moved.
fn replace_known(batch: &mut Batch<'_>, key: &[u8], change: &RecordIndexUpdate) -> bool {
    match change.old {
        // A location cannot be reused while this thread holds an epoch pin, so if it is still in
        // the index, it belongs to the same key.
        Some((old, _)) if old != change.location => match change.kind {
            RecordKind::Remove => batch.remove_record(key, old),
            _ => batch.replace_record(key, old, change.target()),
        },
        _ => false,
    }
}

/// Makes the staged changes to all indexes visible atomically.
fn publish(hashed: &mut [(IndexWriter<'_>, Vec<EntryChange>)], ordered: Vec<Batch<'_>>) {
    let changes = hashed.iter_mut().map(|(index, changes)| (index, std::mem::take(changes)));
    let mut changes: Vec<_> = changes.collect();
    match (&changes[..], &ordered[..]) {
        (_, []) => update_indexes_atomically(&mut changes),
        ([], [_]) => ordered.into_iter().for_each(Batch::commit),
        _ => {
            let gate = VisibilityGate::default();
            let batches = ordered.into_iter().map(|batch| batch.commit_with_visibility_gate(&gate));
            let _batches: Vec<_> = batches.collect();
            apply_and_publish_changes(&gate, &mut changes);
        }
    }
}

/// The index of a keyspace, locked for writing.
struct LockedIndex<'a> {
    keyspace: &'a KeyspaceState,
    index: IndexLock<'a>,
    /// The staged changes for a hash index. An ordered index stages them in its own batch instead.
    changes: Vec<EntryChange>,
}

impl LockedIndex<'_> {
    fn is_of(&self, change: &RecordIndexUpdate) -> bool {
        self.keyspace.number == change.keyspace
    }

    fn prefetch(&self, change: &RecordIndexUpdate) {
        if let IndexLock::Ordered(batch) = &self.index
            && self.is_of(change)
        {
            batch.prefetch(change.way);
        }
    }
}

/// Describes which existing record, if any, a change replaces when it is applied to the index.
#[derive(Clone, Copy)]
enum Replaced {
    /// The change never becomes visible, because a later change in the batch overrides it or the
    /// keyspace has since been cleared.
    Superseded,
    /// Nothing is replaced, because the change has already been applied.
    Itself,
    /// The location and length of the key's current record, if it has one.
    Record(Option<(Location, u64)>),
    /// A record that probably belongs to the key but has not been read. It is counted as stale only
    /// after a later read has confirmed that it belongs to the key.
    Unread(Location),
}

impl Replaced {
    fn replacement(self, change: &RecordIndexUpdate) -> Replacement {
        let old = match self {
            Replaced::Superseded | Replaced::Itself => return (None, None),
            Replaced::Record(old) => old.map(|(old, _)| old),
            Replaced::Unread(old) => Some(old),
        };
        let new = match change.kind {
            RecordKind::Set | RecordKind::Deadline => Some(change.location),
            RecordKind::Remove => None,
            RecordKind::Entry | RecordKind::State | RecordKind::Dictionary => {
                unreachable!("these are of no key")
            }
        };
        (old, new)
    }

    fn entry_change(self, change: &RecordIndexUpdate) -> Option<EntryChange> {
        let (old, new) = self.replacement(change);
        let changes_something = old.is_some() || new.is_some();
        changes_something.then_some(EntryChange { hash: change.hash, old, new })
    }
}
