//! Tests in which nodes stop, crash and restart.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use aryavarth::{EntryIndex, KvStore, SEGMENTS, UnixMillis, WriteBatch};
use aryavarth_replication::ProposalPrecondition;
use aryavarth_topology::{META_GROUP, NodeId, ShardId, TopologyChange};

use super::harness::{
    DIRECTORY, RunningNode, TestNode, await_replicated, await_stable, bootstrap_startup_mode, write,
};
use super::world::TestSimulation;
use crate::StartupMode;
use crate::heartbeat::receiver;
use crate::messages::{Heartbeat, PlacementAction, PlacementCommand};
use crate::meta_group::stored_topology;
use crate::placement::orders;
use crate::reserved::{TOPOLOGY, clock_key, group_for_key};
use crate::shards::log_purge::LogPurger;

pub fn start_three_nodes(world: &TestSimulation) -> Vec<TestNode<'_>> {
    let mut places: Vec<TestNode> = (0..3).map(|_| TestNode::new(world)).collect();
    places[0].start(bootstrap_startup_mode()).unwrap();
    for joiner in 1..3 {
        let (members, joiners) = places.split_at_mut(joiner);
        joiners[0].join(&members[0]);
    }
    await_stable(&places.iter().collect::<Vec<_>>(), 3, 3);
    places
}

pub fn node_refs<'a>(nodes: &'a [TestNode]) -> Vec<&'a TestNode<'a>> {
    nodes.iter().collect()
}

#[test]
fn all_nodes_crash_and_restart() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = start_three_nodes(&world);
    write(&node_refs(&places), "k", "1");
    places.iter_mut().for_each(TestNode::kill);
    for place in &mut places {
        place.start(StartupMode::Resume).unwrap();
    }
    await_stable(&node_refs(&places), 3, 3);
    write(&node_refs(&places), "again", "2");
    await_replicated(&node_refs(&places), "k", "1");
    await_replicated(&node_refs(&places), "again", "2");
}

/// Corrupts the value of a reserved key on a stopped node, and opens its store.
fn corrupt_reserved_key(place: &TestNode, key: &[u8]) -> KvStore {
    let store = place.open_store();
    let segments = Path::new(DIRECTORY).join(SEGMENTS);
    for (path, _) in place.disk.files().iter().filter(|(path, _)| path.starts_with(&segments)) {
        let bytes = place.disk.contents(path);
        let found = bytes.windows(key.len()).enumerate();
        for (offset, _) in found.filter(|(_, window)| *window == key) {
            place.disk.flip_bit(path, (offset + key.len()) as u64, 0);
        }
    }
    assert!(store.get(key).unwrap_err().is_corruption());
    store
}

/// Purges the applied entries of a group on a node.
fn purge(running: &RunningNode, shard: ShardId) {
    let group = running.shards.get(shard).group().unwrap();
    let applied = group.last_applied().unwrap().index;
    running.run(group.purge(applied)).unwrap();
}

#[test]
fn a_node_with_a_corrupt_topology_record_restarts_and_repairs_it() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = start_three_nodes(&world);
    let topology = places[2].running_node().topology();
    // Purge the log first, so that the entry containing the record is no longer needed.
    purge(places[2].running_node(), META_GROUP);
    places[2].stop();
    let store = corrupt_reserved_key(&places[2], TOPOLOGY);
    let running = places[2].start_with_store(store, StartupMode::Resume).unwrap();
    assert_eq!(running.topology().nodes().len(), topology.nodes().len());
    world.eventually("it is repaired", || places[2].running_node().store.get(TOPOLOGY).ok()?);
    assert!(!places[2].running_node().member().base.corruption.is_awaiting_replacement());
}

#[test]
fn a_cluster_whose_topology_was_overwritten_restarts_and_repairs_it() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = start_three_nodes(&world);
    let leader = |places: &[TestNode]| {
        places.iter().position(|it| it.running_node().is_leader_of(META_GROUP))
    };
    let first = world.eventually("the meta group is led", || leader(&places));
    let running = places[first].running_node();
    let group = running.shards.get(META_GROUP).group().unwrap();
    let mut batch = WriteBatch::new();
    batch.set(TOPOLOGY, "a value of a client");
    running.run(group.propose(Arc::new(batch), ProposalPrecondition::Anything)).unwrap();
    world.eventually("all nodes have the value", || {
        let read = |place: &TestNode| place.running_node().store.get(TOPOLOGY).unwrap();
        let is_there = |place| read(place).as_deref() == Some(&b"a value of a client"[..]);
        node_refs(&places).into_iter().all(is_there).then_some(())
    });
    places.iter_mut().for_each(TestNode::stop);
    let error = stored_topology(&places[0].open_store()).unwrap_err();
    assert!(error.to_string().contains("reserved key"), "{error}");
    for place in &mut places {
        place.start(StartupMode::Resume).unwrap();
    }
    await_stable(&node_refs(&places), 3, 3);
    write(&node_refs(&places), "k", "1");
    let change = TopologyChange::SetSetting { name: "maxmemory".into(), value: Some("1gb".into()) };
    world.eventually("the topology is changed", || {
        let leads = places[leader(&places)?].running_node();
        leads.run(leads.member().base.meta.commit_change(&change)).ok()
    });
    world.eventually("all nodes have a valid topology", || {
        let read = |place: &TestNode| stored_topology(&place.running_node().store).ok().flatten();
        node_refs(&places).into_iter().all(|place| read(place).is_some()).then_some(())
    });
}

