//! Example-based tests for every row of the table in `running_move.rs`, and for the reconciler's
//! other steps.

use aryavarth_testkit::quick_or_full;
use proptest::prelude::{ProptestConfig, any, proptest};

use super::*;
use crate::node::Incarnation;
use crate::shards::META_GROUP;
use crate::testing::{
    active_topology, arbitrary_change, new_node, node_set, place_replicas, set_node_state,
};
use crate::topology::ReplicaMove;
use crate::topology::{CorruptionState, NewNode};

const SHARD: ShardId = ShardId(1);

/// Builds a four-node cluster with both groups on nodes 1, 2 and 3, and begins the given move for
/// shard 1.
fn moving(add: &[u64], remove: &[u64]) -> Topology {
    let mut topology = active_topology(1, 3, &[None; 4]);
    place_replicas(&mut topology, 0, &[1, 2, 3]);
    place_replicas(&mut topology, 1, &[1, 2, 3]);
    let step = ReplicaMove { add: node_set(add), remove: node_set(remove) };
    topology.apply(&TopologyChange::BeginMove { shard: SHARD, step }).unwrap();
    topology
}

fn observation(leader: u64, voters: &[u64], learners: &[u64], behind: &[u64]) -> ShardObservation {
    let members = &node_set(voters) | &node_set(learners);
    ShardObservation {
        leader: NodeId(leader),
        voters: node_set(voters),
        learners: node_set(learners),
        caught_up: &members - &node_set(behind),
        unfit: NodeSet::new(),
        membership: MembershipState::Stable,
        split_off: BTreeSet::new(),
    }
}

/// Builds an observed state with the given report for shard 1, in which all nodes except
/// `unreachable` respond.
fn seen(
    topology: &Topology,
    observation: ShardObservation,
    unreachable: &[u64],
) -> ObservedCluster {
    let node = |id| match unreachable.contains(&id) {
        true => (NodeId(id), Reachability::Unreachable),
        false => (NodeId(id), Reachability::Reachable),
    };
    let nodes = topology.nodes().map(|other| node(other.id.0)).collect();
    let shards = BTreeMap::from([(SHARD, observation)]);
    ObservedCluster { nodes, shards, ..ObservedCluster::default() }
}

fn next(
    topology: &Topology,
    observation: ShardObservation,
    unreachable: &[u64],
) -> Option<ReconcileStep> {
    next_step(topology, &seen(topology, observation, unreachable), ReconcileLimits::default())
}

/// Returns the reconciler's next step like `next`, but also supplies an observation of the meta
/// group, in which node 1 is the only voter.
fn next_of_all(
    topology: &Topology,
    seen_of_shard: ShardObservation,
    unreachable: &[u64],
) -> Option<ReconcileStep> {
    let mut observed = seen(topology, seen_of_shard, unreachable);
    observed.shards.insert(META_GROUP, observation(1, &[1], &[], &[]));
    next_step(topology, &observed, ReconcileLimits::default())
}

fn voters(ids: &[u64]) -> Option<ReconcileStep> {
    Some(ReconcileStep::ChangeVoters { shard: SHARD, voters: node_set(ids) })
}

#[test]
fn the_steps_of_a_swap() {
    let topology = moving(&[4], &[2]);
    let node = NodeId(4);
    let step = ReplicaMove { add: node_set(&[4]), remove: node_set(&[2]) };
    let add = Some(ReconcileStep::AddLearner { shard: SHARD, node });
    let transfer = Some(ReconcileStep::TransferLeader { shard: SHARD, to: NodeId(1) });
    let finish = Some(ReconcileStep::Log(TopologyChange::FinishMove { shard: SHARD, step }));
    let forget = Some(ReconcileStep::RemoveLearner { shard: SHARD, node: NodeId(2) });
    for (observation, expected) in [
        (observation(1, &[1, 2, 3], &[], &[]), add),
        (observation(1, &[1, 2, 3], &[4], &[4]), None),
        (observation(2, &[1, 2, 3], &[4], &[]), transfer),
        (observation(1, &[1, 2, 3], &[4], &[]), voters(&[1, 3, 4])),
        (observation(1, &[1, 3, 4], &[2], &[]), forget),
        (observation(1, &[1, 3, 4], &[], &[]), finish),
    ] {
        let changing =
            ShardObservation { membership: MembershipState::Changing, ..observation.clone() };
        assert_eq!(next(&topology, changing, &[]), None);
        assert_eq!(next(&topology, observation.clone(), &[]), expected, "{observation:?}");
    }
}

