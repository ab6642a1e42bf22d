//! Creates, clears, renames and drops keyspaces, and removes key ranges.
//!
//! ```text
//!  lock the appender ─▶ sync the log ─▶ save the manifest ─▶ update the in-memory state
//! ```
//!
//! These changes are recorded in the manifest instead of the log. The log is synced first, so that
//! a power failure cannot preserve the change while losing an earlier write.

use std::ops::Bound;
use std::sync::MutexGuard;

use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Sequence};
use crate::keyspaces::KeyspaceState;
use crate::keyspaces::catalog::{CatalogEntry, KeyspaceKind};
use crate::keyspaces::removed_ranges::KeySpan;
use crate::keyspaces::types::KeyspaceTypes;
use crate::log::keys::LogKeyReader;
use crate::log::{Appender, Segments};
use crate::ordered::Tree;
use crate::reclaim::{collect, pin};
use crate::store::contents::StoreContents;
use crate::store::core::StoreCore;
use crate::store::maintenance::abandoned::PendingStaleRecords;

/// An in-progress change to the keyspace catalog. The log has been synced, and appends are blocked
/// until this is dropped.
pub struct KeyspaceChange<'a> {
    contents: &'a StoreContents,
    abandoned: &'a PendingStaleRecords,
    appender: MutexGuard<'a, Appender>,
}

/// Returns `true` if no keyspace has the given name.
pub fn is_keyspace_missing(segments: &Segments, name: &str) -> bool {
    segments.with_catalog(|catalog| catalog.find(name).is_none())
}

