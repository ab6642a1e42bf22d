//! The background thread that builds search indexes and keeps them up to date.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::Keyspace;
use aryavarth_base::clock;
use aryavarth_keyspace::Data;
use aryavarth_query::SearchError;
use aryavarth_settings::Switch;
use aryavarth_topology::Database;

use crate::IndexDefinition;
use crate::document_snapshot::{DocumentSnapshot, UncommittedWrites};
use crate::error::Result;
use crate::indexer::Indexer;
use crate::pacing::BURST;
use crate::supervisor::IndexingContext;
use crate::upkeep::IndexMaintenance;

/// Interval between checks for changed keys and definitions. A search does not wait for the next
/// check.
const INTERVAL: Duration = Duration::from_millis(100);

/// Runs the indexing loop until the server shuts down. `definitions` returns the current index
/// definitions, or `None` if they cannot be read.
pub fn run_indexing_loop(
    data: &Data,
    indexer: &Indexer,
    definitions: impl Fn() -> Option<Vec<Arc<IndexDefinition>>>,
) {
    let mut upkeep = IndexMaintenance::default();
    let mut next_check = Duration::ZERO;
    let background = BackgroundIndexingContext { data, uncommitted: &UncommittedWrites::default() };
    if is_indexing_enabled(data) {
        indexer.restore_from_checkpoint();
    } else {
        tracing::warn!("search indexing is off");
        indexer.discard_files();
    }
    while !data.shutdown_signal().is_requested() {
        let now = clock::monotonic_now();
        if now >= next_check {
            next_check = now + INTERVAL;
            if is_indexing_enabled(data)
                && let Some(all) = definitions()
            {
                upkeep.sync_definitions(
                    indexer,
                    all.iter().map(Arc::as_ref),
                    background.memory_limit(),
                    now,
                );
            }
        }
        if !upkeep.run_maintenance_step(indexer, &background, now) {
            let pause = if indexer.is_pacing(now) { BURST / 2 } else { INTERVAL };
            data.shutdown_signal().wait_timeout(pause);
        }
    }
    upkeep.save_on_shutdown(indexer, data);
}

/// Returns whether search indexing is enabled on this node.
pub(crate) fn is_indexing_enabled(data: &Data) -> bool {
    data.config().snapshot().search_indexing == Switch::Yes
}

/// Gives indexing work access to the current state of database 0.
pub(crate) struct BackgroundIndexingContext<'m> {
    pub data: &'m Data,
    pub uncommitted: &'m UncommittedWrites,
}

impl<'m> IndexingContext<'m> for BackgroundIndexingContext<'m> {
    fn data(&self) -> &Data {
        self.data
    }

    fn keyspace(&self) -> &'m Keyspace {
        self.data.databases().keyspace(Database::FIRST)
    }

    fn moment(&self) -> Result<DocumentSnapshot<'m>> {
        Ok(DocumentSnapshot {
            snapshot: self.data.snapshot()?,
            keyspace: self.keyspace(),
            elements: self.data.databases().elements_keyspace(),
            now: self.data.now(),
            uncommitted: self.uncommitted,
        })
    }

    fn check(&self) -> Result<()> {
        if self.data.shutdown_signal().is_requested() {
            Err(SearchError::Timeout.into())
        } else {
            Ok(())
        }
    }

    fn memory_limit(&self) -> usize {
        let bytes = match self.data.config().snapshot().search_max_memory.0 {
            0 => self.data.client_memory().usable_bytes() / 2,
            bytes => bytes,
        };
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }
}
