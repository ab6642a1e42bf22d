//! The failure detector, which determines which nodes are reachable and which shards have a leader.
//!
//! ```text
//!  heartbeats ─▶ check ─▶ reachable, unreachable, lost               changes are logged
//!                   └──▶ shards without a leader ─▶ summarize ─▶ all nodes
//! ```
//!
//! The voters of the meta group receive heartbeats from all nodes. They periodically look at these
//! to classify each node as reachable, unreachable or lost, and to find the shards without a
//! leader. The meta group's leader then computes a health summary, which every node displays.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_replication::Timeout;
use aryavarth_topology::{
    META_GROUP, Node, NodeId, NodeState, Reachability, ShardCount, ShardId, Topology,
};
use tokio::time::Instant;

use crate::health::assessment::{HealthObservations, lacks_majority};
use crate::health::causes;
use crate::heartbeat::may_rejoin;
use crate::idle_watch::GroupScan;
use crate::knowledge::last_seen::leaders;
use crate::knowledge::{ClusterStateCache, KnownClusterState, is_meta_voter, relay};
use crate::meta_group::MetaGroup;
use crate::status::{
    ClusterCondition, ConnectionDiagnosis, HealthProblem, HealthSummary, OutageReason, ShardOutage,
};
use crate::timeouts::FAILURE_TIMEOUT;

/// How long a node waits for a health summary from the meta group's leader before it computes its
/// own.
const SUMMARY_TIMEOUT: Timeout = Timeout::from_secs(4);

/// Updates which nodes are reachable, if this node receives their heartbeats. Returns whether
/// anything changed.
pub(crate) fn update_reachability(
    knowledge: &ClusterStateCache,
    known: &mut KnownClusterState,
) -> bool {
    let Some(topology) = known.topology.clone() else { return false };
    if !is_meta_voter(known, knowledge.id()) {
        return false;
    }
    let now = Instant::now();
    // Right after startup, other nodes may not have sent their first heartbeat yet.
    let fresh = knowledge.since.elapsed() < known.timing.scale(FAILURE_TIMEOUT);
    let reachability = |node: &Node| match (
        node.state,
        if relay::was_seen_recently(known, node.id) {
            Reachability::Reachable
        } else {
            Reachability::Unreachable
        },
    ) {
        (NodeState::Gone, Reachability::Reachable) if may_rejoin(&topology, node.id) => {
            Reachability::Reachable
        }
        (NodeState::Gone, _) => Reachability::Lost,
        (_, Reachability::Unreachable) if fresh || node.id == knowledge.id() => {
            Reachability::Reachable
        }
        (_, reachability) => reachability,
    };
    let node_reachability: BTreeMap<_, _> =
        topology.nodes().map(|node| (node.id, reachability(node))).collect();
    let is_recent = |node: &NodeId| {
        known.last_seen.was_seen_recently(*node, now, known.timing.scale(FAILURE_TIMEOUT))
    };
    let others = topology.nodes().map(|node| node.id).filter(|node| *node != knowledge.id());
    let silent_nodes = others.filter(|node| !is_recent(node)).collect();
    let changed = known.node_reachability != node_reachability;
    if changed {
        log_changes(known, &topology, &node_reachability);
    }
    (known.node_reachability, known.silent_nodes) = (node_reachability, silent_nodes);
    known.record_leaderless(&topology, now);
    changed
}

/// Recomputes the health summary if this node leads the meta group, or if it has no summary from
/// the node that does.
pub(crate) fn refresh_health_summary(knowledge: &ClusterStateCache, meta: &MetaGroup) {
    let leads = meta.is_local_leader();
    let mut known = knowledge.lock();
    if known.has_summary_from_leader() && !leads {
        return;
    }
    if known.is_still_healthy() {
        return;
    }
    let summary = match known.topology.as_deref() {
        None => return,
        Some(topology) if is_meta_voter(&known, knowledge.id()) => {
            known.evidence(topology, Instant::now()).summary()
        }
        // Too little time has passed since this node started or last got a response to conclude
        // that it is partitioned from the cluster.
        Some(_)
            if known.answered.unwrap_or(knowledge.since).elapsed()
                < known.timing.scale(SUMMARY_TIMEOUT) =>
        {
            return;
        }
        Some(topology) => with_own_probes(cut_off(topology), knowledge.id(), &known),
    };
    let is_well =
        summary.state == ClusterCondition::Ok && summary.moves == 0 && known.leaderless.is_empty();
    set_health_summary(knowledge, &mut known, summary);
    known.well_at = known.revision().filter(|_| is_well).map(GroupScan::new);
}

/// Stores and publishes the cluster's health summary if it has changed.
pub(crate) fn set_health_summary(
    knowledge: &ClusterStateCache,
    known: &mut KnownClusterState,
    summary: HealthSummary,
) {
    if known.summary != summary {
        let has_begun = lacks_majority(&summary.outages) && !lacks_majority(&known.summary.outages);
        if has_begun
            && let Some(HealthProblem { what, action: Some(action) }) = summary.problems.first()
        {
            tracing::warn!("{what}; {action}");
        }
        known.summary = summary;
        known.well_at = None;
        knowledge.publish(known);
    }
}

impl KnownClusterState {
    pub(crate) fn has_summary_from_leader(&self) -> bool {
        self.summarized.is_some_and(|at| at.elapsed() < self.timing.scale(SUMMARY_TIMEOUT))
    }

