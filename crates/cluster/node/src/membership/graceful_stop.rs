//! Delays a graceful shutdown until the other replicas can form a quorum without this node.
//!
//! If a follower is lagging, stopping an up-to-date node can stall writes until that follower has
//! caught up. The stopping node therefore evaluates the other replicas by the same rules as the
//! cluster status, but with fresh reports from the leaders. The replicas must also have every entry
//! that was committed when shutdown was requested, because a burst of writes takes seconds to show
//! up as replication delay. During the wait, the leaders [throttle
//! writes](Group::announce_shutdown) so that the lagging replicas can catch up.
//!
//! The node waits only for replicas that are running. Otherwise it would be impossible to shut down
//! a whole cluster.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{Group, Node};
use aryavarth_topology::{NodeId, ShardId, group_name};
use tokio::time::{Instant, timeout};

use crate::base::BaseComponents;
use crate::health::assessment::missing_replica_reason;
use crate::knowledge::ClusterStateCache;
use crate::leadership::reports::LeaderReports;
use crate::lifetime::ShutdownState;
use crate::messages::{LeaderReport, PeerRequest, PeerResponse};
use crate::peers::Peers;
use crate::tasks::spawn;
use crate::timeouts::QUICK_REQUEST_TIMEOUT;

/// Maximum time that shutdown waits for other replicas. The systemd unit and the Helm chart allow
/// two minutes more than this.
const MAX_WAIT: Duration = Duration::from_secs(300);
/// Timeout for requests sent during shutdown, in case the other node is hung.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Initial interval between checks of the other replicas. It doubles after each check, up to
/// `LAST_INTERVAL`.
const FIRST_INTERVAL: Duration = Duration::from_millis(10);
const LAST_INTERVAL: Duration = Duration::from_millis(500);
/// How long shutdown waits for the other replicas before it logs a warning. This is also how long
/// it keeps waiting during an election or a loss of contact with those replicas.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Whether the other replicas of a shard can form a quorum without this node.
enum QuorumReadiness {
    /// The other replicas form a quorum that can serve requests.
    Ready,
    /// The other replicas will form a quorum once the given node has caught up.
    CatchingUp(NodeId),
    /// The leader is not responding, or too few replicas are responding.
    Absent,
}

pub(crate) struct GracefulStop {
    node: Arc<Node>,
    lifetime: Arc<ShutdownState>,
    knowledge: Arc<ClusterStateCache>,
    peers: Arc<Peers>,
    reports: Arc<LeaderReports>,
}

impl GracefulStop {
    pub(crate) fn new(base: &BaseComponents, reports: &Arc<LeaderReports>) -> GracefulStop {
        GracefulStop {
            node: Arc::clone(&base.node),
            lifetime: Arc::clone(&base.lifetime),
            knowledge: Arc::clone(&base.knowledge),
            peers: Arc::clone(&base.peers),
            reports: Arc::clone(reports),
        }
    }

    /// Waits until the other replicas have caught up far enough that stopping this node would not
    /// stall writes to any shard. Gives up after `MAX_WAIT`.
    pub(crate) async fn await_other_replicas(self: &Arc<Self>) {
        // After a long wait for one shard, check all shards again, because the replicas of other
        // shards may have fallen behind in the meantime.
        let waiting = async { while await_groups(self).await {} };
        if timeout(MAX_WAIT, waiting).await.is_err() {
            tracing::warn!(
                "stopping although other nodes are still behind; writes will block until they catch up"
            );
        }
    }
}

/// Waits for the other replicas of every local Raft group. Returns whether any of them delayed
/// shutdown beyond `GRACE_PERIOD`.
async fn await_groups(stop: &Arc<GracefulStop>) -> bool {
    let groups = stop.node.groups().into_iter();
    let waits: Vec<_> = groups.map(|group| spawn(await_group(Arc::clone(stop), group))).collect();
    let mut is_delayed = false;
    for wait in waits {
        is_delayed |= wait.await.unwrap_or(false);
    }
    is_delayed
}

