//! Decides when an index flushes its write buffer, and runs its segment merges.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::return_free_memory;
use aryavarth_base::clock;
use aryavarth_base::containment::contain_panic;
use aryavarth_postings::{Segment, SegmentDestination};
use aryavarth_search_index::MergeMode;

use super::{LOCK_TIMEOUT, LiveIndex, SAVE_TIMEOUT, State};
use crate::error::Result;
use crate::supervisor::IndexingContext;

/// Maximum number of documents in the write buffer, which bounds how many must be reindexed after a
/// restart.
const MAX_BUFFERED: usize = 8192;
/// A write buffer or an in-memory segment may use up to `1 / BUFFER_MEMORY_DIVISOR` of
/// `search-max-memory`.
const BUFFER_MEMORY_DIVISOR: usize = 16;
/// Lower bound on the memory limit for a write buffer or an in-memory segment, in bytes.
const MIN_MEMORY_SHARE: usize = 64 << 10;
/// The memory limit for the write buffers of all indexes combined, as a multiple of the limit for
/// one buffer.
const FULL_BUFFERS: usize = 4;
/// An idle index flushes its write buffer once the buffer is more than `1 / IDLE_FLUSH_DIVISOR`
/// full.
const IDLE_FLUSH_DIVISOR: usize = 32;
/// An index is idle after this time without new documents.
const IDLE_TIME: Duration = Duration::from_secs(2);
/// If flushes are further apart than this, the write rate is low enough to merge segments
/// aggressively.
const SLOW_FLUSHES: Duration = Duration::from_secs(30);
/// After a flush or merge of more than this many bytes, an idle index asks the allocator to release
/// its free memory.
const RELEASE_MEMORY_THRESHOLD: usize = 1 << 20;

/// The monotonic timestamps of an index's last change and last flush.
#[derive(Default)]
pub(super) struct ActivityTimestamps {
    last_change: Option<Duration>,
    last_flush: Duration,
}

impl ActivityTimestamps {
    pub fn record_change(&mut self) {
        self.last_change = Some(clock::monotonic_now());
    }

    fn is_idle(&self) -> bool {
        self.last_change.is_none_or(|last| clock::monotonic_now() > last + IDLE_TIME)
    }

    fn effort(&self) -> MergeMode {
        let is_calm = self.is_idle() || clock::monotonic_now() > self.last_flush + SLOW_FLUSHES;
        if is_calm { MergeMode::Idle } else { MergeMode::Busy }
    }
}

fn memory_share(supervisor: &dyn IndexingContext<'_>) -> usize {
    MIN_MEMORY_SHARE.max(supervisor.memory_limit() / BUFFER_MEMORY_DIVISOR)
}

impl LiveIndex {
    pub(super) fn is_flush_due(&self, state: &State, supervisor: &dyn IndexingContext<'_>) -> bool {
        let full = supervisor.data().config().snapshot().search_buffer_size.0 as usize;
        let full = full.min(memory_share(supervisor));
        let share = self.usage.per_index_share(FULL_BUFFERS * full);
        let most = match state.activity.is_idle() {
            // Flush early if the memory limit is exceeded, because the alternative is to free
            // memory by emptying a whole index.
            _ if self.usage.total_memory() > supervisor.memory_limit() => {
                full.min(MIN_MEMORY_SHARE / 4)
            }
            true => (full / IDLE_FLUSH_DIVISOR).min(share / 2),
            false if self.usage.total_buffer_bytes() > FULL_BUFFERS * full => full.min(share),
            false => full,
        };
        state.index.buffer_memory() > most || state.index.buffered_document_count() >= MAX_BUFFERED
    }

    /// Flushes the write buffer if a flush is due, and then [updates](LiveIndex::count_memory) the
    /// index's recorded memory usage.
    pub(super) fn enforce_memory_limit(
        &self,
        state: &mut State,
        supervisor: &dyn IndexingContext<'_>,
    ) -> Result<()> {
        if self.is_flush_due(state, supervisor) {
            let name = self.name.escape_ascii();
            let freed = state.index.buffer_memory();
            contain_panic(format_args!("flush of {name}"), || {
                self.storage.flush(&mut state.index)
            })??;
            state.activity.last_flush = clock::monotonic_now();
            if freed > RELEASE_MEMORY_THRESHOLD && state.activity.is_idle() {
                return_free_memory();
            }
            self.enforce_file_limit(state, supervisor)?;
        }
        self.count_memory(state, supervisor.memory_limit())
    }

    /// Returns the index's segments, or an empty list if the index is locked for writing.
    pub(crate) fn segments(&self) -> Vec<Arc<Segment>> {
        self.state
            .try_read_for(LOCK_TIMEOUT)
            .map(|it| it.index.segments().to_vec())
            .unwrap_or_default()
    }

    /// Performs one segment merge concurrently with searches and updates. Returns whether a merge
    /// was due.
    pub(crate) fn merge_segments(
        &self,
        to: SegmentDestination<'_>,
        supervisor: &dyn IndexingContext<'_>,
    ) -> Result<bool> {
        let state = self
            .state
            .try_read_for(SAVE_TIMEOUT)
            .filter(|it| it.index.corruption_error().is_none());
        let Some((plan, effort)) = state.and_then(|state| {
            let effort = state.activity.effort();
            let plan = |most| state.index.plan_merge(effort, to, most);
            let plan = match to {
                // Query the free disk space only if a merge is actually due.
                SegmentDestination::Folder(folder) => {
                    plan(usize::MAX).and_then(|_| plan(folder.available_bytes() as usize))
                }
                SegmentDestination::Memory => plan(memory_share(supervisor)),
            };
            Some((plan?, effort))
        }) else {
            return Ok(false);
        };
        let name = self.name.escape_ascii();
        let written = contain_panic(format_args!("merge of {name}"), || {
            let merged = plan.write(to, &|| supervisor.data().shutdown_signal().is_requested())?;
            merged.iter().try_for_each(Segment::sync).map(|()| merged)
        });
        // Start with a short timeout for the write lock, because new searches are blocked for as
        // long as this thread waits for it.
        let mut timeout = LOCK_TIMEOUT;
        let mut state = loop {
            supervisor.check()?;
            match self.state.try_write_for(timeout) {
                Some(state) => break state,
                None => std::thread::sleep(timeout),
            }
            timeout = SAVE_TIMEOUT.min(2 * timeout);
        };
        let finished = written.and_then(|merged| {
            contain_panic(format_args!("end of a merge of {name}"), || {
                merged.map(|it| state.index.finish_merge(&plan, it))
            })
        });
        finished.inspect_err(|_| self.discard(&mut state))??;
        self.usage.update_sizes(Some(&state.index));
        drop(state);
        self.storage.record_change();
        if plan.input_bytes() > RELEASE_MEMORY_THRESHOLD && effort == MergeMode::Idle {
            return_free_memory();
        }
        Ok(true)
    }
}
