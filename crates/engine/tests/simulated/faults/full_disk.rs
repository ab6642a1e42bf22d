//! Tests a store on a full disk: sets are rejected, reads and removes keep working, no data is
//! lost, and writes resume automatically once there is space.

use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{Durability, Error, Maintenance, Options, Result};
use aryavarth_testkit::sample;

use crate::common::model::{Bytes, Contents};
use crate::common::observe::{self, CheckDepth};
use crate::common::run::reopen;
use crate::common::workloads::{numbered_key, padded_value};
use crate::common::{KvStore, PanicContext, STORE};

fn keys() -> Vec<Bytes> {
    (0..40).map(numbered_key).collect()
}

fn used(disk: &SimDisk) -> u64 {
    disk.files().iter().map(|(_, length)| length).sum()
}

/// Returns `None` if the operation failed for lack of disk space, and panics on any other error.
fn unless_full<T>(outcome: Result<T>) -> Option<T> {
    match outcome {
        Ok(value) => Some(value),
        Err(Error::DiskFull { .. } | Error::CopyTooLarge { .. }) => None,
        Err(error) => panic!("{error}"),
    }
}

fn set(store: &KvStore, model: &mut Contents, number: usize, length: usize) -> bool {
    let bytes = padded_value(&format!("{number} {length}"), length);
    let done = unless_full(store.set(numbered_key(number), &bytes)).is_some();
    if done {
        model.put(&numbered_key(number), Some(&bytes));
    }
    done
}

/// Fills a disk of `capacity` bytes, runs removes and maintenance on it, and then enlarges the
/// disk.
fn fill(capacity: u64, durability: Durability) {
    let disk = SimDisk::with_seed(1);
    let mut model = Contents::default();
    disk.set_capacity(capacity);
    let Some(store) = unless_full(reopen(&disk, durability)) else {
        disk.set_capacity(1 << 30);
        reopen(&disk, durability).expect("there is space again");
        return;
    };
    let mut number = 0;
    while number < 20 && set(&store, &mut model, number, 300) {
        number += 1;
    }
    let is_full = number < 20;
    for attempt in 0..3 {
        assert_eq!(observe::read_values(&store, &keys()), model, "reads go on");
        if is_full {
            assert!(!set(&store, &mut model, 30, 3000), "attempt {attempt}: too large by far");
        }
    }
    for removed in 0..number / 2 {
        assert!(store.remove(numbered_key(removed)).unwrap(), "key {removed} is there");
        model.put(&numbered_key(removed), None);
    }
    let _ = unless_full(store.compact());
    assert_eq!(observe::read_values(&store, &keys()), model, "after compaction");
    let _ = unless_full(store.checkpoint());
    let _ = unless_full(store.backup("/backup"));
    let _ = set(&store, &mut model, 31, 10);
    assert_eq!(observe::read_values(&store, &keys()), model, "after maintenance");
    let cut = disk.crashed_image(CrashPlan::LoseUnsynced);
    cut.set_capacity(1 << 30);
    if durability == Durability::Always {
        let found = observe::recover_and_verify(&cut, durability, &keys(), CheckDepth::Brief);
        assert_eq!(found, model, "after a power cut");
    }
    let killed = disk.crashed_image(CrashPlan::KillProcess);
    killed.set_capacity(1 << 30);
    assert_eq!(
        observe::recover_and_verify(&killed, durability, &keys(), CheckDepth::Brief),
        model,
        "killed"
    );
    // Writes must resume once space is available, without reopening the store.
    disk.set_capacity(1 << 30);
    for number in 0..20 {
        assert!(set(&store, &mut model, number, 300), "there is space again");
    }
    store.compact().expect("there is space again");
    store.checkpoint().expect("there is space again");
    assert_eq!(observe::read_values(&store, &keys()), model);
    store.close().unwrap();
    assert_eq!(
        observe::recover_and_verify(&disk, durability, &keys(), CheckDepth::Thorough),
        model,
        "reopened"
    );
}

#[test]
fn the_disk_fills_up_at_every_step_of_growth() {
    for durability in [Durability::Always, Durability::Os] {
        for capacity in sample((0..90_000).step_by(557), 5) {
            let _context = PanicContext(|| format!("{capacity} bytes, {durability:?}"));
            fill(capacity, durability);
        }
    }
}

#[test]
fn a_disk_full_of_other_things_refuses_a_new_store_and_then_takes_it() {
    let disk = SimDisk::with_seed(1);
    disk.put_file(std::path::Path::new("/other"), &[1; 1000]);
    disk.set_capacity(used(&disk));
    assert!(matches!(reopen(&disk, Durability::Always), Err(Error::DiskFull { .. })));
    disk.set_capacity(1 << 20);
    let store = reopen(&disk, Durability::Always).unwrap();
    store.set("a", "1").unwrap();
    assert_eq!(disk.list(std::path::Path::new(STORE)).unwrap(), ["segments"]);
}

const MIB: u64 = 1 << 20;

