//! What a node knows of its cluster, as clients need it. Reading it never waits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::Signal;
use aryavarth_topology::{Address, NodeId, Outage, Reachability, RedisView, ShardId, Topology};
use parking_lot::{Condvar, Mutex, RwLock};

use crate::sentinel_addresses::SentinelAddresses;
use crate::status::Summary;

/// The cluster as this node sees it.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// This node; `None` before it belongs to a cluster.
    pub myself: Option<NodeId>,
    /// `None` before this node knows it.
    pub topology: Option<Arc<Topology>>,
    /// The leader of each group, as far as known.
    pub leaders: BTreeMap<ShardId, NodeId>,
    /// Which nodes answer. A node that is not listed counts as reachable.
    pub nodes: BTreeMap<NodeId, Reachability>,
    /// Shards that are down.
    pub outages: BTreeMap<ShardId, Outage>,
    /// The state of the cluster.
    pub summary: Summary,
}

impl ClusterView {
    /// As clients of Redis Cluster see it; `None` before it is known.
    pub fn for_clients(&self) -> Option<RedisView<'_>> {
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
    /// Whether enough voters of a shard are reachable to elect a leader, as far as known.
    pub fn may_be_led(&self, shard: ShardId) -> bool {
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
pub struct Views {
    newest: RwLock<Arc<ClusterView>>,
    pub sentinels: SentinelAddresses,
    route_changes: Arc<Signal>,
    /// Held from the check of a view until the wait, so that no wake-up is lost.
    checking: Mutex<()>,
    published: Condvar,
}

impl Views {
    pub fn new(route_changes: &Arc<Signal>) -> Views {
        Views { route_changes: Arc::clone(route_changes), ..Views::default() }
    }

    pub(crate) fn announce_route_change(&self) {
        self.route_changes.announce();
    }

    pub fn newest(&self) -> Arc<ClusterView> {
        Arc::clone(&self.newest.read())
    }

    pub fn publish(&self, view: ClusterView) {
        *self.newest.write() = Arc::new(view);
        self.announce_route_change();
        let _checking = self.checking.lock();
        self.published.notify_all();
    }

    /// Blocks the thread until the newest view is as wanted. Returns false after `timeout`.
    pub fn await_view(&self, timeout: Duration, is_wanted: impl Fn(&ClusterView) -> bool) -> bool {
        let mut checking = self.checking.lock();
        self.published.wait_while_for(&mut checking, |_| !is_wanted(&self.newest()), timeout);
        is_wanted(&self.newest())
    }
}
