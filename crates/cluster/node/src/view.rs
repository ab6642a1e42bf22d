//! Publishes snapshots of the cluster state, which the threads that serve clients can read without
//! waiting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::Signal;
use aryavarth_topology::{Address, NodeId, Outage, Reachability, RedisView, ShardId, Topology};
use parking_lot::{Condvar, Mutex, RwLock};

use crate::sentinel_addresses::SentinelAddresses;
use crate::status::HealthSummary;

/// The cluster as this node sees it.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// The id of this node, or `None` if it does not belong to a cluster yet.
    pub myself: Option<NodeId>,
    /// The latest cluster topology, or `None` if this node has not received one yet.
    pub topology: Option<Arc<Topology>>,
    /// The last known leader of each Raft group.
    pub leaders: BTreeMap<ShardId, NodeId>,
    /// The reachability of each node. A node that is not listed counts as reachable.
    pub nodes: BTreeMap<NodeId, Reachability>,
    /// Shards that are down.
    pub outages: BTreeMap<ShardId, Outage>,
    /// A summary of the overall state of the cluster.
    pub summary: HealthSummary,
}

impl ClusterView {
    /// Returns the view that is presented to Redis Cluster clients, or `None` if the topology is
    /// not known yet.
    pub fn redis_view(&self) -> Option<RedisView<'_>> {
        Some(RedisView {
            topology: self.topology.as_deref()?,
            myself: self.myself?,
            leaders: &self.leaders,
            nodes: &self.nodes,
            outages: &self.outages,
        })
    }
}

impl ClusterView {
    /// Returns whether enough of a shard's voters appear to be reachable to elect a leader.
    pub fn has_reachable_quorum(&self, shard: ShardId) -> bool {
        let group = self.topology.as_deref().and_then(|topology| topology.replicas(shard));
        let Some(voters) = group.map(|group| &group.voters) else { return true };
        let is_there = |node: &&NodeId| {
            Some(**node) == self.myself
                || self
                    .nodes
                    .get(node)
                    .is_none_or(|reachability| *reachability == Reachability::Reachable)
        };
        voters.iter().filter(is_there).count() * 2 > voters.len()
    }

    pub fn client_address(&self, node: NodeId) -> Option<&Address> {
        Some(&self.topology.as_deref()?.node(node)?.client)
    }
}

#[derive(Debug, Default)]
pub struct ViewPublisher {
    newest: RwLock<Arc<ClusterView>>,
    pub sentinels: SentinelAddresses,
    route_changes: Arc<Signal>,
    /// Held between checking the view and waiting on `published`, so that no wakeup is lost.
    checking: Mutex<()>,
    published: Condvar,
}

impl ViewPublisher {
    pub fn new(route_changes: &Arc<Signal>) -> ViewPublisher {
        ViewPublisher { route_changes: Arc::clone(route_changes), ..ViewPublisher::default() }
    }

    pub(crate) fn notify_route_change(&self) {
        self.route_changes.notify_change();
    }

    pub fn latest_view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.newest.read())
    }

    pub fn publish(&self, view: ClusterView) {
        *self.newest.write() = Arc::new(view);
        self.notify_route_change();
        let _checking = self.checking.lock();
        self.published.notify_all();
    }

    /// Blocks until the latest view satisfies `is_wanted`. Returns false if `timeout` elapses
    /// first.
    pub fn await_view(&self, timeout: Duration, is_wanted: impl Fn(&ClusterView) -> bool) -> bool {
        let mut checking = self.checking.lock();
        self.published.wait_while_for(&mut checking, |_| !is_wanted(&self.latest_view()), timeout);
        is_wanted(&self.latest_view())
    }
}
