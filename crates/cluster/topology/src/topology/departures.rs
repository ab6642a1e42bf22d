//! Tracks nodes that are leaving the cluster, either at an operator's request or because they are
//! corrupt.
//!
//! A node that an operator has removed leaves once it holds no replicas. Nodes that cannot serve
//! some keys because of corruption are replaced one at a time:
//!
//! ```text
//!  healthy ─▶ Waits: serves, leads only as a last resort ─▶ Goes: may leave ─▶ removed
//!     ▲────────────── the node withdraws its request ─────────┘
//! ```
//!
//! Each reason for leaving is stored as a shared setting, which is deleted together with the node.
//! The names and values of these settings must never change.

use crate::error::Result;
use crate::node::{NodeId, NodeSet};
use crate::topology::{ApplyOutcome, Topology, TopologyChange};

/// The setting that stores the node ids of [`Topology::force_draining_nodes`], separated by spaces.
const FORCED_SETTING: &str = "forced-drains";

/// How far the replacement of a corrupt node has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionState {
    /// The node keeps serving its intact keys until the cluster can do without it.
    Waits,
    /// The node is cleared to leave, and its replicas are no longer relied on.
    Goes,
}

impl CorruptionState {
    fn text(self) -> &'static str {
        match self {
            CorruptionState::Waits => "waits",
            CorruptionState::Goes => "goes",
        }
    }
}

pub(super) fn leaving_setting_name(node: NodeId) -> String {
    format!("remove-node-{node}")
}

pub(super) fn corruption_setting_name(node: NodeId) -> String {
    format!("damaged-node-{node}")
}

impl Topology {
    /// Returns whether an operator has requested the removal of `node`.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.settings().contains_key(&leaving_setting_name(node))
    }

    /// Returns the draining nodes that give up their replicas even if no other node can take them.
    pub fn force_draining_nodes(&self) -> NodeSet {
        let ids = self.settings().get(FORCED_SETTING).into_iter().flat_map(|ids| ids.split(' '));
        ids.filter_map(|id| id.parse().ok()).map(NodeId).collect()
    }

    pub(super) fn set_force_draining_nodes(&mut self, nodes: &NodeSet) -> Result<ApplyOutcome> {
        let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        let value = (!ids.is_empty()).then(|| ids.join(" "));
        self.set_setting(FORCED_SETTING, value.as_deref())
    }

    /// Clears a node's forced-drain flag, so that it does not carry over to a later drain.
    pub(super) fn end_forced_drain(&mut self, node: NodeId) -> Result<()> {
        let mut forced = self.force_draining_nodes();
        forced.remove(&node);
        self.set_force_draining_nodes(&forced).map(drop)
    }

    /// Returns the replacement state of a corrupt node, or `None` if its store is intact.
    pub fn corruption_state(&self, node: NodeId) -> Option<CorruptionState> {
        let text = self.settings().get(&corruption_setting_name(node))?;
        // A newer release may have written a value that this one does not recognize. In that case,
        // assume that the node is allowed to leave.
        Some(if text == CorruptionState::Waits.text() {
            CorruptionState::Waits
        } else {
            CorruptionState::Goes
        })
    }
}

impl TopologyChange {
    /// Returns the change that requests the removal of a node.
    pub fn request_removal(node: NodeId) -> TopologyChange {
        TopologyChange::SetSetting {
            name: leaving_setting_name(node),
            value: Some("yes".to_owned()),
        }
    }

    /// Returns the change that cancels the removal of a node.
    pub fn cancel_removal(node: NodeId) -> TopologyChange {
        TopologyChange::SetSetting { name: leaving_setting_name(node), value: None }
    }

    /// Returns the change that records a node's corruption state. `None` marks its store as intact.
    pub fn record_corruption(node: NodeId, corruption: Option<CorruptionState>) -> TopologyChange {
        let value = corruption.map(|corruption| corruption.text().to_owned());
        TopologyChange::SetSetting { name: corruption_setting_name(node), value }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::active_topology;

    #[test]
    fn corruption_is_stored_for_one_node() {
        let mut topology = active_topology(1, 3, &[None; 3]);
        for corruption in [Some(CorruptionState::Waits), Some(CorruptionState::Goes), None] {
            topology.apply(&TopologyChange::record_corruption(NodeId(2), corruption)).unwrap();
            assert_eq!(topology.corruption_state(NodeId(2)), corruption);
            assert_eq!(topology.corruption_state(NodeId(1)), None);
        }
    }
}
