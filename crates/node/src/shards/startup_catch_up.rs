//! After a start, replicas lack the writes made meanwhile, or must still be created on a new node.
//!
//! Until they have caught up, the other nodes cannot do without theirs. So the node is not ready
//! before that: a rolling restart, as by Kubernetes, waits for it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_topology::{NodeId, NodeSet, NodeState, Reachability, ShardId};

use crate::member::Member;
use crate::shards::follower_reads;
use crate::tasks::spawn;

/// Interval between two checks.
const INTERVAL: Duration = Duration::from_millis(500);
/// The interval grows with the cluster, whose placement takes longer to compute.
const NODES_PER_INTERVAL: usize = 6;

/// The task that runs until all replicas have caught up.
pub(crate) struct StartupCatchUp {
    member: Arc<Member>,
}

impl StartupCatchUp {
    pub(crate) fn new(member: &Arc<Member>) -> StartupCatchUp {
        StartupCatchUp { member: Arc::clone(member) }
    }

    /// Counts the replicas that have not caught up yet, and those that must still be created.
    pub(crate) async fn run(self) {
        let groups = self.member.node.groups();
        let mut behind: Vec<ShardId> = groups.iter().map(|group| group.shard()).collect();
        while !self.member.is_stopping() {
            // All at once: each takes several round trips.
            let check = |shard| (shard, spawn(is_back(Arc::clone(&self.member), shard)));
            for (shard, checked) in behind.drain(..).map(check).collect::<Vec<_>>() {
                if !checked.await.unwrap_or(false) {
                    behind.push(shard);
                }
            }
            let missing = behind.len() + self.replicas_to_come();
            self.member.behind.store(missing, Ordering::Relaxed);
            if missing == 0 {
                return;
            }
            let nodes = self.member.topology().map_or(1, |topology| topology.nodes().len());
            let interval = INTERVAL * nodes.div_ceil(NODES_PER_INTERVAL) as u32;
            self.member.rest(interval).await;
        }
    }

    /// Replicas that this node should have and does not. Those that wait for an unreachable node do
    /// not count: that node may be restarted next, once this one is ready.
    fn replicas_to_come(&self) -> usize {
        let (Some(topology), id) = (self.member.topology(), self.member.id()) else { return 1 };
        if topology.node(id).is_none_or(|node| node.state == NodeState::Joining) {
            return 1;
        }
        let (wanted, known) = (aryavarth_topology::wanted(&topology), self.member.known());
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

async fn is_back(member: Arc<Member>, shard: ShardId) -> bool {
    match member.node.group(shard) {
        Ok(group) => group.is_leader() || follower_reads::catch_up(&member, shard).await.is_ok(),
        // The replica was dropped.
        Err(_) => true,
    }
}
