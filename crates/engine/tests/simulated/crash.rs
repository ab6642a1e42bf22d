//! Tests the crash guarantees: no acknowledged write is lost, batches are atomic, and the store
//! always reopens. Each workload is crashed at every call to the simulated disk.
//!
//! `cargo test` ignores the longest workloads, but `.ci/run full` includes them. Set
//! `ARYAVARTH_EXHAUSTIVE=1` to try more crash variants of each.

mod every_call;
mod full_disk;
mod keyspaces;
mod kvs1;
mod meddle;

use std::time::Duration;

use aryavarth::Durability;
use aryavarth::disk::Disk;
use aryavarth::disk::sim::SimDisk;

use crate::common::model::{Contents, History, Step};
use crate::common::workloads;
use every_call::EveryCall;

fn new_disk() -> SimDisk {
    SimDisk::with_seed(1)
}

fn history(steps: Vec<Step>) -> History {
    History::new(Contents::default(), steps, new_disk().wall_clock())
}

const INTERVAL: Durability = Durability::Interval(Duration::from_millis(10));

#[test]
fn writes_synced_at_once() {
    EveryCall::new(&history(workloads::writes()), Durability::Always, new_disk).run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn writes_left_to_the_system() {
    EveryCall::new(&history(workloads::writes()), Durability::Os, new_disk).run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn writes_synced_at_intervals() {
    EveryCall::new(&history(workloads::writes()), INTERVAL, new_disk).run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn maintenance_of_a_store_synced_at_once() {
    EveryCall::new(&history(workloads::maintenance()), Durability::Always, new_disk).run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn maintenance_of_a_store_left_to_the_system() {
    EveryCall::new(&history(workloads::maintenance()), Durability::Os, new_disk).run();
}

#[test]
fn tombstones_outlive_what_they_hide() {
    EveryCall::new(&history(workloads::tombstones()), Durability::Always, new_disk).run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn values_with_another_deadline_synced_at_once() {
    EveryCall::new(&history(workloads::deadlines()), Durability::Always, new_disk).run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn values_with_another_deadline_left_to_the_system() {
    EveryCall::new(&history(workloads::deadlines()), Durability::Os, new_disk).run();
}

#[test]
fn blind_writes_of_colliding_keys() {
    crate::common::IS_COLD.set(true);
    EveryCall::new(&history(workloads::collisions()), Durability::Always, new_disk).run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn blind_writes_in_other_workloads() {
    crate::common::IS_COLD.set(true);
    for steps in [workloads::maintenance(), workloads::deadlines(), workloads::long(40, 1)] {
        EveryCall::new(&history(steps), Durability::Os, new_disk).run();
    }
}

fn long_mix(durability: Durability) {
    EveryCall::new(&history(workloads::long(40, 1)), durability, new_disk).run();
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn long_mixes_synced_at_once() {
    long_mix(Durability::Always);
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn long_mixes_left_to_the_system() {
    long_mix(Durability::Os);
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn long_mixes_synced_at_intervals() {
    long_mix(INTERVAL);
}
