//! Changes the content of the manifest, and writes the file.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{NEW_SEGMENT, Segments};
use crate::disk::Failed;
use crate::error::{Error, Result};
use crate::ids::{SegmentId, Sequence};
use crate::keyspaces::catalog::Catalog;
use crate::log::Segment;
use crate::log::reserve::{Claim, Released};
use crate::manifest::{Manifest, Origin};

/// The content of the manifest.
#[derive(Debug)]
pub(super) struct Registry {
    pub(super) by_id: BTreeMap<SegmentId, Arc<Segment>>,
    pub(super) next_segment: SegmentId,
    pub(super) origin: Origin,
    pub(super) has_compression: bool,
    pub(super) keyspaces: Catalog,
}

impl Segments {
    /// Sets the flag for compression. Call this before a dictionary is written: recovery looks for
    /// dictionaries only in a store with the flag.
    pub fn allow_compression(&self) -> Result<()> {
        let mut registry = self.registry();
        if registry.has_compression {
            return Ok(());
        }
        registry.has_compression = true;
        self.save_or_fence(&registry).inspect_err(|_| registry.has_compression = false)
    }

    /// Writes the manifest with the current version, before the log gets what older builds would misread.
    pub fn upgrade_manifest(&self) -> Result<()> {
        self.save_or_fence(&self.registry())
    }

    /// Passes the list of keyspaces to `read`.
    pub fn keyspaces<T>(&self, read: impl FnOnce(&Catalog) -> T) -> T {
        read(&self.registry().keyspaces)
    }

    /// Changes the list of keyspaces. It is durable on return. The caller holds the appender.
    ///
    /// # Errors
    /// Those of `change`, and as [`save_manifest`](Segments::save_manifest).
    pub fn change_keyspaces<T>(&self, change: impl FnOnce(&mut Catalog) -> Result<T>) -> Result<T> {
        let mut registry = self.registry();
        let keyspaces = registry.keyspaces.clone();
        let oldest = registry.by_id.values().map(|segment| segment.born).min();
        registry.keyspaces.forget_removed(oldest.unwrap_or(Sequence(u64::MAX)));
        let changed = change(&mut registry.keyspaces)
            .and_then(|changed| self.save_or_fence(&registry).map(|()| changed));
        if changed.is_err() {
            registry.keyspaces = keyspaces;
        }
        changed
    }

    /// Sets the origin of the data.
    pub fn set_origin(&self, origin: Origin) -> Result<()> {
        let mut registry = self.registry();
        registry.origin = origin;
        self.save_or_fence(&registry)
    }

    /// Writes the manifest with the current state of all segments.
    ///
    /// # Errors
    /// [`Error::Fenced`], or [`Error::Io`], which raises the fence. [`Error::DiskFull`] raises it
    /// only after the manifest got its new name.
    pub fn save_manifest(&self) -> Result<()> {
        self.save_or_fence(&self.registry())
    }

    pub(super) fn save_or_fence(&self, registry: &Registry) -> Result<()> {
        self.fence.check()?;
        self.save(registry).map_err(|failed| {
            if let Failed::InDoubt(error) = &failed {
                self.fence.raise(error);
            }
            failed.error()
        })
    }

    pub(super) fn save(&self, registry: &Registry) -> std::result::Result<(), Failed> {
        let manifest = self.manifest_of(registry);
        loop {
            match manifest.try_to_save(&*self.disk, &self.names) {
                Err(Failed::Unchanged(Error::DiskFull { .. }))
                    if self.reserve.release(Claim::Manifest, NEW_SEGMENT) == Released::Some => {}
                saved => break saved?,
            }
        }
        self.clock.note_recorded(manifest.clock);
        for entry in &manifest.segments {
            if let Some(segment) = registry.by_id.get(&entry.id) {
                segment.note_recorded(entry.synced);
            }
        }
        Ok(())
    }

    fn manifest_of(&self, registry: &Registry) -> Manifest {
        Manifest {
            has_compression: registry.has_compression,
            store: self.store,
            hash_seed: self.hash_seed.0,
            next_segment: registry.next_segment,
            next_sequence: self.next_sequence(),
            origin: registry.origin,
            clock: self.clock.to_record(),
            segments: registry.by_id.values().map(|segment| segment.entry()).collect(),
            keyspaces: registry.keyspaces.clone(),
        }
    }

    /// The manifest as it would be written now.
    pub fn manifest(&self) -> Manifest {
        self.manifest_of(&self.registry())
    }
}
