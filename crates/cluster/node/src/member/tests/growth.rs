//! Tests that a cluster grows when nodes join and shrinks when operators remove them.

use std::time::Duration;

use aryavarth_topology::{
    META_GROUP, NodeId, NodeState, ReplicationFactor, ShardCount, ShardId, Sharding,
};

use super::harness::{TestNode, await_replicated, await_stable, bootstrap_startup_mode, write};
use super::world::TestSimulation;
use crate::StartupMode;
use crate::messages::AdminRequest;
use crate::status::ClusterCondition;

#[test]
fn a_standalone_store_grows_to_five_nodes_and_shrinks_again() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut first = TestNode::new(&world);
    let standalone = first.open_store();
    for number in 0..50 {
        standalone.set(format!("old-{number}"), number.to_string()).unwrap();
    }
    standalone.close().unwrap();
    first.start(bootstrap_startup_mode()).unwrap();
    await_stable(&[&first], 1, 1);
    write(&[&first], "alone", "1");

    let mut second = TestNode::new(&world);
    let mut third = TestNode::new(&world);
    second.join(&first);
    third.join(&second);
    await_stable(&[&first, &second, &third], 3, 3);
    write(&[&first, &second, &third], "three", "3");
    for number in 0..50 {
        await_replicated(&[&first, &second, &third], &format!("old-{number}"), &number.to_string());
    }
    await_replicated(&[&first, &second, &third], "alone", "1");

    let mut fourth = TestNode::new(&world);
    let mut fifth = TestNode::new(&world);
    fourth.join(&third);
    fifth.join(&first);
    let all = [&first, &second, &third, &fourth, &fifth];
    await_stable(&all, 3, 5);
    for (key, value) in [("old-7", "7"), ("alone", "1"), ("three", "3")] {
        await_replicated(&all, key, value);
    }
    world.eventually("all is well", || {
        let status =
            fourth.running_node().run(fourth.running_node().node.collect_status()).unwrap();
        ((status.nodes.len(), status.summary.state) == (5, ClusterCondition::Ok)).then_some(())
    });

    // A drained node stays in the cluster without replicas.
    let drained = second.id();
    fifth.running_node().request(AdminRequest::Drain(drained.0)).unwrap();
    world.eventually("a drained node is empty", || {
        let topology = first.running_node().topology();
        let empty = topology.groups_on_node(drained).next().is_none();
        (empty && second.running_node().shards.groups().next().is_none()).then_some(())
    });
    let keys = || second.running_node().store.len();
    world.eventually("it holds no keys", || (keys() == 0).then_some(()));
    assert_eq!(
        first.running_node().topology().node(drained).unwrap().state,
        NodeState::Draining,
        "no operator wanted it removed"
    );
    // Repeating the drain request has no effect.
    let epoch = first.running_node().topology().epoch();
    first.running_node().request(AdminRequest::Drain(drained.0)).unwrap();
    assert_eq!(first.running_node().topology().epoch(), epoch);
    // After a crash, the drained node restarts normally and is not mistaken for one that has lost
    // its log.
    second.kill();
    second.start(StartupMode::Resume).unwrap();
    // A removed node is notified and shuts down.
    third.running_node().request(AdminRequest::Remove(drained.0)).unwrap();
    world.eventually("it is removed", || {
        first.running_node().topology().node(drained).is_none().then_some(())
    });
    let why = world.eventually("it is notified", || second.running_node().shutdown_reason());
    assert!(why.contains("removed"), "{why}");
    let rest = [&first, &third, &fourth, &fifth];
    await_stable(&rest, 3, 3);
    await_replicated(&rest, "old-7", "7");
}