#[test]
fn a_move_waits_for_unreachable_nodes() {
    let topology = moving(&[4], &[2]);
    assert_eq!(next(&topology, observation(1, &[1, 2, 3], &[], &[]), &[4]), None);
    assert_eq!(next(&topology, observation(1, &[1, 2, 3], &[4], &[]), &[4]), None);
    // Node 2 must keep its replica while node 3 is unreachable.
    assert_eq!(next(&topology, observation(1, &[1, 2, 3], &[4], &[]), &[3]), None);
    assert_eq!(next(&topology, observation(1, &[1, 2, 3], &[4], &[]), &[2]), voters(&[1, 3, 4]));
    let mut lone = moving(&[], &[2, 3]);
    lone.apply(&TopologyChange::ForceDrain { node: NodeId(3) }).unwrap();
    assert_eq!(next(&lone, observation(2, &[1, 2, 3], &[], &[]), &[1]), None);
}

#[test]
fn leadership_moves_to_an_up_to_date_voter() {
    let topology = moving(&[4], &[2]);
    let to = |node| Some(ReconcileStep::TransferLeader { shard: SHARD, to: NodeId(node) });
    assert_eq!(next(&topology, observation(2, &[1, 2, 3], &[4], &[1]), &[]), to(3));
    let mut forced = topology.clone();
    forced.apply(&TopologyChange::ForceDrain { node: NodeId(2) }).unwrap();
    assert_eq!(next(&forced, observation(2, &[1, 2, 3], &[4], &[]), &[1]), to(3));
    assert_eq!(next(&topology, observation(2, &[1, 2, 3], &[4], &[1, 3]), &[]), None);
}

#[test]
fn a_single_voter_is_replaced() {
    let mut topology = active_topology(1, 1, &[None; 2]);
    let step = ReplicaMove { add: node_set(&[2]), remove: node_set(&[1]) };
    topology.apply(&TopologyChange::BeginMove { shard: SHARD, step }).unwrap();
    let to = Some(ReconcileStep::TransferLeader { shard: SHARD, to: NodeId(2) });
    assert_eq!(next(&topology, observation(1, &[1], &[2], &[]), &[]), voters(&[1, 2]));
    assert_eq!(next(&topology, observation(1, &[1, 2], &[], &[]), &[]), to);
    assert_eq!(next(&topology, observation(2, &[1, 2], &[], &[]), &[]), voters(&[2]));
}

#[test]
fn a_move_to_a_leaving_node_is_aborted() {
    let mut topology = moving(&[4], &[2]);
    set_node_state(&mut topology, 4, NodeState::Draining);
    let step = ReplicaMove { add: node_set(&[4]), remove: node_set(&[2]) };
    let forget = Some(ReconcileStep::RemoveLearner { shard: SHARD, node: NodeId(4) });
    let abort = Some(ReconcileStep::Log(TopologyChange::AbortMove { shard: SHARD, step }));
    assert_eq!(next(&topology, observation(1, &[1, 2, 3], &[4], &[4]), &[]), forget);
    assert_eq!(next(&topology, observation(1, &[1, 2, 3], &[], &[]), &[]), abort);
    // If the draining node has already become a voter, the move completes, and a separate move
    // removes the node later.
    let voted = next(&topology, observation(1, &[1, 2, 3, 4], &[], &[]), &[]);
    assert_eq!(voted, voters(&[1, 3, 4]));
}

