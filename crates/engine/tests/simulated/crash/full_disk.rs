//! A crash at every call while a store that fills its disk is emptied: nothing is lost, and what the crash
//! leaves can be emptied on the same disk.

use aryavarth::Durability;
use aryavarth::disk::sim::{CrashPlan, SimDisk};

use super::every_call::EveryCall;
use super::{history, new_disk};
use crate::common::model::Step;
use crate::common::observe;
use crate::common::run::reopen;
use crate::common::workloads::{Script, key, value};

/// Bytes of the disk.
const CAPACITY: u64 = 80 << 10;
/// Bytes of a value. Shorter values take more disk calls to fill the disk, and the test's time grows with
/// the square of the calls.
const LENGTH: usize = 2200;
/// One of this many crash images is emptied. All of them would take many minutes.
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
    store.set(key(0), value("again", LENGTH)).expect("there is space again");
    store.close().unwrap();
    // The others are to be written to as they are.
    image.set_capacity(1 << 40);
}

#[test]
#[ignore = "exhaustive; `.ci/run full` runs it"]
fn a_full_store_that_is_emptied() {
    let store = reopen(&small_disk(), Durability::Always).unwrap();
    let count = (0..).find(|number| store.set(key(*number), value("", LENGTH)).is_err()).unwrap();
    assert!(count >= 8, "only {count} keys fit");
    let mut script = Script::new();
    (0..count).for_each(|number| _ = script.set(number, LENGTH));
    // Every third, and then the others.
    for start in 0..3 {
        (start..count).step_by(3).for_each(|number| _ = script.remove(number));
    }
    script.step(Step::Compact).set(1, LENGTH).set(2, LENGTH);
    let history = history(script.end());
    EveryCall::new(&history, Durability::Always, small_disk).inspect_with(empty).run();
}