/// Writes must keep working after a huge value, even though the segment created for it extends past
/// the maximum offset at which a record can start.
#[test]
fn a_value_longer_than_any_segment_does_not_stop_what_comes_after_it() {
    let disk = SimDisk::with_seed(1);
    let store = reopen(&disk, Durability::Always).unwrap();
    store.set("a", "1").unwrap();
    disk.set_capacity(135 * MIB);
    assert!(matches!(store.set("large", vec![7; 140 << 20]), Err(Error::DiskFull { .. })));
    // This value goes into the segment that was created for the rejected write above.
    store.set("large", vec![7; 129 << 20]).unwrap();
    store.set("b", "2").unwrap();
    disk.set_capacity(used(&disk));
    assert!(matches!(store.remove("large"), Ok(true) | Err(Error::DiskFull { .. })));
    disk.set_capacity(1 << 30);
    store.remove("large").unwrap();
    store.close().unwrap();
    let store = reopen(&disk, Durability::Always).unwrap();
    assert_eq!(store.get("b").unwrap().as_deref(), Some(&b"2"[..]));
    assert_eq!(store.len(), 2);
    store.compact().unwrap();
    assert!(used(&disk) < MIB);
}

/// A checkpoint is only an optimization. If it does not fit on the disk, it must release the space
/// that it has used, so that writers can use that space.
#[test]
fn a_checkpoint_that_does_not_fit_releases_its_space() {
    let disk = SimDisk::with_seed(1);
    let options = Options::default().maintenance(Maintenance::Manual).durability(Durability::Os);
    let store = KvStore::open_with(STORE, options.disk(std::sync::Arc::new(disk.clone()))).unwrap();
    for number in 0..150_000_u32 {
        store.set(number.to_le_bytes(), "").unwrap();
    }
    let before = used(&disk);
    disk.set_capacity(before + MIB + 1000);
    assert!(matches!(store.checkpoint(), Err(Error::DiskFull { .. })));
    assert_eq!(used(&disk), before);
}

/// Closing a store must sync acknowledged writes even on a full disk, because syncing needs no
/// additional space.
#[test]
fn what_was_acknowledged_is_synced_when_the_store_is_closed_on_a_full_disk() {
    for segments in 1..4 {
        let disk = SimDisk::with_seed(1);
        let options = Options::tiny_for_tests()
            .maintenance(Maintenance::Background)
            .durability(Durability::Os);
        let store = KvStore::open_with(STORE, options.disk(std::sync::Arc::new(disk.clone())));
        let store = store.unwrap();
        for number in 0..segments * 10 + 5 {
            store.set(numbered_key(number), padded_value("a", 300)).unwrap();
        }
        disk.set_capacity(used(&disk));
        store.close().unwrap();
        let cut = disk.crashed_image(CrashPlan::LoseUnsynced);
        cut.set_capacity(1 << 30);
        assert_eq!(reopen(&cut, Durability::Os).unwrap().len(), segments as u64 * 10 + 5);
    }
}

/// On a full disk, a preallocated segment cannot be removed, because there is no room to record the
/// removal. The store must open anyway.
#[test]
fn a_store_that_was_closed_on_a_full_disk_opens_on_it() {
    let disk = SimDisk::with_seed(1);
    let options = Options::tiny_for_tests().maintenance(Maintenance::Background);
    let options = options.disk(std::sync::Arc::new(disk.clone()));
    let store = KvStore::open_with(STORE, options).unwrap();
    for number in 0..8 {
        store.set(numbered_key(number), padded_value("a", 300)).unwrap();
    }
    while store.stats().segments < 2 {
        std::thread::yield_now();
    }
    disk.set_capacity(used(&disk));
    store.close().unwrap();
    disk.set_capacity(used(&disk));
    let store = reopen(&disk, Durability::Always).unwrap();
    assert_eq!(store.len(), 8);
    // Removing a key may fail, because the space reserved for removals was released when the file
    // was truncated.
    assert!(matches!(store.remove(numbered_key(1)), Ok(true) | Err(Error::DiskFull { .. })));
    disk.set_capacity(1 << 30);
    (0..40).for_each(|number| store.set(numbered_key(number), padded_value("b", 300)).unwrap());
    store.close().unwrap();
    assert_eq!(reopen(&disk, Durability::Always).unwrap().len(), 40);
}

#[test]
fn a_copy_that_does_not_fit_leaves_nothing_behind() {
    let disk = SimDisk::with_seed(1);
    let options = Options::tiny_for_tests().disk(std::sync::Arc::new(disk.clone()));
    let store = KvStore::open_with(STORE, options.clone()).unwrap();
    (0..20).for_each(|number| store.set(numbered_key(number), padded_value("v", 3000)).unwrap());
    store.backup("/backup").unwrap();
    store.close().unwrap();
    // The backup shares its files with the store, but a restored copy needs another 60 kB, which do
    // not fit.
    disk.set_capacity(100_000);
    let outcome = aryavarth::restore("/backup", "/copy", &options, |_| {});
    let Err(Error::CopyTooLarge { path, needed, free }) = outcome else { panic!("{outcome:?}") };
    assert_eq!(path, std::path::Path::new("/copy"));
    assert!(needed > 60_000 && free < 40_000, "{needed} of {free}");
    assert!(disk.list(std::path::Path::new("/copy")).is_err(), "the directory is gone, too");
    disk.set_capacity(1 << 30);
    aryavarth::restore("/backup", "/copy", &options, |_| {}).unwrap();
    // A copy that lacks its manifest, as after a crash, must not be accepted as a store.
    disk.remove(std::path::Path::new("/copy/segments/manifest")).unwrap();
    let segments = disk.list(std::path::Path::new("/copy/segments")).unwrap();
    assert!(!segments.is_empty());
    aryavarth::restore("/copy", "/again", &options, |_| {}).unwrap_err();
}
