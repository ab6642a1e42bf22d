//! Keeps the nodes out that a recovery has declared lost. They may return with later terms, with
//! entries that the cluster no longer has, and with a majority of the old members.
//!
//! Each survivor has their ids in the file `cluster.lost`. Later nodes get them with the topology.
//! A lost node that has learned of the recovery has its own id there, and does not start.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use aryavarth_replication::Node;
use aryavarth_topology::{Change, ClusterId, NodeId, NodeSet, NodeState, Topology};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data_dir::DataDir;
use crate::error::NodeError;
use crate::messages::{PeerRequest, PeerResponse, decode, encode, retry_later};
use crate::reserved::BACKUP_HISTORY_SETTING;

const FILE: &str = "cluster.lost";
/// The ids, separated by spaces.
const SETTING: &str = "lost-nodes";
/// Their peer addresses, separated by spaces. The nodes themselves soon leave the topology.
pub(crate) const ADDRESSES_SETTING: &str = "lost-addresses";
/// Present if the meta group was recovered at an address that the cluster had not recorded, and
/// therefore possibly on a copy of a directory.
pub(crate) const ELSEWHERE_SETTING: &str = "recovered-elsewhere";

#[derive(Serialize, Deserialize)]
struct Written {
    cluster: u64,
    nodes: BTreeSet<u64>,
}

/// The nodes in the file. A file of another cluster is ignored.
pub(crate) fn read(data_dir: &DataDir, cluster: ClusterId) -> Result<NodeSet, NodeError> {
    let Some(bytes) = data_dir.read(FILE)? else { return Ok(NodeSet::new()) };
    let written: Written = serde_json::from_slice(&bytes).map_err(|error| {
        let detail =
            format!("{error}: if the last `cluster recover` has finished, delete the file");
        NodeError::IdentityFile { path: data_dir.directory().join(FILE), detail }
    })?;
    Ok(written.nodes.into_iter().filter(|_| written.cluster == cluster.0).map(NodeId).collect())
}

/// Excludes more nodes. Durable when it returns.
pub(crate) fn add(
    data_dir: &DataDir,
    cluster: ClusterId,
    node: &Node,
    mut nodes: BTreeSet<u64>,
) -> Result<(), NodeError> {
    nodes.extend(ids(&node.roster().excluded()));
    write(data_dir, cluster, nodes.clone())?;
    node.roster().exclude(nodes.into_iter().map(NodeId));
    Ok(())
}

fn write(data_dir: &DataDir, cluster: ClusterId, nodes: BTreeSet<u64>) -> Result<(), NodeError> {
    let written = Written { cluster: cluster.0, nodes };
    data_dir.replace(FILE, &serde_json::to_vec(&written).unwrap_or_default())?;
    Ok(())
}

/// Notes that this node is excluded, and returns the error that ends it. A service manager restarts
/// its process, which must not serve if it is cut off again.
pub(crate) fn accept(data_dir: &DataDir, cluster: ClusterId, node: NodeId) -> NodeError {
    let noted = read(data_dir, cluster).and_then(|mut nodes| {
        nodes.insert(node);
        write(data_dir, cluster, ids(&nodes))
    });
    if let Err(error) = noted {
        tracing::error!(%error, "failed to write {FILE}: do not start this node again");
    }
    NodeError::Refused(notice(node))
}

/// Whether a node with this topology must end, because another one has excluded `theirs`.
pub(crate) fn ends(node: NodeId, topology: &Topology, theirs: &BTreeSet<u64>) -> bool {
    let own = ids(&of(topology));
    if own.is_subset(theirs) || own.is_superset(theirs) {
        return theirs.contains(&node.0);
    }
    // Both parts were recovered. The one that has excluded fewer nodes goes on.
    (theirs.len(), theirs) < (own.len(), &own)
}

pub(crate) fn ids(nodes: &NodeSet) -> BTreeSet<u64> {
    nodes.iter().map(|node| node.0).collect()
}

/// The nodes that a topology excludes.
pub(crate) fn of(topology: &Topology) -> NodeSet {
    let words = topology.settings().get(SETTING).into_iter().flat_map(|ids| ids.split(' '));
    words.filter_map(|id| id.parse().ok()).map(NodeId).collect()
}

/// Where the nodes were that a topology excludes.
pub(crate) fn addresses(topology: &Topology) -> BTreeSet<String> {
    let text = topology.settings().get(ADDRESSES_SETTING);
    text.into_iter().flat_map(|text| text.split_whitespace()).map(str::to_owned).collect()
}

/// The id for a new node.
pub(crate) fn next_node(topology: &Topology) -> NodeId {
    let free = of(topology).last().map_or(0, |last| last.0.saturating_add(1));
    topology.next_node().max(NodeId(free))
}

/// The changes that exclude the same nodes in the topology as on this node.
pub(crate) fn changes(node: &Node, topology: &Topology) -> Vec<Change> {
    let excluded = &node.roster().excluded() | &of(topology);
    let set = |name: &str, value| Change::SetSetting { name: name.to_owned(), value: Some(value) };
    let ids: Vec<String> = excluded.iter().map(NodeId::to_string).collect();
    // The old backups may have writes that the survivors lack, so they stay as they are.
    let history = format!("{:016x}", digest((topology.cluster().0, &ids)));
    let mut changes = vec![set(SETTING, ids.join(" ")), set(BACKUP_HISTORY_SETTING, history)];
    let mut addresses = addresses(topology);
    addresses.extend(excluded.iter().filter_map(|id| Some(topology.node(*id)?.peer.to_string())));
    changes.push(set(ADDRESSES_SETTING, Vec::from_iter(addresses).join(" ")));
    for node in excluded.into_iter().filter(|node| topology.node(*node).is_some()) {
        changes.push(Change::SetNodeState { node, state: NodeState::Gone });
        changes.push(Change::note_leaving(node));
    }
    changes
}

/// Returns the changes that remove all traces of recoveries from the topology of a fork, which must
/// neither contact the lost nodes of the original cluster nor continue its backups.
pub(crate) fn changes_of_fork() -> [Change; 4] {
    [SETTING, ADDRESSES_SETTING, ELSEWHERE_SETTING, BACKUP_HISTORY_SETTING]
        .map(|name| Change::SetSetting { name: name.to_owned(), value: None })
}

pub(crate) fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Why an excluded node must end.
pub(crate) fn notice(node: NodeId) -> String {
    format!(
        "the cluster was recovered without node {node}: keep its directory, which may have writes that the \
         cluster lacks (`aryavarth export`), and let it join again with a new one"
    )
}

/// The answer to any request of an excluded node.
pub(crate) fn answer(node: NodeId, request: &[u8]) -> Bytes {
    match decode(request) {
        Some(PeerRequest::Heartbeat(_)) => encode(&PeerResponse::Excluded),
        Some(_) => encode(&PeerResponse::Refused(notice(node))),
        None => retry_later(&notice(node)),
    }
}
