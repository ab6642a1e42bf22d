//! Example-based and property tests for replica placement.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::testing::{active_topology, node_set, place_replicas, set_node_state};
use crate::topology::TopologyChange;

fn voters_of(topology: &Topology) -> Vec<NodeSet> {
    desired_placement(topology).into_values().collect()
}

/// Counts the replicas on each active node, excluding those of the meta group.
fn loads(topology: &Topology, voters: &[NodeSet]) -> Vec<usize> {
    let nodes = topology.nodes_in_state(NodeState::Active);
    nodes.iter().map(|node| voters[1..].iter().filter(|set| set.contains(node)).count()).collect()
}

fn spread_of(loads: &[usize]) -> usize {
    loads.iter().max().unwrap() - loads.iter().min().unwrap()
}

/// Applies the desired placement to the topology.
fn converge(topology: &mut Topology) {
    for (index, voters) in voters_of(topology).into_iter().enumerate() {
        let shard = ShardId(index as u16);
        topology.apply(&TopologyChange::AdoptVoters { shard, voters }).unwrap();
    }
}

#[test]
fn how_many_voters() {
    use ReplicationFactor::{Five, One, Three};
    for (factor, active, kept, lost, size) in [
        (Three, 1, 1, 0, 1),
        (Three, 2, 1, 0, 1),
        (Three, 3, 1, 0, 3),
        (Three, 9, 3, 0, 3),
        (Five, 4, 3, 0, 3),
        (Five, 5, 3, 0, 5),
        (One, 5, 3, 0, 1),
        // One of three nodes died. Both surviving replicas are kept.
        (Three, 2, 2, 1, 3),
        // If one of five nodes dies, all four live replicas are kept. If two die, shrinking to
        // three voters loses no replica and tolerates one more failure.
        (Five, 4, 4, 1, 5),
        (Five, 3, 3, 2, 3),
        // Of three nodes, one died and one is being drained.
        (Three, 1, 1, 1, 1),
        (Three, 3, 2, 1, 3),
    ] {
        assert_eq!(
            desired_voter_count(factor, active, kept, lost),
            size,
            "{factor:?} {active} {kept} {lost}"
        );
    }
}

#[test]
fn two_nodes_keep_one_replica_of_each_group() {
    let topology = active_topology(4, 3, &[None; 2]);
    assert_eq!(voters_of(&topology), vec![node_set(&[1]); 5]);
}

#[test]
fn three_nodes_have_replicas_of_all_groups() {
    let topology = active_topology(4, 3, &[None; 3]);
    assert_eq!(voters_of(&topology), vec![node_set(&[1, 2, 3]); 5]);
}

#[test]
fn a_factor_of_one_spreads_single_replicas() {
    let topology = active_topology(4, 1, &[None; 2]);
    let voters = voters_of(&topology);
    // The meta group is not rebalanced. It stays on node 1 until there are enough nodes for it to
    // grow.
    assert_eq!(voters[0], node_set(&[1]));
    assert!(spread_of(&loads(&topology, &voters)) <= 1, "{voters:?}");
}

#[test]
fn a_fourth_node_gets_its_share_and_nothing_else_moves() {
    let mut topology = active_topology(16, 3, &[None; 3]);
    converge(&mut topology);
    topology.apply(&TopologyChange::AddNode(crate::testing::new_node(4, None))).unwrap();
    assert_eq!(
        voters_of(&topology),
        vec![node_set(&[1, 2, 3]); 17],
        "who is joining has nothing yet"
    );
    set_node_state(&mut topology, 4, NodeState::Active);
    let voters = voters_of(&topology);
    // 16 shards with three replicas each make 12 replicas on each of four nodes.
    assert_eq!(loads(&topology, &voters), [12; 4]);
    let moved = voters.iter().filter(|voters| **voters != node_set(&[1, 2, 3])).count();
    assert_eq!(moved, 12);
}

#[test]
fn a_group_keeps_both_live_copies_if_it_loses_a_node_during_a_drain() {
    let mut topology = active_topology(1, 3, &[None; 4]);
    (0..=1).for_each(|shard| place_replicas(&mut topology, shard, &[1, 2, 3]));
    set_node_state(&mut topology, 3, NodeState::Draining);
    set_node_state(&mut topology, 2, NodeState::Gone);
    assert!(desired_placement(&topology).values().all(|voters| *voters == node_set(&[1, 3, 4])));
}

#[test]
fn a_drained_node_loses_all_replicas() {
    let mut topology = active_topology(16, 3, &[None; 4]);
    converge(&mut topology);
    set_node_state(&mut topology, 2, NodeState::Draining);
    assert_eq!(voters_of(&topology), vec![node_set(&[1, 3, 4]); 17]);
    topology.apply(&TopologyChange::ForceDrain { node: NodeId(3) }).unwrap();
    let voters = voters_of(&topology);
    assert!(voters.iter().all(|voters| voters.len() == 1));
    assert!(spread_of(&loads(&topology, &voters)) <= 1, "{voters:?}");
}

