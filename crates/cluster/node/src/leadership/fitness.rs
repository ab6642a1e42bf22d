//! Decides whether a node is fit to be given the leadership of a shard. Every leadership transfer
//! uses this check.
//!
//! ```text
//!  the reconciler orders a transfer ─────────┐
//!  the leader is stopping or cannot serve ───┴─▶ check the target's health ─▶ Raft transfer
//! ```
//!
//! The leader of the meta group decides based on the latest heartbeats, which may be a few seconds
//! old. The shard's leader therefore checks again just before the transfer, using a fresh response
//! from the target.
//!
//! The state of the search indexes only ranks the fit nodes. A node that is still building its
//! indexes can lead if no ready node is able to, so index builds never leave a shard without a
//! leader.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{Activity, Group, GroupStatus, MemberRole, Role, Timeout, Timing};
use aryavarth_topology::{META_GROUP, Mode, NodeId, NodeSet, ShardId, group_name};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::health::local::LocalHealth;
use crate::knowledge::ClusterStateCache;
use crate::leadership::failed_transfers::FailedTransfers;
use crate::messages::{Health, LeaderReport, PeerRequest, PeerResponse, SearchReadiness};
use crate::peers::Peers;
use crate::timeouts::QUICK_REQUEST_TIMEOUT;

/// A follower that has been silent for longer than this is not asked to lead. The period spans
/// several Raft heartbeats.
pub(crate) const MAX_SILENCE: Timeout = Timeout::from_millis(600);
/// Maximum number of log entries by which the target of a leadership transfer may lag. The target
/// receives the missing entries during the transfer.
pub(crate) const MAX_LAG: u64 = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IneligibilityReason {
    #[error("it has no {}", Mode::for_current_process().select_by_mode("vote in the shard", "vote"))]
    NoVote,
    #[error("it does not answer")]
    Unreachable,
    #[error("its replica is behind")]
    Behind,
    #[error("its disk is full")]
    DiskFull,
    #[error("it is stalled: {}", .0.stall_description())]
    Stalled(Activity),
    #[error("its clock is wrong")]
    ClockWrong,
    #[error("its large packets are lost")]
    PacketsLost,
    #[error("it is about to stop")]
    Leaving,
    #[error("its replica is being repaired")]
    Blocked,
    #[error("its disk is slow")]
    DiskSlow,
    #[error("it did not take over in time before")]
    Avoided,
    #[error("its search indexes are not ready")]
    IndexesNotReady,
}

impl IneligibilityReason {
    /// Returns the error for a transfer of `shard` that was rejected because `node` is unfit.
    pub fn to_transfer_error(self, shard: ShardId, node: NodeId) -> NodeError {
        NodeError::Later(format!("node {node} cannot take over {}: {self}", group_name(shard)))
    }
}

/// A replica that is being considered for leadership.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate<'c> {
    pub shard: ShardId,
    /// Time since the replica last responded to the leader, or `None` if it has never responded.
    pub silent_for: Option<Duration>,
    /// Number of entries in the leader's log that the replica is missing.
    pub lag: u64,
    /// The replica's lag as a duration, if it is too far behind to start serving promptly.
    pub behind: Option<Duration>,
    /// The health report of the candidate's node.
    pub health: &'c Health,
    /// The current leader's sync latency in milliseconds if its disk is slow, and 0 otherwise.
    pub leader_sync_ms: u64,
    pub timing: Timing,
}

impl Candidate<'_> {
    fn leader(shard: ShardId, health: &Health, timing: Timing) -> Candidate<'_> {
        let silent_for = Some(Duration::ZERO);
        let leader_sync_ms = health.slow_sync_ms;
        Candidate { shard, silent_for, lag: 0, behind: None, health, leader_sync_ms, timing }
    }
}

