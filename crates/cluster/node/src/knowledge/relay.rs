//! Relays heartbeats between voters of the meta group when one of them does not receive a node's
//! heartbeats directly.
//!
//! ```text
//!  node 3 ──✕──▶ node 1 ── "node 3 is overdue" ──▶ node 2 ◀── heartbeat ── node 3
//!                       ◀── node 3's heartbeat ───
//! ```
//!
//! In this example, the status still shows that node 3 leads its shards despite the broken link,
//! and node 3 is not considered lost. However, the reconciler only sends orders to nodes whose
//! heartbeats it receives directly.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aryavarth_topology::NodeId;
use tokio::time::Instant;

use crate::knowledge::{KnownClusterState, is_meta_voter};
use crate::messages::{Heartbeat, HeartbeatResponse};
use crate::timeouts::FAILURE_TIMEOUT;

/// Returns the nodes whose heartbeats are overdue. This node asks the other voters to relay those
/// heartbeats. A node becomes overdue before it is considered unreachable.
pub(crate) fn overdue_nodes(known: &KnownClusterState, myself: NodeId) -> BTreeSet<u64> {
    let now = Instant::now();
    let gap = known.timing.scale(FAILURE_TIMEOUT) / 2;
    let topology = known.topology.iter().filter(|_| is_meta_voter(known, myself));
    let nodes = topology.flat_map(|topology| topology.nodes().map(|node| node.id));
    let is_overdue =
        |node: &NodeId| *node != myself && !known.last_seen.was_seen_recently(*node, now, gap);
    nodes.filter(is_overdue).map(|node| node.0).collect()
}

/// Returns the nodes that are known to be running although their heartbeats do not reach this node
/// directly.
pub(crate) fn indirectly_seen_nodes(known: &KnownClusterState) -> BTreeSet<u64> {
    let silent = known.silent_nodes.iter().filter(|node| was_seen_recently(known, **node));
    silent.map(|node| node.0).collect()
}

/// Returns whether `voter` reports that it is not receiving heartbeats from `node`.
pub(crate) fn is_missing_heartbeats(
    known: &KnownClusterState,
    voter: NodeId,
    node: NodeId,
) -> bool {
    let gap = known.timing.scale(FAILURE_TIMEOUT);
    let heartbeat = known.last_seen.recent_heartbeat(voter, Instant::now(), gap);
    heartbeat.is_some_and(|heartbeat| heartbeat.cut_off_from.contains(&node.0))
}

/// Adds the recent heartbeats of the `overdue` nodes to a response.
pub(crate) fn attach_relayed_heartbeats(
    known: &KnownClusterState,
    overdue: &BTreeSet<u64>,
    news: &mut HeartbeatResponse,
) {
    let now = Instant::now();
    let gap = known.timing.scale(FAILURE_TIMEOUT) / 2;
    for node in overdue.iter().copied().map(NodeId) {
        let recent = known.last_seen.recent_heartbeat(node, now, gap);
        if let Some((heartbeat, (at, _))) =
            recent.zip(known.last_seen.last_seen_and_online_since(node))
        {
            news.heartbeats.push((node.0, heartbeat.clone()));
            news.silent_ms.push((node.0, (now - at).as_millis() as u64));
        }
    }
}

/// Extracts and stores the relayed heartbeats in a response.
pub(crate) fn store_relayed_heartbeats(
    known: &mut KnownClusterState,
    news: &mut HeartbeatResponse,
) {
    for ((node, heartbeat), (_, age)) in news.heartbeats.drain(..).zip(&news.silent_ms) {
        let at = Instant::now().checked_sub(Duration::from_millis(*age));
        let is_newer = |at: &Instant| known.relayed.get(&NodeId(node)).is_none_or(|it| it.1 < *at);
        if let Some(at) = at.filter(is_newer) {
            known.relayed.insert(NodeId(node), (heartbeat, at));
        }
    }
    let KnownClusterState { relayed, topology, last_seen, .. } = known;
    relayed.retain(|node, (_, at)| {
        topology.as_ref().is_some_and(|topology| topology.node(*node).is_some())
            && last_seen.last_seen_and_online_since(*node).is_none_or(|(direct, _)| direct < *at)
    });
}

/// Returns the last known time at which any voter received a heartbeat from `node`.
pub(crate) fn last_seen_at(known: &KnownClusterState, node: NodeId) -> Option<Instant> {
    let direct = known.last_seen.last_seen_and_online_since(node).map(|(at, _)| at);
    direct.max(known.relayed.get(&node).map(|(_, at)| *at))
}

/// Returns whether any voter has recently received a heartbeat from `node`.
pub(crate) fn was_seen_recently(known: &KnownClusterState, node: NodeId) -> bool {
    last_seen_at(known, node).is_some_and(|at| at.elapsed() < known.timing.scale(FAILURE_TIMEOUT))
}

/// Returns the newest heartbeat of each node, whether received directly or relayed.
pub(crate) fn heartbeats(known: &KnownClusterState) -> BTreeMap<NodeId, &Heartbeat> {
    let newer = known.relayed.iter().filter(|(node, it)| last_seen_at(known, **node) == Some(it.1));
    known.last_seen.heartbeats().chain(newer.map(|(node, it)| (*node, &it.0))).collect()
}