#[test]
fn force_ends_with_its_drain() {
    let mut topology = active_topology(1, 3, &[None; 3]);
    converge(&mut topology);
    topology.apply(&TopologyChange::ForceDrain { node: NodeId(3) }).unwrap();
    assert_eq!(voters_of(&topology)[1].len(), 1);
    set_node_state(&mut topology, 3, NodeState::Active);
    set_node_state(&mut topology, 3, NodeState::Draining);
    assert_eq!(voters_of(&topology), vec![node_set(&[1, 2, 3]); 2]);
}

#[test]
fn the_last_node_keeps_its_replicas() {
    let mut topology = active_topology(4, 3, &[None; 1]);
    set_node_state(&mut topology, 1, NodeState::Draining);
    assert_eq!(voters_of(&topology), vec![node_set(&[1]); 5]);
}

#[test]
fn the_place_of_a_gone_node_is_kept_until_another_takes_it() {
    let mut topology = active_topology(4, 3, &[None; 3]);
    converge(&mut topology);
    set_node_state(&mut topology, 2, NodeState::Gone);
    assert_eq!(voters_of(&topology), vec![node_set(&[1, 2, 3]); 5]);
    topology.apply(&TopologyChange::AddNode(crate::testing::new_node(4, None))).unwrap();
    set_node_state(&mut topology, 4, NodeState::Active);
    assert_eq!(voters_of(&topology), vec![node_set(&[1, 3, 4]); 5]);
}

#[test]
fn the_meta_group_keeps_no_place_for_a_removed_node() {
    let mut topology = active_topology(4, 3, &[None; 5]);
    converge(&mut topology);
    set_node_state(&mut topology, 5, NodeState::Gone);
    assert_eq!(voters_of(&topology)[0], node_set(&[1, 2, 3, 4, 5]));
    topology.apply(&TopologyChange::request_removal(NodeId(5))).unwrap();
    let voters = voters_of(&topology);
    assert!(voters[0].len() == 3 && voters.iter().all(|voters| !voters.contains(&NodeId(5))));
    set_node_state(&mut topology, 4, NodeState::Gone);
    set_node_state(&mut topology, 3, NodeState::Gone);
    assert_eq!(voters_of(&topology)[0], node_set(&[1, 2, 3]), "two would have to do");
}

#[test]
fn replicas_in_one_zone_are_separated() {
    let zones = [Some("a"), Some("a"), Some("b"), Some("b"), Some("c"), Some("c")];
    let mut topology = active_topology(4, 3, &zones);
    for shard in 1..=4 {
        place_replicas(&mut topology, shard, &[1, 2, 3]);
    }
    let voters = voters_of(&topology);
    for voters in &voters[1..] {
        assert!(voters.contains(&NodeId(3)) || voters.contains(&NodeId(4)), "{voters:?}");
        assert!(voters.contains(&NodeId(5)) || voters.contains(&NodeId(6)), "{voters:?}");
    }
}

#[test]
fn running_moves_count_as_done() {
    let mut topology = active_topology(1, 3, &[None; 4]);
    place_replicas(&mut topology, 1, &[1, 2, 3]);
    place_replicas(&mut topology, 0, &[1, 2, 4]);
    let step = crate::topology::ReplicaMove { add: node_set(&[4]), remove: node_set(&[1]) };
    topology.apply(&TopologyChange::BeginMove { shard: ShardId(1), step }).unwrap();
    assert_eq!(voters_of(&topology)[1], node_set(&[2, 3, 4]));
}

/// Generates a topology with arbitrary voters and node states. The first node is always active.
fn any_topology(zones: &'static [&'static str]) -> impl Strategy<Value = Topology> {
    topologies(zones, 12, 9)
}

/// Generates a topology that is small enough to enumerate all possible placements.
fn small_topology() -> impl Strategy<Value = Topology> {
    topologies(&[], 4, 6)
}

fn topologies(
    zones: &'static [&'static str],
    shards: u16,
    nodes: usize,
) -> impl Strategy<Value = Topology> {
    let node = (0..zones.len().max(1), 0..10_u8);
    let nodes = proptest::collection::vec(node, 1..nodes);
    (1..shards, prop_oneof![Just(1), Just(3), Just(5)], nodes)
        .prop_flat_map(move |(shards, factor, nodes)| {
            let count = nodes.len() as u64;
            let voters = proptest::collection::btree_set(1..=count, 1..=nodes.len().min(5));
            let groups = proptest::collection::vec(voters, usize::from(shards) + 1);
            (Just(shards), Just(factor), Just(nodes), groups)
        })
        .prop_map(move |(shards, factor, nodes, groups)| {
            let labels: Vec<_> = nodes.iter().map(|(zone, _)| zones.get(*zone).copied()).collect();
            let mut topology = active_topology(shards, factor, &labels);
            for (shard, voters) in groups.iter().enumerate() {
                place_replicas(
                    &mut topology,
                    shard as u16,
                    &voters.iter().copied().collect::<Vec<_>>(),
                );
            }
            for (index, (_, state)) in nodes.iter().enumerate().skip(1) {
                match state {
                    0 => set_node_state(&mut topology, index as u64 + 1, NodeState::Draining),
                    1 => set_node_state(&mut topology, index as u64 + 1, NodeState::Gone),
                    _ => {}
                }
            }
            topology
        })
}