#[test]
fn a_copy_without_progress_makes_way_for_others() {
    let topology = moving(&[4], &[2]);
    let observed = |learners: &[u64], behind: &[u64]| ObservedCluster {
        stalled: node_set(&[4]),
        ..seen(&topology, observation(1, &[1, 2, 3], learners, behind), &[])
    };
    let next =
        |observed: ObservedCluster| next_step(&topology, &observed, ReconcileLimits::default());
    let step = ReplicaMove { add: node_set(&[4]), remove: node_set(&[2]) };
    let forget = Some(ReconcileStep::RemoveLearner { shard: SHARD, node: NodeId(4) });
    assert_eq!(next(observed(&[4], &[4])), forget);
    assert_eq!(
        next(observed(&[], &[])),
        Some(ReconcileStep::Log(TopologyChange::AbortMove { shard: SHARD, step }))
    );
    assert_eq!(next(observed(&[4], &[])), voters(&[1, 3, 4]), "it has caught up");
}

/// The move was planned from a stale voter list, so its target includes a voter that the group has
/// since removed.
#[test]
fn a_move_with_outdated_voters_is_aborted() {
    let mut topology = moving(&[4], &[3]);
    let step = ReplicaMove { add: node_set(&[4]), remove: node_set(&[3]) };
    let forget = Some(ReconcileStep::RemoveLearner { shard: SHARD, node: NodeId(2) });
    assert_eq!(next(&topology, observation(1, &[1, 3, 4], &[2], &[]), &[]), forget);
    let abort = TopologyChange::AbortMove { shard: SHARD, step };
    let seen = || observation(1, &[1, 3, 4], &[], &[]);
    assert_eq!(next(&topology, seen(), &[]), Some(ReconcileStep::Log(abort.clone())));
    topology.apply(&abort).unwrap();
    let adopt = TopologyChange::AdoptVoters { shard: SHARD, voters: node_set(&[1, 3, 4]) };
    assert_eq!(next(&topology, seen(), &[]), Some(ReconcileStep::Log(adopt)));
}

#[test]
fn the_group_is_right_about_its_voters() {
    let mut topology = active_topology(1, 3, &[None; 3]);
    place_replicas(&mut topology, 1, &[1, 2, 3]);
    let adopt = TopologyChange::AdoptVoters { shard: SHARD, voters: node_set(&[1]) };
    assert_eq!(
        next(&topology, observation(1, &[1], &[], &[]), &[]),
        Some(ReconcileStep::Log(adopt))
    );
    let stray = Some(ReconcileStep::RemoveLearner { shard: SHARD, node: NodeId(9) });
    assert_eq!(next(&topology, observation(1, &[1, 2, 3], &[9], &[]), &[]), stray);
}

#[test]
fn a_group_without_a_report_is_left_alone() {
    let topology = moving(&[4], &[2]);
    let mut observed = seen(&topology, observation(1, &[1, 2, 3], &[], &[]), &[]);
    observed.shards.clear();
    assert_eq!(next_step(&topology, &observed, ReconcileLimits::default()), None);
}

#[test]
fn nodes_become_active_and_gone() {
    let mut topology = active_topology(1, 1, &[None; 1]);
    topology.apply(&TopologyChange::AddNode(new_node(2, None))).unwrap();
    let state =
        |state| Some(ReconcileStep::Log(TopologyChange::SetNodeState { node: NodeId(2), state }));
    let observation = observation(1, &[1], &[], &[]);
    assert_eq!(next(&topology, observation.clone(), &[2]), None);
    assert_eq!(next(&topology, observation.clone(), &[]), state(NodeState::Active));
    let mut observed = seen(&topology, observation.clone(), &[]);
    observed.nodes.insert(NodeId(2), Reachability::Lost);
    assert_eq!(next_step(&topology, &observed, ReconcileLimits::default()), state(NodeState::Gone));
    set_node_state(&mut topology, 2, NodeState::Gone);
    let remove = Some(ReconcileStep::Log(TopologyChange::RemoveNode { node: NodeId(2) }));
    assert_eq!(next(&topology, observation.clone(), &[2]), None, "the meta group may list it");
    assert_eq!(next_of_all(&topology, observation, &[2]), remove);
}

