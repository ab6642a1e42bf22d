//! The task that applies the committed entries of a replica.
//!
//! Applying is cheap: the bytes are in the log already, and the index is updated to point at them,
//! for many entries at once. The task may wait for long, see
//! [`apply_gate`](crate::raft::apply_gate). Meanwhile the replica still votes and stores entries.

use std::ops::Range;
use std::sync::Arc;

use crate::entry_log::EntryIndex;
use crate::error::Result;
use crate::raft::replica::{HaltOnDrop, Replica};
use crate::raft::state::State;
use crate::runtime;

/// Maximum number of entries that are applied before the callers that proposed them are notified.
const APPLIED_AT_ONCE: u64 = 1024;

/// Starts the task. It ends when the replica stops.
pub(crate) fn start(replica: &Arc<Replica>) {
    let halt = HaltOnDrop(Arc::clone(replica));
    runtime::spawn(async move {
        let replica = &halt.0;
        if let Err(error) = run(replica).await {
            replica.fail(&error);
        }
        drop(halt);
    });
}

async fn run(replica: &Arc<Replica>) -> Result<()> {
    while !replica.gate.is_sealed() {
        let next = next_entries(&replica.state());
        let Some(indexes) = next else {
            replica.to_apply.notified().await;
            continue;
        };
        let last = EntryIndex(indexes.end.0 - 1);
        // Entries that have left the cache may be large.
        let work = replica.cache.work(indexes).unwrap_or(usize::MAX);
        replica.gate.apply(&replica.log, last, work).await?;
        replica.step(|state| state.applied(last))?;
    }
    Ok(())
}

fn next_entries(state: &State) -> Option<Range<EntryIndex>> {
    let start = state.raft.last_applied().map_or(0, |applied| applied.index.0 + 1);
    let end = (state.to_apply?.index.0 + 1).min(start + APPLIED_AT_ONCE);
    (start < end).then_some(EntryIndex(start)..EntryIndex(end))
}
