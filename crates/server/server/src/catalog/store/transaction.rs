//! Commits the copy of the catalog that a transaction has changed.

use std::sync::Arc;

use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_node::ClusterHandle;
use aryavarth_topology::reserved::FUNCTIONS_SETTING;
use parking_lot::MutexGuard;

use super::{CachedCatalog, CatalogStore, setting, setting_of};
use crate::catalog::Catalog;
use crate::psync::primary::state::Primary;
use crate::topology_settings;

/// A guard that prevents this node's other clients from changing the catalog.
pub(crate) struct CatalogLock<'s> {
    store: &'s CatalogStore,
    catalog: Arc<Catalog>,
    /// In a cluster, the topology setting that stores the catalog. It is read before the `catalog`
    /// field is loaded, so `catalog` is always at least as recent as this value.
    setting: Option<String>,
    _changing: MutexGuard<'s, ()>,
}

impl CatalogStore {
    /// Locks the catalog, waiting for any change in progress. The caller must not hold any key
    /// locks yet.
    ///
    /// # Errors
    /// Fails if the stored catalog cannot be read.
    pub(crate) fn lock(&self, data: &Data) -> Result<CatalogLock<'_>, CommandError> {
        let changing = self.lock_for_change();
        let setting = self.cluster.as_deref().and_then(setting);
        Ok(CatalogLock {
            store: self,
            catalog: self.current_catalog(data)?,
            setting,
            _changing: changing,
        })
    }
}

impl CatalogLock<'_> {
    /// Returns the catalog as it was when the lock was acquired.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// Commits a catalog change on a standalone server. `commit` must commit a batch that contains
    /// `stored`, the serialized form of `catalog`.
    pub fn commit_in_batch(
        self,
        catalog: Arc<Catalog>,
        stored: Vec<u8>,
        commit: impl FnOnce() -> CommandResult,
    ) -> CommandResult {
        if let Some(known) = &mut *self.store.known.write() {
            known.proposed = Some(Box::new(CachedCatalog::new(0, Some(stored), catalog)));
        }
        let outcome = commit();
        if let Some(known) = &mut *self.store.known.write()
            && let Some(proposed) = known.proposed.take()
            && outcome.is_ok()
        {
            *known = *proposed;
        }
        outcome
    }

    /// Commits a catalog change in a cluster, by replacing its topology setting with `stored`.
    ///
    /// # Errors
    /// Fails if another node changed the catalog concurrently, or if the meta group has no leader.
    pub fn commit_to_topology(
        self,
        data: &Data,
        primary: &Primary,
        cluster: &ClusterHandle,
        stored: &[u8],
    ) -> CommandResult {
        let outcome = topology_settings::compare_and_swap(
            cluster,
            FUNCTIONS_SETTING,
            self.setting,
            setting_of(stored)?,
        );
        self.store.announce(data, primary, cluster, outcome)
    }
}