#[test]
fn a_node_with_corrupt_records_does_not_take_over_a_shard() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = start_three_nodes(&world);
    let shard = group_for_key(places[0].running_node().shards.slots(), b"k");
    let leader = |places: &[TestNode]| {
        places.iter().position(|place| place.running_node().is_leader_of(shard))
    };
    let first = world.eventually("the shard is led", || leader(&places));
    let running = places[first].running_node();
    let mut batch = WriteBatch::new();
    batch.set(clock_key(shard), running.store.now().0.to_le_bytes()).set("k", "v");
    let group = running.shards.get(shard).group().unwrap();
    running.run(group.propose(Arc::new(batch), ProposalPrecondition::Anything)).unwrap();
    await_replicated(&node_refs(&places), "k", "v");
    let corrupt = (first + 1) % 3;
    purge(places[corrupt].running_node(), shard);
    places[corrupt].stop();
    let store = corrupt_reserved_key(&places[corrupt], &clock_key(shard));
    places[corrupt].start_with_store(store, StartupMode::Resume).unwrap();
    world.eventually("leadership is transferred to the corrupt node", || {
        let leads = places[leader(&places)?].running_node();
        let to = places[corrupt].id();
        let handed = leads.run(leads.member().transfers.transfer(shard, to));
        handed.ok()
    });
    let serves = world.eventually("another node leads", || leader(&places));
    assert_ne!(serves, corrupt);
    world.eventually("it is repaired", || {
        places[corrupt].running_node().store.get(clock_key(shard)).ok()?
    });
    assert!(!places[corrupt].running_node().member().base.corruption.is_awaiting_replacement());
}

#[test]
fn a_leader_repeats_its_takeover_after_a_long_loss_of_its_majority() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = start_three_nodes(&world);
    let shard = group_for_key(places[0].running_node().shards.slots(), b"k");
    let leader = world.eventually("the shard is led", || {
        (0..3).find(|place| places[*place].running_node().is_leader_of(shard))
    });
    let running = places[leader].running_node();
    let group = running.shards.get(shard).group().unwrap();
    let mut batch = WriteBatch::new();
    let deadline = UnixMillis(running.store.now().0 + 3_600_000);
    batch.set_expiring("k", "v", deadline);
    running.run(group.propose(Arc::new(batch), ProposalPrecondition::Anything)).unwrap();
    assert!(running.shards.get(shard).is_ready());
    let others: Vec<usize> = (0..3).filter(|place| *place != leader).collect();
    others.iter().for_each(|place| places[*place].kill());
    let local = places[leader].running_node().shards.get(shard);
    let term = group.watch_leadership().borrow().term;
    world.eventually("it would have to take over", || (!local.is_ready()).then_some(()));
    assert_eq!(group.watch_leadership().borrow().term, term, "it is another term");
    for place in others {
        places[place].start(StartupMode::Resume).unwrap();
    }
    await_stable(&node_refs(&places), 3, 3);
    await_replicated(&node_refs(&places), "k", "v");
}

#[test]
fn a_rollback_is_detected_though_the_process_before_it_ended_soon_after_its_start() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut place = TestNode::new(&world);
    let member = Arc::clone(place.start(bootstrap_startup_mode()).unwrap().member());
    let node = NodeId(2);
    let receive = |run, number, synced| {
        let heartbeat = Heartbeat { run, number, synced, ..Heartbeat::default() };
        receiver::receive_heartbeat(&member.heartbeat, node, heartbeat)
    };
    receive(7, 1, 100);
    // Process 8 is not accepted yet, because process 7 may still be running.
    receive(8, 1, 200);
    assert_eq!(member.rollback.node_log_progress(node).synced, 200);
    let mut number = 0;
    let synced_before = world.eventually("the third process is accepted", || {
        number += 1;
        Some(receive(9, number, 150).synced_before).filter(|synced| *synced > 0)
    });
    assert_eq!(synced_before, 200);
}

