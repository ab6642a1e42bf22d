//! Keeps the segment files of all indexes in proportion to the data in the store.
//!
//! Definitions can multiply data in many ways, for example with a thousand fields over one value,
//! overlapping JSON paths, or hundreds of indexes over the same keys. Instead of restricting each
//! of these, the indexer measures the files and compares their total size with one budget. An index
//! that exceeds the budget is emptied as a whole, so that its searches fail instead of returning
//! incomplete results.

use std::sync::atomic::Ordering;

use aryavarth::Stats;
use aryavarth_keyspace::Data;

use super::{LOCK_TIMEOUT, LiveIndex, Phase, State};
use crate::error::{IndexerError, Result};
use crate::supervisor::IndexingContext;

/// The budget for index files in an empty store, in bytes.
const BASE_BYTES: usize = 32 << 20;
/// Number of bytes that each byte of live data adds to the budget.
const BYTES_PER_DATA_BYTE: u64 = 16;
/// The assumed compression ratio of compressed records, whose original size is not known.
const COMPRESSION_RATIO: u64 = 4;

/// Returns the maximum size of the segment files of all indexes combined, in bytes.
pub(crate) fn file_limit(stats: &Stats) -> usize {
    let compressed = stats.compressed_bytes.min(stats.live_bytes);
    let data = stats.live_bytes + compressed * (COMPRESSION_RATIO - 1);
    usize::try_from(data * BYTES_PER_DATA_BYTE).unwrap_or(usize::MAX).saturating_add(BASE_BYTES)
}

/// Returns the [`file_limit`] if `bytes` exceeds it. Small sizes are accepted without computing the
/// store's statistics.
pub(crate) fn exceeded_file_limit(data: &Data, bytes: usize) -> Option<usize> {
    (bytes > BASE_BYTES).then(|| file_limit(&data.store_stats())).filter(|limit| bytes > *limit)
}

impl LiveIndex {
    /// Empties this index if the files of all indexes exceed their budget, and this index uses more
    /// than an equal share of it.
    ///
    /// # Errors
    /// Fails if the index was emptied.
    pub(super) fn enforce_file_limit(
        &self,
        state: &mut State,
        context: &dyn IndexingContext<'_>,
    ) -> Result<()> {
        self.usage.update_sizes(Some(&state.index));
        let exceeded = exceeded_file_limit(context.data(), self.usage.total_file_bytes())
            .filter(|limit| self.usage.file_bytes() > self.usage.per_index_share(*limit));
        let Some(limit) = exceeded else { return Ok(()) };
        let index = self.name.escape_ascii();
        if self.may_shrink_if_rebuilt(state, context) {
            tracing::warn!(%index, limit, "index files exceed their budget; rebuilding the index");
            let graphs = state
                .recovery
                .run_graph_operation(("saving", &self.name), || state.index.save_graphs())?;
            self.empty(state, Phase::New(graphs));
        } else {
            tracing::error!(%index, limit, "index files too large for the data; index fewer fields");
            self.empty(state, Phase::FilesTooLarge(limit));
            self.is_too_large.store(true, Ordering::Relaxed);
        }
        if let Some(folder) = self.storage.segment_directory() {
            folder.remove_unused_segments();
        }
        Err(IndexerError::FilesTooLarge { limit })
    }

    /// Returns whether the files may contain keys that have since been deleted or replaced. A
    /// deletion lowers the budget immediately, whereas the files only shrink when they are merged.
    fn may_shrink_if_rebuilt(&self, state: &State, context: &dyn IndexingContext<'_>) -> bool {
        let now = context.data().now().0;
        matches!(state.phase, Phase::Following)
            && (state.index.has_obsolete_documents()
                || self.is_behind(&state.index, context.keyspace(), now, context.memory_limit()))
    }

    /// Enforces the budget for index files on this index, unless a search is using it.
    pub(crate) fn try_enforce_file_limit(&self, context: &dyn IndexingContext<'_>) {
        if let Some(mut state) = self.state.try_write_for(LOCK_TIMEOUT)
            && let Err(IndexerError::Panicked(_)) = self.enforce_file_limit(&mut state, context)
        {
            self.discard(&mut state);
        }
    }
}
