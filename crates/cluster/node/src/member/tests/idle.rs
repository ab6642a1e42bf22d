//! Tests for a cluster with many shards and no clients.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::{UnixMillis, WriteBatch};
use aryavarth_replication::ProposalPrecondition;
use aryavarth_topology::{ReplicationFactor, ShardCount, ShardId, Sharding, Slot};

use super::harness::{RunningNode, TestNode, await_replicated, await_stable, write};
use super::lives::{node_refs, start_three_nodes};
use super::world::TestSimulation;
use crate::StartupMode;
use crate::reserved::group_for_key;
use crate::status::ClusterCondition;

/// Enough shards that the pause between scans of idle groups exceeds the heartbeat interval.
const SHARDS: u16 = 27;

#[test]
#[ignore = "long; copies many shards"]
fn idle_nodes_repeat_few_reports_and_still_notice_failures() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let [mut first, mut second, mut third] = [(); 3].map(|()| TestNode::new(&world));
    let shards = Sharding::Fixed(ShardCount::new(SHARDS).unwrap());
    first.start(StartupMode::Found { shards, factor: ReplicationFactor::Three }).unwrap();
    second.join(&first);
    third.join(&first);
    await_stable(&[&first, &second, &third], 3, 3);
    let wait = |seconds| first.running_node().run(tokio::time::sleep(Duration::from_secs(seconds)));
    let member = first.running_node().member();
    let reports = || member.known().last_seen.heartbeats().flat_map(|(_, it)| &it.led).count();
    let revision = || member.known().last_seen.revision();
    wait(6);

    let period = member.base.node.idle_period().unwrap();
    let before = revision();
    wait(6);
    assert_eq!(member.base.node.idle_period(), Some(period), "no group has woken");
    assert_eq!(revision(), before, "no report has changed");
    assert_eq!(reports(), usize::from(SHARDS) + 1);
    assert_eq!(member.known().summary.state, ClusterCondition::Ok);

    member.known().last_seen.forget_group(1);
    wait(1);
    assert_eq!(reports(), usize::from(SHARDS) + 1);

    third.kill();
    wait(1);
    let is_served = |shard| {
        first.running_node().is_leader_of(shard) || second.running_node().is_leader_of(shard)
    };
    assert!((0..=SHARDS).map(ShardId).all(is_served));
    wait(3);
    assert_eq!(member.known().summary.state, ClusterCondition::AtRisk);
}

/// One key for each of three shards.
const KEYS: [&str; 3] = ["b", "c", "a"];

fn shard_of(places: &[TestNode], key: &str) -> ShardId {
    group_for_key(places[0].running_node().shards.slots(), key.as_bytes())
}

fn leader_of<'p>(places: &'p [TestNode], key: &str) -> &'p RunningNode<'p> {
    let mut running = places.iter().map(TestNode::running_node);
    running.find(|it| it.is_leader_of(shard_of(places, key))).unwrap()
}

fn wait(places: &[TestNode], seconds: u64) {
    places[0].running_node().run(tokio::time::sleep(Duration::from_secs(seconds)));
}

/// Writes a key that expires after the given number of seconds, and returns its expiry time.
fn write_expiring(places: &[TestNode], key: &str, seconds: u64) -> UnixMillis {
    let leader = leader_of(places, key);
    let deadline = UnixMillis(leader.store.now().0 + seconds * 1000);
    let mut batch = WriteBatch::new();
    batch.set_expiring(key, "v", deadline);
    let group = leader.shards.get(shard_of(places, key)).group().unwrap();
    leader.run(group.propose(Arc::new(batch), ProposalPrecondition::Anything)).unwrap();
    await_replicated(&node_refs(places), key, "v");
    deadline
}

/// Starts three nodes and gives each shard a key that expires in an hour.
fn three_with_deadlines(world: &TestSimulation) -> Vec<TestNode<'_>> {
    let places = start_three_nodes(world);
    for key in KEYS {
        write_expiring(&places, key, 3600);
    }
    for place in &places {
        place.running_node().store.sweep_expired().unwrap();
    }
    wait(&places, 2);
    places
}

/// Returns how many log entries the shard of each test key gains while `work` runs.
fn entries_during(places: &[TestNode], work: impl FnOnce()) -> [u64; 3] {
    let last = |key| {
        let group = leader_of(places, key).shards.get(shard_of(places, key)).group().unwrap();
        group.status().last.unwrap().0
    };
    let before = KEYS.map(last);
    work();
    [0, 1, 2].map(|at| last(KEYS[at]) - before[at])
}

fn mark_of(places: &[TestNode], key: &str) -> UnixMillis {
    leader_of(places, key)
        .member()
        .clocks
        .read_time_mark(shard_of(places, key))
        .unwrap()
        .unwrap_or_default()
}