    /// Returns whether the last summary reported a healthy cluster and its inputs have not changed
    /// since. Such a summary can be reused, because only the descriptions of problems and replica
    /// moves change with time.
    fn is_still_healthy(&self) -> bool {
        let both = self.well_at.as_ref().zip(self.revision());
        both.is_some_and(|(last, revision)| last.is_still_valid(&revision, self.leaders.len()))
    }

    /// Records the time at which each leaderless shard lost its leader.
    fn record_leaderless(&mut self, topology: &Topology, now: Instant) {
        let revision = self.revision();
        if revision.is_some() && revision == self.leaderless_from {
            return;
        }
        self.leaderless_from = revision;
        let reachable =
            relay::heartbeats(self).into_iter().filter(|(node, _)| self.is_reachable(*node));
        let mut led = vec![false; usize::from(ShardCount::MAX.get()) + 1];
        for report in reachable.flat_map(|(_, heartbeat)| &heartbeat.led) {
            if let Some(is_led) = led.get_mut(usize::from(report.shard)) {
                *is_led = true;
            }
        }
        self.leaderless.retain(|shard, _| !led[usize::from(shard.0)]);
        for (shard, _) in topology.groups().filter(|(shard, _)| !led[usize::from(shard.0)]) {
            self.leaderless.entry(shard).or_insert(now);
        }
    }

    /// Checks the progress of replicas that are being added, and records which of them have
    /// stalled.
    pub(crate) fn detect_stalled_replicas(&mut self, topology: &Topology, now: Instant) {
        let mut copies = std::mem::take(&mut self.stalled_copies);
        let answers = |node| self.is_reachable(node);
        copies.check_progress(
            topology,
            &leaders(relay::heartbeats(self), answers),
            self.timing,
            now,
        );
        self.stalled_copies = copies;
    }

    fn evidence<'n>(&'n self, topology: &'n Topology, now: Instant) -> HealthObservations<'n> {
        let answers = |node| self.is_reachable(node);
        let silent_for = |node| Some((node, now.duration_since(relay::last_seen_at(self, node)?)));
        let leaderless = self.leaderless.iter();
        HealthObservations {
            topology,
            timing: self.timing,
            heartbeats: relay::heartbeats(self),
            node_reachability: self.node_reachability.clone(),
            silent_for: topology.nodes().filter_map(|node| silent_for(node.id)).collect(),
            leaderless: leaderless.map(|(shard, at)| (*shard, now.duration_since(*at))).collect(),
            led: leaders(relay::heartbeats(self), answers),
            stalled: self.stalled_copies.stalled_nodes(),
            claimants: self.claimants.recent_claims(now),
        }
    }
}

/// Returns the health summary for a node that gets no response from any voter of the meta group.
fn cut_off(topology: &Topology) -> HealthSummary {
    let shards = topology.groups().map(|(shard, _)| shard).filter(|shard| *shard != META_GROUP);
    let outage = |shard: ShardId| ShardOutage { shard: shard.0, reason: OutageReason::NoMajority };
    let problem = HealthProblem {
        what: format!(
            "this node is cut off from the cluster: no {} answers it",
            topology.mode().select_by_mode("voter of the meta group", "voting node")
        ),
        action: Some(
            "check its network, and ask another node how the cluster is; if most nodes have lost \
             their data, run `aryavarth cluster recover`"
                .into(),
        ),
    };
    HealthSummary {
        state: ClusterCondition::Down,
        moves: 0,
        problems: vec![problem],
        outages: shards.map(outage).collect(),
        behind: BTreeSet::new(),
        unreachable: Vec::new(),
    }
}

/// Adds this node's own probe results to its health summary while it is partitioned. They explain
/// why it cannot connect to each voter.
fn with_own_probes(
    mut summary: HealthSummary,
    myself: NodeId,
    known: &KnownClusterState,
) -> HealthSummary {
    for (node, cause) in &known.probes {
        let Some(member) = known.topology.as_ref().and_then(|it| it.node(*node)) else { continue };
        let diagnosis = ConnectionDiagnosis { node: node.0, cause: *cause, observer: myself.0 };
        let name = format!("node {node} ({})", member.client);
        summary.problems.push(causes::diagnosis_to_problem(&name, &diagnosis));
        summary.unreachable.push(diagnosis);
    }
    summary
}

/// Logs which nodes became unreachable, and which are back.
fn log_changes(
    known: &KnownClusterState,
    topology: &Topology,
    node_reachability: &BTreeMap<NodeId, Reachability>,
) {
    for (node, reachability) in node_reachability {
        let Some(before) =
            known.node_reachability.get(node).filter(|before| *before != reachability)
        else {
            continue;
        };
        let address = topology.node(*node).map(|node| node.peer.to_string()).unwrap_or_default();
        let silent = known
            .last_seen
            .last_seen_and_online_since(*node)
            .map_or(known.timing.scale(FAILURE_TIMEOUT), |(last, _)| last.elapsed());
        let mut heartbeats = known.last_seen.heartbeats();
        let has_stopped = heartbeats.any(|(from, heartbeat)| from == *node && heartbeat.leaving);
        match (before, reachability) {
            (Reachability::Reachable, _) if has_stopped => {
                tracing::info!("node {node} ({address}) has stopped");
            }
            (Reachability::Reachable, _) => {
                tracing::warn!(
                    "node {node} ({address}) unreachable: no heartbeat for {silent:.1?}"
                );
            }
            // Do not log a newly joined node as having come back.
            (_, Reachability::Reachable) => {
                let away = known.last_seen.last_downtime(*node).filter(|away| !away.is_zero());
                let Some(away) = away else { continue };
                tracing::info!("node {node} ({address}) is back after {away:.1?}");
            }
            _ => {}
        }
    }
}