#[test]
fn a_lost_node_is_gone_only_if_its_groups_keep_a_majority() {
    let mut topology = active_topology(1, 3, &[None; 5]);
    place_replicas(&mut topology, 0, &[1, 2, 3, 4, 5]);
    place_replicas(&mut topology, 1, &[3, 4, 5]);
    let gone = |node| {
        Some(ReconcileStep::Log(TopologyChange::SetNodeState {
            node: NodeId(node),
            state: NodeState::Gone,
        }))
    };
    // Returns the next step when the given nodes are lost. `is_seen` is false if shard 1 has no
    // quorum and therefore cannot report.
    let after = |topology: &Topology, lost: &[u64], is_seen: bool| {
        let mut observed = seen(topology, observation(3, &[3, 4, 5], &[], &[]), &[]);
        observed.nodes.extend(lost.iter().map(|id| (NodeId(*id), Reachability::Lost)));
        observed.shards.retain(|_, _| is_seen);
        next_step(topology, &observed, ReconcileLimits::default())
    };
    assert_eq!(after(&topology, &[5], true), gone(5));
    // The meta group keeps its quorum after losing two of the five nodes, but shard 1 does not.
    // Neither lost node is marked as gone, because they may return with entries that no other node
    // has.
    assert_eq!(after(&topology, &[4, 5], false), None);
    assert_eq!(after(&topology, &[2, 5], true), gone(2), "shard 1 is not on it");
    topology
        .apply(&TopologyChange::record_corruption(NodeId(4), Some(CorruptionState::Goes)))
        .unwrap();
    assert_eq!(after(&topology, &[5], true), None, "node 4 may leave");
    topology.apply(&TopologyChange::record_corruption(NodeId(4), None)).unwrap();
    // The group's actual voters differ from those recorded in the topology.
    let mut observed = seen(&topology, observation(3, &[2, 3, 4], &[], &[]), &[4]);
    observed.nodes.insert(NodeId(2), Reachability::Lost);
    let adopt = TopologyChange::AdoptVoters { shard: SHARD, voters: node_set(&[2, 3, 4]) };
    assert_eq!(
        next_step(&topology, &observed, ReconcileLimits::default()),
        Some(ReconcileStep::Log(adopt))
    );
}

/// A group commits its new voters before the topology records them, so a node that is being added
/// may already have a vote.
#[test]
fn a_node_that_may_vote_already_counts_as_a_voter() {
    let topology = moving(&[4], &[3]);
    let mut observed = seen(&topology, observation(1, &[1, 2, 3], &[], &[]), &[]);
    observed.shards.clear();
    for node in [2, 4] {
        observed.nodes.insert(NodeId(node), Reachability::Lost);
    }
    assert_eq!(next_step(&topology, &observed, ReconcileLimits::default()), None);
    observed.nodes.insert(NodeId(2), Reachability::Reachable);
    let gone = TopologyChange::SetNodeState { node: NodeId(4), state: NodeState::Gone };
    assert_eq!(
        next_step(&topology, &observed, ReconcileLimits::default()),
        Some(ReconcileStep::Log(gone))
    );
}

#[test]
fn a_gone_node_does_not_return_to_a_used_address() {
    let mut topology = active_topology(1, 1, &[None; 2]);
    set_node_state(&mut topology, 2, NodeState::Gone);
    let heir = NewNode { id: NodeId(3), incarnation: Incarnation(3), ..new_node(2, None) };
    topology.apply(&TopologyChange::AddNode(heir)).unwrap();
    set_node_state(&mut topology, 3, NodeState::Active);
    let back = TopologyChange::SetNodeState { node: NodeId(2), state: NodeState::Active };
    assert_ne!(
        next(&topology, observation(1, &[1], &[], &[]), &[]),
        Some(ReconcileStep::Log(back))
    );
}

#[test]
fn the_most_endangered_group_moves_first() {
    let mut topology = active_topology(3, 3, &[None; 5]);
    (0..=3).for_each(|shard| place_replicas(&mut topology, shard, &[1, 2, 3]));
    place_replicas(&mut topology, 2, &[1, 2, 5]);
    set_node_state(&mut topology, 5, NodeState::Gone);
    let mut observed = seen(&topology, observation(1, &[1, 2, 3], &[], &[]), &[5]);
    for shard in 0..=3 {
        let voters = if shard == 2 { [1, 2, 5] } else { [1, 2, 3] };
        observed.shards.insert(ShardId(shard), observation(1, &voters, &[], &[]));
    }
    let step = next_step(&topology, &observed, ReconcileLimits::default());
    let Some(ReconcileStep::Log(TopologyChange::BeginMove { shard, step })) = step else {
        panic!("{step:?}")
    };
    assert_eq!((shard, step.remove), (ShardId(2), node_set(&[5])));
}

