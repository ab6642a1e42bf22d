//! A cluster with many shards and no clients.

use std::time::Duration;

use aryavarth::{Options, UnixMillis, WriteBatch};
use aryavarth_topology::{ReplicationFactor, ShardCount, ShardId, Sharding};

use super::harness::{Place, await_stable};
use super::world::World;
use crate::Start;
use crate::status::Condition;

/// So many that nodes trust their clocks.
const SHARDS: u16 = 66;

/// The states of all shards would not fit a tiny segment.
fn place_for_many_shards(world: &World) -> Place<'_> {
    let mut place = Place::new(world);
    place.store_options = Options::tiny().segment_size(256 << 10);
    place
}

/// Gives a node a key that expires in a day.
fn add_deadline(place: &Place) {
    let store = &place.running().store;
    let mut batch = WriteBatch::new();
    batch.set_expiring("key", "", UnixMillis(store.now().0 + 86_400_000));
    store.write(&batch).unwrap();
}

#[test]
fn a_trusted_clock_needs_a_mark_only_for_a_transfer() {
    let world = World::new();
    let _entered = world.enter();
    let mut place = place_for_many_shards(&world);
    let shards = Sharding::Fixed(ShardCount::new(SHARDS).unwrap());
    place.start(Start::Found { shards, factor: ReplicationFactor::Three }).unwrap();
    let node = place.running();
    let marks = &node.member().clocks;
    let wait = || node.run(tokio::time::sleep(Duration::from_secs(1)));
    let [transferred, gained] = [1, 2].map(ShardId);
    world.eventually("leaders", || (node.leads(transferred) && node.leads(gained)).then_some(()));
    wait();
    add_deadline(&place);
    wait();
    assert_eq!(marks.mark(transferred).unwrap(), None);

    let leaving = node.run(marks.run_out(transferred));
    wait();
    let mark = marks.mark(transferred).unwrap().unwrap();
    assert_eq!(node.store.now(), mark, "the clock stops at the mark");

    let local = node.shards.of(gained);
    local.retire();
    let group = local.group().unwrap();
    let take_over = marks.take_over(&group, local.unready_term().unwrap());
    let taken = node.run(tokio::time::timeout(Duration::from_secs(1), take_over));
    assert!(taken.is_err(), "a stopped clock may be behind that of the last leader");

    drop(leaving);
    wait();
    assert!(node.leads(gained) && node.store.now() > mark);
}

#[test]
#[ignore = "long; copies many shards"]
fn idle_nodes_repeat_few_reports_and_still_notice_failures() {
    let world = World::new();
    let _entered = world.enter();
    let [mut first, mut second, mut third] = [(); 3].map(|()| place_for_many_shards(&world));
    let shards = Sharding::Fixed(ShardCount::new(SHARDS).unwrap());
    first.start(Start::Found { shards, factor: ReplicationFactor::Three }).unwrap();
    second.join(&first);
    third.join(&first);
    await_stable(&[&first, &second, &third], 3, 3);
    let wait = |seconds| first.running().run(tokio::time::sleep(Duration::from_secs(seconds)));
    let member = first.running().member();
    let reports = || member.known().last_seen.heartbeats().flat_map(|(_, it)| &it.led).count();
    let revision = || member.known().last_seen.revision();
    [&first, &second, &third].into_iter().for_each(add_deadline);
    wait(6);

    let (period, before) = (member.base.node.idle_period().unwrap(), revision());
    wait(6);
    assert_eq!(member.base.node.idle_period(), Some(period), "no group has woken");
    assert!(revision() - before <= 21, "of 36 heartbeats, {} had reports", revision() - before);
    assert_eq!(reports(), usize::from(SHARDS) + 1);
    assert_eq!(member.known().summary.state, Condition::Ok);

    member.known().last_seen.forget_group(1);
    wait(1);
    assert_eq!(reports(), usize::from(SHARDS) + 1);

    third.kill();
    wait(1);
    let is_served = |shard| first.running().leads(shard) || second.running().leads(shard);
    assert!((0..=SHARDS).map(ShardId).all(is_served));
    wait(3);
    assert_eq!(member.known().summary.state, Condition::AtRisk);
}
