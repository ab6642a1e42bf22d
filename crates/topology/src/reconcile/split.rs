//! When a shard is split: a growing cluster has one shard for each host.
//!
//! ```text
//!  1 host,  2 hosts   ├─────────────────── 1 ───────────────────┤
//!  3 hosts            ├──── 1 ─────┤├──── 22 ─────┤├──── 44 ────┤     of 64
//!  4 hosts            ├──── 1 ─────┤├─ 22 ─┤├─ 33 ─┤├──── 44 ────┤
//! ```
//!
//! Few shards are fast, because more clients share a log entry. Several shards use the processors
//! of several machines. Nodes on one host share its processors, so more shards there would only add
//! cost. There are at least two shards, because tools for Redis Cluster expect several masters, and
//! enough that each node has a replica. With fewer nodes than the replication factor, everything is
//! on the first node anyway. Shards are never merged. A replicated server has one shard.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::mode::Mode;
use crate::node::NodeState;
use crate::reconcile::{Membership, ShardObservation, Step, View};
use crate::shards::{META_GROUP, ShardId};
use crate::topology::{Change, Replicas};

/// `redis-benchmark --cluster` needs this many masters.
const FEWEST_MASTERS: usize = 2;

impl View<'_> {
    /// Logs a split that a group has committed.
    pub(super) fn noted_split(&self) -> Option<Step> {
        self.seen().find_map(|(shard, _, observation)| {
            let is_new = |into: &&ShardId| self.topology.replicas(**into).is_none();
            // The first split has the highest number: a shard cannot split off a range twice.
            let into = *observation.split_off.iter().rfind(is_new)?;
            Some(Step::Log(Change::Split { shard, into }))
        })
    }

    /// Splits the shard with the most slots, if more shards are wanted and nothing else is running.
    pub(super) fn new_split(&self) -> Option<Step> {
        let shards = self.topology.shards();
        let wanted = self.wanted_shards();
        let copies = usize::from(self.topology.replication_factor().get());
        if shards.count() >= wanted || !self.is_idle() {
            return None;
        }
        let groups = self.seen().filter(|(shard, ..)| *shard != META_GROUP);
        let parts = groups.filter_map(|(shard, group, observation)| {
            Some((shard, shards.numbers_of(shard)?, (group, observation)))
        });
        let largest = parts.max_by_key(|(shard, numbers, _)| (numbers.len(), Reverse(*shard)));
        let (shard, mut numbers, (group, observation)) = largest?;
        // Waits for the largest shard. Splitting a smaller one would leave the sizes uneven
        // forever.
        if group.voters.len() != copies || !self.is_whole(group, observation) {
            return None;
        }
        let (share, all) = (numbers.len(), usize::from(shards.most().get()));
        let pieces = rounded(share * wanted, all).clamp(2, share.max(2));
        let into = numbers.nth(rounded(share * (pieces / 2), pieces).max(1))?;
        Some(Step::Split { shard, into })
    }

    /// One for each host, at least two, and enough for each node to have a replica.
    fn wanted_shards(&self) -> usize {
        let active = self.topology.nodes().filter(|node| node.state == NodeState::Active);
        let hosts: Vec<&str> = active.map(|node| node.peer.host()).collect();
        let copies = usize::from(self.topology.replication_factor().get());
        if hosts.len() < copies || self.topology.mode() == Mode::Replicated {
            return 1;
        }
        let for_each_node = hosts.len().div_ceil(copies);
        let for_tools = hosts.len().min(FEWEST_MASTERS);
        BTreeSet::from_iter(hosts).len().max(for_each_node).max(for_tools)
    }

    /// Whether all groups have a recent report and nothing moves.
    fn is_idle(&self) -> bool {
        self.topology.groups().all(|(shard, group)| {
            let observation = self.observed.shards.get(&shard);
            group.running.is_none()
                && observation
                    .is_some_and(|observation| observation.membership == Membership::Stable)
        })
    }

    /// Whether all voters are reachable and up to date, and there are no other copies: then the new
    /// group has as many.
    fn is_whole(&self, group: &Replicas, observation: &ShardObservation) -> bool {
        let is_there = |node| self.observed.reaches(node) && observation.caught_up.contains(&node);
        observation.voters == group.voters
            && observation.learners.is_empty()
            && group.voters.iter().all(|&node| is_there(node) && self.stays(node))
    }
}

