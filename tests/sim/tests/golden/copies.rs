//! Tests that no replica is dropped while its shard is under-replicated, and that no message
//! advises the operator to drop one. The simulation checks this at every step, and these tests add
//! faults that its random seeds do not produce.

use aryavarth::disk::sim::Random;
use aryavarth::planted::{PlantedBug, inject_bug};
use aryavarth_sim::simulation::{LinkFault, MachineId};
use aryavarth_testkit::sample;

use super::recovery::{
    assert_reply, check_keys, recover, run_script_lines, start_with_keys, wait_for_topology,
};
use super::script::Session;

/// Starts a cluster in which shard 1 is replicated on nodes 1 to 3.
fn three_nodes() -> Session {
    let mut session = start_with_keys("!shards 1");
    run_script_lines(&mut session, "!start 2 3");
    await_voters(&mut session, "1 2 3");
    session
}

#[track_caller]
fn await_voters(session: &mut Session, voters: &str) {
    let line = format!("shard 1 on {voters},");
    wait_for_topology(session, |table| table.contains(&line) && !table.contains("moves"));
}

/// Starts a cluster in which node 3 has crashed, been removed, and been replaced by node 4.
fn with_a_removed_node() -> Session {
    let mut session = three_nodes();
    run_script_lines(&mut session, "!crash 3");
    assert_reply(&mut session, "~!admin remove 3 lost", "OK");
    run_script_lines(&mut session, "!start 4");
    wait_for_topology(&mut session, |table| !table.contains("node 3"));
    session
}

/// Checks that draining node 2 waits while `fault` disables the replica on node 3, and completes
/// after `remedy`.
fn drain_waits_for(fault: &str, remedy: &str) {
    let mut session = three_nodes();
    run_script_lines(&mut session, &format!("!start 4; {fault}"));
    let write = format!("~> SET large {}", "x".repeat(2000));
    (0..60).for_each(|_| assert_reply(&mut session, &write, "OK"));
    run_script_lines(&mut session, "!sleep 9000ms");
    assert_reply(&mut session, "~!admin drain 2", "OK");
    run_script_lines(&mut session, "!sleep 5000ms");
    wait_for_topology(&mut session, |table| table.contains("shard 1 on 1 2 3,"));
    run_script_lines(&mut session, remedy);
    await_voters(&mut session, "1 3 4");
}

#[test]
fn a_drain_waits_for_a_dead_node() {
    drain_waits_for("!crash 3", "!start 3");
}

#[test]
fn a_drain_waits_for_a_stopped_copy_on_a_reachable_node() {
    drain_waits_for("!fill 3", "!free 3");
}

#[test]
#[should_panic(expected = "drops the sound copy on node 2")]
fn a_drain_that_does_not_wait_is_found() {
    inject_bug(Some(PlantedBug::CopiesNotCounted));
    a_drain_waits_for_a_dead_node();
}

#[test]
fn a_rebuild_does_not_wait_for_a_dead_spare_node() {
    let mut session = three_nodes();
    run_script_lines(&mut session, "!start 4 5; !sleep 4000ms; !crash 3; !crash 4; !sleep 3000ms");
    assert_reply(&mut session, "~!admin remove 3 lost", "OK");
    await_voters(&mut session, "1 2 5");
}

/// Sends the admin request `order` and waits until shard 1 is being copied to node 4 over a
/// throttled link.
fn begin_slow_copy(session: &mut Session, order: &str) {
    let write = format!("~> SET large {}", "x".repeat(20_000));
    assert_reply(session, &write, "OK");
    let links = (1..=3).map(|from| ((MachineId(from), MachineId(4)), LinkFault::Narrow(8_000)));
    session.cluster().set_faults(links.collect());
    assert_reply(session, &format!("~!admin {order}"), "OK");
    wait_for_topology(session, |table| {
        table.lines().any(|line| line.starts_with("shard 1") && line.contains("moves"))
    });
}

#[test]
fn a_rebuild_continues_elsewhere_if_its_spare_node_dies() {
    let mut session = three_nodes();
    run_script_lines(&mut session, "!start 4 5; !sleep 4000ms; !crash 3; !sleep 3000ms");
    begin_slow_copy(&mut session, "remove 3 lost");
    run_script_lines(&mut session, "!crash 4");
    await_voters(&mut session, "1 2 5");
}

#[test]
fn a_node_that_dies_during_a_drain_can_be_drained_too() {
    let mut session = three_nodes();
    run_script_lines(&mut session, "!start 4 5; !sleep 4000ms");
    begin_slow_copy(&mut session, "drain 2");
    run_script_lines(&mut session, "!crash 3; !sleep 3000ms; !repair; !sleep 3000ms");
    assert!(session.perform("!table").contains("shard 1 on 1 2 3,"));
    assert_reply(&mut session, "~!admin drain 3", "OK");
    await_voters(&mut session, "1 4 5");
}

#[test]
fn a_node_that_was_removed_as_lost_returns_until_another_has_its_copies() {
    let mut session = three_nodes();
    run_script_lines(&mut session, "!crash 3");
    assert_reply(&mut session, "~!admin remove 3 lost", "OK");
    run_script_lines(&mut session, "!start 3");
    wait_for_topology(&mut session, |table| table.contains("node 3 draining"));
    assert_reply(&mut session, "!ended 3", "no");
    run_script_lines(&mut session, "!start 4");
    assert_reply(&mut session, "~!ended 3", "node 3 was removed from the cluster: empty <any>");
}

