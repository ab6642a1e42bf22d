//! The task that applies a replica's committed entries.
//!
//! Applying is cheap, because the data is already in the log and only the index has to be updated,
//! which is done for many entries at a time. The task can nevertheless be blocked for a long time
//! (see [`apply_gate`](crate::raft::apply_gate)). The replica continues to vote and store entries
//! during that time.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_raft::Role;
use tokio::task::JoinHandle;

use crate::entry_log::EntryIndex;
use crate::error::Result;
use crate::raft::delays;
use crate::raft::group::Group;
use crate::raft::marks::PendingBarriers;
use crate::raft::replica::{HaltOnDrop, Replica};
use crate::raft::state::ReplicaState;
use crate::raft::stepping_down::step_down;
use crate::raft::timing::Timing;
use crate::runtime::{self, BootInstant};

/// Maximum number of entries that are applied before the callers that proposed them are notified.
const MAX_ENTRIES_PER_STEP: u64 = 1024;

/// Spawns the applier task, which exits when the replica stops.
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
    let mut handover: Option<JoinHandle<()>> = None;
    while !replica.gate.is_sealed() {
        let next = begin_step(&mut replica.state(), &replica.marks);
        #[cfg_attr(
            not(feature = "simulation"),
            expect(unused_variables, reason = "for slow disks")
        )]
        let Some((indexes, effects)) = next else {
            replica.to_apply.notified().await;
            continue;
        };
        let last = EntryIndex(indexes.end.0 - 1);
        // Assume the worst for entries that have been evicted from the cache, because they may be
        // large.
        let work = replica.cache.apply_cost(indexes).unwrap_or(usize::MAX);
        #[cfg(feature = "simulation")]
        if let Some(host) = crate::simulation::Host::current() {
            host.simulate_apply_latency(effects).await;
        }
        replica.gate.apply(&replica.log, last, work).await?;
        replica.marks.record_applied(replica, last);
        let is_late = replica.step(|state| {
            state.mark_applied(last);
            is_late_leader(state, replica.timing)
        })?;
        if is_late && handover.as_ref().is_none_or(JoinHandle::is_finished) {
            let group = Group::from(Arc::clone(replica));
            handover = Some(runtime::spawn(async move { step_down(&group).await }));
        }
    }
    Ok(())
}

/// Returns whether this node has won an election but has such a large apply backlog that another
/// voter might be able to serve sooner.
fn is_late_leader(state: &ReplicaState, timing: Timing) -> bool {
    state.raft.role() == Role::Leader
        && !state.raft.is_ready()
        && delays::lag_if_over_limit(
            Duration::ZERO,
            state.backlog.estimate(BootInstant::now()),
            timing,
        )
        .is_some()
}

/// Returns the range of entries to apply next, and the number of write operations in them.
fn begin_step(
    state: &mut ReplicaState,
    marks: &PendingBarriers,
) -> Option<(Range<EntryIndex>, u64)> {
    let start = state.raft.last_applied().map_or(0, |applied| applied.index.0 + 1);
    let end = (state.to_apply?.index.0 + 1).min(start + MAX_ENTRIES_PER_STEP);
    let end = marks.limit_apply_range(EntryIndex(start), EntryIndex(end)).0;
    (start < end).then(|| {
        let (last, effects) =
            state.backlog.begin_apply_step(EntryIndex(end - 1), BootInstant::now());
        (EntryIndex(start)..last.next(), effects)
    })
}
