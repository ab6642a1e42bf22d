//! Inspects the placement of shard replicas and leaders, and reports how it differs from the
//! desired placement.

use std::time::Duration;

use aryavarth_replication::{NodeId, ShardId};
use aryavarth_topology::{NodeState, ShardMap, desired_voter_count, max_ranges_per_shard};
use tokio::time::Instant;

use super::cluster::{Cluster, TICK};
use super::machine::MachineId;

/// Time within which every shard must become available again, as a number of election timeouts.
const ELECTIONS: u32 = 12;

impl Cluster {
    /// Describes a Raft group that has fewer voters than the replication factor, if there is one.
    pub fn find_under_replicated_group(&self) -> Option<String> {
        let copies = usize::from(self.factor.get());
        let newest = self.directory.newest_topology();
        let mut groups = newest.iter().flat_map(|topology| topology.groups());
        let alone = groups.find(|(_, group)| group.voters.len() < copies);
        alone.map(|(shard, group)| format!("shard {shard} is on {:?} only", group.voters))
    }

    /// Describes the first difference from the desired placement, or returns `None` if the cluster
    /// has converged.
    pub fn placement_mismatch(&self) -> Option<String> {
        let Some(topology) = self.directory.newest_topology() else {
            return Some("no node knows the cluster".to_owned());
        };
        let active = topology.nodes_in_state(NodeState::Active);
        // A removed node may remain in a Raft group as a placeholder, but only as long as no other
        // node is available to replace it.
        let gone = topology.nodes_in_state(NodeState::Gone);
        let members = self.members.iter().map(|id| (*id, self.machines[id].node_id()));
        let members: Vec<(MachineId, Option<NodeId>)> = members.collect();
        let is_there = |(_, node): &(_, Option<NodeId>)| node.is_some_and(|n| active.contains(&n));
        let is_complete = active.len() == members.len() && members.iter().all(is_there);
        if !is_complete || active.len() + gone.len() != topology.nodes().len() {
            let known: Vec<_> = topology.nodes().map(|node| (node.id, node.state)).collect();
            return Some(format!("the nodes are {known:?}, and not {members:?}"));
        }
        let shards = topology.shards();
        let widest = max_ranges_per_shard(&topology);
        if shards.shards().any(|shard| shards.slot_range_count(shard) > widest) {
            return Some(format!("{} nodes have the shards {shards:?}", active.len()));
        }
        for (shard, group) in topology.groups() {
            let kept = &group.voters & &active;
            let lost = &group.voters & &gone;
            let factor = topology.shard_replication_factor(shard);
            let size = desired_voter_count(factor, active.len(), kept.len(), lost.len());
            let is_whole = group.voters.len() == size && group.running.is_none();
            if !is_whole || (!lost.is_empty() && kept != active) {
                return Some(format!(
                    "shard {shard} is on {:?}, not on {size} nodes",
                    group.voters
                ));
            }
            for (id, machine) in &self.machines {
                let is_voter = machine.node_id().is_some_and(|node| group.voters.contains(&node));
                if machine.raft_group(shard).is_some() != is_voter {
                    return Some(format!(
                        "machine {id} has a replica of shard {shard}, or has none"
                    ));
                }
            }
        }
        None
    }

    /// Returns the shard map from the newest topology known to any node.
    fn map(&self) -> ShardMap {
        let newest = self.directory.newest_topology();
        newest.map_or_else(|| self.environment.sharding.initial_map(), |topology| topology.shards())
    }

    /// Returns all Raft groups in the newest topology known to any node.
    pub fn raft_groups(&self) -> Vec<ShardId> {
        self.map().groups().collect()
    }

    /// Returns `shard` if it already exists, or else the shard that holds its slots until it is
    /// split off.
    pub fn owning_shard(&self, shard: ShardId) -> ShardId {
        self.map().shards().rfind(|open| *open <= shard).unwrap_or(shard)
    }

    /// Formats the status of every Raft group, as reported by its leader, for use in failure
    /// messages.
    pub fn status_report(&self) -> String {
        let groups = self.machines.values().flat_map(|machine| {
            self.raft_groups()
                .into_iter()
                .filter_map(|shard| Some((machine.id, machine.raft_group(shard)?)))
        });
        let leading = groups.filter(|(_, group)| group.is_leader());
        let answered =
            leading.map(|(id, group)| format!("\n    on machine {id}: {:?}", group.status()));
        let newest = self.directory.newest_topology();
        answered.chain(newest.map(|topology| format!("\n    the topology: {topology:?}"))).collect()
    }

    /// Waits until every shard has a leader that is ready to serve requests.
    pub async fn await_leaders(&self, within: Duration) -> Result<(), String> {
        let deadline = Instant::now() + within;
        for shard in self.raft_groups() {
            while !self.machines.values().any(|machine| machine.leads_any_shard(&[shard])) {
                if Instant::now() > deadline {
                    return Err(format!("shard {shard} has no leader, without any fault"));
                }
                self.sleep(TICK).await?;
            }
        }
        Ok(())
    }

    /// Returns the time that a healthy cluster is allowed for electing leaders and becoming
    /// available again.
    pub fn election_time_limit(&self) -> Duration {
        Duration::from_millis(self.environment.timing.election_max) * ELECTIONS
    }
}
