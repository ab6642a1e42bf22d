//! Tests the crash guarantees: no acknowledged write is lost, batches are atomic, and the store
//! always reopens. Each workload is crashed at every call to the simulated disk.
//!
//! `cargo test` ignores the longest workloads, and samples the ways in which each crash can lose
//! unsynced writes. `.ci/run full` runs all workloads with `TEST_DEPTH=exhaustive`.

mod every_call;
mod full_disk;
mod keyspaces;
mod kvs1;
mod meddle;

use std::time::Duration;

use aryavarth::Durability;
use aryavarth::disk::Disk;
use aryavarth::disk::sim::SimDisk;

use crate::common::model::{Contents, WorkloadHistory, WorkloadStep};
use crate::common::workloads;
use every_call::ExhaustiveCrashTest;

fn new_disk() -> SimDisk {
    SimDisk::with_seed(1)
}

fn history(steps: Vec<WorkloadStep>) -> WorkloadHistory {
    WorkloadHistory::new(Contents::default(), steps, new_disk().wall_clock())
}

const INTERVAL: Durability = Durability::Interval(Duration::from_millis(10));

#[test]
fn writes_with_always_durability() {
    ExhaustiveCrashTest::new(
        &history(workloads::mixed_write_workload()),
        Durability::Always,
        new_disk,
    )
    .run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn writes_with_os_durability() {
    ExhaustiveCrashTest::new(&history(workloads::mixed_write_workload()), Durability::Os, new_disk)
        .run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn writes_synced_at_intervals() {
    ExhaustiveCrashTest::new(&history(workloads::mixed_write_workload()), INTERVAL, new_disk).run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn maintenance_with_always_durability() {
    ExhaustiveCrashTest::new(
        &history(workloads::maintenance_workload()),
        Durability::Always,
        new_disk,
    )
    .run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn maintenance_with_os_durability() {
    ExhaustiveCrashTest::new(&history(workloads::maintenance_workload()), Durability::Os, new_disk)
        .run();
}

#[test]
fn tombstones_outlive_what_they_hide() {
    ExhaustiveCrashTest::new(
        &history(workloads::tombstone_workload()),
        Durability::Always,
        new_disk,
    )
    .run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn deadline_changes_with_always_durability() {
    ExhaustiveCrashTest::new(
        &history(workloads::deadline_workload()),
        Durability::Always,
        new_disk,
    )
    .run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn deadline_changes_with_os_durability() {
    ExhaustiveCrashTest::new(&history(workloads::deadline_workload()), Durability::Os, new_disk)
        .run();
}

#[test]
fn blind_writes_of_colliding_keys() {
    crate::common::IS_COLD.set(true);
    ExhaustiveCrashTest::new(
        &history(workloads::collision_workload()),
        Durability::Always,
        new_disk,
    )
    .run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn blind_writes_in_other_workloads() {
    crate::common::IS_COLD.set(true);
    for steps in [
        workloads::maintenance_workload(),
        workloads::deadline_workload(),
        workloads::random_workload(40, 1),
    ] {
        ExhaustiveCrashTest::new(&history(steps), Durability::Os, new_disk).run();
    }
}

fn long_mix(durability: Durability) {
    ExhaustiveCrashTest::new(&history(workloads::random_workload(40, 1)), durability, new_disk)
        .run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn long_mixes_with_always_durability() {
    long_mix(Durability::Always);
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn long_mixes_with_os_durability() {
    long_mix(Durability::Os);
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn long_mixes_synced_at_intervals() {
    long_mix(INTERVAL);
}
