//! Nodes that are to leave the cluster, because an operator wants it or because they are corrupt.
//!
//! A node that an operator wants removed leaves once it has no replicas. Nodes whose stores hide
//! keys because of corruption are replaced one after the other:
//!
//! ```text
//!  (none) ─▶ waits: serves, but leads only if no other node can ─▶ may leave: counts as gone ─▶ removed
//!     ▲────────────────────────────────────────────────────────────┘ it stays after all
//! ```
//!
//! Each reason is a shared setting, which is removed with the node. Names and values never change.

use crate::error::Result;
use crate::node::{NodeId, NodeSet};
use crate::topology::{Applied, Change, Topology};

/// The ids of [`Topology::forced_drains`], separated by spaces.
const FORCED_SETTING: &str = "forced-drains";

/// The progress of the replacement of a corrupt node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corruption {
    /// It serves its intact keys until the other nodes can do without it.
    Waits,
    /// It may leave, so no other node counts on it.
    Goes,
}

impl Corruption {
    fn text(self) -> &'static str {
        match self {
            Corruption::Waits => "waits",
            Corruption::Goes => "goes",
        }
    }
}

pub(super) fn leaving_setting(node: NodeId) -> String {
    format!("remove-node-{node}")
}

pub(super) fn corruption_setting(node: NodeId) -> String {
    format!("damaged-node-{node}")
}

impl Topology {
    /// Whether an operator wants a node removed.
    pub fn leaves(&self, node: NodeId) -> bool {
        self.settings().contains_key(&leaving_setting(node))
    }

    /// The draining nodes that lose their replicas even if no other node can take them.
    pub fn forced_drains(&self) -> NodeSet {
        let ids = self.settings().get(FORCED_SETTING).into_iter().flat_map(|ids| ids.split(' '));
        ids.filter_map(|id| id.parse().ok()).map(NodeId).collect()
    }

    pub(super) fn set_forced_drains(&mut self, nodes: &NodeSet) -> Result<Applied> {
        let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        let value = (!ids.is_empty()).then(|| ids.join(" "));
        self.set_setting(FORCED_SETTING, value.as_deref())
    }

    /// Force applies to one drain, and not to a later one of the same node.
    pub(super) fn end_forced_drain(&mut self, node: NodeId) -> Result<()> {
        let mut forced = self.forced_drains();
        forced.remove(&node);
        self.set_forced_drains(&forced).map(drop)
    }

    /// The progress of the replacement of a node; `None` if its store is intact.
    pub fn corruption(&self, node: NodeId) -> Option<Corruption> {
        let text = self.settings().get(&corruption_setting(node))?;
        // An unknown value of a newer release means that the node may leave.
        Some(if text == Corruption::Waits.text() { Corruption::Waits } else { Corruption::Goes })
    }
}

impl Change {
    /// Requests the removal of a node.
    pub fn note_leaving(node: NodeId) -> Change {
        Change::SetSetting { name: leaving_setting(node), value: Some("yes".to_owned()) }
    }

    /// Cancels the removal of a node.
    pub fn forget_leaving(node: NodeId) -> Change {
        Change::SetSetting { name: leaving_setting(node), value: None }
    }

    /// `None`: the store is intact.
    pub fn note_corruption(node: NodeId, corruption: Option<Corruption>) -> Change {
        let value = corruption.map(|corruption| corruption.text().to_owned());
        Change::SetSetting { name: corruption_setting(node), value }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::active;

    #[test]
    fn corruption_is_stored_for_one_node() {
        let mut topology = active(1, 3, &[None; 3]);
        for corruption in [Some(Corruption::Waits), Some(Corruption::Goes), None] {
            topology.apply(&Change::note_corruption(NodeId(2), corruption)).unwrap();
            assert_eq!(topology.corruption(NodeId(2)), corruption);
            assert_eq!(topology.corruption(NodeId(1)), None);
        }
    }
}