#[test]
fn a_leaving_node_does_not_wait_for_an_unreachable_one() {
    let mut topology = active_topology(1, 3, &[None; 5]);
    (0..=1).for_each(|shard| place_replicas(&mut topology, shard, &[1, 2, 3]));
    set_node_state(&mut topology, 3, NodeState::Draining);
    let step = |away: &[u64]| next(&topology, observation(1, &[1, 2, 3], &[], &[]), away);
    let to = |node| {
        let step = ReplicaMove { add: node_set(&[node]), remove: node_set(&[3]) };
        Some(ReconcileStep::Log(TopologyChange::BeginMove { shard: SHARD, step }))
    };
    let (first, other) = if step(&[]) == to(4) { (4, 5) } else { (5, 4) };
    assert_eq!(step(&[]), to(first));
    assert_eq!(step(&[first]), to(other));
    assert_eq!(step(&[4, 5]), None);
}

#[test]
fn a_lost_copy_does_not_wait_for_a_node_without_progress() {
    let mut topology = active_topology(1, 3, &[None; 5]);
    (0..=1).for_each(|shard| place_replicas(&mut topology, shard, &[1, 2, 3]));
    set_node_state(&mut topology, 3, NodeState::Gone);
    let begun = |stalled: &[u64]| {
        let observed = seen(&topology, observation(1, &[1, 2, 3], &[], &[]), &[3]);
        let observed = ObservedCluster { stalled: node_set(stalled), ..observed };
        match next_step(&topology, &observed, ReconcileLimits::default()) {
            Some(ReconcileStep::Log(TopologyChange::BeginMove { step, .. })) => {
                step.add.first().copied()
            }
            _ => None,
        }
    };
    let first = begun(&[]).unwrap();
    let other = begun(&[first.0]).unwrap();
    assert_eq!(node_set(&[4, 5]), [first, other].into());
    assert_eq!(begun(&[4, 5]), None);
}

#[test]
fn missing_copies_do_not_wait_for_a_dead_spare_node() {
    for (voters, dead, added) in [
        (&[1, 2, 3][..], 4, &[5][..]),
        (&[1, 2, 3], 5, &[4]),
        (&[1], 2, &[4, 5]),
        (&[1], 4, &[2, 5]),
    ] {
        let mut topology = active_topology(1, 3, &[None; 5]);
        place_replicas(&mut topology, 1, voters);
        set_node_state(&mut topology, 3, NodeState::Gone);
        let step = next(&topology, observation(1, voters, &[], &[]), &[3, dead]);
        let Some(ReconcileStep::Log(TopologyChange::BeginMove { step, .. })) = step else {
            panic!("{step:?}")
        };
        assert_eq!(step.add, node_set(added));
    }
}

#[test]
fn a_move_that_waits_for_a_voter_delays_no_repair() {
    let mut topology = active_topology(2, 3, &[None; 5]);
    place_replicas(&mut topology, 1, &[1, 2, 3]);
    place_replicas(&mut topology, 2, &[1, 2, 5]);
    set_node_state(&mut topology, 5, NodeState::Gone);
    let step = ReplicaMove { add: node_set(&[4]), remove: node_set(&[2]) };
    topology.apply(&TopologyChange::BeginMove { shard: SHARD, step }).unwrap();
    let mut observed = seen(&topology, observation(1, &[1, 2, 3], &[4], &[]), &[3, 5]);
    observed.shards.insert(ShardId(2), observation(1, &[1, 2, 5], &[], &[]));
    let step = ReplicaMove { add: node_set(&[4]), remove: node_set(&[5]) };
    let repair = ReconcileStep::Log(TopologyChange::BeginMove { shard: ShardId(2), step });
    assert_eq!(
        next_step(&topology, &observed, ReconcileLimits { copies_per_node: 1 }),
        Some(repair)
    );
}