#[test]
fn a_lost_node_is_replaced() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places: Vec<TestNode> = (0..4).map(|_| TestNode::new(&world)).collect();
    places.iter_mut().for_each(|place| place.lost_after = Some(Duration::from_secs(4)));
    places[0].start(bootstrap_startup_mode()).unwrap();
    for joiner in 1..4 {
        let (members, joiners) = places.split_at_mut(joiner);
        joiners[0].join(&members[0]);
    }
    await_stable(&places.iter().collect::<Vec<_>>(), 3, 3);
    write(&places.iter().collect::<Vec<_>>(), "k", "v");
    let mut dead = places.remove(0);
    let id = dead.id();
    // The node shuts down gracefully but does not return before it is declared lost.
    dead.stop();
    let rest: Vec<&TestNode> = places.iter().collect();
    world.eventually("it is removed", || {
        rest[0].running_node().topology().node(id).is_none().then_some(())
    });
    await_stable(&rest, 3, 3);
    await_replicated(&rest, "k", "v");
    // The node returns after it has already been removed.
    dead.start(StartupMode::Resume).unwrap();
    let why = world.eventually("it is notified", || dead.running_node().shutdown_reason());
    assert!(why.contains("join again"), "{why}");
}

/// A three-node cluster has no spare node to replace a lost one, so the lost node is allowed to
/// return even hours later.
#[test]
fn a_removed_node_without_a_replacement_may_return() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places: Vec<TestNode> = (0..3).map(|_| TestNode::new(&world)).collect();
    places.iter_mut().for_each(|place| place.lost_after = Some(Duration::from_secs(3)));
    places[0].start(bootstrap_startup_mode()).unwrap();
    for joiner in 1..3 {
        let (members, joiners) = places.split_at_mut(joiner);
        joiners[0].join(&members[0]);
    }
    await_stable(&places.iter().collect::<Vec<_>>(), 3, 3);
    let mut away = places.remove(1);
    let id = away.id();
    away.kill();
    let rest: Vec<&TestNode> = places.iter().collect();
    let state = |place: &TestNode| place.running_node().topology().node(id).map(|node| node.state);
    world.eventually("it is marked as gone", || {
        (state(rest[0]) == Some(NodeState::Gone)).then_some(())
    });
    write(&rest, "k", "v");
    away.start(StartupMode::Resume).unwrap();
    world.eventually("it is back", || (state(rest[0]) == Some(NodeState::Active)).then_some(()));
    let all = [rest[0], rest[1], &away];
    await_stable(&all, 3, 3);
    await_replicated(&all, "k", "v");
    assert_eq!(away.running_node().shutdown_reason(), None);
}

#[test]
fn concurrent_admin_requests_are_applied_one_after_the_other() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places: Vec<TestNode> = (0..4).map(|_| TestNode::new(&world)).collect();
    places[0].start(bootstrap_startup_mode()).unwrap();
    for joiner in 1..4 {
        let (members, joiners) = places.split_at_mut(joiner);
        joiners[0].join(&members[0]);
    }
    let all: Vec<&TestNode> = places.iter().collect();
    await_stable(&all, 3, 3);
    // Either of these two nodes can be drained, but not both.
    let one = all[2].id().0;
    let other = all[3].id().0;
    let first = all[0].running_node().node.send_admin_request(AdminRequest::Drain(one));
    let second = all[1].running_node().node.send_admin_request(AdminRequest::Drain(other));
    let (first, second) = all[0].running_node().run(futures_util::future::join(first, second));
    let (refused, kept) = match (first, second) {
        (Ok(()), Err(error)) => (error.to_string(), other),
        (Err(error), Ok(())) => (error.to_string(), one),
        both => panic!("{both:?}"),
    };
    assert!(refused.contains("each shard would have 1 copy instead of 3"), "{refused}");
    let state = |node| all[0].running_node().topology().node(NodeId(node)).unwrap().state;
    assert_eq!(state(kept), NodeState::Active);
    // With FORCE, the second node is drained anyway.
    all[1].running_node().request(AdminRequest::DrainForced(kept)).unwrap();
    world.eventually("both are empty", || {
        let topology = all[0].running_node().topology();
        let empty = |node| topology.groups_on_node(NodeId(node)).next().is_none();
        (empty(one) && empty(other)).then_some(())
    });
}