async fn await_group(stop: Arc<GracefulStop>, group: Group) -> bool {
    group.announce_shutdown();
    let goal = group.status().committed.map(|id| id.index.0);
    let begun = Instant::now();
    let mut interval = FIRST_INTERVAL;
    let mut last_needed: Option<Instant> = None;
    while !stop.lifetime.is_stopping() {
        match quorum_readiness(&stop, &group, goal).await {
            QuorumReadiness::CatchingUp(node) => {
                if begun.elapsed() >= GRACE_PERIOD && last_needed.replace(Instant::now()).is_none()
                {
                    tracing::warn!(
                        "stop delayed: node {node} is behind in {}; `SHUTDOWN NOW` does not wait",
                        group_name(group.shard())
                    );
                }
            }
            QuorumReadiness::Absent
                if last_needed.is_some_and(|at| at.elapsed() < GRACE_PERIOD) => {}
            // Keep waiting briefly, because shutdown may have been requested during a leader
            // election.
            QuorumReadiness::Absent
                if begun.elapsed() < GRACE_PERIOD && is_another_behind(&stop) => {}
            QuorumReadiness::Ready | QuorumReadiness::Absent => break,
        }
        stop.lifetime.sleep_unless_stopping(interval).await;
        interval = LAST_INTERVAL.min(2 * interval);
    }
    last_needed.is_some()
}

fn is_another_behind(stop: &GracefulStop) -> bool {
    let own = stop.knowledge.id().0;
    stop.knowledge.lock().summary.behind.iter().any(|node| *node != own)
}

/// Determines whether the other replicas of `group` form a quorum. A replica counts as ready only
/// once it has reached log index `goal`.
async fn quorum_readiness(
    stop: &GracefulStop,
    group: &Group,
    goal: Option<u64>,
) -> QuorumReadiness {
    let Some(led) = report(stop, group).await else { return QuorumReadiness::Absent };
    let mut ready = 0;
    let mut late = Vec::new();
    for node in led.voters.iter().copied().map(NodeId).filter(|node| *node != stop.knowledge.id()) {
        let lag = led.lag.get(&node.0).copied().unwrap_or(0);
        match missing_replica_reason(&led, node, stop.knowledge.timing()) {
            None if led.last.and_then(|last| last.checked_sub(lag)) >= goal => ready += 1,
            _ => late.push(node),
        }
    }
    if ready * 2 > led.voters.len() || !led.voters.contains(&stop.knowledge.id().0) {
        return QuorumReadiness::Ready;
    }
    for node in late {
        ready += usize::from(can_catch_up(stop, node, group.shard()).await);
        if ready * 2 > led.voters.len() {
            return QuorumReadiness::CatchingUp(node);
        }
    }
    QuorumReadiness::Absent
}

async fn report(stop: &GracefulStop, group: &Group) -> Option<LeaderReport> {
    let leader = group.watch_leadership().borrow().leader.as_ref()?.node;
    if leader == stop.knowledge.id() {
        return stop.reports.for_shard(group.shard()).ok();
    }
    match ask(stop, leader, &PeerRequest::Members(group.shard().0)).await? {
        PeerResponse::Members(led) => Some(*led),
        _ => None,
    }
}

/// Returns whether `node` is healthy enough to catch up on `shard`. The node is asked directly
/// because heartbeat timeouts can mislead: a node that has just stopped still looks alive, and a
/// node on a slow link may look dead.
async fn can_catch_up(stop: &GracefulStop, node: NodeId, shard: ShardId) -> bool {
    match ask(stop, node, &PeerRequest::Health).await {
        Some(PeerResponse::Health(health)) => {
            !health.leaving
                && !health.disk_full
                && !health.has_stopped_replicas
                && !health.blocked.contains(&shard.0)
        }
        // Fall back on the last known state, because a congested link may have delayed the
        // response.
        _ => stop.knowledge.lock().summary.behind.contains(&node.0),
    }
}

async fn ask(stop: &GracefulStop, node: NodeId, question: &PeerRequest) -> Option<PeerResponse> {
    timeout(ANSWER_TIMEOUT, stop.peers.send_request(node, question, QUICK_REQUEST_TIMEOUT))
        .await
        .ok()?
        .ok()
}
