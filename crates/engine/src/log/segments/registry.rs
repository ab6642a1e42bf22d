//! Updates the contents of the manifest and saves them to disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{NEW_SEGMENT, Segments};
use crate::disk::UpdateFailure;
use crate::error::{Error, Result};
use crate::ids::{SegmentId, Sequence};
use crate::keyspaces::catalog::Catalog;
use crate::log::Segment;
use crate::log::reserve::{ReleaseOutcome, SpaceClaim};
use crate::manifest::{Manifest, StoreOrigin};

/// The in-memory state from which the manifest is written.
#[derive(Debug)]
pub(super) struct SegmentRegistry {
    pub(super) by_id: BTreeMap<SegmentId, Arc<Segment>>,
    pub(super) next_segment: SegmentId,
    pub(super) origin: StoreOrigin,
    pub(super) has_compression: bool,
    pub(super) keyspaces: Catalog,
}

impl Segments {
    /// Sets the compression flag in the manifest. This must precede writing a dictionary, because
    /// recovery only looks for dictionaries if the flag is set.
    pub fn allow_compression(&self) -> Result<()> {
        let mut registry = self.registry();
        if registry.has_compression {
            return Ok(());
        }
        registry.has_compression = true;
        self.save_manifest_locked(&registry).inspect_err(|_| registry.has_compression = false)
    }

    /// Rewrites the manifest with the current format version. Call this before logging anything
    /// that older builds would misread.
    pub fn upgrade_manifest(&self) -> Result<()> {
        self.save_manifest_locked(&self.registry())
    }

    /// Calls `read` with the keyspace catalog.
    pub fn with_catalog<T>(&self, read: impl FnOnce(&Catalog) -> T) -> T {
        read(&self.registry().keyspaces)
    }

    /// Modifies the keyspace catalog and saves it durably. The caller must hold the appender lock.
    ///
    /// # Errors
    /// Fails if `change` fails, or in the same cases as [`save_manifest`](Segments::save_manifest).
    pub fn update_catalog<T>(&self, change: impl FnOnce(&mut Catalog) -> Result<T>) -> Result<T> {
        let mut registry = self.registry();
        let keyspaces = registry.keyspaces.clone();
        let oldest = registry.by_id.values().map(|segment| segment.born).min();
        registry.keyspaces.prune_obsolete_removals(oldest.unwrap_or(Sequence(u64::MAX)));
        let changed = change(&mut registry.keyspaces)
            .and_then(|changed| self.save_manifest_locked(&registry).map(|()| changed));
        if changed.is_err() {
            registry.keyspaces = keyspaces;
        }
        changed
    }

    /// Records the progress of a KVS1 conversion in the manifest.
    pub fn set_origin(&self, origin: StoreOrigin) -> Result<()> {
        let mut registry = self.registry();
        registry.origin = origin;
        self.save_manifest_locked(&registry)
    }

    /// Writes the manifest with the current state of all segments.
    ///
    /// # Errors
    /// Returns [`Error::Fenced`] if the store is already fenced. If saving fails with
    /// [`Error::Io`], the store is fenced unless nothing was changed. If it fails with
    /// [`Error::DiskFull`], the store is fenced only if the new manifest had already been renamed
    /// into place.
    pub fn save_manifest(&self) -> Result<()> {
        self.save_manifest_locked(&self.registry())
    }

    pub(super) fn save_manifest_locked(&self, registry: &SegmentRegistry) -> Result<()> {
        self.fence.check()?;
        self.save(registry).map_err(|failed| {
            if let UpdateFailure::InDoubt(error) = &failed {
                self.fence.raise(error);
            }
            failed.into_error()
        })
    }

    pub(super) fn save(
        &self,
        registry: &SegmentRegistry,
    ) -> std::result::Result<(), UpdateFailure> {
        let manifest = self.manifest_of(registry);
        loop {
            match manifest.try_save(&*self.disk, &self.names) {
                Err(UpdateFailure::Unchanged(Error::DiskFull { .. }))
                    if self.reserve.release(SpaceClaim::Manifest, NEW_SEGMENT)
                        == ReleaseOutcome::Some => {}
                saved => break saved?,
            }
        }
        self.clock.mark_persisted(manifest.clock);
        for entry in &manifest.segments {
            if let Some(segment) = registry.by_id.get(&entry.id) {
                segment.set_manifest_synced_offset(entry.synced);
            }
        }
        Ok(())
    }

    fn manifest_of(&self, registry: &SegmentRegistry) -> Manifest {
        Manifest {
            has_compression: registry.has_compression,
            store: self.store,
            hash_seed: self.hash_seed.0,
            next_segment: registry.next_segment,
            next_sequence: self.next_sequence(),
            origin: registry.origin,
            clock: self.clock.state_for_manifest(),
            segments: registry.by_id.values().map(|segment| segment.manifest_entry()).collect(),
            keyspaces: registry.keyspaces.clone(),
        }
    }

    /// Builds a manifest from the current state, without writing it.
    pub fn manifest(&self) -> Manifest {
        self.manifest_of(&self.registry())
    }
}
