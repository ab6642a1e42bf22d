//! Tests that the simulation is deterministic, reports no false violations, and detects every
//! planted bug.

mod golden;

use std::io::Write;
use std::process::Command;

use aryavarth::planted::PlantedBug;
use aryavarth_sim::simulation::{
    FIRST_LOW_MEMORY_SEED, FIRST_REPLICATED_SEED, Outcome, TraceMode, run,
};
use aryavarth_testkit::quick_or_full;

/// `.ci/run full` already runs all seeds below this number without a planted bug.
const CLEAN_SEEDS: u64 = 64;

fn clean(seed: u64) -> Outcome {
    let outcome = run(seed, None, TraceMode::Hashed);
    assert_eq!(outcome.violation, None, "seed {seed}");
    outcome
}

fn repeat(seed: u64) -> u64 {
    let other = std::thread::spawn(move || clean(seed));
    let first = clean(seed);
    let second = other.join().expect("the seed is clean");
    assert_eq!((first.trace, first.events), (second.trace, second.events), "seed {seed}");
    assert!(first.committed > 10 && first.leaders > 0 && first.calls.1 > 10);
    first.trace
}

#[test]
fn a_seed_gives_the_same_events_each_time() {
    // Seed 0 exercises key eviction.
    repeat(0);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn further_seeds_give_the_same_events_each_time() {
    // The range includes seed 4, with which the clients use collections.
    let traces: Vec<u64> = (1..5).map(repeat).collect();
    assert_ne!(traces[0], traces[3]);
}

#[test]
fn a_replicated_server_is_linearizable_through_every_node() {
    let first = clean(FIRST_REPLICATED_SEED);
    if quick_or_full(false, true) {
        assert_eq!(first.trace, clean(FIRST_REPLICATED_SEED).trace);
    }
    assert!(first.calls.1 > 10);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_replicated_server_is_linearizable_under_further_seeds() {
    for seed in FIRST_REPLICATED_SEED + 1..FIRST_REPLICATED_SEED + 5 {
        assert!(clean(seed).calls.1 > 10, "seed {seed}");
    }
}

#[test]
fn nodes_with_little_memory_are_linearizable() {
    let first = clean(FIRST_LOW_MEMORY_SEED);
    if quick_or_full(false, true) {
        assert_eq!(first.trace, clean(FIRST_LOW_MEMORY_SEED).trace);
    }
    assert!(first.calls.1 > 10);
}

/// Returns the number of seeds within which the simulation must detect `bug`.
fn bound(bug: PlantedBug) -> u64 {
    match bug {
        PlantedBug::AckBeforeSync
        | PlantedBug::AppliedBeforeCommitted
        | PlantedBug::EvictionNotLogged => 3,
        PlantedBug::CheckpointPanics | PlantedBug::CommitMiscounted | PlantedBug::PurgeTooEarly => {
            10
        }
        PlantedBug::FollowerDoesNotWait
        | PlantedBug::LaterKeysNotWatched
        | PlantedBug::ReadBeforeReady
        | PlantedBug::SnapshotWithoutTail
        | PlantedBug::SplitKeysNotCopied
        | PlantedBug::SplitNotNoticed => 20,
        // Clients use collections only in every fifth seed.
        PlantedBug::AcknowledgmentLost
        | PlantedBug::BlockedPopNotWritten
        | PlantedBug::ElementsNotRemoved
        | PlantedBug::PendingEntryLost
        | PlantedBug::StreamEntryLost
        | PlantedBug::StreamEntryRepeated => 50,
        PlantedBug::ClockNotCompared | PlantedBug::SplitNotBarred | PlantedBug::StaleOverlay => 100,
        // Only every eighth seed includes a long node outage.
        PlantedBug::CopiesNotCounted => 200,
        // This bug needs slow followers, which only every fourth seed simulates.
        PlantedBug::BacklogNotReported => 64,
        PlantedBug::TruncationForgotten => 450,
        // Random seeds rarely trigger this bug, so `golden/leases.rs` scripts the scenario instead.
        PlantedBug::LeaseOnStoppingClock => 0,
    }
}

/// Returns a seed for which the simulation detects `bug`, along with the reported violation.
///
/// `last`, the seed that detected it previously, is tried first. It may stop working, because any
/// change to the messages between nodes alters what a seed does. Other seeds are then tried, and
/// the new one is printed.
fn find(bug: PlantedBug, last: u64) -> (u64, String) {
    let mut seeds = [last].into_iter().chain((0..bound(bug)).filter(|seed| *seed != last));
    let found =
        seeds.find_map(|seed| Some((seed, run(seed, Some(bug), TraceMode::Hashed).violation?)));
    let Some((seed, violation)) = found else {
        panic!("{bug:?} is not found within {} seeds", bound(bug));
    };
    if seed != last {
        // Write to stderr directly, because the test harness hides `eprintln` output of passing
        // tests.
        let _ = writeln!(std::io::stderr(), "{bug:?} is now found by seed {seed}");
    }
    // Confirm that the seed passes without the planted bug.
    if seed >= CLEAN_SEEDS {
        clean(seed);
    }
    (seed, violation)
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn acknowledging_before_the_sync_is_found() {
    find(PlantedBug::AckBeforeSync, 0);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn counting_a_commit_wrongly_is_found() {
    find(PlantedBug::CommitMiscounted, 0);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn applying_before_the_commit_is_found() {
    find(PlantedBug::AppliedBeforeCommitted, 0);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn forgetting_truncations_at_a_restart_is_found() {
    find(PlantedBug::TruncationForgotten, 2);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn reading_before_the_leader_is_ready_is_found() {
    find(PlantedBug::ReadBeforeReady, 8);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_stale_overlay_after_a_change_of_leaders_is_found() {
    find(PlantedBug::StaleOverlay, 7);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_snapshot_without_its_tail_is_found() {
    find(PlantedBug::SnapshotWithoutTail, 7);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_purge_that_comes_too_early_is_found() {
    find(PlantedBug::PurgeTooEarly, 2);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_node_that_trusts_only_its_own_clock_is_found() {
    find(PlantedBug::ClockNotCompared, 9);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_stale_follower_read_is_found() {
    find(PlantedBug::FollowerDoesNotWait, 3);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_snapshot_without_what_was_written_before_a_split_is_found() {
    find(PlantedBug::SplitKeysNotCopied, 5);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_leader_that_keeps_serving_during_a_split_is_found() {
    find(PlantedBug::SplitNotBarred, 8);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_leader_that_does_not_know_of_a_split_is_found() {
    find(PlantedBug::SplitNotNoticed, 5);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_lost_entry_of_a_stream_is_found() {
    find(PlantedBug::StreamEntryLost, 4);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn an_entry_that_a_group_reads_twice_is_found() {
    find(PlantedBug::StreamEntryRepeated, 4);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_lost_pending_entry_is_found() {
    find(PlantedBug::PendingEntryLost, 4);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn an_entry_that_is_acknowledged_twice_is_found() {
    find(PlantedBug::AcknowledgmentLost, 4);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn elements_of_deleted_collections_that_remain_are_found() {
    find(PlantedBug::ElementsNotRemoved, 4);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn an_item_that_stays_after_a_blocked_client_popped_it_is_found() {
    find(PlantedBug::BlockedPopNotWritten, 4);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn an_evicted_key_that_returns_is_found() {
    find(PlantedBug::EvictionNotLogged, 0);
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_status_that_is_ok_despite_a_long_backlog_is_found() {
    let (_, violation) = find(PlantedBug::BacklogNotReported, FIRST_REPLICATED_SEED + 3);
    assert!(violation.contains("the status was ok"), "{violation}");
}

#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn dropping_a_copy_while_another_is_missing_is_found() {
    let (_, violation) = find(PlantedBug::CopiesNotCounted, 34);
    assert!(violation.contains("copy"), "{violation}");
}

/// Each individual key stays linearizable under this bug, so only the transaction checker can
/// detect it.
#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_transaction_that_misses_a_write_to_a_watched_key_is_found() {
    let (_, violation) = find(PlantedBug::LaterKeysNotWatched, 3);
    assert!(violation.contains("not strictly serializable"), "{violation}");
}

/// A panic on the simulation's own thread is reported like any other failing seed.
#[test]
#[ignore = "planted bug; `.ci/run full` runs it"]
fn a_panic_is_reported_with_its_location_and_a_reproduction_command() {
    let seed = find(PlantedBug::CheckpointPanics, 0).0.to_string();
    let arguments = ["--seed", &seed, "--bug", "CheckpointPanics", "--threads", "1"];
    let done = Command::new(env!("CARGO_BIN_EXE_aryavarth-sim")).args(arguments).output().unwrap();
    let text = String::from_utf8(done.stdout).unwrap();
    assert_eq!(done.status.code(), Some(1), "{text}");
    assert!(
        text.contains("a panic was planted") && text.contains("store/maintenance.rs:"),
        "{text}"
    );
    assert!(text.contains("again: cargo run -p aryavarth-sim --release -- --seed "), "{text}");
    assert!(text.contains(" --bug CheckpointPanics\n") && !text.contains(" 0 failed"), "{text}");
}
