//! This node's view of the leader and the other nodes, expressed in Sentinel's terms.
//!
//! # Invariants
//! - The master is reported as up only if this node holds the lease, or follows a leader that is
//!   sending heartbeats while a quorum is reachable. Otherwise the last known leader is listed as
//!   down.

use aryavarth_node::{ClusterHandle, ClusterView, SentinelAddresses, ServingStatus};
use aryavarth_topology::{
    Address, META_GROUP, Node, NodeId, NodeName, NodeState, Reachability, ShardId,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    Up,
    Down,
}

/// An endpoint reported to Sentinel clients: either the data port or the Sentinel port of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    pub id: NodeName,
    pub address: Address,
    pub health: Health,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterOverview {
    /// This node's name, or `None` until it belongs to a cluster.
    pub myself: Option<NodeName>,
    /// The last known leader.
    pub master: Option<Instance>,
    /// All nodes other than the last known leader.
    pub replicas: Vec<Instance>,
    /// The Sentinel ports of all nodes but this one.
    pub sentinels: Vec<Instance>,
    /// The number of nodes that vote in leader elections.
    pub voters: usize,
    pub reachable_voters: usize,
    /// The latest Raft term known to this node, or 0 if it holds no replica.
    pub term: u64,
}

impl ClusterOverview {
    pub fn from_cluster(cluster: &ClusterHandle) -> ClusterOverview {
        let view = cluster.views.latest_view();
        // A replicated server has one shard.
        let shard = view.topology.as_ref().and_then(|topology| topology.shards().shards().next());
        let Some(shard) = shard else { return ClusterOverview::default() };
        let local = cluster.shards.get(shard);
        let term = local.group().map_or(0, |group| group.watch_leadership().borrow().term.0);
        let overview = ClusterOverview::from_view(
            &view,
            &cluster.views.sentinels,
            shard,
            local.serving_status(),
        );
        ClusterOverview { term, ..overview.unwrap_or_default() }
    }

    pub(super) fn from_view(
        view: &ClusterView,
        sentinels: &SentinelAddresses,
        shard: ShardId,
        authority: ServingStatus,
    ) -> Option<ClusterOverview> {
        let topology = view.topology.as_deref()?;
        let myself = view.myself?;
        let instance = |node: &Node, address: Address| Instance {
            id: NodeName::from_ids(topology.cluster_id(), node.id),
            address,
            health: if is_reachable(view, node.id) { Health::Up } else { Health::Down },
        };
        let leader = current_leader(view, shard, authority);
        let last_leader = leader.or(view.leaders.get(&shard).copied());
        let master = last_leader.and_then(|node| topology.node(node)).map(|node| Instance {
            health: if leader.is_some() { Health::Up } else { Health::Down },
            ..instance(node, node.client.clone())
        });
        let members = || {
            let is_member =
                |node: &&Node| !matches!(node.state, NodeState::Joining | NodeState::Gone);
            topology.nodes().filter(is_member)
        };
        let replicas = members().filter(|node| Some(node.id) != last_leader);
        let others = members().filter(|node| node.id != myself);
        let voters = &topology.replicas(shard)?.voters;
        Some(ClusterOverview {
            myself: Some(NodeName::from_ids(topology.cluster_id(), myself)),
            master,
            replicas: replicas.map(|node| instance(node, node.client.clone())).collect(),
            sentinels: others
                .filter_map(|node| Some(instance(node, sentinels.address_of(node.id)?)))
                .collect(),
            voters: voters.len(),
            reachable_voters: voters.iter().filter(|node| is_reachable(view, **node)).count(),
            term: 0,
        })
    }

    /// Returns the address to direct clients to, or `None` if the leader is unknown or down.
    pub fn leader(&self) -> Option<&Address> {
        let master = self.master.as_ref().filter(|master| master.health == Health::Up);
        master.map(|master| &master.address)
    }

    /// Returns the number of votes needed to elect a leader.
    pub fn quorum(&self) -> usize {
        self.voters / 2 + 1
    }
}

/// Returns the leader, unless this node has reason to doubt that it still leads.
fn current_leader(view: &ClusterView, shard: ShardId, authority: ServingStatus) -> Option<NodeId> {
    let myself = view.myself?;
    // This is the leader of the latest term that this node has heard of, possibly through other
    // nodes.
    let newest = view.leaders.get(&shard).copied();
    let is_out = view.outages.contains_key(&shard);
    let leader = match authority {
        ServingStatus::Leads(_) => return Some(myself),
        ServingStatus::Unsure => return None,
        ServingStatus::Elsewhere(leader) => {
            // How a node detects that it is cut off depends on its role. Voters of the meta group
            // use the heartbeats that they receive. Other nodes receive none, so they use the
            // cluster's health summary, which is slower to report a new leader.
            let meta = view.topology.as_deref()?.replicas(META_GROUP)?;
            newest.filter(|newest| *newest == leader && (meta.voters.contains(&myself) || !is_out))
        }
        ServingStatus::Absent => newest.filter(|newest| *newest != myself && !is_out),
    };
    leader.filter(|leader| is_reachable(view, *leader) && view.has_reachable_quorum(shard))
}

fn is_reachable(view: &ClusterView, node: NodeId) -> bool {
    Some(node) == view.myself
        || view.nodes.get(&node).is_none_or(|it| *it == Reachability::Reachable)
}
