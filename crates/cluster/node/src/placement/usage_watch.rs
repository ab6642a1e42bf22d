//! Runs on the leader of the meta group, and keeps a history of the size and load that shard
//! leaders report.

use std::collections::BTreeSet;

use aryavarth_topology::{Change, Quantity, ShardId, Topology, UsageHistory, Usages};
use tokio::time::Instant;

use crate::options::Policy;

#[derive(Default)]
pub(super) struct UsageWatch {
    history: UsageHistory,
    sampled: Option<Instant>,
}

impl UsageWatch {
    /// Samples shard usage if a sample is due. Returns the topology changes that must precede
    /// placement: updated shard weights and a new preferred leader zone.
    pub fn changes(&mut self, topology: &Topology, now: &Usages, policy: &Policy) -> Vec<Change> {
        let mut changes = Vec::new();
        if topology.leader_zone() != policy.leader_zone {
            changes.push(Change::set_leader_zone(policy.leader_zone.as_ref()));
        }
        if self.sampled.is_none_or(|at| at.elapsed() >= policy.sample_interval) {
            self.sampled = Some(Instant::now());
            self.history.add(now.clone());
            let revision = |quantity| self.history.revision(topology, quantity);
            changes.extend(Quantity::ALL.into_iter().filter_map(revision));
        }
        changes
    }

    pub fn outgrown(
        &self,
        topology: &Topology,
        now: &Usages,
        policy: &Policy,
    ) -> BTreeSet<ShardId> {
        self.history.outgrown(topology, now, policy.split_limits)
    }
}