#[test]
fn a_stopping_node_transfers_its_leaderships_for_good() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = start_three_nodes(&world);
    let groups: Vec<ShardId> =
        places[0].running_node().topology().groups().map(|(shard, _)| shard).collect();
    let place = &places[1];
    place.running_node().run(place.running_node().member().transfer_all_leaderships());
    let led = groups.iter().filter(|shard| {
        let group = place.running_node().shards.get(**shard).group().unwrap();
        group.is_leader()
    });
    assert_eq!(led.count(), 0, "it leads nothing when that returns");
    for other in [&places[0], &places[2]] {
        let member = other.running_node().member();
        let leaves = member
            .known()
            .last_seen
            .heartbeats()
            .any(|(node, heartbeat)| node == place.id() && heartbeat.leaving);
        assert!(leaves, "who has others lead knows it by then");
        for shard in &groups {
            let asked = other.running_node().run(member.transfers.transfer(*shard, place.id()));
            assert!(asked.is_err(), "it is not asked to lead");
        }
    }
    let led = |shard: &ShardId| {
        places[0].running_node().is_leader_of(*shard)
            || places[2].running_node().is_leader_of(*shard)
    };
    world.eventually("others lead", || groups.iter().all(led).then_some(()));
    assert!(
        groups.iter().all(|shard| !place.running_node().is_leader_of(*shard)),
        "nothing was given back"
    );
    assert!(
        groups.iter().all(|shard| !place.running_node().shards.get(*shard).are_writes_paused())
    );
    places[1].stop();
    write(&[&places[0], &places[2]], "without", "1");
    places[1].start(StartupMode::Resume).unwrap();
    await_stable(&node_refs(&places), 3, 3);
    await_replicated(&node_refs(&places), "without", "1");
}

#[test]
fn an_outdated_order_is_refused() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let places = start_three_nodes(&world);
    let shard = ShardId(1);
    let leader = world.eventually("it is led", || {
        places.iter().find(|place| place.running_node().is_leader_of(shard))
    });
    let member = Arc::clone(leader.running_node().member());
    let led = member.reports.for_shard(shard).unwrap();
    let (meta_term, _) = *member.known().leaders.get(&META_GROUP).unwrap();
    let other = *led.voters.iter().find(|node| **node != leader.id().0).unwrap();
    let fewer: BTreeSet<u64> = [leader.id().0].into();
    let action = PlacementAction::ChangeVoters { shard: shard.0, voters: fewer };
    let good = PlacementCommand { meta_term, epoch: 1, term: led.term, config: led.config, action };
    let deposed = PlacementCommand { meta_term: meta_term - 1, ..good.clone() };
    let earlier = PlacementCommand { term: led.term - 1, ..good.clone() };
    let before = PlacementCommand { config: led.config.map(|config| config - 1), ..good.clone() };
    let execute_order = |order: PlacementCommand| {
        let member = Arc::clone(&member);
        leader
            .running_node()
            .run(async move { orders::execute_order(&member.placement, order).await })
    };
    for order in [deposed, earlier, before] {
        assert!(execute_order(order.clone()).is_err(), "{order:?}");
        assert_eq!(member.reports.for_shard(shard).unwrap().voters, led.voters);
    }
    let late = PlacementAction::Transfer { shard: shard.0, to: other };
    execute_order(PlacementCommand { action: late.clone(), ..good.clone() }).unwrap();
    let again = execute_order(PlacementCommand { action: late, ..good });
    assert!(again.is_err(), "it leads no longer");
}

#[test]
fn a_follower_that_was_offline_for_long_is_sent_a_snapshot() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = start_three_nodes(&world);
    places[2].kill();
    let two = [&places[0], &places[1]];
    // Write more entries than the log retains for slow followers.
    for number in 0..400 {
        write(&two, "{same}", &number.to_string());
    }
    let shard = group_for_key(places[0].running_node().shards.slots(), b"{same}");
    for place in two {
        let member = Arc::clone(place.running_node().member());
        world.eventually("the log is purged", || {
            let mut purger = LogPurger::new(
                &member.base.lifetime,
                &member.base.context,
                &member.base.node,
                &member.base.usages,
            );
            place.running_node().run(purger.purge_once());
            let purged = member.base.node.group(shard).ok()?.status().purged?;
            (purged.index >= EntryIndex(200)).then_some(())
        });
    }
    places[2].start(StartupMode::Resume).unwrap();
    await_stable(&node_refs(&places), 3, 3);
    await_replicated(&node_refs(&places), "{same}", "399");
}
