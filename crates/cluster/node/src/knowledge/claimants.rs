//! Tracks the processes that claim a node's identity but have not been accepted, so that the
//! cluster status can list them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use aryavarth_topology::NodeId;
use tokio::time::Instant;

/// How long an unconfirmed address claim stays in the cluster status. A process that is still
/// waiting for confirmation resends its claim before this time has passed.
const SHOWN_FOR: Duration = Duration::from_secs(30);

/// For each node, the most recent address claim that has not been accepted yet, and the time at
/// which it arrived.
#[derive(Debug, Default)]
pub(crate) struct PendingAddressClaims(BTreeMap<NodeId, (SocketAddr, Instant)>);

impl PendingAddressClaims {
    /// Records that an unconfirmed process at `peer` claims to be `node`. Returns false if there
    /// was already a recent claim for that node.
    pub fn record_claim(&mut self, node: NodeId, peer: SocketAddr, now: Instant) -> bool {
        self.0.retain(|_, (_, at)| now.duration_since(*at) < SHOWN_FOR);
        self.0.insert(node, (peer, now)).is_none()
    }

    /// Discards the pending address claim for `node`, once the node's address has been settled.
    pub fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Returns the peer addresses of the recent claimants, by the node that they claim to be.
    pub fn recent_claims(&self, now: Instant) -> BTreeMap<NodeId, String> {
        let recent = self.0.iter().filter(|(_, (_, at))| now.duration_since(*at) < SHOWN_FOR);
        recent.map(|(node, (peer, _))| (*node, peer.to_string())).collect()
    }
}
