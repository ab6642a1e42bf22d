//! Gives workers access to the catalog without waiting for its libraries to load, and cleans up
//! search cursors.

use std::sync::Arc;

use aryavarth_acl::Login;
use aryavarth_base::clock;
use aryavarth_keyspace::error::CommandError;

use super::Server;
use crate::catalog::Catalog;

impl Server {
    /// Returns the current catalog, or `None` while another thread is loading its libraries.
    ///
    /// # Errors
    /// Fails if the stored catalog cannot be read.
    pub(crate) fn catalog_if_loaded(&self) -> Result<Option<Arc<Catalog>>, CommandError> {
        let load = |server: &Arc<Server>| {
            server.catalog.load(&server.data);
            server.workers.wake_all();
        };
        self.catalog.try_current_catalog(&self.data, || self.jobs.run_internal_job(Box::new(load)))
    }

    /// Returns the current catalog, or the last known one while libraries are loading, so that
    /// `INFO` never has to wait.
    pub(crate) fn last_known_catalog(&self) -> Arc<Catalog> {
        self.catalog_if_loaded().ok().flatten().unwrap_or_else(|| self.catalog.cached_catalog())
    }

    /// Removes search cursors that are idle or whose user or index no longer exists. Called several
    /// times a second.
    pub(crate) fn remove_stale_cursors(&self) {
        if self.search.cursors.count() == 0 {
            return;
        }
        self.jobs.run_in_background(Box::new(|server| {
            let Ok(Some(catalog)) = server.catalog_if_loaded() else { return };
            let indexes = catalog.indexes.values().map(|index| index.access_scope_hash()).collect();
            // Like Redis, a standalone server keeps the connections of a disabled user open. It
            // therefore keeps that user's cursors too.
            let is_user = |login: &mut Login| {
                let user = login.user(&server.acl);
                user.is_some_and(|user| user.is_enabled() || server.replicated.is_none())
            };
            server.search.cursors.remove_stale_cursors(clock::monotonic_now(), &indexes, is_user);
        }));
    }
}