impl KeyspaceChange<'_> {
    /// Begins a change that removes nothing. It may only create keyspaces or record their key and
    /// value types.
    pub fn begin_additive_change(core: &StoreCore) -> Result<KeyspaceChange<'_>> {
        core.contents.check_writable()?;
        let appender = core.syncer.sync_and_lock_appender()?;
        let contents = &*core.contents;
        let abandoned = &core.maintenance.abandoned;
        Ok(KeyspaceChange { contents, abandoned, appender })
    }

    /// Begins a change that removes keys, or removes or renames keyspaces.
    pub fn begin_destructive_change(core: &StoreCore) -> Result<KeyspaceChange<'_>> {
        // Replicated stores cannot be changed this way: entries appended earlier could be applied
        // after the change, and other replicas would never see it.
        assert!(!core.replicas.is_in_use(), "a store with replicated logs is changed through them");
        core.contents.check_open()?;
        core.writer.turns.wait_for_admission()?;
        let mut change = KeyspaceChange::begin_additive_change(core)?;
        change.appender.keyspace_changes += 1;
        Ok(change)
    }

    /// Creates the `wanted` keyspaces that do not exist yet. Each gets its requested number, or any
    /// free number if none is given.
    pub fn create(
        self,
        wanted: &[(Option<KeyspaceNumber>, &str)],
        kind: KeyspaceKind,
    ) -> Result<()> {
        // Check again under the lock, because another thread may have just created some of the
        // keyspaces.
        let missing = wanted
            .iter()
            .copied()
            .filter(|(_, name)| is_keyspace_missing(&self.contents.segments, name));
        let missing: Vec<(Option<KeyspaceNumber>, &str)> = missing.collect();
        if missing.is_empty() {
            return Ok(());
        }
        let last = self.contents.segments.last_sequence();
        let created = self.contents.segments.update_catalog(|catalog| {
            let mut created = Vec::with_capacity(missing.len());
            for (number, name) in &missing {
                let free = self.contents.keyspaces.find_unused_keyspace_number(catalog, *number);
                created.push(catalog.create(name, kind, free, last)?);
            }
            Ok(created)
        })?;
        for number in created {
            self.contents.keyspaces.add(number, &CatalogEntry { kind, name: None, removed: last });
        }
        Ok(())
    }

    pub fn set_types(self, number: KeyspaceNumber, types: Option<KeyspaceTypes>) -> Result<()> {
        self.contents.keyspace(number, &pin())?;
        self.contents.segments.update_catalog(|catalog| {
            catalog.set_types(number, types);
            Ok(())
        })
    }

    pub fn clear(mut self, keyspace: &KeyspaceState) -> Result<()> {
        let number = keyspace.number;
        let last = self.contents.segments.last_sequence();
        self.contents.keyspace(number, &pin())?;
        self.contents.segments.update_catalog(|catalog| {
            catalog.clear(number, last);
            Ok(())
        })?;
        self.empty(keyspace, last);
        drop(self);
        collect();
        Ok(())
    }

    pub fn remove(mut self, name: &str) -> Result<bool> {
        let Some((number, _)) = self.contents.segments.with_catalog(|catalog| catalog.find(name))
        else {
            return Ok(false);
        };
        if number == KeyspaceNumber::DEFAULT {
            return Err(Error::DefaultKeyspace);
        }
        let keyspace = self.contents.keyspaces.get(number, &pin()).cloned();
        let keyspace = keyspace.ok_or(Error::NoKeyspace { number })?;
        let last = self.contents.segments.last_sequence();
        self.contents.segments.update_catalog(|catalog| {
            catalog.mark_dropped(number, last);
            Ok(())
        })?;
        self.contents.keyspaces.remove(&keyspace);
        self.empty(&keyspace, last);
        drop(self);
        collect();
        Ok(true)
    }

    pub fn swap(self, one: &str, other: &str) -> Result<bool> {
        let find = |name| self.contents.segments.with_catalog(|catalog| catalog.find(name));
        let (Some((one, _)), Some((other, _))) = (find(one), find(other)) else {
            return Ok(false);
        };
        if one == other {
            return Ok(true);
        }
        self.contents.segments.update_catalog(|catalog| {
            catalog.swap(one, other);
            Ok(true)
        })
    }

    /// Removes all keys in a range and returns how many there were, or `None` if the manifest
    /// cannot hold another removed range.
    pub fn remove_range(
        mut self,
        keyspace: &KeyspaceState,
        tree: &Tree,
        range: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> Result<Option<u64>> {
        let number = keyspace.number;
        let last = self.contents.segments.last_sequence();
        let guard = pin();
        self.contents.keyspace(number, &guard)?;
        let (ranges, has_room) = self.contents.segments.with_catalog(|catalog| {
            (catalog.removed_ranges(number), catalog.can_record_range_removal())
        });
        if !has_room {
            return Ok(None);
        }
        let records = LogKeyReader { segments: &self.contents.segments, guard: &guard };
        // Lock the tree and stage the removal before writing the manifest, so that nothing can fail
        // afterwards.
        let mut batch = tree.begin_batch();
        let before = tree.view(&guard);
        let span = ranges.merge_with_neighbors(KeySpan::new(range), |gap| {
            let ranks = before.rank_range(gap.bounds(), &records)?;
            Ok::<_, Error>(
                !ranks.is_empty()
                    || self.appender.in_flight.any_key_matches(number, |key| gap.contains(key)),
            )
        })?;
        let ranks = before.rank_range(span.bounds(), &records)?;
        let removed = batch.remove_range(span.bounds(), &records)?;
        let ranges = self.contents.segments.update_catalog(|catalog| {
            catalog.remove_range(number, &span, last);
            Ok(catalog.removed_ranges(number))
        })?;
        keyspace.set_removed_ranges(ranges);
        batch.commit();
        self.contents.metering.restart_initial_scan(number);
        self.contents.watching.notify_keyspace_cleared(number);
        self.appender.in_flight.remove_matching(number, |key| span.contains(key));
        self.abandoned.add(before.cursor_at_rank(ranks.start).take(removed as usize), &guard);
        drop((self, guard));
        collect();
        Ok(Some(removed))
    }

    /// Removes all keys from the index of a keyspace.
    fn empty(&mut self, keyspace: &KeyspaceState, last: Sequence) {
        self.appender.in_flight.clear(keyspace.number);
        let guard = pin();
        // Notify the watcher both before and after clearing. The first call ensures that no
        // snapshot sees the cleared keyspace before the watcher knows of it. The second is needed
        // because the watcher may have read old keys in between.
        self.contents.watching.notify_keyspace_cleared(keyspace.number);
        let removed = keyspace.clear(last, &self.contents.segments, &guard);
        self.contents.metering.clear(keyspace.number);
        self.contents.watching.notify_keyspace_cleared(keyspace.number);
        self.abandoned.add(removed, &guard);
    }
}
