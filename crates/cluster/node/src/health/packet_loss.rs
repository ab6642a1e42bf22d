//! Detects whether this node's large packets are being lost, as happens with a misconfigured MTU.
//!
//! ```text
//!  entries or heartbeats go unacknowledged ─▶ probe peers with a small and a large request
//!      ─▶ if only the small requests arrive, this node may not lead until large ones arrive again
//! ```
//!
//! Such a node looks healthy to Raft. Without this check, it would be given leadership of its
//! shards again and would keep blocking them.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth_replication::{Group, Node, Timeout};
use aryavarth_topology::NodeId;

use crate::health::local::LocalHealth;
use crate::idle_watch::IdleScanTracker;
use crate::knowledge::ClusterStateCache;
use crate::lifetime::ShutdownState;
use crate::peers::Peers;
use crate::tasks::spawn;

const INTERVAL: Timeout = Timeout::from_millis(500);
/// Size of the large probe request in bytes, chosen to exceed a jumbo frame.
const LARGE: usize = 16 << 10;
/// Maximum number of peers to probe.
const MAX_PEERS: usize = 8;

/// Whether large packets sent by this node reach its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LargePacketStatus {
    #[default]
    Arrive,
    /// Entries have been lost, but no probe has completed yet. The node does not accept leadership
    /// transfers.
    InDoubt,
    /// Large packets are known to be lost, so the node hands over the shards that it leads.
    Lost,
}

/// The task that tests this node's network for packet loss whenever a problem is suspected.
pub(crate) struct PacketLossWatcher {
    lifetime: Arc<ShutdownState>,
    node: Arc<Node>,
    knowledge: Arc<ClusterStateCache>,
    peers: Arc<Peers>,
    health: Arc<LocalHealth>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrived {
    Nothing,
    OnlySmall,
    All,
}

impl PacketLossWatcher {
    pub(crate) fn new(
        lifetime: &Arc<ShutdownState>,
        node: &Arc<Node>,
        knowledge: &Arc<ClusterStateCache>,
        peers: &Arc<Peers>,
        health: &Arc<LocalHealth>,
    ) -> PacketLossWatcher {
        PacketLossWatcher {
            lifetime: Arc::clone(lifetime),
            node: Arc::clone(node),
            knowledge: Arc::clone(knowledge),
            peers: Arc::clone(peers),
            health: Arc::clone(health),
        }
    }

    pub(crate) async fn run(self) {
        let mut peers = BTreeSet::new();
        let mut idle = IdleScanTracker::default();
        while !self.lifetime.is_stopping() {
            self.lifetime.sleep_unless_stopping(self.knowledge.timing().scale(INTERVAL)).await;
            let before = *self.health.large_packets.lock();
            let is_well =
                before == LargePacketStatus::Arrive && !self.knowledge.is_partitioned_from_voters();
            if is_well && !idle.is_due(&self.node, ()) {
                continue;
            }
            let groups = self.node.groups();
            let failed: Vec<_> =
                groups.iter().filter(|it| it.take_commit_failure()).cloned().collect();
            match before {
                LargePacketStatus::Arrive if !failed.is_empty() => {
                    *self.health.large_packets.lock() = LargePacketStatus::InDoubt;
                    peers = self.peers_in(&failed);
                }
                LargePacketStatus::Arrive if self.knowledge.is_partitioned_from_voters() => {
                    peers = self.peers_in(&groups)
                }
                LargePacketStatus::Arrive => continue,
                LargePacketStatus::InDoubt | LargePacketStatus::Lost => {}
            }
            let Some(found) = self.test_all(&peers).await else {
                // No peer responded, so refresh the list in case they have left the cluster.
                peers = self.peers_in(&groups);
                continue;
            };
            *self.health.large_packets.lock() = found;
            match (before == LargePacketStatus::Lost, found == LargePacketStatus::Lost) {
                (false, true) => tracing::error!(
                    "large packets to other nodes are lost: check the MTU; this node does not lead until they arrive"
                ),
                (true, false) => tracing::info!("large packets are reaching other nodes again"),
                _ => {}
            }
        }
    }

    fn peers_in(&self, groups: &[Group]) -> BTreeSet<NodeId> {
        let members = groups.iter().flat_map(|group| group.status().members);
        members.map(|it| it.node).filter(|node| *node != self.knowledge.id()).collect()
    }

    /// Tests whether large packets reach the peers, and returns the majority result. Peers that do
    /// not even receive small requests are ignored. Returns `None` if that applies to all of them.
    async fn test_all(&self, peers: &BTreeSet<NodeId>) -> Option<LargePacketStatus> {
        let begin =
            |peer: &NodeId| spawn(test(Arc::clone(&self.node), Arc::clone(&self.peers), *peer));
        let mut results = Vec::new();
        for test in peers.iter().take(MAX_PEERS).map(begin).collect::<Vec<_>>() {
            results.extend(test.await);
        }
        let count = |arrived| results.iter().filter(|it| **it == arrived).count();
        match (count(Arrived::OnlySmall), count(Arrived::All)) {
            (0, 0) => None,
            (only_small, all) if only_small > all => Some(LargePacketStatus::Lost),
            _ => Some(LargePacketStatus::Arrive),
        }
    }
}

async fn test(node: Arc<Node>, peers: Arc<Peers>, peer: NodeId) -> Arrived {
    let Ok(address) = peers.address(peer) else { return Arrived::Nothing };
    if node.fetch_identity(&address).await.is_err() {
        Arrived::Nothing
    } else if node.fetch_identity_with_padding(&address, LARGE).await.is_err() {
        Arrived::OnlySmall
    } else {
        Arrived::All
    }
}
