//! What a node knows of its cluster.
//!
//! ```text
//!   topology, in the meta group ─▶ ┌─────────┐ ─▶ views: for clients
//!   heartbeats of other nodes ───▶ │  Known  │ ─▶ shards/replicas: groups to create and to drop
//!   elections of groups here ────▶ └─────────┘ ─▶ placement/reconciler, on the leader of the meta group
//! ```
//!
//! | file | what |
//! |---|---|
//! | `last_seen.rs` | the last heartbeat of each node; detects two processes that claim to be one node |
//! | `claimants.rs` | processes that claim to be a node from another address, and are not accepted |
//! | `relay.rs` | voters pass on the heartbeats that another voter misses |
//! | `stalled_copies.rs` | on the leader of the meta group: finds new copies without progress |
//! | `redundancy.rs` | counts the working copies of shards |
//!
//! # Invariants
//! - The known topology is replaced only by a newer one.
//! - A known leader is replaced only by one of a later term.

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

use crate::idle_watch::Visit;
use crate::knowledge::claimants::Claimants;
use crate::knowledge::last_seen::LastSeen;
use crate::knowledge::stalled_copies::StalledCopies;
use crate::messages::Heartbeat;
use crate::status::{Cause, Summary};
use crate::timeouts::FAILURE_TIMEOUT;
use crate::view::{ClusterView, Views};

/// If no voter of the meta group answered for this long, heartbeats go to all nodes.
const ALL_ASKED_AFTER: Timeout = Timeout::from_secs(4);

/// Holds what is [`Known`], and publishes its changes.
pub(crate) struct Knowledge {
    id: NodeId,
    timing: Timing,
    views: Arc<Views>,
    known: Mutex<Known>,
    /// The epoch of the known topology.
    pub epoch: watch::Sender<u64>,
    /// When this node started. It has received no heartbeats before then.
    pub since: Instant,
}

#[derive(Default)]
pub(crate) struct Known {
    pub timing: Timing,
    pub topology: Option<Arc<Topology>>,
    /// When this node learned of each node.
    pub noted: BTreeMap<NodeId, Instant>,
    /// The leader of each group, and its term.
    pub leaders: BTreeMap<ShardId, (u64, NodeId)>,
    pub node_reachability: BTreeMap<NodeId, Reachability>,
    /// Nodes without a recent heartbeat. For a moment after the start, they still count as
    /// reachable.
    pub silent_nodes: BTreeSet<NodeId>,
    pub last_seen: LastSeen,
    pub claimants: Claimants,
    /// Why this node, which is alone in its cluster, appears to belong to another cluster.
    pub second_cluster: Option<String>,
    /// Why the last probe of each suspect node has failed.
    pub probes: BTreeMap<NodeId, Cause>,
    /// Heartbeats that reach only other voters of the meta group.
    pub relayed: Relayed,
    /// When a voter of the meta group last answered.
    pub answered: Option<Instant>,
    /// Shards without a leader, and since when.
    pub leaderless: BTreeMap<ShardId, Instant>,
    /// New copies without progress, on the leader of the meta group.
    pub stalled_copies: StalledCopies,
    /// The state of the cluster.
    pub summary: Summary,
    /// When the leader of the meta group last sent the summary.
    pub summarized: Option<Instant>,
    /// What `leaderless` was computed from.
    pub leaderless_from: Option<Revision>,
    /// What this node's last summary was computed from, and when, if all was well.
    pub well_at: Option<Visit<Revision>>,
}

/// Stays equal while the topology, the reports and the reachable nodes do.
#[derive(PartialEq, Eq)]
pub(crate) struct Revision {
    epoch: u64,
    reports: u64,
    nodes: BTreeMap<NodeId, Reachability>,
}

impl Known {
    /// `None` while heartbeats are relayed: their changes are not counted.
    pub(crate) fn revision(&self) -> Option<Revision> {
        let epoch = self.topology.as_ref()?.epoch().0;
        self.relayed.is_empty().then(|| Revision {
            epoch,
            reports: self.last_seen.revision(),
            nodes: self.node_reachability.clone(),
        })
    }

    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.node_reachability.get(&node) == Some(&Reachability::Reachable)
    }
}

impl Knowledge {
    pub(crate) fn new(id: NodeId, timing: Timing, views: &Arc<Views>) -> Knowledge {
        Knowledge {
            id,
            timing,
            views: Arc::clone(views),
            known: Mutex::new(Known { timing, ..Known::default() }),
            epoch: watch::Sender::default(),
            since: Instant::now(),
        }
    }

    /// Whether a node is likely to answer a request. A removed node is never reachable, but may still
    /// run, and have the only intact copy of a record.
    pub(crate) fn may_answer(&self, node: NodeId) -> bool {
        let known = self.lock();
        node == self.id
            || known.is_reachable(node)
            || known.last_seen.is_running(node, Instant::now(), self.timing.of(FAILURE_TIMEOUT))
    }

    /// The id of this node.
    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) fn timing(&self) -> Timing {
        self.timing
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    pub(crate) fn topology(&self) -> Option<Arc<Topology>> {
        self.lock().topology.clone()
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.topology().is_some_and(|topology| topology.nodes().count() == 1)
    }

    /// The leader of a group, as far as known.
    pub(crate) fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        self.lock().leaders.get(&shard).map(|(_, node)| *node)
    }

    /// Records leaders, unless one of a later term is known.
    pub(crate) fn note_leaders(&self, leaders: impl IntoIterator<Item = (ShardId, u64, NodeId)>) {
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
    pub(crate) fn announce_route_change(&self) {
        self.views.announce_route_change();
    }

    /// Publishes what is known, for clients.
    pub(crate) fn publish(&self, known: &Known) {
        self.views.publish(ClusterView {
            myself: Some(self.id()),
            topology: known.topology.clone(),
            leaders: known.leaders.iter().map(|(shard, (_, node))| (*shard, *node)).collect(),
            nodes: known.node_reachability.clone(),
            outages: known.summary.outages(),
            summary: known.summary.clone(),
        });
    }

    /// Whether no voter of the meta group has answered for a while.
    pub(crate) fn is_isolated(&self) -> bool {
        self.lock().answered.unwrap_or(self.since).elapsed() > self.timing().of(ALL_ASKED_AFTER)
    }

    /// Whether this node is isolated, though the meta group has voters on other nodes.
    pub(crate) fn misses_voters(&self) -> bool {
        let topology = self.topology();
        let meta = topology.as_ref().and_then(|topology| topology.replicas(META_GROUP));
        self.is_isolated() && meta.is_none_or(|group| group.holders().any(|node| node != self.id()))
    }
}

pub(crate) fn votes_in_meta(known: &Known, node: NodeId) -> bool {
    let group = known.topology.as_ref().and_then(|topology| topology.replicas(META_GROUP));
    group.is_some_and(|group| group.voters.contains(&node))
}

/// Whether a node was in an earlier topology, and is not in this one.
pub(crate) fn is_removed(topology: &Topology, node: NodeId) -> bool {
    topology.node(node).is_none() && node < topology.next_node()
}

/// By node: a heartbeat, and when another voter received it.
pub(crate) type Relayed = BTreeMap<NodeId, (Heartbeat, Instant)>;
