//! A node's local knowledge of the state of its cluster.
//!
//! ```text
//!   topology, in the meta group ─▶ ┌───────────────────┐ ─▶ views for routing clients
//!   heartbeats of other nodes ───▶ │ KnownClusterState │ ─▶ shards/replicas: groups to create or drop
//!   elections in local groups ───▶ └───────────────────┘ ─▶ placement/reconciler, on the meta leader
//! ```
//!
//! | file | what |
//! |---|---|
//! | `last_seen.rs` | the last heartbeat of each node; detects two processes that claim to be one node |
//! | `claimants.rs` | unaccepted processes that claim to be a node from a different address |
//! | `relay.rs` | relays heartbeats to voters that do not receive them directly |
//! | `stalled_copies.rs` | lets the meta group's leader detect new replicas that make no progress |
//! | `redundancy.rs` | counts the working replicas of shards |
//!
//! # Invariants
//! - The known topology is only ever replaced by a newer one.
//! - A known leader is only ever replaced by one from a later term.

pub(crate) mod claimants;
pub(crate) mod last_seen;
pub(crate) mod redundancy;
pub(crate) mod relay;
pub(crate) mod stalled_copies;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aryavarth_replication::{Timeout, Timing};
use aryavarth_topology::{META_GROUP, NodeId, Reachability, ShardId, Topology};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::idle_watch::GroupScan;
use crate::knowledge::claimants::PendingAddressClaims;
use crate::knowledge::last_seen::HeartbeatTracker;
use crate::knowledge::stalled_copies::StalledReplicaTracker;
use crate::messages::Heartbeat;
use crate::status::{HealthSummary, UnreachableCause};
use crate::timeouts::FAILURE_TIMEOUT;
use crate::view::{ClusterView, ViewPublisher};

/// If no voter of the meta group has responded for this long, heartbeats are sent to all nodes.
const ALL_ASKED_AFTER: Timeout = Timeout::from_secs(4);

/// Guards this node's knowledge of the cluster (see [`KnownClusterState`]) and publishes changes to
/// it.
pub(crate) struct ClusterStateCache {
    id: NodeId,
    timing: Timing,
    views: Arc<ViewPublisher>,
    known: Mutex<KnownClusterState>,
    /// The epoch of the known topology.
    pub epoch: watch::Sender<u64>,
    /// The time at which this node started, before which it cannot have received any heartbeats.
    pub since: Instant,
}

#[derive(Default)]
pub(crate) struct KnownClusterState {
    pub timing: Timing,
    pub topology: Option<Arc<Topology>>,
    /// When this node learned of each node.
    pub noted: BTreeMap<NodeId, Instant>,
    /// The leader of each group, and its term.
    pub leaders: BTreeMap<ShardId, (u64, NodeId)>,
    pub node_reachability: BTreeMap<NodeId, Reachability>,
    /// Nodes without a recent heartbeat. They still count as reachable for a short time after this
    /// node starts.
    pub silent_nodes: BTreeSet<NodeId>,
    pub last_seen: HeartbeatTracker,
    pub claimants: PendingAddressClaims,
    /// The evidence, if any, that this node really belongs to another cluster. This applies only
    /// while the node is the sole member of its own cluster.
    pub second_cluster: Option<String>,
    /// Why the last probe of each suspect node has failed.
    pub probes: BTreeMap<NodeId, UnreachableCause>,
    /// Heartbeats that did not arrive directly but were relayed by other voters of the meta group.
    pub relayed: RelayedHeartbeats,
    /// When a voter of the meta group last answered.
    pub answered: Option<Instant>,
    /// Maps each shard that has no leader to the time at which it became leaderless.
    pub leaderless: BTreeMap<ShardId, Instant>,
    /// New replicas that are making no progress. Only the leader of the meta group tracks them.
    pub stalled_copies: StalledReplicaTracker,
    /// The current summary of the cluster's health.
    pub summary: HealthSummary,
    /// When this node last received the health summary from the leader of the meta group.
    pub summarized: Option<Instant>,
    /// The revision of the inputs from which `leaderless` was computed.
    pub leaderless_from: Option<StateRevision>,
    /// When this node last assessed the cluster's health, and which revision of the cluster state
    /// it used. Set only if that assessment found the cluster healthy.
    pub well_at: Option<GroupScan<StateRevision>>,
}

/// A cache key that stays the same as long as the topology, the leader reports and the set of
/// reachable nodes are unchanged.
#[derive(PartialEq, Eq)]
pub(crate) struct StateRevision {
    epoch: u64,
    reports: u64,
    nodes: BTreeMap<NodeId, Reachability>,
}

