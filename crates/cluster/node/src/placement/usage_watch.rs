//! Collects the usage that leaders report, on the leader of the meta group.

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
    /// Takes a sample if one is due. Returns the changes that placement needs first: new weights,
    /// and another zone for leaders.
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