fn rounded(number: usize, by: usize) -> usize {
    (number + by / 2) / by
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::node::{Address, NodeId, NodeSet};
    use crate::reconcile::{Limits, Observed, Reachability, next_step};
    use crate::shard_map::{ShardMap, Sharding};
    use crate::shards::ShardCount;
    use crate::testing::{active, set};
    use crate::topology::Topology;

    /// Nodes that all have every group, so that only splits are left to do.
    fn growing(nodes: usize, most: u16) -> Topology {
        let mut topology = active(1, 3, &vec![None; nodes]);
        topology.shards = ShardMap::from(Sharding::Growing(ShardCount::new(most).unwrap()));
        for group in topology.groups.values_mut() {
            group.voters = set(&[1, 2, 3][..nodes.min(3)]);
        }
        topology.groups.get_mut(&META_GROUP).unwrap().voters =
            (1..=nodes as u64).map(NodeId).collect();
        topology
    }

    fn all_healthy(topology: &Topology) -> Observed {
        let nodes = topology.nodes().map(|node| (node.id, Reachability::Reachable)).collect();
        let observation = |group: &Replicas| ShardObservation {
            leader: *group.voters.first().unwrap(),
            voters: group.voters.clone(),
            learners: NodeSet::new(),
            caught_up: group.voters.clone(),
            unfit: NodeSet::new(),
            membership: Membership::Stable,
            split_off: BTreeSet::new(),
        };
        let shards = topology.groups().map(|(shard, group)| (shard, observation(group))).collect();
        Observed { nodes, shards, ..Observed::default() }
    }

    fn step(topology: &Topology, observed: &Observed) -> Option<Step> {
        View { topology, observed, limits: Limits::default() }.new_split()
    }

    /// The sizes of the shards after all splits.
    fn grown(nodes: usize, most: u16) -> Vec<usize> {
        grown_on(nodes, nodes, most)
    }

    /// As `grown`, with the nodes on this number of hosts.
    fn grown_on(hosts: usize, nodes: usize, most: u16) -> Vec<usize> {
        let mut topology = growing(nodes, most);
        for node in topology.nodes.values_mut() {
            let host = format!("10.0.0.{}", node.id.0 as usize % hosts);
            node.peer = Address::new(&host, node.peer.port() + node.id.0 as u16).unwrap();
        }
        while let Some(Step::Split { shard, into }) = step(&topology, &all_healthy(&topology)) {
            topology.apply(&Change::Split { shard, into }).unwrap();
            topology.validate().unwrap();
        }
        let shards = topology.shards();
        shards.shards().map(|shard| shards.numbers_of(shard).unwrap().len()).collect()
    }

    #[test]
    fn each_host_has_a_shard_of_about_equal_size() {
        assert_eq!(grown(2, 64), [64]);
        assert_eq!(grown(3, 64), [21, 22, 21]);
        assert_eq!(grown(4, 64), [16, 16, 16, 16]);
        assert_eq!(grown(5, 64), [13, 13, 13, 13, 12]);
        assert_eq!(grown(3, 2), [1, 1]);
        assert_eq!(grown(3, 1), [1]);
        for nodes in 3..64 {
            let sizes = grown(nodes, 64);
            assert_eq!(sizes.len(), nodes);
            assert!(
                sizes.iter().max() <= sizes.iter().min().map(|least| least + 2).as_ref(),
                "{sizes:?}"
            );
        }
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
        assert_eq!(grown_on(1, 10, 64), [16, 16, 16, 16]);
    }

    #[test]
    fn the_largest_is_split_when_a_node_joins() {
        let mut topology = growing(3, 64);
        for into in [22, 44] {
            let Some(Step::Split { shard, into: at }) = step(&topology, &all_healthy(&topology))
            else {
                panic!("{topology:?}")
            };
            assert_eq!(at, ShardId(into));
            topology.apply(&Change::Split { shard, into: at }).unwrap();
            // The larger shard must catch up first: the smaller one is not split instead.
            let mut behind = all_healthy(&topology);
            behind.shards.get_mut(&at).unwrap().caught_up.remove(&NodeId(2));
            assert_eq!(step(&topology, &behind), None);
        }
        assert_eq!(step(&topology, &all_healthy(&topology)), None);
        let mut four = growing(4, 64);
        four.shards = topology.shards;
        four.groups = topology.groups;
        let expected = Step::Split { shard: ShardId(22), into: ShardId(33) };
        // The meta group still needs the fourth node, which comes first.
        four.groups.get_mut(&META_GROUP).unwrap().voters = set(&[1, 2, 3]);
        assert_eq!(step(&four, &all_healthy(&four)), Some(expected));
    }

    #[test]
    fn a_group_with_missing_copies_is_not_split() {
        let topology = growing(3, 64);
        let whole = all_healthy(&topology);
        assert!(step(&topology, &whole).is_some());
        type Harm = fn(&mut Observed);
        let harms: [Harm; 6] = [
            |o| _ = o.nodes.insert(NodeId(2), Reachability::Unreachable),
            |o| _ = o.shards.remove(&META_GROUP),
            |o| _ = o.shards.remove(&ShardId(1)),
            |o| _ = o.shards.get_mut(&ShardId(1)).unwrap().caught_up.remove(&NodeId(2)),
            |o| _ = o.shards.get_mut(&ShardId(1)).unwrap().learners.insert(NodeId(9)),
            |o| o.shards.get_mut(&ShardId(1)).unwrap().membership = Membership::Changing,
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
        let change = Change::Split { shard: ShardId(1), into: ShardId(22) };
        let expected = Some(Step::Log(change.clone()));
        assert_eq!(next_step(&topology, &observed, Limits::default()), expected);
        topology.apply(&change).unwrap();
        assert_eq!(topology.replicas(ShardId(22)).unwrap().voters, set(&[1, 2, 3]));
        // The new group has not reported yet, so the next split waits.
        assert_eq!(step(&topology, &observed), None);
    }

    /// For example if the second one was ordered before the first was reported.
    #[test]
    fn two_splits_of_a_group_are_logged_in_order() {
        let mut topology = growing(3, 64);
        let mut observed = all_healthy(&topology);
        observed.shards.get_mut(&ShardId(1)).unwrap().split_off.extend([ShardId(33), ShardId(27)]);
        for into in [33, 27] {
            let change = Change::Split { shard: ShardId(1), into: ShardId(into) };
            let expected = Some(Step::Log(change.clone()));
            assert_eq!(next_step(&topology, &observed, Limits::default()), expected);
            topology.apply(&change).unwrap();
        }
    }
}
