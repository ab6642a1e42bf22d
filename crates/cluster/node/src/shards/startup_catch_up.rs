//! Delays a node's readiness after startup until its replicas have caught up.
//!
//! A restarted node lacks the writes made while it was down, and a new node has no replicas yet.
//! Until it has caught up, no other node can safely be stopped. Reporting the node as not ready
//! makes a rolling restart, such as one by Kubernetes, wait for it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_replication::Node;
use aryavarth_topology::{NodeId, NodeSet, NodeState, Reachability, ShardId};

use crate::health::local::LocalHealth;
use crate::knowledge::ClusterStateCache;
use crate::lifetime::ShutdownState;
use crate::shards::follower_reads::FollowerReads;
use crate::shards::replicas::is_replica_assigned;
use crate::tasks::spawn;

/// Base interval between checks of whether the replicas have caught up.
const INTERVAL: Duration = Duration::from_millis(500);
/// The check interval grows by `INTERVAL` for every `NODES_PER_INTERVAL` nodes, because placement
/// takes longer to compute in a larger cluster.
const NODES_PER_INTERVAL: usize = 6;

/// The task that monitors this node's replicas after startup until all have caught up.
pub(crate) struct StartupCatchUp {
    lifetime: Arc<ShutdownState>,
    node: Arc<Node>,
    knowledge: Arc<ClusterStateCache>,
    health: Arc<LocalHealth>,
    follower_reads: Arc<FollowerReads>,
}

impl StartupCatchUp {
    pub(crate) fn new(
        lifetime: &Arc<ShutdownState>,
        node: &Arc<Node>,
        knowledge: &Arc<ClusterStateCache>,
        health: &Arc<LocalHealth>,
        follower_reads: &Arc<FollowerReads>,
    ) -> StartupCatchUp {
        StartupCatchUp {
            lifetime: Arc::clone(lifetime),
            node: Arc::clone(node),
            knowledge: Arc::clone(knowledge),
            health: Arc::clone(health),
            follower_reads: Arc::clone(follower_reads),
        }
    }

    /// Periodically publishes the number of replicas that are lagging or not yet created, and
    /// returns when it reaches zero.
    pub(crate) async fn run(self) {
        let groups = self.node.groups();
        let mut behind: Vec<ShardId> = groups.iter().map(|group| group.shard()).collect();
        while !self.lifetime.is_stopping() {
            if let Some(topology) = self.knowledge.topology() {
                // Ignore replicas that are no longer assigned to this node, because they will never
                // catch up.
                let is_new = |shard| topology.replicas(shard).is_none();
                behind.retain(|it| {
                    is_new(*it) || is_replica_assigned(&topology, *it, self.knowledge.id())
                });
            }
            // Check all replicas concurrently, because each check takes several round trips.
            let check = |shard| {
                (
                    shard,
                    spawn(has_caught_up(
                        Arc::clone(&self.node),
                        Arc::clone(&self.follower_reads),
                        shard,
                    )),
                )
            };
            for (shard, checked) in behind.drain(..).map(check).collect::<Vec<_>>() {
                if !checked.await.unwrap_or(false) {
                    behind.push(shard);
                }
            }
            let missing = behind.len() + self.pending_replica_count();
            self.health.behind.store(missing, Ordering::Relaxed);
            if missing == 0 {
                return;
            }
            let nodes = self.knowledge.topology().map_or(1, |topology| topology.nodes().len());
            let interval = INTERVAL * nodes.div_ceil(NODES_PER_INTERVAL) as u32;
            self.lifetime.sleep_unless_stopping(interval).await;
        }
    }

    /// Returns the number of replicas that this node has yet to receive. Replicas that depend on an
    /// unreachable node are excluded, because the restart of that node might be waiting for this
    /// node to become ready.
    fn pending_replica_count(&self) -> usize {
        let (Some(topology), id) = (self.knowledge.topology(), self.knowledge.id()) else {
            return 1;
        };
        if topology.node(id).is_none_or(|node| node.state == NodeState::Joining) {
            return 1;
        }
        let wanted = aryavarth_topology::desired_placement(&topology);
        let known = self.knowledge.lock();
        // Assume that a node is reachable if no heartbeat information has arrived for it yet.
        let answers = |node: &NodeId| {
            *node == id
                || known
                    .node_reachability
                    .get(node)
                    .is_none_or(|reachability| *reachability == Reachability::Reachable)
        };
        let is_missing = |(shard, wanted): &(&ShardId, &NodeSet)| {
            let voters = topology.replicas(**shard).map(|group| &group.voters);
            let has = |node: &NodeId| voters.is_some_and(|voters| voters.contains(node));
            let mut missing = wanted.iter().filter(|node| !has(node));
            wanted.contains(&id) && !has(&id) && missing.all(answers)
        };
        wanted.iter().filter(is_missing).count()
    }
}

async fn has_caught_up(node: Arc<Node>, reads: Arc<FollowerReads>, shard: ShardId) -> bool {
    match node.group(shard) {
        Ok(group) => group.is_leader() || reads.catch_up(shard).await.is_ok(),
        // The replica was dropped, so there is nothing to wait for.
        Err(_) => true,
    }
}
