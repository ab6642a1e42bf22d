//! Tests that snapshots of data directories can be forked into a new cluster that is independent of
//! the original.

use aryavarth::disk::sim::CrashPlan;
use aryavarth_topology::{ReplicationFactor, ShardId, Sharding};

use super::harness::{
    BootOutcome, TestNode, await_replicated, await_stable, bootstrap_startup_mode,
    join_startup_mode, write,
};
use super::lives::{node_refs, start_three_nodes};
use super::world::TestSimulation;
use crate::repair::differences;
use crate::{DataDir, ForkedCluster, NodeError, StartupMode, fork};

fn fork_all(places: &[TestNode]) -> Result<ForkedCluster, NodeError> {
    let data_dirs: Vec<DataDir> = places.iter().map(TestNode::data_dir).collect();
    fork(&data_dirs, &places[0].store_options())
}

fn boot_all(places: &mut [TestNode]) {
    let start = join_startup_mode(places);
    for place in places {
        assert_eq!(place.boot(start.clone()).unwrap(), BootOutcome::Runs);
    }
}

/// Returns the test keys, which are spread over all shards.
fn keys() -> impl Iterator<Item = String> {
    (0..12).map(|number| format!("key-{number}"))
}

fn write_keys(places: &[TestNode], value: &str) {
    keys().for_each(|key| write(&node_refs(places), &key, value));
}

fn await_keys(places: &[TestNode], value: &str) {
    keys().for_each(|key| await_replicated(&node_refs(places), &key, value));
}

/// Takes a disk snapshot of each running node in turn, with writes and an election in between. Only
/// the last snapshot contains the final value of the keys, `newest`.
fn staggered_snapshots<'w>(places: &mut [TestNode<'w>]) -> Vec<TestNode<'w>> {
    let mut snapshots = Vec::new();
    for index in 0..places.len() {
        let value = if index + 1 == places.len() { "newest" } else { "outdated" };
        write_keys(places, value);
        await_keys(places, value);
        places[0].world.sleep(2);
        snapshots.push(places[index].clone_with_new_addresses());
        places[index].stop();
        places[index].start(StartupMode::Resume).unwrap();
    }
    snapshots
}

#[test]
fn snapshots_of_different_times_become_an_independent_cluster_with_the_newest_data() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = start_three_nodes(&world);
    let mut snapshots = staggered_snapshots(&mut places);
    // Before the fork, a node is started from one of the volume snapshots by mistake.
    snapshots[0].boot(StartupMode::Resume).unwrap_err();
    let forked = fork_all(&snapshots).unwrap();
    assert_eq!(forked.origin, places[0].running_node().topology().cluster_id());
    assert_ne!(forked.topology.cluster_id(), forked.origin);
    // The two nodes started from outdated snapshots form a majority, but they must not serve any
    // data until the third node has started.
    let start = join_startup_mode(&snapshots);
    for outdated in &mut snapshots[..2] {
        assert_eq!(outdated.boot(start.clone()).unwrap(), BootOutcome::Runs);
    }
    world.sleep(10);
    let leads_data =
        |place: &TestNode| (1..=3).any(|it| place.running_node().is_leader_of(ShardId(it)));
    assert!(!snapshots[..2].iter().any(leads_data));
    assert_eq!(snapshots[2].boot(start).unwrap(), BootOutcome::Runs);
    await_stable(&node_refs(&snapshots), 3, 3);
    await_keys(&snapshots, "newest");
    write_keys(&snapshots, "staging");
    await_keys(&snapshots, "staging");
    await_stable(&node_refs(&places), 3, 3);
    await_keys(&places, "newest");
}

#[test]
fn one_snapshot_is_enough_if_it_has_all_shards() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let places = start_three_nodes(&world);
    write_keys(&places, "1");
    await_keys(&places, "1");
    let mut forked = vec![places[1].clone_with_new_addresses()];
    fork_all(&forked).unwrap();
    boot_all(&mut forked);
    for _ in 0..2 {
        let mut added = TestNode::new(&world);
        added.join(&forked[0]);
        forked.push(added);
    }
    await_stable(&node_refs(&forked), 3, 3);
    await_keys(&forked, "1");
}

#[test]
fn snapshots_that_were_forked_one_by_one_report_that_they_are_separate_clusters() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let places = start_three_nodes(&world);
    write_keys(&places, "1");
    await_keys(&places, "1");
    let mut snapshots: Vec<TestNode> =
        places[..2].iter().map(TestNode::clone_with_new_addresses).collect();
    for snapshot in snapshots.chunks(1) {
        fork_all(snapshot).unwrap();
    }
    boot_all(&mut snapshots);
    world.eventually("the status has the cause", || {
        let problems = snapshots[0].running_node().member().known().summary.problems.clone();
        problems.iter().any(|it| it.what.contains("two clusters")).then_some(())
    });
}

