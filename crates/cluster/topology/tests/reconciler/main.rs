//! Tests the reconciler against a model cluster in which steps can be lost or repeated, while nodes
//! join, drain, pause and fail permanently.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod balance;
mod world;

use aryavarth_testkit::quick_or_full;
use aryavarth_topology::{
    NodeId, NodeState, ReconcileStep, ReplicationFactor, ShardId, TopologyChange,
};
use proptest::prelude::*;

use world::{ClusterModel, StepDelivery};

/// A randomly generated event in the life of the model cluster.
#[derive(Clone, Debug)]
enum Event {
    Join(u8),
    Drain(u8),
    ForceDrain(u8),
    Undrain(u8),
    Die(u8),
    Pause(u8),
    Resume(u8),
    Elect(u8, u8),
    Factor(u8),
    Pin(u8, u8),
    /// Runs one reconciler step for each element of the list. The element specifies whether that
    /// step is executed, lost or repeated.
    Steps(Vec<StepDelivery>),
    /// Advances time, which lets copies complete and membership changes commit.
    Tick,
}

fn any_event() -> impl Strategy<Value = Event> {
    let fate = prop_oneof![
        6 => Just(StepDelivery::Done),
        1 => Just(StepDelivery::Lost),
        1 => Just(StepDelivery::DoneTwice),
    ];
    prop_oneof![
        2 => (0..4_u8).prop_map(Event::Join),
        1 => any::<u8>().prop_map(Event::Drain),
        1 => any::<u8>().prop_map(Event::ForceDrain),
        1 => any::<u8>().prop_map(Event::Undrain),
        1 => any::<u8>().prop_map(Event::Die),
        1 => any::<u8>().prop_map(Event::Pause),
        1 => any::<u8>().prop_map(Event::Resume),
        1 => any::<(u8, u8)>().prop_map(|(group, node)| Event::Elect(group, node)),
        1 => prop_oneof![Just(1), Just(3), Just(3), Just(5)].prop_map(Event::Factor),
        1 => any::<(u8, u8)>().prop_map(|(group, node)| Event::Pin(group, node)),
        6 => proptest::collection::vec(fate, 1..12).prop_map(Event::Steps),
        4 => Just(Event::Tick),
    ]
}

fn apply_event(world: &mut ClusterModel, event: &Event) {
    match event {
        Event::Join(zone) => world.join(*zone),
        Event::Drain(which) => world.set_node_state(*which, NodeState::Draining),
        Event::ForceDrain(which) => world.force_drain(*which),
        Event::Undrain(which) => world.set_node_state(*which, NodeState::Active),
        Event::Die(which) => world.kill_node(*which),
        Event::Pause(which) => world.pause(*which),
        Event::Resume(which) => world.resume(*which),
        Event::Elect(group, node) => world.elect_leader(*group, *node),
        Event::Factor(factor) => world.apply_change(&TopologyChange::SetReplicationFactor(
            ReplicationFactor::new(*factor).unwrap(),
        )),
        Event::Pin(group, node) => world.pin_leader(*group, *node),
        Event::Steps(fates) => fates.iter().for_each(|fate| {
            world.step(*fate);
        }),
        Event::Tick => world.tick(),
    }
}

/// Applies `events`, lets the cluster converge, and asserts that it reaches the desired placement.
fn run_to_convergence(mut world: ClusterModel, events: &[Event]) -> ClusterModel {
    events.iter().for_each(|event| apply_event(&mut world, event));
    world.resume_all();
    world.converge();
    world.assert_converged();
    world
}

