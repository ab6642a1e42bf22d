//! Processes that claim to be a node and have not been accepted, so that the status can show them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use aryavarth_topology::NodeId;
use tokio::time::Instant;

/// How long a claimant is shown after its last claim. A waiting process repeats its claim more
/// often.
const SHOWN_FOR: Duration = Duration::from_secs(30);

/// The most recent unaccepted claim for each node, with the time at which it arrived.
#[derive(Debug, Default)]
pub(crate) struct PendingAddressClaims(BTreeMap<NodeId, (SocketAddr, Instant)>);

impl PendingAddressClaims {
    /// Records a claim. Returns true unless the node already had a recent claimant.
    pub fn record_claim(&mut self, node: NodeId, peer: SocketAddr, now: Instant) -> bool {
        self.0.retain(|_, (_, at)| now.duration_since(*at) < SHOWN_FOR);
        self.0.insert(node, (peer, now)).is_none()
    }

    /// Forgets the claimant of a node whose address has been decided.
    pub fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Returns the peer addresses of the recent claimants, by the node that they claim to be.
    pub fn recent_claims(&self, now: Instant) -> BTreeMap<NodeId, String> {
        let recent = self.0.iter().filter(|(_, (_, at))| now.duration_since(*at) < SHOWN_FOR);
        recent.map(|(node, (peer, _))| (*node, peer.to_string())).collect()
    }
}