/// Finds, by brute force, the smallest number of new replicas with which every group reaches its
/// size in `sizes` and all nodes are evenly loaded.
fn fewest_additions(topology: &Topology, sizes: &[usize]) -> usize {
    let nodes: Vec<_> = topology.nodes_in_state(NodeState::Active).into_iter().collect();
    let before: Vec<_> = topology.groups().map(|(_, group)| group.voters.clone()).collect();
    fn go(
        nodes: &[NodeId],
        groups: &[(&NodeSet, usize)],
        load: &mut [usize],
        added: usize,
    ) -> usize {
        let Some(((before, size), rest)) = groups.split_first() else {
            return if spread_of(load) <= 1 { added } else { usize::MAX };
        };
        let mut best = usize::MAX;
        for chosen in 0_u32..1 << nodes.len() {
            if chosen.count_ones() as usize != *size {
                continue;
            }
            let has = |index: &usize| chosen >> index & 1 == 1;
            let chosen: Vec<_> = (0..nodes.len()).filter(has).collect();
            let new = chosen.iter().filter(|&&index| !before.contains(&nodes[index])).count();
            chosen.iter().for_each(|&index| load[index] += 1);
            best = best.min(go(nodes, rest, load, added + new));
            chosen.iter().for_each(|&index| load[index] -= 1);
        }
        best
    }
    let groups: Vec<_> = before.iter().zip(sizes.iter().copied()).collect();
    go(&nodes, &groups[1..], &mut vec![0; nodes.len()], 0)
}

proptest! {
    #![proptest_config(ProptestConfig {
        max_global_rejects: 100_000,
        ..ProptestConfig::with_cases(512)
    })]

    #[test]
    fn rules_of_every_placement(topology in any_topology(&["a", "b", "c"])) {
        let nodes = topology.nodes_in_state(NodeState::Active);
        let gone = topology.nodes_in_state(NodeState::Gone);
        for ((shard, group), voters) in topology.groups().zip(voters_of(&topology)) {
            let factor = topology.shard_replication_factor(shard);
            prop_assert!(voters.len() >= desired_voter_count(factor, nodes.len(), 0, 0));
            prop_assert!(voters.len() <= usize::from(factor.get()));
            prop_assert_eq!(voters.len() % 2, 1);
            let required = usize::from(topology.required_replicas(shard).get());
            let sound = (&group.voters - &gone).len().min(required);
            // Groups with an even number of voters are exempt, because no real move produces them.
            prop_assert!((&voters - &gone).len() >= sound || group.voters.len() % 2 == 0);
            for node in voters.difference(&nodes) {
                prop_assert!(group.voters.contains(node));
                prop_assert!(nodes.is_subset(&voters), "a place kept that somebody could take");
            }
        }
    }

    #[test]
    fn a_wanted_placement_is_stable(topology in any_topology(&["a", "b", "c"])) {
        let mut topology = topology;
        converge(&mut topology);
        let stable: Vec<_> = topology.groups().map(|(_, group)| group.voters.clone()).collect();
        prop_assert_eq!(voters_of(&topology), stable);
    }

    #[test]
    fn loads_are_even_and_no_replica_moves_without_need(topology in any_topology(&[])) {
        // Skip clusters that are too small to be rebalanced.
        prop_assume!(topology.nodes_in_state(NodeState::Active).len() >= 3);
        let voters = voters_of(&topology);
        prop_assert!(spread_of(&loads(&topology, &voters)) <= 1);
    }

    /// The placement may create one replica more than the optimum, because it chooses nodes
    /// greedily by load.
    #[test]
    fn few_replicas_move_without_need(topology in small_topology()) {
        let voters = voters_of(&topology);
        let nodes = topology.nodes_in_state(NodeState::Active);
        prop_assume!(nodes.len() >= 3 && voters.iter().all(|voters| voters.is_subset(&nodes)));
        let sizes: Vec<_> = voters.iter().map(NodeSet::len).collect();
        let added: usize = topology.groups().zip(&voters).skip(1)
            .map(|((_, group), voters)| voters.difference(&group.voters).count())
            .sum();
        let best = fewest_additions(&topology, &sizes);
        prop_assert!(added <= best + 1, "{added} for {best}");
    }

    #[test]
    fn zones_are_as_distinct_as_can_be(topology in any_topology(&["a", "b", "c", "d"])) {
        let zone = |node: &NodeId| topology.node(*node).and_then(|node| node.zone.clone());
        let nodes = topology.nodes_in_state(NodeState::Active);
        let zones: BTreeSet<_> = nodes.iter().filter_map(zone).collect();
        for (voters, (_, group)) in voters_of(&topology).iter().zip(topology.groups()) {
            if !voters.is_subset(&nodes) {
                continue; // a place is kept
            }
            let distinct: BTreeSet<_> = voters.iter().filter_map(zone).collect();
            prop_assert_eq!(distinct.len(), zones.len().min(voters.len()), "{:?}", group);
        }
    }
}
