//! Counts the working replicas of shards. This is checked before a replica is dropped or an
//! operator is advised to delete one.

use std::time::Duration;

use aryavarth_topology::{META_GROUP, NodeId, NodeSet, ShardId, Topology, group_name};

use crate::knowledge::last_seen::leaders;
use crate::knowledge::{KnownClusterState, relay};
use crate::messages::LeaderReport;
use crate::timeouts::FAILURE_TIMEOUT;

/// How well a shard is replicated, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Redundancy {
    /// The shard has no leader or no quorum. A recovery may need any replica, even an outdated one.
    Down,
    /// The shard has fewer working replicas than the replication factor requires.
    Reduced,
    Complete,
}

impl KnownClusterState {
    /// Returns the voters whose replica is corrupt, is not responding to its leader, has no disk
    /// space for new entries, or has only part of a snapshot.
    pub(crate) fn unhealthy_voters(&self, topology: &Topology, report: &LeaderReport) -> NodeSet {
        let is_recent = |ms: &u64| Duration::from_millis(*ms) < self.timing.scale(FAILURE_TIMEOUT);
        // A short silence does not prove that a voter is alive, because the timer that measures the
        // silence restarts with every new leader. The voter must therefore also have acknowledged
        // an entry.
        let follows = |node: &u64| {
            report.caught_up.contains(node)
                || report.silence_ms.get(node).is_some_and(is_recent)
                    && report.has_acknowledged(*node)
                    && !report.snapshots.contains_key(node)
                    && !report.deferring.contains(node)
        };
        let voters = report.voters.iter().copied().map(NodeId);
        voters
            .filter(|node| !follows(&node.0) || topology.corruption_state(*node).is_some())
            .collect()
    }

    /// Returns how many of a group's voters are reachable and have a working replica.
    pub(crate) fn healthy_replica_count(
        &self,
        topology: &Topology,
        report: &LeaderReport,
    ) -> usize {
        let broken = self.unhealthy_voters(topology, report);
        let voters = report.voters.iter().copied().map(NodeId);
        voters.filter(|node| self.is_reachable(*node) && !broken.contains(node)).count()
    }

    /// Returns the redundancy of the worst-off group. Only voters of the meta group receive the
    /// heartbeats needed to compute this.
    pub(crate) fn redundancy(&self, topology: &Topology) -> Redundancy {
        let reports = leaders(relay::heartbeats(self), |node| self.is_reachable(node));
        let of_group = |shard: ShardId| {
            let Some((_, led)) = reports.get(&shard) else { return Redundancy::Down };
            let working = self.healthy_replica_count(topology, led);
            if 2 * working <= led.voters.len() {
                Redundancy::Down
            } else if shard != META_GROUP
                && working < usize::from(topology.replication_factor().get())
            {
                Redundancy::Reduced
            } else {
                Redundancy::Complete
            }
        };
        topology.shards().groups().map(of_group).min().unwrap_or(Redundancy::Down)
    }
}

/// Returns a shard whose only replica is on `node`, if there is one.
pub(crate) fn find_sole_replica_shard(topology: &Topology, node: NodeId) -> Option<ShardId> {
    let mut groups = topology.groups();
    groups.find(|(_, group)| group.voters.contains(&node) && group.voters.len() == 1).map(|g| g.0)
}

/// Returns the message explaining that `node` cannot be removed because it has the only replica of
/// `shard`.
pub(crate) fn sole_replica_error_message(node: NodeId, shard: ShardId) -> String {
    format!(
        "node {node} has the only replica of {}, so it cannot be rebuilt: restore a backup, or save \
         what is intact (`aryavarth --dir DIR verify`, \
         `aryavarth --dir DIR export FILE --skip-damaged`)",
        group_name(shard)
    )
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use aryavarth_topology::{
        ClusterId, Incarnation, NewNode, Reachability, ReplicationFactor, ShardCount,
        TopologyChange,
    };
    use tokio::time::Instant;

    use super::*;
    use crate::messages::Heartbeat;

    pub(crate) const REMOVED: NodeId = NodeId(4);
    const LAST: u64 = 1_000;

    fn new_node(id: u64) -> NewNode {
        let address = |port: u64| format!("10.0.0.{id}:{port}").parse().unwrap();
        let client = address(6379);
        let peer = address(16379);
        NewNode { id: NodeId(id), incarnation: Incarnation(id), client, peer, zone: None }
    }

    /// Returns the report that a newly elected leader of a three-voter group would send if only the
    /// voters in `caught_up` had responded.
    pub(crate) fn report_of_new_leader(caught_up: &[u64]) -> LeaderReport {
        let lag = |node: u64| (node, if caught_up.contains(&node) { 0 } else { LAST + 1 });
        LeaderReport {
            voters: [1, 2, 3].into(),
            caught_up: caught_up.iter().copied().collect(),
            last: Some(LAST),
            lag: [lag(2), lag(3)].into(),
            silence_ms: [(2, 750), (3, 750)].into(),
            ..LeaderReport::default()
        }
    }

    /// Returns a cluster state with three reachable nodes, in which node 1 bootstrapped both groups
    /// and reports `leader_report` for each.
    pub(crate) fn three_node_state(leader_report: &LeaderReport) -> KnownClusterState {
        let shards = ShardCount::new(1).unwrap();
        let factor = ReplicationFactor::Three;
        let mut topology = Topology::bootstrap(ClusterId(7), shards, factor, new_node(1));
        for id in 2..=REMOVED.0 {
            topology.apply(&TopologyChange::AddNode(new_node(id))).unwrap();
        }
        topology.apply(&TopologyChange::RemoveNode { node: REMOVED }).unwrap();
        let mut known = KnownClusterState {
            topology: Some(Arc::new(topology)),
            node_reachability: (1..=3).map(|id| (NodeId(id), Reachability::Reachable)).collect(),
            ..KnownClusterState::default()
        };
        let led = (0..=1).map(|shard| LeaderReport { shard, ..leader_report.clone() }).collect();
        let heartbeat = Heartbeat { led, ..Heartbeat::default() };
        known.last_seen.record_heartbeat(NodeId(1), heartbeat, Instant::now(), Duration::ZERO);
        known
    }

    fn working(led: &LeaderReport) -> usize {
        let known = three_node_state(led);
        known.healthy_replica_count(known.topology.as_deref().unwrap(), led)
    }

    #[test]
    fn a_copy_works_only_once_it_has_answered_the_current_leader() {
        assert_eq!(working(&report_of_new_leader(&[1, 2, 3])), 3);
        assert_eq!(working(&report_of_new_leader(&[1, 2])), 2);
    }

    #[test]
    fn a_copy_that_is_behind_works_unless_it_is_silent_or_full_or_gets_a_snapshot() {
        let behind = || LeaderReport { lag: [(3, LAST)].into(), ..report_of_new_leader(&[1, 2]) };
        assert_eq!(working(&behind()), 3);
        assert_eq!(working(&LeaderReport { deferring: [3].into(), ..behind() }), 2);
        assert_eq!(working(&LeaderReport { silence_ms: [(3, 60_000)].into(), ..behind() }), 2);
        assert_eq!(working(&LeaderReport { snapshots: [(3, 1)].into(), ..behind() }), 2);
    }
}
