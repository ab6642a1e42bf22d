//! After a start, replicas lack the writes made meanwhile, or must still be created on a new node.
//!
//! Until they have caught up, the other nodes cannot do without theirs. So the node is not ready
//! before that: a rolling restart, as by Kubernetes, waits for it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_replication::Node;
use aryavarth_topology::{NodeId, NodeSet, NodeState, Reachability, ShardId};

use crate::health::local::LocalHealth;
use crate::knowledge::Knowledge;
use crate::lifetime::Lifetime;
use crate::shards::follower_reads::FollowerReads;
use crate::shards::replicas::names;
use crate::tasks::spawn;

/// Interval between two checks.
const INTERVAL: Duration = Duration::from_millis(500);
/// The interval grows with the cluster, whose placement takes longer to compute.
const NODES_PER_INTERVAL: usize = 6;

/// The task that runs until all replicas have caught up.
pub(crate) struct StartupCatchUp {
    lifetime: Arc<Lifetime>,
    node: Arc<Node>,
    knowledge: Arc<Knowledge>,
    health: Arc<LocalHealth>,
    follower_reads: Arc<FollowerReads>,
}

impl StartupCatchUp {
    pub(crate) fn new(
        lifetime: &Arc<Lifetime>,
        node: &Arc<Node>,
        knowledge: &Arc<Knowledge>,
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

    /// Counts the replicas that have not caught up yet, and those that must still be created.
    pub(crate) async fn run(self) {
        let groups = self.node.groups();
        let mut behind: Vec<ShardId> = groups.iter().map(|group| group.shard()).collect();
        while !self.lifetime.is_stopping() {
            if let Some(topology) = self.knowledge.topology() {
                // An outdated copy never catches up.
                let is_new = |shard| topology.replicas(shard).is_none();
                behind.retain(|it| is_new(*it) || names(&topology, *it, self.knowledge.id()));
            }
            // All at once: each takes several round trips.
            let check = |shard| {
                (
                    shard,
                    spawn(is_back(Arc::clone(&self.node), Arc::clone(&self.follower_reads), shard)),
                )
            };
            for (shard, checked) in behind.drain(..).map(check).collect::<Vec<_>>() {
                if !checked.await.unwrap_or(false) {
                    behind.push(shard);
                }
            }
            let missing = behind.len() + self.replicas_to_come();
            self.health.behind.store(missing, Ordering::Relaxed);
            if missing == 0 {
                return;
            }
            let nodes = self.knowledge.topology().map_or(1, |topology| topology.nodes().len());
            let interval = INTERVAL * nodes.div_ceil(NODES_PER_INTERVAL) as u32;
            self.lifetime.rest(interval).await;
        }
    }

    /// Replicas that this node should have and does not. Those that wait for an unreachable node do
    /// not count: that node may be restarted next, once this one is ready.
    fn replicas_to_come(&self) -> usize {
        let (Some(topology), id) = (self.knowledge.topology(), self.knowledge.id()) else {
            return 1;
        };
        if topology.node(id).is_none_or(|node| node.state == NodeState::Joining) {
            return 1;
        }
        let wanted = aryavarth_topology::wanted(&topology);
        let known = self.knowledge.lock();
        // There may be no heartbeat of other nodes yet.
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

async fn is_back(node: Arc<Node>, reads: Arc<FollowerReads>, shard: ShardId) -> bool {
    match node.group(shard) {
        Ok(group) => group.is_leader() || reads.catch_up(shard).await.is_ok(),
        // The replica was dropped.
        Err(_) => true,
    }
}
