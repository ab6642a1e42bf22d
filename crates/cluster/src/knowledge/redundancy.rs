//! Counts the working copies of shards, before a copy is dropped or an operator is advised to.

use std::time::Duration;

use aryavarth_topology::{META_GROUP, NodeId, NodeSet, ShardId, Topology};

use crate::knowledge::last_seen::leaders;
use crate::knowledge::{Known, relay};
use crate::messages::LeaderReport;
use crate::timeouts::FAILURE_TIMEOUT;

/// From the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Redundancy {
    /// No leader, or no majority. A recovery may need any copy, even an outdated one.
    Down,
    /// Fewer copies work than the replication factor requires.
    Reduced,
    Complete,
}

impl Known {
    /// The voters whose copy is corrupt, does not answer its leader, or has a part of a snapshot.
    pub(crate) fn broken_voters(&self, topology: &Topology, led: &LeaderReport) -> NodeSet {
        let is_recent = |ms: &u64| Duration::from_millis(*ms) < self.timing.of(FAILURE_TIMEOUT);
        let follows = |node: &u64| {
            led.caught_up.contains(node)
                || led.silence_ms.get(node).is_some_and(is_recent)
                    && !led.snapshots.contains_key(node)
        };
        let voters = led.voters.iter().copied().map(NodeId);
        voters.filter(|node| !follows(&node.0) || topology.corruption(*node).is_some()).collect()
    }

    /// The reachable voters of a group whose copies work.
    pub(crate) fn working_copies(&self, topology: &Topology, led: &LeaderReport) -> usize {
        let broken = self.broken_voters(topology, led);
        let voters = led.voters.iter().copied().map(NodeId);
        voters.filter(|node| self.is_reachable(*node) && !broken.contains(node)).count()
    }

    /// The state of the worst group. Only a voter of the meta group has the heartbeats for this.
    pub(crate) fn redundancy(&self, topology: &Topology) -> Redundancy {
        let reports = leaders(relay::heartbeats(self), |node| self.is_reachable(node));
        let of_group = |shard: ShardId| {
            let Some((_, led)) = reports.get(&shard) else { return Redundancy::Down };
            let working = self.working_copies(topology, led);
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

/// A shard of which a node has the only replica.
pub(crate) fn alone(topology: &Topology, node: NodeId) -> Option<ShardId> {
    let mut groups = topology.groups();
    groups.find(|(_, group)| group.voters.contains(&node) && group.voters.len() == 1).map(|g| g.0)
}

/// Why a node cannot be removed.
pub(crate) fn only_replica(node: NodeId, shard: ShardId) -> String {
    format!(
        "node {node} has the only replica of shard {shard}, so it cannot be rebuilt: restore a backup, or save \
         what is intact (`aryavarth verify`, `aryavarth export --skip-damaged`)"
    )
}