#[test]
fn a_removed_directory_is_kept_while_a_shard_lacks_a_copy() {
    let mut session = with_a_removed_node();
    run_script_lines(&mut session, "!crash 4; !sleep 4000ms; !launch 3; !sleep 4000ms");
    let ending = |session: &mut Session| session.perform("!start 3");
    assert!(ending(&mut session).contains("keep its directory"));
    run_script_lines(&mut session, "!start 4; !sleep 4000ms; !launch 3; !sleep 4000ms");
    assert!(ending(&mut session).contains("empty the directory"));
}

#[test]
fn a_recovery_uses_the_directory_of_a_removed_node() {
    for through in sample([5, 3], 2) {
        let mut session = three_nodes();
        run_script_lines(&mut session, "!start 4 5; !sleep 4000ms; !crash 3");
        assert_reply(&mut session, "~!admin remove 3 lost", "OK");
        wait_for_topology(&mut session, |table| !table.contains("node 3"));
        await_voters(&mut session, "1 2 4");
        run_script_lines(
            &mut session,
            "!sleep 1000ms; !crash 1; !crash 2; !crash 4; !sleep 3000ms",
        );
        // Start node 3 twice, so that on the second startup it already knows that it was removed.
        run_script_lines(
            &mut session,
            &format!("!start 3; !sleep 3000ms; !crash 3; !start 3; @{through}"),
        );
        let plan = recover(&mut session);
        assert!(plan.contains("continues on node 3; its copy IS OUTDATED"), "{plan}");
        check_keys(&mut session, "");
        run_script_lines(&mut session, "!start 6");
        await_voters(&mut session, "3 5 106");
    }
}

#[test]
fn a_meta_group_with_a_majority_readmits_a_removed_node() {
    let mut session = three_nodes();
    run_script_lines(&mut session, "!start 4 5 6; !sleep 4000ms; !crash 3");
    assert_reply(&mut session, "~!admin remove 3 lost", "OK");
    wait_for_topology(&mut session, |table| !table.contains("node 3"));
    run_script_lines(&mut session, "!crash 1; !crash 2; !sleep 4000ms; !start 3; @6");
    let plan = recover(&mut session);
    assert!(plan.contains("becomes a member again") && !plan.contains("meta group"), "{plan}");
    assert!(!plan.contains("OUTDATED"), "{plan}");
    wait_for_topology(&mut session, |table| {
        table.contains("node 3 active") && !table.contains("gone")
    });
    check_keys(&mut session, "");
}

#[test]
fn the_second_survivor_of_a_recovery_keeps_its_copy() {
    let mut session = start_with_keys("!shards 1; !factor 5");
    run_script_lines(&mut session, "!start 2 3 4 5");
    await_voters(&mut session, "1 2 3 4 5");
    run_script_lines(&mut session, "!sleep 2000ms; !crash 1; !crash 2; !crash 3; @5");
    recover(&mut session);
    await_voters(&mut session, "4");
    check_keys(&mut session, "");
    run_script_lines(&mut session, "!sleep 5000ms; !crash 4");
    assert!(recover(&mut session).contains("IS OUTDATED"));
    check_keys(&mut session, "");
}

#[test]
#[should_panic(expected = "node 5 erases its copy of shard 1")]
fn an_erasure_that_does_not_wait_is_found() {
    inject_bug(Some(PlantedBug::CopiesNotCounted));
    the_second_survivor_of_a_recovery_keeps_its_copy();
}

/// Crashes a node at a random point while replicas are being moved, and then either restarts it or
/// removes it as lost.
fn fail_during_a_repair(seed: u64) {
    let mut random = Random::new(seed);
    let mut session = start_with_keys(if random.chance(500) { "!shards 6" } else { "!growing 6" });
    run_script_lines(&mut session, "!start 2 3 4; !sleep 10000ms");
    let nodes = random.choose_multiple(3, &[1, 2, 3, 4]);
    let [first, second, through] = nodes[..] else { unreachable!() };
    eprintln!("seed {seed}: {nodes:?}");
    run_script_lines(&mut session, &format!("@{through}"));
    let is_first_lost = seed % 3 == 1;
    match seed % 3 {
        0 => assert_reply(&mut session, &format!("~!admin drain {first}"), "OK"),
        1 => {
            run_script_lines(&mut session, &format!("!crash {first}"));
            assert_reply(&mut session, &format!("~!admin remove {first} lost"), "OK");
        }
        _ => run_script_lines(&mut session, "!start 5"),
    }
    run_script_lines(
        &mut session,
        &format!("!sleep {}ms; !crash {second}; !sleep 10000ms", random.below(700)),
    );
    if is_first_lost || seed % 2 == 1 {
        run_script_lines(&mut session, &format!("!start {second}"));
    } else {
        assert_reply(&mut session, &format!("~!admin remove {second} lost"), "OK");
    }
    run_script_lines(&mut session, "!sleep 5000ms; !start 6");
    wait_for_topology(&mut session, |table| {
        let mut shards = table.lines().filter(|line| line.starts_with("shard"));
        ["gone", "moves", "nobody"].iter().all(|word| !table.contains(word))
            && shards.all(|line| line.split(' ').count() >= 9)
    });
    check_keys(&mut session, "");
}

#[test]
fn a_node_that_is_lost_during_a_drain_costs_no_other_copy() {
    fail_during_a_repair(0);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_second_fault_during_any_repair_costs_no_other_copy() {
    (1..18).for_each(fail_during_a_repair);
}