/// Checks whether a replica may be given leadership, and returns the reason if not.
pub(crate) fn check_leader_eligibility(
    candidate: Candidate<'_>,
) -> Result<(), IneligibilityReason> {
    let Candidate { shard, silent_for, lag, behind, health, leader_sync_ms, timing } = candidate;
    if health.leaving {
        return Err(IneligibilityReason::Leaving);
    }
    if let Some(activity) = health.stall {
        return Err(IneligibilityReason::Stalled(activity));
    }
    if health.disk_full {
        return Err(IneligibilityReason::DiskFull);
    }
    if health.clock_wrong {
        return Err(IneligibilityReason::ClockWrong);
    }
    if health.loses_large_packets {
        return Err(IneligibilityReason::PacketsLost);
    }
    if health.blocked.contains(&shard.0) {
        return Err(IneligibilityReason::Blocked);
    }
    if silent_for.is_none_or(|silent| silent > timing.scale(MAX_SILENCE)) {
        return Err(IneligibilityReason::Unreachable);
    }
    if lag > MAX_LAG || behind.is_some() {
        return Err(IneligibilityReason::Behind);
    }
    // Judge the candidate's disk relative to the leader's, so that leadership can still be balanced
    // when all disks are slow.
    if health.slow_sync_ms > 2 * leader_sync_ms {
        return Err(IneligibilityReason::DiskSlow);
    }
    Ok(())
}

/// Returns the state of a node's search indexes for `shard`. The meta group serves no searches, so
/// it is always ready.
fn search_state(shard: ShardId, health: &Health) -> SearchReadiness {
    if shard == META_GROUP { SearchReadiness::Ready } else { health.search }
}

/// Returns the voters that the reconciler must not choose as leader, based on the current leader's
/// latest report.
pub(crate) fn ineligible_voters(
    (leader, led): (NodeId, &LeaderReport),
    health: impl Fn(NodeId) -> Health,
    timing: Timing,
) -> NodeSet {
    let voters = led.voters.iter().copied().map(NodeId);
    let (fit, mut unfit): (NodeSet, NodeSet) =
        voters.partition(|node| fit_by_report((leader, led), *node, &health, timing).is_ok());
    let state = |node: &NodeId| search_state(ShardId(led.shard), &health(*node));
    if fit.iter().any(|node| state(node).is_ready()) {
        // Never mark the current leader as unfit here. If its search indexes are not ready, it
        // decides for itself whether to transfer leadership.
        unfit.extend(fit.iter().filter(|it| **it != leader && !state(it).is_ready()));
    }
    unfit
}

/// Evaluates [`check_leader_eligibility`] for `node` using the latest report from the shard's
/// leader.
fn fit_by_report(
    (leader, led): (NodeId, &LeaderReport),
    node: NodeId,
    health: impl Fn(NodeId) -> Health,
    timing: Timing,
) -> Result<(), IneligibilityReason> {
    let shard = ShardId(led.shard);
    let leader_sync_ms = health(leader).slow_sync_ms;
    let health = &health(node);
    if node == leader {
        return check_leader_eligibility(Candidate::leader(shard, health, timing));
    }
    if led.avoided.contains(&node.0) {
        return Err(IneligibilityReason::Avoided);
    }
    let silent_for = led.silence_ms.get(&node.0).copied().map(Duration::from_millis);
    let lag = led.lag.get(&node.0).copied().unwrap_or(u64::MAX);
    let behind = led.behind_ms.get(&node.0).copied().map(Duration::from_millis);
    check_leader_eligibility(Candidate {
        shard,
        silent_for,
        lag,
        behind,
        health,
        leader_sync_ms,
        timing,
    })
}

/// Finds the nodes that can take over the groups that this node leads.
pub(crate) struct LeaderEligibilityChecker {
    knowledge: Arc<ClusterStateCache>,
    peers: Arc<Peers>,
    health: Arc<LocalHealth>,
    /// Nodes that failed to take over a shard from this node in time.
    pub failed_transfers: FailedTransfers,
}

impl LeaderEligibilityChecker {
    pub(crate) fn new(
        knowledge: &Arc<ClusterStateCache>,
        peers: &Arc<Peers>,
        health: &Arc<LocalHealth>,
    ) -> LeaderEligibilityChecker {
        LeaderEligibilityChecker {
            knowledge: Arc::clone(knowledge),
            peers: Arc::clone(peers),
            health: Arc::clone(health),
            failed_transfers: FailedTransfers::default(),
        }
    }

