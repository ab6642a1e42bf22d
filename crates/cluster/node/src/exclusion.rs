//! Keeps out the nodes that a recovery has declared lost. Such nodes could otherwise return with
//! higher terms, with entries that the cluster no longer has, or even with a majority of the old
//! membership.
//!
//! Each surviving node stores their ids in the file `cluster.lost`, and nodes that join later learn
//! them from the topology. A lost node that learns of the recovery adds its own id to that file and
//! refuses to start from then on.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use aryavarth_replication::Node;
use aryavarth_topology::{ClusterId, NodeId, NodeSet, NodeState, Topology, TopologyChange};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data_dir::DataDir;
use crate::error::NodeError;
use crate::messages::{PeerRequest, PeerResponse, decode, encode, encode_retry_response};
use crate::reserved::BACKUP_HISTORY_SETTING;

const FILE: &str = "cluster.lost";
/// The topology setting that lists the ids of the lost nodes, separated by spaces.
const SETTING: &str = "lost-nodes";
/// The topology setting that lists the peer addresses of the lost nodes, separated by spaces. It is
/// needed because the nodes themselves are soon removed from the topology.
pub(crate) const ADDRESSES_SETTING: &str = "lost-addresses";
/// The topology setting that indicates that the meta group was recovered at an address unknown to
/// the cluster. Such a recovery may have run on a copy of a node's data directory.
pub(crate) const ELSEWHERE_SETTING: &str = "recovered-elsewhere";

#[derive(Serialize, Deserialize)]
struct ExclusionFile {
    cluster: u64,
    nodes: BTreeSet<u64>,
}

/// Reads the excluded nodes from the file, ignoring a file that belongs to another cluster.
pub(crate) fn read_excluded_nodes(
    data_dir: &DataDir,
    cluster: ClusterId,
) -> Result<NodeSet, NodeError> {
    let Some(bytes) = data_dir.read(FILE)? else { return Ok(NodeSet::new()) };
    let written: ExclusionFile = serde_json::from_slice(&bytes).map_err(|error| {
        let detail =
            format!("{error}: if the last `cluster recover` has finished, delete the file");
        NodeError::IdentityFile { path: data_dir.directory().join(FILE), detail }
    })?;
    Ok(written.nodes.into_iter().filter(|_| written.cluster == cluster.0).map(NodeId).collect())
}

/// Durably adds `nodes` to the set of excluded nodes.
pub(crate) fn add_excluded_nodes(
    data_dir: &DataDir,
    cluster: ClusterId,
    node: &Node,
    mut nodes: BTreeSet<u64>,
) -> Result<(), NodeError> {
    nodes.extend(raw_node_ids(&node.peer_registry().excluded_nodes()));
    write(data_dir, cluster, nodes.clone())?;
    node.peer_registry().exclude(nodes.into_iter().map(NodeId));
    Ok(())
}

fn write(data_dir: &DataDir, cluster: ClusterId, nodes: BTreeSet<u64>) -> Result<(), NodeError> {
    let written = ExclusionFile { cluster: cluster.0, nodes };
    data_dir.replace(FILE, &serde_json::to_vec(&written).unwrap_or_default())?;
    Ok(())
}

/// Records on disk that this node is excluded from the cluster, and returns the error that shuts
/// the node down. The record is needed because a service manager will restart the process, and the
/// restarted node must not serve clients even if it is partitioned again.
pub(crate) fn record_own_exclusion(
    data_dir: &DataDir,
    cluster: ClusterId,
    node: NodeId,
) -> NodeError {
    let noted = read_excluded_nodes(data_dir, cluster).and_then(|mut nodes| {
        nodes.insert(node);
        write(data_dir, cluster, raw_node_ids(&nodes))
    });
    if let Err(error) = noted {
        tracing::error!(%error, "failed to write {FILE}: do not start this node again");
    }
    NodeError::Refused(exclusion_message(node))
}

