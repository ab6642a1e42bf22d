//! Runs on the leader of the meta group, and keeps a history of the size and load that shard
//! leaders report.

use std::collections::BTreeSet;

use aryavarth_topology::{BalanceMetric, ShardId, Topology, TopologyChange, UsageHistory, Usages};
use tokio::time::Instant;

use crate::options::ClusterPolicy;

#[derive(Default)]
pub(super) struct ShardUsageMonitor {
    history: UsageHistory,
    sampled: Option<Instant>,
}

impl ShardUsageMonitor {
    /// Samples shard usage if a sample is due. Returns the topology changes that must precede
    /// placement: updated shard weights and a new preferred leader zone.
    pub fn sample_and_plan_changes(
        &mut self,
        topology: &Topology,
        now: &Usages,
        policy: &ClusterPolicy,
    ) -> Vec<TopologyChange> {
        let mut changes = Vec::new();
        if topology.leader_zone() != policy.leader_zone {
            changes.push(TopologyChange::set_leader_zone(policy.leader_zone.as_ref()));
        }
        if self.sampled.is_none_or(|at| at.elapsed() >= policy.sample_interval) {
            self.sampled = Some(Instant::now());
            self.history.add(now.clone());
            let revision = |quantity| self.history.plan_weight_update(topology, quantity);
            changes.extend(BalanceMetric::ALL.into_iter().filter_map(revision));
        }
        changes
    }

    pub fn shards_over_split_limits(
        &self,
        topology: &Topology,
        now: &Usages,
        policy: &ClusterPolicy,
    ) -> BTreeSet<ShardId> {
        self.history.shards_to_split(topology, now, policy.split_limits)
    }
}