#[test]
fn a_node_that_a_group_still_lists_is_not_removed() {
    let mut topology = active_topology(1, 1, &[None; 2]);
    set_node_state(&mut topology, 2, NodeState::Draining);
    assert_eq!(
        next_of_all(&topology, observation(1, &[1], &[], &[]), &[]),
        None,
        "it was only drained"
    );
    topology.apply(&TopologyChange::request_removal(NodeId(2))).unwrap();
    let listed = ShardObservation {
        membership: MembershipState::Changing,
        ..observation(1, &[1, 2], &[], &[])
    };
    assert_eq!(next_of_all(&topology, listed, &[]), None);
    let remove = Some(ReconcileStep::Log(TopologyChange::RemoveNode { node: NodeId(2) }));
    assert_eq!(next_of_all(&topology, observation(1, &[1], &[], &[]), &[]), remove);
}

#[test]
fn a_corrupt_node_leads_only_if_no_other_can() {
    let mut topology = active_topology(1, 3, &[None; 3]);
    (0..=1).for_each(|shard| place_replicas(&mut topology, shard, &[1, 2, 3]));
    let at_rest = |topology: &Topology, leader, behind: &[u64], away: &[u64]| {
        next(topology, observation(leader, &[1, 2, 3], &[], behind), away)
    };
    let to = |node| Some(ReconcileStep::TransferLeader { shard: SHARD, to: NodeId(node) });
    assert_eq!(at_rest(&topology, 2, &[], &[]), None);
    topology
        .apply(&TopologyChange::record_corruption(NodeId(2), Some(CorruptionState::Waits)))
        .unwrap();
    assert_eq!(at_rest(&topology, 2, &[], &[]), to(1));
    assert_eq!(at_rest(&topology, 2, &[1], &[]), to(3));
    assert_eq!(at_rest(&topology, 2, &[1], &[3]), None);
    assert_eq!(at_rest(&topology, 1, &[], &[]), None);
}

#[test]
fn a_move_waits_for_a_broken_copy_unless_that_is_drained() {
    let mut topology = moving(&[4], &[2]);
    let next = |topology: &Topology, broken| {
        let mut observed = seen(topology, observation(1, &[1, 2, 3], &[4], &[broken]), &[]);
        observed.broken.insert((SHARD, NodeId(broken)));
        next_step(topology, &observed, ReconcileLimits::default())
    };
    assert_eq!(next(&topology, 3), None);
    assert_eq!(next(&topology, 2), voters(&[1, 3, 4]));
    set_node_state(&mut topology, 3, NodeState::Draining);
    assert_eq!(
        next(&topology, 3),
        Some(ReconcileStep::RemoveLearner { shard: SHARD, node: NodeId(4) })
    );
    set_node_state(&mut topology, 2, NodeState::Draining);
    assert_eq!(
        next(&topology, 3),
        Some(ReconcileStep::RemoveLearner { shard: SHARD, node: NodeId(4) })
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_full(32, 256)))]

    #[test]
    fn no_request_and_no_report_reaches_an_assertion(
        rounds in proptest::collection::vec((arbitrary_change(), any::<[u8; 8]>()), 0..40),
    ) {
        let nodes = |bits: u8| (0..8_u64).filter(|id| bits >> id & 1 == 1).map(NodeId).collect::<NodeSet>();
        let mut topology = moving(&[4], &[2]);
        for (change, [kind, leader, voters, learners, behind, away, broken, rare]) in rounds {
            let _ = topology.apply(&change);
            let voters = match kind % 4 {
                0 => nodes(voters),
                _ => topology.groups[&SHARD].voters.clone(),
            };
            let report = ShardObservation {
                voters,
                learners: nodes(if kind < 128 { learners } else { 0 }),
                caught_up: nodes(!(behind & rare)),
                ..observation((leader % 6).into(), &[], &[], &[])
            };
            let mut observed = seen(&topology, report, &[(away % 16).into()]);
            observed.nodes.insert(NodeId((away / 16).into()), Reachability::Lost);
            observed.broken.extend(nodes(broken & rare).into_iter().map(|node| (SHARD, node)));
            if let Some(ReconcileStep::Log(change)) = next_step(&topology, &observed, ReconcileLimits::default()) {
                let _ = topology.apply(&change);
            }
        }
    }
}
