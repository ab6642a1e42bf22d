//! Where clients reach the Sentinel ports of the nodes. Heartbeats carry these addresses, and
//! nothing stores them: a node that has been silent since this one started has none.

use std::collections::BTreeMap;

use aryavarth_topology::{Address, NodeId, Topology};
use parking_lot::RwLock;

#[derive(Debug, Default)]
pub struct SentinelAddresses(RwLock<BTreeMap<NodeId, Address>>);

impl SentinelAddresses {
    pub fn of(&self, node: NodeId) -> Option<Address> {
        self.0.read().get(&node).cloned()
    }

    /// Records what the heartbeat of a node says.
    pub(crate) fn note(&self, node: NodeId, address: Option<&str>) {
        match address.and_then(|address| address.parse().ok()) {
            Some(address) => self.0.write().insert(node, address),
            None => self.0.write().remove(&node),
        };
    }

    /// The addresses of the nodes of `topology`, for the answer to a heartbeat.
    pub(crate) fn report(&self, topology: Option<&Topology>) -> Vec<(u64, String)> {
        let nodes = topology.into_iter().flat_map(Topology::nodes);
        nodes.filter_map(|node| Some((node.id.0, self.of(node.id)?.to_string()))).collect()
    }

    /// Records the report of another node. It removes nothing: that node may have just started.
    pub(crate) fn adopt(&self, report: &[(u64, String)]) {
        report.iter().for_each(|(node, address)| self.note(NodeId(*node), Some(address)));
    }
}
