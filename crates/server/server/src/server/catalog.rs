//! The catalog for workers, which must not wait for its libraries, and the cursors of its indexes.

use std::sync::Arc;

use aryavarth_acl::Login;
use aryavarth_base::clock;
use aryavarth_keyspace::error::CommandError;

use super::Server;
use crate::catalog::Catalog;

impl Server {
    /// The current catalog. `None` while another thread loads its libraries.
    ///
    /// # Errors
    /// If the stored one cannot be read.
    pub(crate) fn loaded_catalog(&self) -> Result<Option<Arc<Catalog>>, CommandError> {
        let load = |server: &Arc<Server>| {
            server.catalog.load(&server.data);
            server.workers.wake();
        };
        self.catalog.loaded(&self.data, || self.jobs.run_for_server(Box::new(load)))
    }

    /// `INFO` does not wait while libraries are loaded.
    pub(crate) fn known_catalog(&self) -> Arc<Catalog> {
        self.loaded_catalog().ok().flatten().unwrap_or_else(|| self.catalog.last_known())
    }

    /// Removes the cursors that are idle, or have lost their user or their index. Called several times
    /// a second.
    pub(crate) fn check_cursors(&self) {
        if self.search.cursors.count() == 0 {
            return;
        }
        self.jobs.run_in_background(Box::new(|server| {
            let Ok(Some(catalog)) = server.loaded_catalog() else { return };
            let indexes = catalog.indexes.values().map(|index| index.scope()).collect();
            // A single server keeps the connections of a user that is `off`, as Redis does.
            let is_user = |login: &mut Login| {
                let user = login.user(&server.acl);
                user.is_some_and(|user| user.is_enabled() || server.replicated.is_none())
            };
            server.search.cursors.remove_unused(clock::monotonic(), &indexes, is_user);
        }));
    }
}
