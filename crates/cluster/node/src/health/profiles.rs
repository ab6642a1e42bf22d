//! Collects the settings and users of all nodes. Heartbeats carry only a digest of this
//! configuration, so the nodes are grouped by digest and the details are fetched from one node in
//! each group.

use std::collections::BTreeMap;
use std::sync::Arc;

use aryavarth_topology::NodeId;
use aryavarth_topology::shared::ConfigProfileGroup;

use crate::host::Host;
use crate::messages::{PeerRequest, PeerResponse};
use crate::peers::Peers;
use crate::status::ClusterStatus;
use crate::tasks::spawn;
use crate::timeouts::QUICK_REQUEST_TIMEOUT;

/// Collects the settings and users of the reachable nodes. Nodes that report the same configuration
/// digest form a group, and only the first node of each group is queried. If it does not respond,
/// the group is omitted.
pub(crate) async fn collect(
    host: &Arc<dyn Host>,
    peers: &Arc<Peers>,
    status: &ClusterStatus,
) -> Vec<ConfigProfileGroup> {
    let own = host.profile_digest();
    let mut by_digest: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for node in &status.nodes {
        let digest = if node.myself { own } else { node.profile_digest };
        if let Some(digest) = digest {
            by_digest.entry(digest).or_default().push(node.id);
        }
    }
    let ask = |nodes| spawn(group_of(Arc::clone(host), Arc::clone(peers), nodes));
    let asked: Vec<_> = by_digest.into_values().map(ask).collect();
    let mut groups = Vec::new();
    for answer in asked {
        groups.extend(answer.await.ok().flatten());
    }
    groups
}

async fn group_of(
    host: Arc<dyn Host>,
    peers: Arc<Peers>,
    nodes: Vec<u64>,
) -> Option<ConfigProfileGroup> {
    if nodes.contains(&peers.local_node_id().0) {
        return Some(ConfigProfileGroup { nodes, profile: host.profile() });
    }
    match peers
        .send_request(NodeId(*nodes.first()?), &PeerRequest::Profile, QUICK_REQUEST_TIMEOUT)
        .await
    {
        Ok(PeerResponse::Profile(profile)) => Some(ConfigProfileGroup { nodes, profile }),
        _ => None,
    }
}
