//! Tests that cluster recovery succeeds no matter when the nodes were lost or at which point a
//! crash interrupts it.

use aryavarth::disk::sim::Random;
use aryavarth_sim::simulation::MachineId;
use aryavarth_testkit::{quick_or_full, sample};
use aryavarth_topology::Slot;

use super::script::Session;

const KEYS: std::ops::Range<u32> = 0..24;
const NOTHING: &str = "nothing to recover";

#[track_caller]
pub fn assert_reply(session: &mut Session, line: &str, reply: &str) {
    let reply: Vec<&str> = reply.lines().collect();
    assert_eq!(session.run_line(line, &reply), reply, "{line}\n{}", session.perform("!table"));
}

pub fn run_script_lines(session: &mut Session, lines: &str) {
    lines.split("; ").for_each(|line| assert_reply(session, line, ""));
}

#[track_caller]
pub fn wait_for_topology(session: &mut Session, predicate: impl Fn(&str) -> bool) {
    let has_come = (0..500).any(|_| {
        run_script_lines(session, "!sleep 250ms");
        predicate(&session.perform("!table"))
    });
    assert!(has_come, "{}", session.perform("!table"));
}

/// Starts a single-node cluster with the given settings and writes all test keys.
pub fn start_with_keys(settings: &str) -> Session {
    let mut session = Session::new();
    run_script_lines(&mut session, &format!("{settings}; !routing forward; !start 1"));
    KEYS.for_each(|key| assert_reply(&mut session, &format!("~> SET {key} old"), "OK"));
    session
}

/// Requests a recovery plan, confirms it if there is anything to recover, and returns it.
pub fn recover(session: &mut Session) -> String {
    let plan = session.perform("!recover");
    eprintln!("{plan}");
    if !plan.contains(NOTHING) {
        assert_reply(session, "!confirm", "OK");
    }
    plan
}

/// Asserts that the lost keys are exactly those that `plan` declares lost, and that every key is
/// writable.
pub fn check_keys(session: &mut Session, plan: &str) {
    for key in KEYS {
        let slot = Slot::for_key(key.to_string().as_bytes()).number();
        let is_lost = plan.lines().filter(|line| line.contains("ALL ITS KEYS")).any(|line| {
            let words: Vec<&str> = line.split([' ', '-', ')']).collect();
            (words[3].parse::<u16>().unwrap()..=words[4].parse().unwrap()).contains(&slot)
        });
        assert_reply(session, &format!("~> GET {key}"), if is_lost { "(nil)" } else { "\"old\"" });
        assert_reply(session, &format!("~> SET {key} old"), "OK");
    }
}

fn crash_at_disk_calls(step: usize) {
    for call in (1..).step_by(step) {
        eprintln!("call {call}");
        let mut session = start_with_keys("!shards 2");
        run_script_lines(&mut session, "!start 2 3; !sleep 5000ms; !crash 1; !crash 2; @3");
        assert!(session.perform("!recover").contains("continues on node 3"));
        let disk = session.cluster().disk(MachineId(3)).unwrap().clone();
        // An idle node is assumed to make no disk calls, so the disk calls that follow are made by
        // the recovery.
        disk.crash_at(disk.device_call_count() + call);
        session.perform("!confirm");
        let is_interrupted = disk.is_crashed();
        run_script_lines(
            &mut session,
            ["!crash 3; !start 3", "!kill 3; !start 3"][call as usize % 2],
        );
        recover(&mut session);
        check_keys(&mut session, "");
        assert!(session.perform("!start 1").contains("recovered without node 1"));
        if !is_interrupted {
            return assert!(call > 20);
        }
    }
}

