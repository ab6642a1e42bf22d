//! Detects when a leader should step down even though a majority responds to its heartbeats.
//!
//! A leader that cannot make progress, for example because its disk has stalled, still prevents
//! elections by sending heartbeats. Stepping down gives another node the chance to serve. If none
//! can, clients at least get a reply instead of waiting.

use aryavarth::EntryId;

use crate::followers::Follower;
use crate::protocol::{StepDownReason, Time};
use crate::raft::Raft;

/// Tracks how long a condition such as a stalled disk has prevented the leader from committing
/// entries.
#[derive(Clone, Copy)]
pub(crate) struct StepDownTimer {
    obstacle: StepDownReason,
    committed: Option<EntryId>,
    since: Time,
}

/// Returns the reason why the leader should step down, if any. It should step down once a condition
/// such as a stalled disk has prevented it from serving for too long. Call this on every leader
/// tick.
pub(crate) fn poll_step_down_reason<D: Clone>(raft: &mut Raft<D>) -> Option<StepDownReason> {
    let before = raft.leading.as_mut()?.hindered.take();
    let obstacle = current(raft)?;
    let (leases, committed) = match obstacle {
        StepDownReason::EntriesLost => (0, None),
        // Commit progress does not reset this timer, because entries can commit even without a
        // lease.
        StepDownReason::LateAnswers => (4, None),
        StepDownReason::AwaitsSnapshot | StepDownReason::DiskStalled => (8, raft.last_committed()),
    };
    let same = before.filter(|it| (it.obstacle, it.committed) == (obstacle, committed));
    let leader = raft.leading.as_mut()?;
    let since = same.map_or(raft.now, |it| it.since).max(leader.listening_since);
    leader.hindered = Some(StepDownTimer { obstacle, committed, since });
    (raft.now >= since + raft.timeouts.lease * leases).then_some(obstacle)
}

fn current<D: Clone>(raft: &Raft<D>) -> Option<StepDownReason> {
    let lease = raft.timeouts.lease;
    let committed = raft.last_committed();
    let is_alive = |it: &Follower| it.was_seen_within(lease, raft.now);
    let fails = |it: &Follower| it.has_been_failing_for(2 * lease);
    let mut voters = raft.members().voters().filter_map(|voter| raft.follower(voter));
    if raft.members().is_only_voter(raft.node()) || !raft.has_quorum_matching(is_alive) {
        None
    } else if !raft.has_quorum_matching(|it| {
        is_alive(it) && it.round_trip < raft.timeouts.safe_lease_duration()
    }) {
        Some(StepDownReason::LateAnswers).filter(|_| !planted!(SlowLeaderStays))
    } else if committed == raft.log().last() {
        None
    } else if voters.any(|it| is_alive(it) && fails(it))
        && !raft.has_quorum_matching(|it| is_alive(it) && !fails(it) && it.snapshot.is_none())
    {
        Some(StepDownReason::EntriesLost).filter(|_| !planted!(StuckLeaderStays))
    } else if !raft.is_ready() {
        // Do not step down. The leader has not started serving, so no client is waiting for it, and
        // a new election would only interrupt any snapshot transfer.
        None
    } else if !raft.has_quorum_matching(|it| is_alive(it) && it.matched >= raft.log().last_purged())
    {
        Some(StepDownReason::AwaitsSnapshot)
    } else {
        raft.has_quorum_matching(|it| it.matched > committed).then_some(StepDownReason::DiskStalled)
    }
}