    /// Asks `node` for its health and checks whether it may take over a group that this node leads.
    pub(crate) async fn check(
        &self,
        group: &Group,
        node: NodeId,
    ) -> Result<SearchReadiness, IneligibilityReason> {
        if self.failed_transfers.nodes_in_backoff(Instant::now()).contains(&node) {
            return Err(IneligibilityReason::Avoided);
        }
        // Do not wait for a node that is known to be silent.
        self.fit_by_status(&group.status(), node, &Health::default())?;
        let health = match self
            .peers
            .send_request(node, &PeerRequest::Health, QUICK_REQUEST_TIMEOUT)
            .await
        {
            Ok(PeerResponse::Health(health)) => health,
            Ok(_) | Err(_) => return Err(IneligibilityReason::Unreachable),
        };
        self.fit_by_status(&group.status(), node, &health)?;
        Ok(search_state(group.shard(), &health))
    }

    /// Checks whether to carry out an order to transfer leadership to `node`. If the search indexes
    /// on `node` are not ready, the order is rejected when this node can remain the leader or a
    /// successor with ready indexes exists.
    pub(crate) async fn check_transfer_order(
        &self,
        group: &Group,
        node: NodeId,
    ) -> Result<(), IneligibilityReason> {
        if self.check(group, node).await?.is_ready() {
            return Ok(());
        }
        let own = self.health.report();
        let candidate = Candidate::leader(group.shard(), &own, self.knowledge.timing());
        let can_stay = own.search.is_ready() && check_leader_eligibility(candidate).is_ok();
        if can_stay || self.choose_search_ready_successor(group).await.is_some() {
            return Err(IneligibilityReason::IndexesNotReady);
        }
        Ok(())
    }

    /// Chooses the next leader of a group from its fit voters, preferring one with an intact store
    /// and ready search indexes. Returns `None` if no voter is fit or this node is not the leader.
    pub(crate) async fn successor(&self, group: &Group) -> Option<NodeId> {
        match self.choose_uncorrupted_successor(group).await {
            Some(node) => Some(node),
            None => self.best_fit(group, Stores::Corrupt).await.map(|(node, _)| node),
        }
    }

    /// Chooses the next leader from among the voters that are eligible to lead and whose stores are
    /// not corrupt.
    pub(crate) async fn choose_uncorrupted_successor(&self, group: &Group) -> Option<NodeId> {
        self.best_fit(group, Stores::Intact).await.map(|(node, _)| node)
    }

    /// Chooses the next leader from the fit voters that have an intact store and ready search
    /// indexes.
    pub(crate) async fn choose_search_ready_successor(&self, group: &Group) -> Option<NodeId> {
        let (node, state) = self.best_fit(group, Stores::Intact).await?;
        state.is_ready().then_some(node)
    }

    async fn best_fit(&self, group: &Group, stores: Stores) -> Option<(NodeId, SearchReadiness)> {
        let mut fit = Vec::new();
        for node in by_preference(&group.status()) {
            let corruption =
                self.knowledge.topology().and_then(|topology| topology.corruption_state(node));
            if node != self.knowledge.id()
                && corruption.is_some() == (stores == Stores::Corrupt)
                && let Ok(state) = self.check(group, node).await
            {
                fit.push((node, state));
                if state.is_ready() {
                    break;
                }
            }
        }
        fit.into_iter().min_by_key(|(_, state)| *state)
    }

