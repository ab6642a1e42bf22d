//! A cluster with many shards and no clients.

use std::time::Duration;

use aryavarth_topology::{ReplicationFactor, ShardCount, ShardId, Sharding};

use super::harness::{Place, await_stable};
use super::world::World;
use crate::Start;
use crate::status::Condition;

/// Enough for a pause that is longer than the heartbeat interval.
const SHARDS: u16 = 27;

#[test]
#[ignore = "long; copies many shards"]
fn idle_nodes_repeat_few_reports_and_still_notice_failures() {
    let world = World::new();
    let _entered = world.enter();
    let [mut first, mut second, mut third] = [(); 3].map(|()| Place::new(&world));
    let shards = Sharding::Fixed(ShardCount::new(SHARDS).unwrap());
    first.start(Start::Found { shards, factor: ReplicationFactor::Three }).unwrap();
    second.join(&first);
    third.join(&first);
    await_stable(&[&first, &second, &third], 3, 3);
    let wait = |seconds| first.running().run(tokio::time::sleep(Duration::from_secs(seconds)));
    let member = first.running().member();
    let reports = || member.known().last_seen.heartbeats().flat_map(|(_, it)| &it.led).count();
    let revision = || member.known().last_seen.revision();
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