#[test]
fn a_node_joins_by_cluster_meet_and_operators_move_leaders() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places: Vec<TestNode> = (0..3).map(|_| TestNode::new(&world)).collect();
    places[0].start(bootstrap_startup_mode()).unwrap();
    let member = places[0].peer.to_string();
    for place in &mut places[1..] {
        let waiting = place.start(StartupMode::Resume).unwrap();
        assert!(waiting.node.member().is_none());
        waiting.run(async { waiting.node.start_joining(member.clone()) }).unwrap();
        world.eventually("it is met", || waiting.node.member().map(|_| ()));
    }
    let all: Vec<&TestNode> = places.iter().collect();
    await_stable(&all, 3, 3);
    let to = all[2].id();
    all[1].running_node().request(AdminRequest::Transfer { shard: None, to: to.0 }).unwrap();
    let shards = all[0].running_node().topology().shards();
    world.eventually("it leads all", || {
        shards.shards().all(|shard| all[2].running_node().is_leader_of(shard)).then_some(())
    });
    all[0].running_node().request(AdminRequest::Rebalance).unwrap();
    await_stable(&all, 3, 3);
}

/// Returns all data shards, excluding the meta group.
fn shards(place: &TestNode) -> Vec<ShardId> {
    let topology = place.running_node().topology();
    topology.groups().map(|(shard, _)| shard).filter(|shard| *shard != META_GROUP).collect()
}

#[test]
fn nodes_on_one_host_share_two_shards_and_splits_are_permanent() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut first = TestNode::new(&world);
    let sharding = Sharding::Growing(ShardCount::new(8).unwrap());
    first.start(StartupMode::Found { shards: sharding, factor: ReplicationFactor::Three }).unwrap();
    await_stable(&[&first], 1, 1);
    let keys = || (0..60).map(|number| format!("key-{number}"));
    keys().for_each(|key| write(&[&first], &key, "old"));
    let mut second = TestNode::new(&world);
    let mut third = TestNode::new(&world);
    let mut fourth = TestNode::new(&world);
    second.join(&first);
    third.join(&first);
    let three = [&first, &second, &third];
    let are_two = |places: &[&TestNode]| {
        places.iter().all(|place| shards(place) == [1, 5].map(ShardId)).then_some(())
    };
    world.eventually("there are two shards", || are_two(&three));
    await_stable(&three, 3, 3);
    keys().for_each(|key| await_replicated(&three, &key, "old"));
    world.eventually(
        "each node says that it has the clients' keys, and not how many are its own",
        || {
            let status =
                first.running_node().run(first.running_node().node.collect_status()).ok()?;
            status.nodes.iter().all(|node| node.keys == Some(60)).then_some(())
        },
    );
    keys().step_by(2).for_each(|key| write(&three, &key, "new"));

    let mut three = [first, second, third];
    three.iter_mut().for_each(TestNode::kill);
    three.iter_mut().for_each(|place| _ = place.start(StartupMode::Resume).unwrap());
    fourth.join(&three[1]);
    let all: Vec<&TestNode> = three.iter().chain([&fourth]).collect();
    await_stable(&all, 3, 3);
    are_two(&all).expect("a fourth node has a replica without another shard");
    for (number, key) in keys().enumerate() {
        await_replicated(&all, &key, if number % 2 == 0 { "new" } else { "old" });
    }
}

#[test]
fn a_transfer_continues_at_the_next_leader_of_the_meta_group() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let [mut first, mut second, mut third] = [(); 3].map(|()| TestNode::new(&world));
    first.start(bootstrap_startup_mode()).unwrap();
    second.join(&first);
    third.join(&first);
    let all = [&first, &second, &third];
    await_stable(&all, 3, 3);
    let leader = world.eventually("the meta group has a leader", || {
        all.into_iter().find(|place| place.running_node().is_leader_of(META_GROUP))
    });
    let to = all.into_iter().map(TestNode::id).find(|id| *id != leader.id()).unwrap().0;
    let request = || AdminRequest::Transfer { shard: Some(META_GROUP.0), to };
    let transfer = || leader.running_node().node.send_admin_request(request());
    // The same node executes both requests, one after the other. By the time the second request
    // runs, the first has taken the leadership away from that node.
    let outcomes = leader.running_node().run(async { tokio::join!(transfer(), transfer()) });
    assert!(matches!(outcomes, (Ok(()), Ok(()))), "{outcomes:?}");
}
