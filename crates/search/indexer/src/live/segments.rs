//! Decides when an index flushes its write buffer, and runs its segment merges.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::return_free_memory;
use aryavarth_base::clock;
use aryavarth_base::containment::contain_panic;
use aryavarth_postings::{Segment, SegmentDestination};
use aryavarth_query::SearchError;
use aryavarth_search_index::{MergeMode, PlannedFlush};
use parking_lot::RwLockWriteGuard;

use super::{LOCK_TIMEOUT, LiveIndex, Phase, SAVE_TIMEOUT, State};
use crate::error::{IndexerError, Result};
use crate::supervisor::IndexingContext;
use crate::usage::is_memory_scarce;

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

    /// Seals the write buffer for the background thread if a flush is due, and then
    /// [updates](LiveIndex::count_memory) the index's recorded memory usage.
    ///
    /// The flush happens immediately, under the lock, if the index is not searchable yet, if memory
    /// is scarce, or if a second buffer has filled up before the first was written.
    pub(super) fn enforce_memory_limit(
        &self,
        state: &mut State,
        supervisor: &dyn IndexingContext<'_>,
    ) -> Result<()> {
        let is_due = self.is_flush_due(state, supervisor);
        let is_scarce = || {
            let others = self.usage.total_memory().saturating_sub(self.usage.memory_usage());
            is_memory_scarce(others + state.index.memory_usage(), supervisor.memory_limit())
        };
        let is_urgent = match state.index.has_sealed_buffer() {
            true => is_due || is_scarce(),
            false => is_due && (!matches!(state.phase, Phase::Following) || is_scarce()),
        };
        if is_urgent {
            self.storage.record_change();
            let name = self.name.escape_ascii();
            let freed = state.index.buffer_memory();
            contain_panic(format_args!("flush of {name}"), || {
                self.storage.flush(|to| state.index.flush(to))
            })??;
            state.activity.last_flush = clock::monotonic_now();
            if freed > RELEASE_MEMORY_THRESHOLD && state.activity.is_idle() {
                return_free_memory();
            }
            self.enforce_file_limit(state, supervisor)?;
        } else if is_due {
            state.index.seal_buffer();
        }
        state.index.limit_override_memory(self.usage.per_index_share(memory_share(supervisor)));
        self.count_memory(state, supervisor.memory_limit())
    }

    /// Writes the sealed buffer to a segment concurrently with searches and updates.
    pub(super) fn flush_sealed_buffer(
        &self,
        plan: PlannedFlush,
        supervisor: &dyn IndexingContext<'_>,
    ) -> Result<()> {
        let name = self.name.escape_ascii();
        let written = contain_panic(format_args!("flush of {name}"), || {
            self.storage.flush(|to| plan.write(to))
        });
        // Give up if a slow search holds the lock, because other indexes need this thread. The
        // flush is then repeated later.
        let deadline = clock::monotonic_now() + 2 * SAVE_TIMEOUT;
        let mut state = self.lock_with_backoff(supervisor, deadline)?;
        let finished = written.and_then(|segment| {
            contain_panic(format_args!("end of a flush of {name}"), || {
                segment.map(|it| state.index.finish_flush(&plan, it))
            })
        });
        finished.inspect_err(|_| self.discard(&mut state))??;
        state.activity.last_flush = clock::monotonic_now();
        let freed = self.usage.memory_usage().saturating_sub(state.index.memory_usage());
        match self.enforce_file_limit(&mut state, supervisor) {
            Err(IndexerError::Panicked(_)) => self.discard(&mut state),
            outcome => outcome?,
        }
        let is_idle = state.activity.is_idle();
        // Unlock first, because dropping the plan frees the buffer, which is slow.
        drop(state);
        drop(plan);
        self.storage.record_change();
        if freed > RELEASE_MEMORY_THRESHOLD && is_idle {
            return_free_memory();
        }
        Ok(())
    }

    /// Acquires the write lock, or fails once `deadline` has passed. The first attempts are short,
    /// because new searches are blocked for as long as this thread waits for the lock.
    fn lock_with_backoff(
        &self,
        supervisor: &dyn IndexingContext<'_>,
        deadline: Duration,
    ) -> Result<RwLockWriteGuard<'_, State>> {
        let mut timeout = LOCK_TIMEOUT;
        while clock::monotonic_now() < deadline {
            if let Some(state) = self.state.try_write_for(timeout) {
                return Ok(state);
            }
            supervisor.check()?;
            std::thread::sleep(timeout);
            timeout = SAVE_TIMEOUT.min(2 * timeout);
        }
        Err(SearchError::Timeout.into())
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
        supervisor.check()?;
        let mut state = self.lock_with_backoff(supervisor, Duration::MAX)?;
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
