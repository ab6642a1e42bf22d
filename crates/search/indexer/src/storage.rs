//! The on-disk layout of search indexes.
//!
//! ```text
//!  search/NAME.*                segments
//!  search-graphs/HASH           the edges of an index's vector graphs
//!  segments/search-checkpoint   each index's segments, and the log position to replay from
//! ```

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use aryavarth::KvStore;
use aryavarth_postings::{PostingsError, SegmentDestination, SegmentDirectory};

use crate::graph_files::GraphFiles;

pub(crate) struct Storage {
    folder: Arc<SegmentDirectory>,
    pub graphs: GraphFiles,
    /// Whether saving is disabled, in which case the data directory must not be modified.
    is_stopped: AtomicBool,
    /// Whether the last flush has failed. Only the first failure is logged.
    is_failing: AtomicBool,
    /// A counter that is incremented by every change that warrants a new checkpoint.
    version: AtomicU64,
}

impl Storage {
    pub fn for_store(store: &KvStore) -> Storage {
        let folder = SegmentDirectory::new(
            Arc::clone(store.disk_and_log_folder().0),
            store.directory().join("search"),
        );
        let graphs = GraphFiles::in_directory(store.directory());
        let (is_stopped, is_failing, version) = Default::default();
        Storage { folder, graphs, is_stopped, is_failing, version }
    }

    pub fn disable_persistence(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    pub fn enable_persistence(&self) {
        self.is_stopped.store(false, Relaxed);
    }

    pub fn is_persistence_disabled(&self) -> bool {
        self.is_stopped.load(Relaxed)
    }

    /// Returns the segment directory, or `None` while saving is disabled.
    pub fn segment_directory(&self) -> Option<&Arc<SegmentDirectory>> {
        (!self.is_persistence_disabled()).then_some(&self.folder)
    }

    /// Checks that writing `bytes` to `directory` leaves enough disk space for the store.
    pub fn check_free_space(&self, directory: &Path, bytes: usize) -> io::Result<()> {
        self.folder.check_free_space(directory, bytes as u64)
    }

    pub fn record_change(&self) {
        self.version.fetch_add(1, Relaxed);
    }

    pub fn version(&self) -> u64 {
        self.version.load(Relaxed)
    }

    /// Calls `write` to flush a buffer to a new segment. If the disk write fails, the segment is
    /// kept in memory until a merge moves it to disk.
    pub fn flush<T>(
        &self,
        mut write: impl FnMut(SegmentDestination<'_>) -> Result<T, PostingsError>,
    ) -> Result<T, PostingsError> {
        if let Some(folder) = self.segment_directory() {
            let outcome = write(SegmentDestination::Folder(folder));
            match (self.is_failing.swap(outcome.is_err(), Relaxed), outcome) {
                (_, Ok(written)) => return Ok(written),
                (false, Err(error)) => {
                    tracing::warn!(%error, "cannot store search indexes on disk, so they will grow in memory")
                }
                (true, Err(_)) => {}
            }
        }
        write(SegmentDestination::Memory)
    }
}
