//! Crashes at every disk call while a store on a full disk is being emptied. Nothing may be lost,
//! and it must still be possible to empty the recovered store on the same disk.

use aryavarth::Durability;
use aryavarth::disk::sim::{CrashPlan, SimDisk};

use super::every_call::ExhaustiveCrashTest;
use super::{history, new_disk};
use crate::common::model::WorkloadStep;
use crate::common::observe;
use crate::common::run::reopen;
use crate::common::workloads::{WorkloadBuilder, numbered_key, padded_value};

/// Capacity of the simulated disk in bytes.
const CAPACITY: u64 = 80 << 10;
/// Length of each value in bytes. Shorter values would need more disk calls to fill the disk, and
/// the test's running time is quadratic in the number of calls.
const LENGTH: usize = 2200;
/// The test removes all keys from only one in this many crash images, because doing so for every
/// image would take many minutes.
const SPREAD: u128 = 8;

fn small_disk() -> SimDisk {
    let disk = new_disk();
    disk.set_capacity(CAPACITY);
    disk
}

/// Opens a copy of the image on a disk of the same size, empties it, and writes again.
fn empty(image: &SimDisk) {
    if !observe::fingerprint(image).is_multiple_of(SPREAD) {
        return image.set_capacity(1 << 40);
    }
    let copy = image.crashed_image(CrashPlan::KillProcess);
    copy.set_capacity(CAPACITY);
    let store = reopen(&copy, Durability::Always).expect("it opens on a full disk");
    let keys: Vec<_> = store.iter().map(|entry| entry.unwrap().key).collect();
    for key in keys {
        assert!(store.remove(key).expect("removes are taken on a full disk"));
    }
    store.compact().expect("compaction makes space");
    store.set(numbered_key(0), padded_value("again", LENGTH)).expect("there is space again");
    store.close().unwrap();
    // Lift the capacity limit, because the remaining checks write to the disk image without freeing
    // space first.
    image.set_capacity(1 << 40);
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn a_full_store_that_is_emptied() {
    let store = reopen(&small_disk(), Durability::Always).unwrap();
    let count = (0..)
        .find(|number| store.set(numbered_key(*number), padded_value("", LENGTH)).is_err())
        .unwrap();
    assert!(count >= 8, "only {count} keys fit");
    let mut script = WorkloadBuilder::new();
    (0..count).for_each(|number| _ = script.set(number, LENGTH));
    // Remove the keys in three passes, each taking every third key.
    for start in 0..3 {
        (start..count).step_by(3).for_each(|number| _ = script.remove(number));
    }
    script.add_step(WorkloadStep::Compact).set(1, LENGTH).set(2, LENGTH);
    let history = history(script.finish());
    ExhaustiveCrashTest::new(&history, Durability::Always, small_disk)
        .with_image_inspector(empty)
        .run();
}
