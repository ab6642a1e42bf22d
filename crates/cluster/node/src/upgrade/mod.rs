//! Rolling upgrades. A cluster moves to the next cluster version once all its nodes run a release
//! that supports it.
//!
//! ```text
//!  the heartbeats of all nodes offer the next version
//!     └─▶ an operator asks, or `finalize-after` has passed on each node
//!           └─▶ each node writes the version to its directory ─▶ the meta group logs it ─▶ new features are used
//! ```
//!
//! | file | purpose |
//! |---|---|
//! | `finalization.rs` | raises the cluster version, on the leader of the meta group |
//!
//! # Invariant
//! - The cluster version is raised only after every node with a replica has marked its directory to
//!   reject older releases, so no node ever receives a message or log entry that it does not
//!   understand.

pub(crate) mod finalization;

use aryavarth_topology::{NodeId, NodeState, Topology};

use crate::messages::Heartbeat;
use crate::status::UpgradeStatus;

/// Returns the progress of the current upgrade, or `None` if no node advertises the next cluster
/// version. `heartbeat` supplies the latest heartbeat of each reachable node.
pub(crate) fn upgrade_status<'h>(
    topology: &Topology,
    heartbeat: impl Fn(NodeId) -> Option<&'h Heartbeat>,
) -> Option<UpgradeStatus> {
    let to = topology.version().next();
    let mut upgrade = UpgradeStatus { to, ..UpgradeStatus::default() };
    let mut due_in_seconds = Some(0);
    for node in participants(topology) {
        // Treat a node that is shutting down as unreachable, because it may restart with any
        // release.
        match heartbeat(node).filter(|it| !it.leaving).map(|it| it.upgrade) {
            Some(Some(offer)) if offer.version == to => {
                upgrade.upgraded.push(node.0);
                upgrade.cannot_go_back.extend(offer.is_required.then_some(node.0));
                due_in_seconds = due_in_seconds.zip(offer.due_in_seconds).map(|(a, b)| b.max(a));
            }
            Some(_) => upgrade.not_upgraded.push(node.0),
            None => upgrade.unreachable.push(node.0),
        }
    }
    upgrade.due_in_seconds = due_in_seconds.filter(|_| upgrade.finalization_blocker().is_none());
    (!upgrade.upgraded.is_empty()).then_some(upgrade)
}

/// Returns the nodes that must run the new release. A lost node is included while it still has
/// replicas, because it may come back.
fn participants(topology: &Topology) -> impl Iterator<Item = NodeId> {
    let has_replicas = |node| topology.groups_on_node(node).next().is_some();
    let nodes =
        topology.nodes().filter(move |it| it.state != NodeState::Gone || has_replicas(it.id));
    nodes.map(|node| node.id)
}