impl KnownClusterState {
    /// Returns the current revision of the cluster state. Returns `None` while heartbeats are being
    /// relayed, because the revision does not track changes in relayed heartbeats.
    pub(crate) fn revision(&self) -> Option<StateRevision> {
        let epoch = self.topology.as_ref()?.epoch().0;
        self.relayed.is_empty().then(|| StateRevision {
            epoch,
            reports: self.last_seen.revision(),
            nodes: self.node_reachability.clone(),
        })
    }

    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.node_reachability.get(&node) == Some(&Reachability::Reachable)
    }
}

impl ClusterStateCache {
    pub(crate) fn new(id: NodeId, timing: Timing, views: &Arc<ViewPublisher>) -> ClusterStateCache {
        ClusterStateCache {
            id,
            timing,
            views: Arc::clone(views),
            known: Mutex::new(KnownClusterState { timing, ..KnownClusterState::default() }),
            epoch: watch::Sender::default(),
            since: Instant::now(),
        }
    }

    /// Returns whether `node` is likely to respond to a request. A removed node never counts as
    /// reachable, but it may still be running and hold the only intact copy of a record.
    pub(crate) fn is_likely_reachable(&self, node: NodeId) -> bool {
        let known = self.lock();
        node == self.id
            || known.is_reachable(node)
            || known.last_seen.is_running(node, Instant::now(), self.timing.scale(FAILURE_TIMEOUT))
    }

    /// Returns the id of this node.
    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) fn timing(&self) -> Timing {
        self.timing
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, KnownClusterState> {
        self.known.lock()
    }

    pub(crate) fn topology(&self) -> Option<Arc<Topology>> {
        self.lock().topology.clone()
    }

    pub(crate) fn is_single_node(&self) -> bool {
        self.topology().is_some_and(|topology| topology.nodes().count() == 1)
    }

    /// Returns the last known leader of `shard`.
    pub(crate) fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        self.lock().leaders.get(&shard).map(|(_, node)| *node)
    }

    /// Records the given shard leaders, ignoring any whose term is not newer than the known one.
    pub(crate) fn record_leaders(&self, leaders: impl IntoIterator<Item = (ShardId, u64, NodeId)>) {
        let mut known = self.lock();
        let mut changed = false;
        for (shard, term, leader) in leaders {
            if known.leaders.get(&shard).is_none_or(|(old, _)| *old < term) {
                known.leaders.insert(shard, (term, leader));
                changed = true;
            }
        }
        if changed {
            self.publish(&known);
        }
    }

    /// Wakes the requests that wait for a leader.
    pub(crate) fn notify_route_change(&self) {
        self.views.notify_route_change();
    }

    /// Publishes the current cluster state as the view used to serve clients.
    pub(crate) fn publish(&self, state: &KnownClusterState) {
        self.views.publish(ClusterView {
            myself: Some(self.id()),
            topology: state.topology.clone(),
            leaders: state.leaders.iter().map(|(shard, (_, node))| (*shard, *node)).collect(),
            nodes: state.node_reachability.clone(),
            outages: state.summary.outages(),
            summary: state.summary.clone(),
        });
    }

    /// Returns whether no voter of the meta group has responded for a while.
    pub(crate) fn is_isolated(&self) -> bool {
        self.lock().answered.unwrap_or(self.since).elapsed() > self.timing().scale(ALL_ASKED_AFTER)
    }

    /// Returns whether the meta group has voters on other nodes and none of them has responded for
    /// a while.
    pub(crate) fn is_partitioned_from_voters(&self) -> bool {
        let topology = self.topology();
        let meta = topology.as_ref().and_then(|topology| topology.replicas(META_GROUP));
        self.is_isolated()
            && meta.is_none_or(|group| group.replica_nodes().any(|node| node != self.id()))
    }
}

pub(crate) fn is_meta_voter(known: &KnownClusterState, node: NodeId) -> bool {
    let group = known.topology.as_ref().and_then(|topology| topology.replicas(META_GROUP));
    group.is_some_and(|group| group.voters.contains(&node))
}

/// Returns whether `node` was once part of the cluster but is no longer in `topology`.
pub(crate) fn is_removed(topology: &Topology, node: NodeId) -> bool {
    topology.node(node).is_none() && node < topology.next_node_id()
}

/// The relayed heartbeat of each node, with the time at which the relaying voter received it.
pub(crate) type RelayedHeartbeats = BTreeMap<NodeId, (Heartbeat, Instant)>;