#[test]
fn a_fork_keeps_neither_an_odd_replica_nor_the_addresses_of_the_original() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let places = start_three_nodes(&world);
    world.sleep(2);
    let snapshots: Vec<TestNode> = places.iter().map(TestNode::clone_with_new_addresses).collect();
    differences::persist_divergence(&snapshots[0].data_dir(), places[0].id(), ShardId(2)).unwrap();
    let forked = fork_all(&snapshots).unwrap();
    assert!(!forked.nodes[0].shards.contains(&ShardId(2)), "{:?}", forked.nodes);
    let mut addresses = forked.topology.nodes().flat_map(|node| [&node.client, &node.peer]);
    assert!(addresses.all(|address| address.host().ends_with(".invalid")));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn snapshots_from_before_and_after_splits_keep_all_keys() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = vec![TestNode::new(&world)];
    let growing =
        StartupMode::Found { shards: Sharding::DEFAULT, factor: ReplicationFactor::Three };
    places[0].start(growing).unwrap();
    write_keys(&places, "before");
    let mut snapshots = vec![places[0].clone_with_new_addresses()];
    for host in 2..=5 {
        // Use a separate IP address for each node, because the shard count grows with the number of
        // hosts.
        let mut added = TestNode::new(&world);
        added.peer.set_ip([127, 0, 0, host].into());
        added.join(&places[0]);
        places.push(added);
    }
    world.eventually("a shard is split off", || {
        (places[0].running_node().topology().groups().len() > 2).then_some(())
    });
    world.sleep(30);
    write_keys(&places, "after");
    await_keys(&places, "after");
    snapshots.extend(places[1..].iter().map(TestNode::clone_with_new_addresses));
    fork_all(&snapshots).unwrap();
    boot_all(&mut snapshots);
    world.sleep(30);
    await_keys(&snapshots, "after");
    write_keys(&snapshots, "staging");
    await_keys(&snapshots, "staging");
}

#[test]
fn a_fork_is_refused_and_changes_nothing_unless_the_snapshots_are_complete_and_belong_together() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = vec![TestNode::new(&world), TestNode::new(&world)];
    places[0].start(bootstrap_startup_mode()).unwrap();
    let (first, second) = places.split_at_mut(1);
    second[0].join(&first[0]);
    // In a cluster of two nodes, each shard has only one replica.
    await_stable(&node_refs(&places), 1, 1);
    let mut other = TestNode::new(&world);
    other.start(bootstrap_startup_mode()).unwrap();
    for (mut snapshots, why) in [
        (vec![places[1].clone_with_new_addresses()], "has a complete copy of shard"),
        (
            vec![places[0].clone_with_new_addresses(), places[0].clone_with_new_addresses()],
            "both belong to node 1",
        ),
        (
            vec![places[1].clone_with_new_addresses(), other.clone_with_new_addresses()],
            "belong to different clusters",
        ),
        (vec![places[0].clone_with_new_addresses(), TestNode::new(&world)], "no cluster.toml"),
    ] {
        let refused = fork_all(&snapshots).unwrap_err().to_string();
        assert!(refused.contains(why), "{refused}");
        // The refused fork has changed nothing, so the directory is still rejected as a copy of a
        // running node's directory.
        assert!(matches!(snapshots[0].boot(StartupMode::Resume), Err(NodeError::Copied { .. })));
    }
    let running = fork_all(&places);
    assert!(
        matches!(running, Err(NodeError::Store(aryavarth::Error::Locked { .. }))),
        "{running:?}"
    );
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn an_interrupted_fork_is_completed_by_repeating_it() {
    let world = TestSimulation::new();
    let _entered = world.enter();
    let mut places = start_three_nodes(&world);
    let snapshots = staggered_snapshots(&mut places);
    drop(places);
    let copies = || snapshots.iter().map(TestNode::clone_with_new_addresses).collect::<Vec<_>>();
    let complete = copies();
    fork_all(&complete).unwrap();
    for (victim, calls) in complete.iter().map(|place| place.disk.device_call_count()).enumerate() {
        // Crash only during the final disk calls, which rewrite the directory. The earlier calls
        // just open its store.
        for call in (calls.saturating_sub(60)..calls).step_by(7) {
            let mut interrupted = copies();
            interrupted[victim].disk.crash_at(call);
            let _ = fork_all(&interrupted);
            for place in &mut interrupted {
                place.disk = world.register_disk(place.disk.crashed_image(CrashPlan::LoseUnsynced));
            }
            fork_all(&interrupted).unwrap_or_else(|error| panic!("{victim}, call {call}: {error}"));
            boot_all(&mut interrupted);
            await_stable(&node_refs(&interrupted), 3, 3);
            await_keys(&interrupted, "newest");
        }
    }
}