/// Counters for the periodic work whose cost is proportional to the number of shards. Each counter
/// is summed over all nodes.
#[derive(Debug, PartialEq, Eq)]
struct Work {
    /// Number of changes that caused the meta group's leader to reassess all shards and recompute
    /// their placement.
    revisions: u64,
    /// A value that grows whenever group reports are sent. It is the sum, over all nodes, of the
    /// sequence number of the node's last heartbeat that carried reports.
    last_reports: u64,
    mark_reads: u64,
}

impl Work {
    fn of(places: &[TestNode]) -> Work {
        let mut work = Work { revisions: 0, last_reports: 0, mark_reads: 0 };
        for member in places.iter().map(|place| place.running_node().member()) {
            let last_seen = &member.known().last_seen;
            work.revisions += last_seen.revision();
            for (node, heartbeat) in last_seen.heartbeats() {
                work.last_reports += last_seen.last_report_sequence(node, heartbeat.run).unwrap();
            }
            work.mark_reads += member.clocks.reads.load(Ordering::Relaxed);
        }
        work
    }
}

/// On a busy machine, late heartbeats wake idle groups although nothing has changed.
#[test]
fn groups_that_wake_without_a_change_cause_no_reports_assessments_or_reads_of_marks() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let places = three_with_deadlines(&world);
    wait(&places, 6);
    let before = Work::of(&places);
    for _ in 0..100 {
        for running in places.iter().map(TestNode::running_node) {
            // Wake every Raft group by asking it to campaign. The request has no other effect while
            // the group has a leader.
            running.shards.groups().for_each(|(_, group)| group.campaign().unwrap());
            assert_eq!(running.member().base.node.idle_period(), None);
        }
        places[0].running_node().run(tokio::time::sleep(Duration::from_millis(50)));
    }
    assert_eq!(Work::of(&places), before);
}

#[test]
fn writes_are_reported_but_do_not_make_the_meta_leader_examine_all_shards() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let places = start_three_nodes(&world);
    wait(&places, 6);
    let before = Work::of(&places);
    for round in 0..5 {
        write(&node_refs(&places), KEYS[0], &round.to_string());
        wait(&places, 1);
    }
    let after = Work::of(&places);
    assert_eq!(after.revisions, before.revisions);
    assert!(after.last_reports > before.last_reports);
}

#[test]
fn only_shards_with_a_near_deadline_or_with_commands_write_time_marks() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let places = three_with_deadlines(&world);
    let leader = leader_of(&places, KEYS[0]);
    let began = leader.store.now();
    assert_eq!(entries_during(&places, || wait(&places, 10)), [0; 3]);
    assert!(leader.store.now().0 >= began.0 + 9_900, "the clock runs on");

    let entries = entries_during(&places, || {
        let deadline = write_expiring(&places, KEYS[0], 5);
        world.eventually("the key expires", || leader.get_value(KEYS[0]).is_none().then_some(()));
        assert!(mark_of(&places, KEYS[0]) >= deadline);
        assert!(leader.store.now().0 <= deadline.0 + 20, "it expires in time");
        wait(&places, 10);
    });
    assert!(matches!(entries, [2..=5, 0, 0]), "{entries:?}");

    leader.shards.count_command(Slot::for_key(KEYS[0].as_bytes()));
    let entries = entries_during(&places, || wait(&places, 5));
    assert!(matches!(entries, [4..=8, 0, 0]), "{entries:?}");
    assert_eq!(entries_during(&places, || wait(&places, 5)), [0; 3]);
}

#[test]
fn an_idle_leader_without_a_majority_answers_nothing_beyond_its_mark() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = three_with_deadlines(&world);
    let shard = shard_of(&places, KEYS[0]);
    let deadline = write_expiring(&places, KEYS[0], 5);
    places.retain(|place| place.running_node().is_leader_of(shard));
    let leader = places[0].running_node();
    world.eventually("the key expires", || (leader.store.now() >= deadline).then_some(()));
    assert!(!leader.shards.get(shard).is_ready());
}

#[test]
fn the_next_leader_of_an_idle_shard_starts_after_what_the_last_one_showed() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let places = three_with_deadlines(&world);
    wait(&places, 3);
    let shard = shard_of(&places, KEYS[0]);
    let leader = leader_of(&places, KEYS[0]);
    let shown = leader.store.now();
    assert!(mark_of(&places, KEYS[0]) < shown);
    drop(leader.run(leader.member().clocks.wait_until_mark_reached(shard)));
    assert!(mark_of(&places, KEYS[0]) >= shown);
}
