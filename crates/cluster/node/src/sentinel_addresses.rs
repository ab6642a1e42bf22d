//! Tracks the address of each node's Sentinel port. The addresses come from heartbeats and are not
//! persisted, so none is known for a node that has been unreachable since this node started.

use std::collections::BTreeMap;

use aryavarth_topology::{Address, NodeId, Topology};
use parking_lot::RwLock;

#[derive(Debug, Default)]
pub struct SentinelAddresses(RwLock<BTreeMap<NodeId, Address>>);

impl SentinelAddresses {
    pub fn address_of(&self, node: NodeId) -> Option<Address> {
        self.0.read().get(&node).cloned()
    }

    /// Records the Sentinel address from a node's heartbeat, or forgets it if the heartbeat
    /// contains none.
    pub(crate) fn record(&self, node: NodeId, address: Option<&str>) {
        match address.and_then(|address| address.parse().ok()) {
            Some(address) => self.0.write().insert(node, address),
            None => self.0.write().remove(&node),
        };
    }

    /// Returns the known Sentinel addresses of the nodes in `topology`, for inclusion in a
    /// heartbeat response.
    pub(crate) fn known_addresses(&self, topology: Option<&Topology>) -> Vec<(u64, String)> {
        let nodes = topology.into_iter().flat_map(Topology::nodes);
        nodes.filter_map(|node| Some((node.id.0, self.address_of(node.id)?.to_string()))).collect()
    }

    /// Merges the Sentinel addresses reported by another node. Addresses missing from the report
    /// are kept, because that node may have only just started.
    pub(crate) fn merge_addresses(&self, report: &[(u64, String)]) {
        report.iter().for_each(|(node, address)| self.record(NodeId(*node), Some(address)));
    }
}
