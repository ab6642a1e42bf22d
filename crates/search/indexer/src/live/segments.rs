//! When an index writes its buffer, and how it takes part in a merge.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::return_free_memory;
use aryavarth_base::clock;
use aryavarth_base::containment::contain;
use aryavarth_postings::{Destination, Segment};
use aryavarth_search_index::Effort;

use super::{LOCK_TIMEOUT, LiveIndex, SAVE_TIMEOUT, State};
use crate::error::Result;
use crate::supervisor::Supervisor;

/// Maximum number of documents in a buffer. A restart indexes them again.
const MAX_BUFFERED: usize = 8192;
/// A buffer, or a segment in memory, may take 1/n of `search-max-memory`.
const SHARE: usize = 16;
/// That limit is at least so many bytes.
const LEAST: usize = 64 << 10;
/// All buffers together may take the memory of so many full ones.
const FULL_BUFFERS: usize = 4;
/// An idle index keeps up to 1/n of a full buffer.
const IDLE_SHARE: usize = 32;
/// An index is idle after this time without new documents.
const IDLE_TIME: Duration = Duration::from_secs(2);
/// If a buffer takes longer to fill, merges can afford to leave few segments.
const SLOW_FLUSHES: Duration = Duration::from_secs(30);
/// After work on so many bytes, the allocator should return its free memory.
const MUCH: usize = 1 << 20;

/// Times of the monotonic clock.
#[derive(Default)]
pub(super) struct Activity {
    last_change: Option<Duration>,
    last_flush: Duration,
}

impl Activity {
    pub fn note_change(&mut self) {
        self.last_change = Some(clock::monotonic());
    }

    fn is_idle(&self) -> bool {
        self.last_change.is_none_or(|last| clock::monotonic() > last + IDLE_TIME)
    }

    fn effort(&self) -> Effort {
        let is_calm = self.is_idle() || clock::monotonic() > self.last_flush + SLOW_FLUSHES;
        if is_calm { Effort::Idle } else { Effort::Busy }
    }
}

fn memory_share(supervisor: &dyn Supervisor<'_>) -> usize {
    LEAST.max(supervisor.memory_limit() / SHARE)
}

impl LiveIndex {
    pub(super) fn is_flush_due(&self, state: &State, supervisor: &dyn Supervisor<'_>) -> bool {
        let full = supervisor.data().config().current().search_buffer_size.0 as usize;
        let full = full.min(memory_share(supervisor));
        let share = self.usage.share(FULL_BUFFERS * full);
        let most = match state.activity.is_idle() {
            // Better than emptying an index.
            _ if self.usage.total_memory() > supervisor.memory_limit() => full.min(LEAST / 4),
            true => (full / IDLE_SHARE).min(share / 2),
            false if self.usage.total_buffers() > FULL_BUFFERS * full => full.min(share),
            false => full,
        };
        state.index.buffer_memory() > most || state.index.buffered() >= MAX_BUFFERED
    }

    /// Flushes the buffer if that is due, and then [counts](LiveIndex::count_memory) the memory.
    pub(super) fn limit_memory(
        &self,
        state: &mut State,
        supervisor: &dyn Supervisor<'_>,
    ) -> Result<()> {
        if self.is_flush_due(state, supervisor) {
            let name = self.name.escape_ascii();
            let freed = state.index.buffer_memory();
            contain(format_args!("flush of {name}"), || self.storage.flush(&mut state.index))??;
            state.activity.last_flush = clock::monotonic();
            if freed > MUCH && state.activity.is_idle() {
                return_free_memory();
            }
        }
        self.count_memory(state, supervisor.memory_limit())
    }

    /// Empty while the index is locked.
    pub(crate) fn segments(&self) -> Vec<Arc<Segment>> {
        self.state
            .try_read_for(LOCK_TIMEOUT)
            .map(|it| it.index.segments().to_vec())
            .unwrap_or_default()
    }

    /// Does one merge, beside searches and changes. Returns whether one was due.
    pub(crate) fn merge(
        &self,
        to: Destination<'_>,
        supervisor: &dyn Supervisor<'_>,
    ) -> Result<bool> {
        let state =
            self.state.try_read_for(SAVE_TIMEOUT).filter(|it| it.index.corruption().is_none());
        let Some((plan, effort)) = state.and_then(|state| {
            let effort = state.activity.effort();
            let plan = |most| state.index.plan_merge(effort, to, most);
            let plan = match to {
                // Only a merge that is due asks the volume.
                Destination::Folder(folder) => {
                    plan(usize::MAX).and_then(|_| plan(folder.room() as usize))
                }
                Destination::Memory => plan(memory_share(supervisor)),
            };
            Some((plan?, effort))
        }) else {
            return Ok(false);
        };
        let name = self.name.escape_ascii();
        let written = contain(format_args!("merge of {name}"), || {
            let merged = plan.write(to, &|| supervisor.data().shutdown().is_requested())?;
            merged.iter().try_for_each(Segment::sync).map(|()| merged)
        });
        // A waiting writer stops new searches. So the first attempts are short.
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
            contain(format_args!("end of a merge of {name}"), || {
                merged.map(|it| state.index.finish_merge(&plan, it))
            })
        });
        finished.inspect_err(|_| self.discard(&mut state))??;
        self.usage.count(Some(&state.index));
        drop(state);
        self.storage.note_change();
        if plan.bytes() > MUCH && effort == Effort::Idle {
            return_free_memory();
        }
        Ok(true)
    }
}
