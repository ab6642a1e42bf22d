//! Decides when to split a shard, and at which slot range.
//!
//! A shard is split if it is wider than [`max_ranges_per_shard`], or has too much data or load. It
//! is normally cut in half, because shards whose widths are multiples of each other are easy to
//! distribute evenly. Shards are never merged, and a replicated server always has exactly one.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::mode::Mode;
use crate::node::NodeState;
use crate::placement::{desired_voter_count, max_ranges_per_shard};
use crate::reconcile::{ReconcileStep, ShardObservation, View};
use crate::shards::ShardId;
use crate::topology::{Replicas, TopologyChange};

/// No new split starts while this many Raft groups have no recent status report. A group has no
/// recent report while it is being split.
const MOST_UNREPORTED: usize = 4;

impl View<'_> {
    /// Finds a split that a group has committed but that the topology does not reflect yet, and
    /// returns the step that records it.
    pub(super) fn committed_split_step(&self) -> Option<ReconcileStep> {
        self.observed_groups().find_map(|(shard, _, observation)| {
            let is_new = |into: &&ShardId| self.topology.replicas(**into).is_none();
            // Record splits in the order in which they happened. The earliest split created the
            // shard with the highest number, because each split takes the highest slot ranges that
            // the parent shard still has.
            let into = *observation.split_off.iter().rfind(is_new)?;
            Some(ReconcileStep::Log(TopologyChange::Split { shard, into }))
        })
    }

    /// Returns a step that splits a shard. Of the shards that are due to be split, it chooses the
    /// one with the most slot ranges.
    pub(super) fn plan_next_split(&self) -> Option<ReconcileStep> {
        // When counting the groups that have not reported, ignore those with a move in progress. A
        // group does not report while it executes a step of a move, and a large cluster runs many
        // moves at once.
        let idle = self.topology.groups().filter(|(_, group)| group.running.is_none());
        if idle.filter(|(shard, _)| !self.observed.shards.contains_key(shard)).count()
            >= MOST_UNREPORTED
        {
            return None;
        }
        let map = self.topology.shards();
        let due = self.pending_splits().into_iter();
        let (shard, into) = due.min_by_key(|(shard, _)| Reverse(map.slot_range_count(*shard)))?;
        Some(ReconcileStep::Split { shard, into })
    }

    /// Returns the shards that need splitting and are ready for it, each mapped to the id of the
    /// new shard.
    pub(super) fn pending_splits(&self) -> BTreeMap<ShardId, ShardId> {
        if self.topology.mode() == Mode::Replicated {
            return BTreeMap::new();
        }
        let map = self.topology.shards();
        let wanted = max_ranges_per_shard(self.topology);
        let active = self.topology.nodes_in_state(NodeState::Active).len();
        let copies = desired_voter_count(self.topology.replication_factor(), active, 0, 0);
        let due = self.stable().filter_map(|(shard, group, observation)| {
            let width = map.slot_range_count(shard);
            let is_due = width > wanted || (width > 1 && self.observed.outgrown.contains(&shard));
            // If more than two shards are needed, split the initial shard at one third of its slots
            // instead of in the middle.
            let is_third = width == map.max_shards().get() && wanted < width.div_ceil(2);
            let kept = if is_third { (width + 1) / 3 } else { width.div_ceil(2) };
            (is_due && group.voters.len() == copies && self.is_fully_replicated(group, observation))
                .then_some((shard, ShardId(shard.0 + kept)))
        });
        due.collect()
    }

    /// Returns whether all voters are reachable and caught up and the group has no learners. A
    /// shard split off from such a group starts with a full set of replicas.
    fn is_fully_replicated(&self, group: &Replicas, observation: &ShardObservation) -> bool {
        let is_there = |node| self.observed.reaches(node) && observation.caught_up.contains(&node);
        observation.voters == group.voters
            && group.running.is_none()
            && observation.learners.is_empty()
            && group.voters.iter().all(|&node| is_there(node) && self.stays(node))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::node::{Address, NodeId, NodeSet};
    use crate::reconcile::{
        MembershipState, ObservedCluster, Reachability, ReconcileLimits, next_step,
    };
    use crate::shard_map::{ShardMap, Sharding};
    use crate::shards::{META_GROUP, ShardCount};
    use crate::testing::{active_topology, node_set};
    use crate::topology::Topology;

    /// Builds a growing cluster whose groups already have all their replicas, so that only splits
    /// remain to be done.
    fn growing(nodes: usize, most: u16) -> Topology {
        let mut topology = active_topology(1, 3, &vec![None; nodes]);
        topology.shards = ShardMap::from(Sharding::Growing(ShardCount::new(most).unwrap()));
        for group in topology.groups.values_mut() {
            group.voters = node_set(&[1, 2, 3][..nodes.min(3)]);
        }
        topology.groups.get_mut(&META_GROUP).unwrap().voters =
            (1..=nodes as u64).map(NodeId).collect();
        topology
    }

    fn all_healthy(topology: &Topology) -> ObservedCluster {
        let nodes = topology.nodes().map(|node| (node.id, Reachability::Reachable)).collect();
        let observation = |group: &Replicas| ShardObservation {
            leader: *group.voters.first().unwrap(),
            voters: group.voters.clone(),
            learners: NodeSet::new(),
            caught_up: group.voters.clone(),
            unfit: NodeSet::new(),
            membership: MembershipState::Stable,
            split_off: BTreeSet::new(),
        };
        let shards = topology.groups().map(|(shard, group)| (shard, observation(group))).collect();
        ObservedCluster { nodes, shards, ..ObservedCluster::default() }
    }

    fn step(topology: &Topology, observed: &ObservedCluster) -> Option<ReconcileStep> {
        View { topology, observed, limits: ReconcileLimits::default() }.plan_next_split()
    }

    /// Builds a cluster with one node per host and splits its shards until no more splits are due.
    /// Returns the width of each resulting shard.
    fn grown(nodes: usize, most: u16) -> Vec<usize> {
        grown_on(nodes, nodes, most)
    }

    /// Applies all due splits with the nodes spread over the given number of hosts, and returns the
    /// number of slot ranges in each resulting shard.
    fn grown_on(hosts: usize, nodes: usize, most: u16) -> Vec<usize> {
        let mut topology = growing(nodes, most);
        for node in topology.nodes.values_mut() {
            let host = format!("10.0.0.{}", node.id.0 as usize % hosts);
            node.peer = Address::new(&host, node.peer.port() + node.id.0 as u16).unwrap();
        }
        while let Some(ReconcileStep::Split { shard, into }) =
            step(&topology, &all_healthy(&topology))
        {
            topology.apply(&TopologyChange::Split { shard, into }).unwrap();
            topology.validate().unwrap();
        }
        let shards = topology.shards();
        shards.shards().map(|shard| shards.slot_range_ids(shard).unwrap().len()).collect()
    }

    #[test]
    fn more_hosts_get_more_shards_of_about_equal_size() {
        assert_eq!(grown(2, 64), [64]);
        assert_eq!(grown(3, 64), [21, 22, 21]);
        assert_eq!(grown(3, 2), [1, 1]);
        assert_eq!(grown(3, 1), [1]);
        for (hosts, shards) in [(3, 3), (4, 12), (5, 24), (9, 24), (12, 48), (30, 192), (100, 384)]
        {
            let sizes = grown(hosts, 1024);
            assert_eq!(sizes.len(), shards, "{hosts} hosts");
            assert!(sizes.iter().all(|size| size.abs_diff(1024 / shards) <= 1), "{sizes:?}");
        }
    }

    #[test]
    fn the_order_of_splits_does_not_change_the_wanted_width() {
        let mut topology = growing(4, 1024);
        // After these splits, only shard 172, with 170 ranges, is still too wide. Shard 1 has 86
        // ranges.
        for shard in [87, 172, 342, 428, 513, 599, 684, 770, 855, 940] {
            topology.shards.add_shard(ShardId(shard));
        }
        assert_eq!(max_ranges_per_shard(&topology), 86);
    }

    #[test]
    fn nodes_on_one_host_share_a_shard() {
        assert_eq!(grown_on(1, 3, 64), [32, 32]);
        assert_eq!(grown_on(1, 6, 64), [32, 32]);
        assert_eq!(grown_on(2, 3, 64), [32, 32]);
        assert_eq!(grown_on(3, 6, 64), [21, 22, 21]);
    }

    #[test]
    fn each_node_has_a_replica_even_on_one_host() {
        assert_eq!(grown_on(1, 7, 64), [21, 22, 21]);
        assert_eq!(grown_on(1, 10, 64), [11, 10, 11, 11, 11, 10]);
    }

    #[test]
    fn outgrown_shards_are_split_down_to_single_ranges_but_not_in_a_replicated_server() {
        for (mode, count) in [(Mode::Sharded, 1024), (Mode::Replicated, 1)] {
            let mut topology = growing(1, 1024);
            topology.apply(&mode.to_topology_change()).unwrap();
            let outgrown = |it: &Topology| ObservedCluster {
                outgrown: it.shards().groups().collect(),
                ..all_healthy(it)
            };
            while let Some(ReconcileStep::Split { shard, into }) =
                step(&topology, &outgrown(&topology))
            {
                topology.apply(&TopologyChange::Split { shard, into }).unwrap();
            }
            assert_eq!(topology.shards().count(), count);
        }
    }

    #[test]
    fn a_shard_is_split_while_another_has_no_leader() {
        let mut topology = growing(3, 64);
        topology.apply(&TopologyChange::Split { shard: ShardId(1), into: ShardId(22) }).unwrap();
        let mut observed = all_healthy(&topology);
        observed.shards.remove(&ShardId(1));
        let expected = ReconcileStep::Split { shard: ShardId(22), into: ShardId(44) };
        assert_eq!(step(&topology, &observed), Some(expected));
    }

    #[test]
    fn a_shard_is_split_while_many_others_move() {
        let mut topology = growing(4, 64);
        let others = [60, 59, 58, 57].map(ShardId);
        for into in others {
            topology.apply(&TopologyChange::Split { shard: ShardId(1), into }).unwrap();
        }
        let mut observed = all_healthy(&topology);
        observed.shards.retain(|shard, _| !others.contains(shard));
        assert_eq!(step(&topology, &observed), None);
        for shard in others {
            let step = crate::ReplicaMove { add: node_set(&[4]), remove: node_set(&[3]) };
            topology.apply(&TopologyChange::BeginMove { shard, step }).unwrap();
        }
        assert!(step(&topology, &observed).is_some());
    }

    #[test]
    fn a_group_with_missing_copies_is_not_split() {
        let topology = growing(3, 64);
        let whole = all_healthy(&topology);
        assert!(step(&topology, &whole).is_some());
        type Harm = fn(&mut ObservedCluster);
        let harms: [Harm; 5] = [
            |o| _ = o.nodes.insert(NodeId(2), Reachability::Unreachable),
            |o| _ = o.shards.remove(&ShardId(1)),
            |o| _ = o.shards.get_mut(&ShardId(1)).unwrap().caught_up.remove(&NodeId(2)),
            |o| _ = o.shards.get_mut(&ShardId(1)).unwrap().learners.insert(NodeId(9)),
            |o| o.shards.get_mut(&ShardId(1)).unwrap().membership = MembershipState::Changing,
        ];
        for (number, harm) in harms.into_iter().enumerate() {
            let mut observed = whole.clone();
            harm(&mut observed);
            assert_eq!(step(&topology, &observed), None, "{number}");
        }
    }

    #[test]
    fn a_committed_split_is_logged() {
        let mut topology = growing(3, 64);
        let mut observed = all_healthy(&topology);
        observed.shards.get_mut(&ShardId(1)).unwrap().split_off.insert(ShardId(22));
        let change = TopologyChange::Split { shard: ShardId(1), into: ShardId(22) };
        let expected = Some(ReconcileStep::Log(change.clone()));
        assert_eq!(next_step(&topology, &observed, ReconcileLimits::default()), expected);
        topology.apply(&change).unwrap();
        assert_eq!(topology.replicas(ShardId(22)).unwrap().voters, node_set(&[1, 2, 3]));
        // The new group has not sent a report yet, so the next split is postponed.
        assert_eq!(step(&topology, &observed), None);
    }

    /// A group can report two splits at once, for example if the second was requested before the
    /// first was reported.
    #[test]
    fn two_splits_of_a_group_are_logged_in_order() {
        let mut topology = growing(3, 64);
        let mut observed = all_healthy(&topology);
        observed.shards.get_mut(&ShardId(1)).unwrap().split_off.extend([ShardId(33), ShardId(27)]);
        for into in [33, 27] {
            let change = TopologyChange::Split { shard: ShardId(1), into: ShardId(into) };
            let expected = Some(ReconcileStep::Log(change.clone()));
            assert_eq!(next_step(&topology, &observed, ReconcileLimits::default()), expected);
            topology.apply(&change).unwrap();
        }
    }
}
