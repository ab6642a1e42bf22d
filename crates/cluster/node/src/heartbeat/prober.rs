//! Diagnoses why other nodes are not responding.
//!
//! Missing heartbeats show that a node is unreachable, but not why: a crashed process, an empty
//! volume and a wrong secret all look the same, although each needs a different remedy. While a
//! node is suspected to be unreachable, this task therefore opens a new connection to its peer
//! address twice a second and records the outcome. No probes are sent in a healthy cluster.
//!
//! The probe results are included in this node's heartbeats. A node that computes the cluster
//! status therefore has its own results and those of every node that it can reach, without needing
//! a leader or a majority. `health/causes.rs` turns the results into advice for the operator.

use std::collections::BTreeMap;
use std::sync::Arc;

use aryavarth_replication::Timeout;
use aryavarth_topology::{META_GROUP, NodeId, NodeState};
use futures_util::{StreamExt as _, stream};

use crate::heartbeat::service::HeartbeatService;
use crate::knowledge::{is_meta_voter, relay};
use crate::status::UnreachableCause;
use crate::timeouts::FAILURE_TIMEOUT;

/// The pause between two rounds of probes.
const INTERVAL: Timeout = Timeout::from_millis(500);
/// Maximum number of probes in flight.
const MAX_CONCURRENT: usize = 32;

/// Why a node is probed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Suspicion {
    /// The node's heartbeats, or its responses to our heartbeats, are not arriving.
    Silent,
    /// The node may be healthy, but there are signs that we cannot connect to it.
    Unconfirmed,
}

/// The task that probes suspect nodes.
pub(crate) struct PeerProber {
    service: Arc<HeartbeatService>,
}

impl PeerProber {
    pub(crate) fn new(service: &Arc<HeartbeatService>) -> PeerProber {
        PeerProber { service: Arc::clone(service) }
    }

    pub(crate) async fn run(self) {
        let HeartbeatService { lifetime, knowledge, node, .. } = &*self.service;
        loop {
            lifetime.sleep_unless_stopping(knowledge.timing().scale(INTERVAL)).await;
            if lifetime.is_stopping() {
                return;
            }
            for foreign in node.peer_registry().take_foreign_cluster_nodes() {
                self.record(foreign, Some(UnreachableCause::AnotherCluster));
            }
            let suspects = self.suspects();
            knowledge.lock().probes.retain(|node, _| suspects.contains_key(node));
            let probe = |(node, suspicion)| self.probe(node, suspicion);
            stream::iter(suspects).for_each_concurrent(MAX_CONCURRENT, probe).await;
        }
    }

    /// Returns the nodes to probe. A node stays among them until a probe succeeds.
    fn suspects(&self) -> BTreeMap<NodeId, Suspicion> {
        let knowledge = &self.service.knowledge;
        let is_cut_off = knowledge.is_partitioned_from_voters();
        let known = knowledge.lock();
        let Some(topology) = known.topology.as_deref() else { return BTreeMap::new() };
        let mut unconfirmed: Vec<NodeId> = known.probes.keys().copied().collect();
        // Start probing as soon as a node's heartbeat is overdue, so that the cause is usually
        // known by the time the node is declared unreachable.
        let overdue = relay::overdue_nodes(&known, knowledge.id());
        let mut silent: Vec<NodeId> = overdue.into_iter().map(NodeId).collect();
        if is_meta_voter(&known, knowledge.id()) {
            // Also suspect the nodes that send heartbeats but are not receiving log entries or
            // snapshots.
            unconfirmed.extend(known.summary.behind.iter().copied().map(NodeId));
            unconfirmed.extend(known.stalled_copies.stalled_nodes().into_keys());
        } else if is_cut_off {
            silent.extend(topology.replicas(META_GROUP).into_iter().flat_map(|it| &it.voters));
        }
        let is_needed = |node: NodeId| {
            let has_copies = || topology.groups_on_node(node).next().is_some();
            topology.node(node).is_some_and(|it| it.state != NodeState::Gone || has_copies())
        };
        let unconfirmed = unconfirmed.into_iter().map(|node| (node, Suspicion::Unconfirmed));
        let mut suspects: BTreeMap<NodeId, Suspicion> = unconfirmed.collect();
        suspects.extend(silent.into_iter().map(|node| (node, Suspicion::Silent)));
        suspects.retain(|node, _| *node != knowledge.id() && is_needed(*node));
        suspects
    }

    async fn probe(&self, node: NodeId, suspicion: Suspicion) {
        let Some(address) = self.service.node.peer_registry().address(node) else { return };
        let timeout = self.service.knowledge.timing().scale(FAILURE_TIMEOUT);
        let failure = self.service.node.diagnose_connection(node, &address, timeout).await;
        let silence = (suspicion == Suspicion::Silent).then_some(UnreachableCause::NoHeartbeats);
        self.record(node, failure.or(silence));
    }

    fn record(&self, node: NodeId, found: Option<UnreachableCause>) {
        let mut known = self.service.knowledge.lock();
        let previous = known.probes.get(&node).copied();
        match (previous, found) {
            (_, None) => _ = known.probes.remove(&node),
            // Keep the earlier diagnosis. A process that has bootstrapped a second cluster by
            // mistake exits as soon as a node of the original cluster contacts it. If the resulting
            // connection failures replaced the diagnosis, the operator would wrongly be advised to
            // restart that process.
            (
                Some(UnreachableCause::AnotherCluster),
                Some(UnreachableCause::ConnectionRefused | UnreachableCause::Unknown),
            ) => {}
            (_, Some(cause)) => _ = known.probes.insert(node, cause),
        }
    }
}
