//! Detects when a leader should step down even though a majority responds to its heartbeats.
//!
//! A leader that cannot make progress, for example because its disk has stalled, still prevents
//! elections by sending heartbeats. Stepping down gives another node the chance to serve. If none
//! can, clients at least get a reply instead of waiting.

use aryavarth::EntryId;

use crate::followers::Follower;
use crate::protocol::{LeaderObstacle, Time};
use crate::raft::Raft;

/// Tracks how long a condition such as a stalled disk has prevented the leader from committing
/// entries.
#[derive(Clone, Copy)]
pub(crate) struct OngoingObstacle {
    obstacle: LeaderObstacle,
    committed: Option<EntryId>,
    since: Time,
}

/// Returns the condition, such as a stalled disk, that has kept the leader from serving for so long
/// that it should step down. Call this on every leader tick.
pub(crate) fn persistent_obstacle<D: Clone>(raft: &mut Raft<D>) -> Option<LeaderObstacle> {
    let before = raft.leading.as_mut()?.hindered.take();
    let obstacle = current(raft)?;
    let (leases, committed) = match obstacle {
        LeaderObstacle::EntriesLost => (0, None),
        // Commit progress does not reset this timer, because entries can commit even without a
        // lease.
        LeaderObstacle::LateAnswers => (4, None),
        LeaderObstacle::AwaitsSnapshot | LeaderObstacle::DiskStalled => (8, raft.last_committed()),
    };
    let same = before.filter(|it| (it.obstacle, it.committed) == (obstacle, committed));
    let leader = raft.leading.as_mut()?;
    let since = same.map_or(raft.now, |it| it.since).max(leader.listening_since);
    leader.hindered = Some(OngoingObstacle { obstacle, committed, since });
    (raft.now >= since + raft.timeouts.lease * leases).then_some(obstacle)
}

fn current<D: Clone>(raft: &Raft<D>) -> Option<LeaderObstacle> {
    let lease = raft.timeouts.lease;
    let committed = raft.last_committed();
    let is_alive = |it: &Follower| it.was_seen_within(lease, raft.now);
    let fails = |it: &Follower| it.has_failed_for(2 * lease);
    let mut voters = raft.members().voters().filter_map(|voter| raft.follower(voter));
    if raft.members().is_only_voter(raft.node()) || !raft.is_majority(is_alive) {
        None
    } else if !raft.is_majority(|it| is_alive(it) && it.round_trip < raft.timeouts.trusted_lease())
    {
        Some(LeaderObstacle::LateAnswers).filter(|_| !planted!(SlowLeaderStays))
    } else if committed == raft.log().last() {
        None
    } else if voters.any(|it| is_alive(it) && fails(it))
        && !raft.is_majority(|it| is_alive(it) && !fails(it) && it.snapshot.is_none())
    {
        Some(LeaderObstacle::EntriesLost).filter(|_| !planted!(StuckLeaderStays))
    } else if !raft.is_ready() {
        // Do not step down. The leader has not started serving, so no client is waiting for it, and
        // a new election would only interrupt any snapshot transfer.
        None
    } else if !raft.is_majority(|it| is_alive(it) && it.matched >= raft.log().last_purged()) {
        Some(LeaderObstacle::AwaitsSnapshot)
    } else {
        raft.is_majority(|it| it.matched > committed).then_some(LeaderObstacle::DiskStalled)
    }
}