#[test]
fn a_recovery_can_be_repeated_after_a_crash() {
    crash_at_disk_calls(quick_or_full(35, 17));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_recovery_can_be_repeated_after_a_crash_at_any_disk_call() {
    crash_at_disk_calls(1);
}

/// Loses several nodes while shards are moving and splitting, then recovers the cluster. The
/// survivors are partitioned from those nodes beforehand.
fn lose_nodes_of_a_growing_cluster(seed: u64) {
    let mut random = Random::new(seed);
    let mut session = start_with_keys(&format!("!growing 8; !factor {}", random.pick(&[3, 3, 5])));
    let all: Vec<u64> = (1..=random.within(&(3..=6))).collect();
    for machine in &all[1..] {
        run_script_lines(
            &mut session,
            &format!("!start {machine}; !sleep {}ms", 600 + random.below(1500)),
        );
    }
    let count = random.within(&(2..=all.len() as u64 - 1)) as usize;
    let lost = random.choose_multiple(count, &all);
    let left: Vec<u64> = all.iter().copied().filter(|it| !lost.contains(it)).collect();
    eprintln!("seed {seed}: {lost:?} are lost\n{}", session.perform("!table"));
    let words = |side: &[u64]| side.iter().map(u64::to_string).collect::<Vec<_>>().join(" ");
    let apart = random.below(2) * random.below(4000);
    let through = left[left.len() - 1];
    run_script_lines(
        &mut session,
        &format!("!cut {} | {}; !sleep {apart}ms", words(&lost), words(&left)),
    );
    lost.iter().for_each(|machine| run_script_lines(&mut session, &format!("!crash {machine}")));
    run_script_lines(&mut session, &format!("!repair; @{through}"));
    let plan = recover(&mut session);
    check_keys(&mut session, &plan);
    if plan.contains(NOTHING) {
        return;
    }
    run_script_lines(&mut session, "!start 7 8 9 10");
    let is_whole = (0..60).any(|_| {
        run_script_lines(&mut session, "!sleep 1000ms");
        let table = session.perform("!table");
        let mut shards = table.lines().filter(|line| line.starts_with("shard"));
        ["gone", "moves", "nobody"].iter().all(|word| !table.contains(word))
            && shards.all(|line| line.split(' ').count() >= 9)
    });
    assert!(is_whole, "{}", session.perform("!table"));
    left.iter().for_each(|machine| assert_reply(&mut session, &format!("!ended {machine}"), "no"));
    run_script_lines(&mut session, &format!("!crash {}; @7", left[0]));
    check_keys(&mut session, "");
    assert_eq!(session.cluster().first_violation(), None);
}

#[test]
fn a_growing_cluster_is_recovered() {
    sample(0..2, 2).for_each(lose_nodes_of_a_growing_cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_growing_cluster_is_recovered_under_further_seeds() {
    (2..60).for_each(lose_nodes_of_a_growing_cluster);
}

/// Simulates the loss of the leader at various points during a snapshot transfer. The surviving
/// node is restarted before the cluster is recovered.
#[test]
fn recovery_plan_reports_a_partial_snapshot() {
    let new = "n".repeat(1500);
    let outcomes = (1..).step_by(90).map(|call| {
        let mut session = start_with_keys("!shards 1");
        assert_reply(&mut session, "> CONFIG SET raft-log-keep 10", "OK");
        run_script_lines(&mut session, "!start 2 3; !sleep 5000ms; !crash 3");
        for key in KEYS.cycle().take(100) {
            assert_reply(&mut session, &format!("~> SET {key} {new}"), "OK");
        }
        run_script_lines(&mut session, "!sleep 9000ms; !cut 1 2 | 3; !start 3; !sleep 5000ms");
        let disk = session.cluster().disk(MachineId(3)).unwrap().clone();
        disk.crash_at(disk.device_call_count() + call);
        run_script_lines(
            &mut session,
            "!repair; !sleep 4000ms; !crash 1; !crash 2; !kill 3; !start 3; @3",
        );
        let plan = recover(&mut session);
        assert_reply(&mut session, "~> SET other 1", "OK");
        let is_new = |key: &u32| session.perform(&format!("> GET {key}")).contains(&new);
        (KEYS.filter(is_new).count(), plan.contains("INCONSISTENT"))
    });
    let outcomes: Vec<_> = outcomes.take(20).take_while(|it| *it != (KEYS.len(), false)).collect();
    assert!(outcomes.len() < 20, "the warning never ends: {outcomes:?}");
    assert!(outcomes.iter().any(|(new, _)| (1..KEYS.len()).contains(new)), "{outcomes:?}");
    assert!(outcomes.iter().all(|(new, warns)| *new == 0 || *warns), "{outcomes:?}");
}

/// Waits until `machines` have exited because a recovery excluded them, and checks that they refuse
/// to restart.
fn expect_fenced(session: &mut Session, machines: &[u64]) {
    let notice = "the cluster was recovered without node <any>";
    machines.iter().for_each(|it| assert_reply(session, &format!("~!ended {it}"), notice));
    machines.iter().for_each(|it| run_script_lines(session, &format!("!crash {it}")));
    machines.iter().for_each(|it| assert_reply(session, &format!("!start {it}"), notice));
}

/// Creates a split brain: nodes 4 and 5 are recovered on their own, while the other side of the
/// partition has removed them and admitted node 6. Returns the session and the recovery plan.
fn two_halves() -> (Session, String) {
    let mut session = start_with_keys("!shards 1");
    run_script_lines(
        &mut session,
        "!start 2 3; !sleep 3000ms; !start 4 5; !sleep 4000ms; !cut 1 2 3 | 4 5",
    );
    assert_reply(&mut session, "~!admin remove 4 lost", "OK");
    assert_reply(&mut session, "~!admin remove 5 lost", "OK");
    wait_for_topology(&mut session, |table| !table.contains("gone"));
    run_script_lines(&mut session, "!start 6; !cut 1 2 3 6 | 4 5; @4");
    let plan = recover(&mut session);
    run_script_lines(&mut session, "!sleep 3000ms; !crash 4; !crash 5; !start 4 5; !sleep 3000ms");
    assert_reply(&mut session, "!ended 1", "no");
    (session, plan)
}

#[test]
fn a_majority_that_removed_the_survivors_is_fenced_with_its_new_nodes() {
    let (mut session, plan) = two_halves();
    run_script_lines(&mut session, "!repair");
    expect_fenced(&mut session, &[1, 2, 3, 6]);
    check_keys(&mut session, &plan);
}

#[test]
fn a_survivor_fences_the_lost_nodes_while_the_meta_group_is_down() {
    let (mut session, plan) = two_halves();
    assert!(plan.contains("meta group: continues on node 4"), "{plan}");
    run_script_lines(&mut session, "!crash 4; !repair");
    expect_fenced(&mut session, &[1, 2, 3, 6]);
}

#[test]
fn lost_nodes_that_have_ended_do_not_start_without_the_survivors() {
    let mut session = start_with_keys("!shards 1");
    run_script_lines(&mut session, "!start 2 3; !sleep 3000ms; !crash 2; !cut 1 | 3");
    recover(&mut session);
    // Node 2 learns of the recovery at startup, and node 3 once the partition heals.
    let notice = "the cluster was recovered without node <any>";
    assert_reply(&mut session, "!start 2", notice);
    run_script_lines(&mut session, "!repair");
    assert_reply(&mut session, "~!ended 3", notice);
    run_script_lines(&mut session, "!crash 1");
    assert_reply(&mut session, "!start 2", notice);
    expect_fenced(&mut session, &[3]);
}

#[test]
fn the_smaller_of_two_recovered_partitions_shuts_down() {
    let mut session = start_with_keys("!shards 3; !factor 1");
    run_script_lines(&mut session, "!start 2 3; !sleep 8000ms; !cut 1 2 | 3; @3");
    assert!(!recover(&mut session).contains(NOTHING));
    run_script_lines(&mut session, "@1");
    let plan = recover(&mut session);
    assert!(!plan.contains(NOTHING));
    // At startup, the nodes of the larger partition learn that the smaller one has excluded them.
    run_script_lines(&mut session, "!crash 1; !crash 2; !repair; !start 1 2; !sleep 15000ms");
    expect_fenced(&mut session, &[3]);
    check_keys(&mut session, &plan);
}

#[test]
#[should_panic(expected = "a task panicked")]
fn a_panic_in_a_task_fails_a_script() {
    let mut session = start_with_keys("!growing 1");
    session.cluster().inspect(MachineId(1), |_| drop(tokio::spawn(async { panic!("planted") })));
    session.perform("!sleep 20ms");
}