proptest! {
    #![proptest_config(ProptestConfig { cases: quick_or_full(24, 400), ..ProptestConfig::default() })]

    /// Despite arbitrary interruptions and concurrent events, every reconciler step obeys the
    /// model's safety rules, and the cluster converges once the events stop.
    #[test]
    fn any_cluster_converges(
        shards in 1..7_u16,
        factor in prop_oneof![Just(1), Just(3), Just(5)],
        events in proptest::collection::vec(any_event(), 0..60),
    ) {
        run_to_convergence(ClusterModel::new(shards, factor), &events);
    }

    /// A cluster that adds shards by splitting converges safely after any sequence of events.
    #[test]
    fn any_growing_cluster_converges(
        most in 1..9_u16,
        factor in prop_oneof![Just(1), Just(3), Just(5)],
        events in proptest::collection::vec(any_event(), 0..60),
    ) {
        run_to_convergence(ClusterModel::with_auto_split(most, factor), &events).assert_enough_shards();
    }

    /// The cluster must converge safely after any sequence of events. It starts fully replicated,
    /// so that there are replicas that it could lose.
    #[test]
    fn any_fully_replicated_cluster_converges(
        nodes in 3..7_u8,
        factor in prop_oneof![Just(3), Just(5)],
        events in proptest::collection::vec(any_event(), 0..30),
    ) {
        let mut world = ClusterModel::new(2, factor);
        (1..nodes).for_each(|_| world.join(9));
        world.converge();
        run_to_convergence(world, &events);
    }

    /// Without interference, the reconciler copies little more than the placement requires, and
    /// each move takes two log entries.
    #[test]
    #[ignore = "long; `.ci/run full` runs it"]
    fn no_step_is_wasted(
        shards in 1..17_u16,
        factor in prop_oneof![Just(1), Just(3), Just(5)],
        start in 1..7_usize,
        joining in 0..4_usize,
        draining in 0..3_u8,
        dying in 0..2_u8,
    ) {
        let mut world = ClusterModel::new(shards, factor);
        (1..start).for_each(|_| world.join(9));
        world.converge();
        (0..joining).for_each(|_| world.join(9));
        (0..draining).for_each(|which| world.set_node_state(which, NodeState::Draining));
        (0..dying).for_each(|which| world.kill_node(which + draining));
        world.apply_node_state_changes();
        let copies = world.desired_replica_count();
        let groups = world.misplaced_group_count();
        let steps = world.converge();
        world.assert_converged();
        let count = |is: fn(&ReconcileStep) -> bool| steps.iter().filter(|step| is(step)).count();
        let moves = count(|step| matches!(step, ReconcileStep::Log(TopologyChange::BeginMove { .. })));
        // Allow a few extra copies, because the desired placement is recomputed as moves finish.
        let copied = count(|step| matches!(step, ReconcileStep::AddLearner { .. }));
        prop_assert!(copied <= copies + 1 + copies / 4, "{copied} copies for {copies}");
        prop_assert!(moves <= copied + groups, "{moves} moves for {copied} copies");
        prop_assert_eq!(count(|step| matches!(step, ReconcileStep::Log(TopologyChange::FinishMove { .. }))), moves);
        prop_assert_eq!(count(|step| matches!(step, ReconcileStep::RemoveLearner { .. })), 0);
        prop_assert_eq!(count(|step| matches!(step, ReconcileStep::Log(TopologyChange::AbortMove { .. }))), 0);
        // A move needs one membership change, or two if it replaces the only voter.
        let changes = count(|step| matches!(step, ReconcileStep::ChangeVoters { .. }));
        prop_assert!(changes <= 2 * moves, "{changes} changes of voters for {moves} moves");
        // One leadership transfer is expected whenever a leader's replica is moved to another node.
        // Balancing may add up to two more per group.
        let transfers = count(|step| matches!(step, ReconcileStep::TransferLeader { .. }));
        let bound = moves + 2 * (usize::from(shards) + 1);
        prop_assert!(transfers <= bound, "{transfers} transfers");
    }
}

#[test]
fn a_cluster_of_one_grows_to_nine_by_joining_alone() {
    let mut world = ClusterModel::new(16, 3);
    for nodes in 2..=9 {
        world.join(9);
        world.converge();
        world.assert_converged();
        assert_eq!(world.topology().nodes().len(), nodes);
        assert!(world.leader_imbalance() <= 1 || nodes == 2);
    }
}

#[test]
fn three_nodes_are_replaced_one_by_one() {
    let mut world = ClusterModel::new(8, 3);
    (0..5).for_each(|_| world.join(9));
    world.converge();
    for node in 1..=3 {
        world.apply_change(&TopologyChange::SetNodeState {
            node: NodeId(node),
            state: NodeState::Draining,
        });
        world.apply_change(&TopologyChange::request_removal(NodeId(node)));
        world.converge();
        world.assert_converged();
        assert!(world.topology().node(NodeId(node)).is_none(), "it was emptied and removed");
    }
}

#[test]
fn a_dead_node_is_replaced_by_a_spare_one() {
    let mut world = ClusterModel::new(8, 3);
    (0..3).for_each(|_| world.join(9));
    world.converge();
    world.kill_node(1);
    world.converge();
    world.assert_converged();
    assert!(world.topology().node(NodeId(2)).is_none());
    assert!(world.topology().groups().all(|(_, group)| group.voters.len() == 3));
}

#[test]
fn a_pinned_leader_leads() {
    let mut world = ClusterModel::new(4, 3);
    (0..2).for_each(|_| world.join(9));
    world.converge();
    for shard in 1..=4 {
        let leader = Some(NodeId(3));
        world.apply_change(&TopologyChange::PinLeader { shard: ShardId(shard), leader });
    }
    world.converge();
    assert!((1..=4).all(|shard| world.leader(ShardId(shard)) == Some(NodeId(3))));
}