/// Returns whether `node` must shut down after learning which nodes a peer has excluded from the
/// cluster. `excluded_by_peer` is the peer's set of excluded nodes, and `topology` is the topology
/// known to `node`.
pub(crate) fn must_shut_down(
    node: NodeId,
    topology: &Topology,
    excluded_by_peer: &BTreeSet<u64>,
) -> bool {
    let own = raw_node_ids(&excluded_nodes(topology));
    if own.is_subset(excluded_by_peer) || own.is_superset(excluded_by_peer) {
        return excluded_by_peer.contains(&node.0);
    }
    // Both sides of a partition were recovered independently. The side that excluded fewer nodes
    // keeps running.
    (excluded_by_peer.len(), excluded_by_peer) < (own.len(), &own)
}

pub(crate) fn raw_node_ids(nodes: &NodeSet) -> BTreeSet<u64> {
    nodes.iter().map(|node| node.0).collect()
}

/// Returns the nodes that `topology` excludes.
pub(crate) fn excluded_nodes(topology: &Topology) -> NodeSet {
    let words = topology.settings().get(SETTING).into_iter().flat_map(|ids| ids.split(' '));
    words.filter_map(|id| id.parse().ok()).map(NodeId).collect()
}

/// Returns the former peer addresses of the nodes that `topology` excludes.
pub(crate) fn excluded_addresses(topology: &Topology) -> BTreeSet<String> {
    let text = topology.settings().get(ADDRESSES_SETTING);
    text.into_iter().flat_map(|text| text.split_whitespace()).map(str::to_owned).collect()
}

/// Returns an id for a new node that does not collide with any excluded node.
pub(crate) fn next_node_id(topology: &Topology) -> NodeId {
    let free = excluded_nodes(topology).last().map_or(0, |last| last.0.saturating_add(1));
    topology.next_node_id().max(NodeId(free))
}

/// Returns the changes needed to record in the topology which peers this node has excluded.
pub(crate) fn exclusion_changes(node: &Node, topology: &Topology) -> Vec<TopologyChange> {
    let excluded = &node.peer_registry().excluded_nodes() | &excluded_nodes(topology);
    let set = |name: &str, value| TopologyChange::SetSetting {
        name: name.to_owned(),
        value: Some(value),
    };
    let ids: Vec<String> = excluded.iter().map(NodeId::to_string).collect();
    // Start a new backup history, so that the old backups are preserved. They may contain writes
    // that the surviving nodes lack.
    let history = format!("{:016x}", digest((topology.cluster_id().0, &ids)));
    let mut changes = vec![set(SETTING, ids.join(" ")), set(BACKUP_HISTORY_SETTING, history)];
    let mut addresses = excluded_addresses(topology);
    addresses.extend(excluded.iter().filter_map(|id| Some(topology.node(*id)?.peer.to_string())));
    changes.push(set(ADDRESSES_SETTING, Vec::from_iter(addresses).join(" ")));
    for node in excluded.into_iter().filter(|node| topology.node(*node).is_some()) {
        changes.push(TopologyChange::SetNodeState { node, state: NodeState::Gone });
        changes.push(TopologyChange::request_removal(node));
    }
    changes
}

/// Returns the topology changes that make a forked cluster forget earlier recoveries. A fork must
/// neither contact the original cluster's lost nodes nor continue its backups.
pub(crate) fn recovery_reset_changes() -> [TopologyChange; 4] {
    [SETTING, ADDRESSES_SETTING, ELSEWHERE_SETTING, BACKUP_HISTORY_SETTING]
        .map(|name| TopologyChange::SetSetting { name: name.to_owned(), value: None })
}

pub(crate) fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns the message that explains why an excluded node must shut down.
pub(crate) fn exclusion_message(node: NodeId) -> String {
    format!(
        "the cluster was recovered without node {node}: keep its directory, which may have writes that the \
         cluster lacks (`aryavarth export`), and let it join again with a new one"
    )
}

/// Returns the rejection that is sent for any request from an excluded node.
pub(crate) fn rejection_response(node: NodeId, request: &[u8]) -> Bytes {
    match decode(request) {
        Some(PeerRequest::Heartbeat(_)) => encode(&PeerResponse::Excluded),
        Some(_) => encode(&PeerResponse::Refused(exclusion_message(node))),
        None => encode_retry_response(&exclusion_message(node)),
    }
}
