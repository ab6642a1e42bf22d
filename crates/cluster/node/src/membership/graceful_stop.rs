//! A node that is asked to stop first waits for the copies that must replace it.
//!
//! It judges them as the status does, but by fresh reports of the leaders. They must also have all
//! entries that were committed at the request: a burst of writes takes seconds to show as a delay.
//! Meanwhile the leaders [slow writes down](Group::announce_stop), so that these copies gain on them.
//!
//! It waits only for copies that run. Otherwise no cluster could be stopped as a whole.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{Group, Node};
use aryavarth_topology::{NodeId, ShardId, group_name};
use tokio::time::{Instant, timeout};

use crate::base::Base;
use crate::health::assessment::missing_for_leader;
use crate::knowledge::Knowledge;
use crate::leadership::reports::LeaderReports;
use crate::lifetime::Lifetime;
use crate::messages::{LeaderReport, PeerRequest, PeerResponse};
use crate::peers::Peers;
use crate::tasks::spawn;
use crate::timeouts::PROMPT_TIMEOUT;

/// The service file and the chart give a stop two minutes more.
const MAX_WAIT: Duration = Duration::from_secs(300);
/// How long the stop waits for a node that may hang.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between two checks doubles from the first to the last.
const FIRST_INTERVAL: Duration = Duration::from_millis(10);
const LAST_INTERVAL: Duration = Duration::from_millis(500);
/// A longer wait is logged. From then on it outlasts an election or a silence of this length.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The other copies of a shard.
enum Others {
    /// They are a majority that can serve.
    Ready,
    /// They will be one when this node has caught up.
    CatchingUp(NodeId),
    /// Too few of them answer, or the leader does not.
    Absent,
}

pub(crate) struct GracefulStop {
    node: Arc<Node>,
    lifetime: Arc<Lifetime>,
    knowledge: Arc<Knowledge>,
    peers: Arc<Peers>,
    reports: Arc<LeaderReports>,
}

impl GracefulStop {
    pub(crate) fn new(base: &Base, reports: &Arc<LeaderReports>) -> GracefulStop {
        GracefulStop {
            node: Arc::clone(&base.node),
            lifetime: Arc::clone(&base.lifetime),
            knowledge: Arc::clone(&base.knowledge),
            peers: Arc::clone(&base.peers),
            reports: Arc::clone(reports),
        }
    }

    /// Waits while the stop of this node would halt the writes of a shard until another node has
    /// caught up, but at most for some minutes.
    pub(crate) async fn await_other_copies(self: &Arc<Self>) {
        // During a long wait for one shard, the copies of another may fall behind.
        let waiting = async { while await_groups(self).await {} };
        if timeout(MAX_WAIT, waiting).await.is_err() {
            tracing::warn!(
                "stopping although other nodes are still behind; writes will block until they catch up"
            );
        }
    }
}

/// Returns whether a copy has delayed the stop for long.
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
    group.announce_stop();
    let goal = group.status().committed.map(|id| id.index.0);
    let begun = Instant::now();
    let mut interval = FIRST_INTERVAL;
    let mut last_needed: Option<Instant> = None;
    while !stop.lifetime.is_stopping() {
        match others(&stop, &group, goal).await {
            Others::CatchingUp(node) => {
                if begun.elapsed() >= GRACE_PERIOD && last_needed.replace(Instant::now()).is_none()
                {
                    tracing::warn!(
                        "stop delayed: node {node} is behind in {}; `SHUTDOWN NOW` does not wait",
                        group_name(group.shard())
                    );
                }
            }
            Others::Absent if last_needed.is_some_and(|at| at.elapsed() < GRACE_PERIOD) => {}
            // The request may have come during an election.
            Others::Absent if begun.elapsed() < GRACE_PERIOD && is_another_behind(&stop) => {}
            Others::Ready | Others::Absent => break,
        }
        stop.lifetime.rest(interval).await;
        interval = LAST_INTERVAL.min(2 * interval);
    }
    last_needed.is_some()
}

fn is_another_behind(stop: &GracefulStop) -> bool {
    let own = stop.knowledge.id().0;
    stop.knowledge.lock().summary.behind.iter().any(|node| *node != own)
}

/// A copy is ready only with the entry `goal`.
async fn others(stop: &GracefulStop, group: &Group, goal: Option<u64>) -> Others {
    let Some(led) = report(stop, group).await else { return Others::Absent };
    let mut ready = 0;
    let mut late = Vec::new();
    for node in led.voters.iter().copied().map(NodeId).filter(|node| *node != stop.knowledge.id()) {
        let lag = led.lag.get(&node.0).copied().unwrap_or(0);
        match missing_for_leader(&led, node, stop.knowledge.timing()) {
            None if led.last.and_then(|last| last.checked_sub(lag)) >= goal => ready += 1,
            _ => late.push(node),
        }
    }
    if ready * 2 > led.voters.len() || !led.voters.contains(&stop.knowledge.id().0) {
        return Others::Ready;
    }
    for node in late {
        ready += usize::from(can_catch_up(stop, node, group.shard()).await);
        if ready * 2 > led.voters.len() {
            return Others::CatchingUp(node);
        }
    }
    Others::Absent
}

async fn report(stop: &GracefulStop, group: &Group) -> Option<LeaderReport> {
    let leader = group.leadership().borrow().leader.as_ref()?.node;
    if leader == stop.knowledge.id() {
        return stop.reports.of_shard(group.shard()).ok();
    }
    match ask(stop, leader, &PeerRequest::Members(group.shard().0)).await? {
        PeerResponse::Members(led) => Some(*led),
        _ => None,
    }
}

/// Asks the node. One that has just stopped is not silent yet, and one behind a narrow link may be.
async fn can_catch_up(stop: &GracefulStop, node: NodeId, shard: ShardId) -> bool {
    match ask(stop, node, &PeerRequest::Health).await {
        Some(PeerResponse::Health(health)) => {
            !health.leaving
                && !health.disk_full
                && !health.has_stopped_replicas
                && !health.blocked.contains(&shard.0)
        }
        // A congested link may delay the answer.
        _ => stop.knowledge.lock().summary.behind.contains(&node.0),
    }
}

async fn ask(stop: &GracefulStop, node: NodeId, question: &PeerRequest) -> Option<PeerResponse> {
    timeout(ANSWER_TIMEOUT, stop.peers.ask(node, question, PROMPT_TIMEOUT)).await.ok()?.ok()
}