    /// Evaluates [`check_leader_eligibility`] for `node` using this leader's own view of the group.
    fn fit_by_status(
        &self,
        status: &GroupStatus,
        node: NodeId,
        health: &Health,
    ) -> Result<(), IneligibilityReason> {
        let leader_sync_ms = self.health.slow_sync_latency_ms();
        let timing = self.knowledge.timing();
        let mut members = status.members.iter();
        let member = members.find(|member| member.node == node && member.role == MemberRole::Voter);
        let member = member.ok_or(IneligibilityReason::NoVote)?;
        let shard = status.shard;
        let silent_for = member.silent_for;
        let lag = status.member_lag(member);
        let behind = member.behind;
        check_leader_eligibility(Candidate {
            shard,
            silent_for,
            lag,
            behind,
            health,
            leader_sync_ms,
            timing,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stores {
    Intact,
    Corrupt,
}

/// Returns the voters of a group that this node leads, most up to date first. Ties are broken
/// differently for each shard, so that the shards of a stopping node are spread across the others.
fn by_preference(status: &GroupStatus) -> Vec<NodeId> {
    if status.leadership.role != Role::Leader {
        return Vec::new();
    }
    /// Log positions are compared at this granularity, because smaller differences do not matter.
    const FEW: u64 = 64;
    let turn = u64::from(status.shard.0);
    let voters = status.members.iter().filter(|member| member.role == MemberRole::Voter);
    let mut voters: Vec<_> = voters.collect();
    voters.sort_by_key(|member| {
        let matched = member.matched.map_or(0, |index| index.0 + 1);
        std::cmp::Reverse((matched / FEW, (member.node.0 + turn) % 7))
    });
    voters.into_iter().map(|member| member.node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(health: &Health) -> Candidate<'_> {
        let silent_for = Some(Duration::from_millis(150));
        Candidate {
            shard: ShardId(3),
            silent_for,
            lag: 2,
            behind: None,
            health,
            leader_sync_ms: 0,
            timing: Timing::default(),
        }
    }

    #[test]
    fn a_node_that_builds_indexes_is_chosen_only_if_no_ready_one_is_fit() {
        let unfit = |shard, healths: [&Health; 3]| {
            let led = LeaderReport {
                shard,
                voters: [0, 1, 2].into(),
                lag: [(1, 0), (2, 0)].into(),
                silence_ms: [(1, 0), (2, 0)].into(),
                ..LeaderReport::default()
            };
            let health = |node: NodeId| healths[node.0 as usize].clone();
            let nodes = ineligible_voters((NodeId(0), &led), health, Timing::default());
            nodes.iter().map(|node| node.0).collect::<Vec<_>>()
        };
        let ready = &Health::default();
        let building = &Health { search: SearchReadiness::Building, ..Health::default() };
        let full = &Health { disk_full: true, ..Health::default() };
        assert_eq!(unfit(1, [ready, building, building]), [1, 2]);
        assert_eq!(unfit(1, [building, building, ready]), [1], "the leader stays");
        assert_eq!(unfit(1, [full, building, building]), [0], "writes come first");
        assert!(unfit(1, [building; 3]).is_empty());
        assert!(unfit(META_GROUP.0, [ready, building, building]).is_empty());
    }

    #[test]
    fn each_obstacle_keeps_a_node_from_leading() {
        let fit = Health::default();
        assert_eq!(check_leader_eligibility(of(&fit)), Ok(()));
        let silent = Candidate { silent_for: Some(Duration::from_secs(1)), ..of(&fit) };
        assert_eq!(check_leader_eligibility(silent), Err(IneligibilityReason::Unreachable));
        assert_eq!(
            check_leader_eligibility(Candidate { silent_for: None, ..of(&fit) }),
            Err(IneligibilityReason::Unreachable)
        );
        let behind = Candidate { lag: MAX_LAG + 1, ..of(&fit) };
        assert_eq!(check_leader_eligibility(behind), Err(IneligibilityReason::Behind));
        let full = Health { disk_full: true, ..Health::default() };
        assert_eq!(check_leader_eligibility(of(&full)), Err(IneligibilityReason::DiskFull));
        let stalled = Health { stall: Some(Activity::Worker), ..Health::default() };
        assert_eq!(
            check_leader_eligibility(of(&stalled)),
            Err(IneligibilityReason::Stalled(Activity::Worker))
        );
        let wrong = Health { clock_wrong: true, ..Health::default() };
        assert_eq!(check_leader_eligibility(of(&wrong)), Err(IneligibilityReason::ClockWrong));
        let leaving = Health { leaving: true, ..Health::default() };
        assert_eq!(check_leader_eligibility(of(&leaving)), Err(IneligibilityReason::Leaving));
        let blocked = |shard| Health { blocked: [shard].into(), ..Health::default() };
        assert_eq!(check_leader_eligibility(of(&blocked(3))), Err(IneligibilityReason::Blocked));
        assert_eq!(check_leader_eligibility(of(&blocked(4))), Ok(()), "another shard's");
        let slow = Health { slow_sync_ms: 300, ..Health::default() };
        assert_eq!(check_leader_eligibility(of(&slow)), Err(IneligibilityReason::DiskSlow));
        let all_slow = Candidate { leader_sync_ms: 200, ..of(&slow) };
        assert_eq!(
            check_leader_eligibility(all_slow),
            Ok(()),
            "the disk of the leader is slow, too"
        );
    }
}
