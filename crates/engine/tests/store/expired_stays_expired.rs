//! Tests that a key once observed as expired never reappears, even if the store is killed and the
//! clock jumps backwards.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CallKind, SimDisk};
use aryavarth::{KvStore, Options, SetOptions, UnixMillis};
use aryavarth_testkit::eventually;

fn open(disk: &SimDisk) -> KvStore {
    KvStore::open_with("/store", Options::default().disk(Arc::new(disk.clone()))).unwrap()
}

fn renames(disk: &SimDisk) -> usize {
    disk.trace().iter().filter(|call| call.kind == CallKind::Rename).count()
}

/// Opens a store, sets a key that expires soon, and waits until background maintenance has
/// persisted the expiry clock, which takes up to two rounds.
fn open_with_a_key(disk: &SimDisk) -> KvStore {
    let store = open(disk);
    store.set("lasting", "1").unwrap();
    let before = renames(disk);
    store.set_with("key", "1", SetOptions::new().expire_in(Duration::from_millis(900))).unwrap();
    eventually("the clock is recorded", || renames(disk) > before);
    store
}

#[test]
fn after_a_kill_and_a_clock_that_jumps_back() {
    let disk = SimDisk::new();
    let store = open_with_a_key(&disk);
    let start = disk.wall_clock();
    disk.advance_clocks(Duration::from_secs(1));
    assert_eq!(store.get("key").unwrap(), None);
    for plan in disk.crash_plans() {
        let image = disk.crashed_image(plan);
        image.set_wall_clock(UnixMillis(start.0 - 3_600_000));
        let store = open(&image);
        assert_eq!(store.get("key").unwrap(), None, "{plan:?}");
        assert!(store.get("lasting").unwrap().is_some());
        store.close().unwrap();
    }
}

#[test]
fn the_clock_is_not_ahead_after_a_clean_shutdown() {
    let disk = SimDisk::new();
    let store = open_with_a_key(&disk);
    store.close().unwrap();
    let store = open(&disk);
    assert_eq!(store.now(), disk.wall_clock());
}

#[test]
fn the_clock_of_a_backup_is_not_ahead() {
    let disk = SimDisk::new();
    let store = open_with_a_key(&disk);
    store.backup("/backup").unwrap();
    let backup =
        KvStore::open_with("/backup", Options::tiny_for_tests().disk(Arc::new(disk.clone())));
    assert_eq!(backup.unwrap().get("key").unwrap(), store.get("key").unwrap());
    assert!(store.get("key").unwrap().is_some());
}

#[test]
fn after_a_clean_shutdown_with_manual_maintenance() {
    let disk = SimDisk::new();
    let open = || {
        KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(disk.clone())))
            .unwrap()
    };
    let store = open();
    store.set_with("key", "1", SetOptions::new().expire_in(Duration::from_secs(5))).unwrap();
    store.close().unwrap();
    let start = disk.wall_clock();
    disk.advance_clocks(Duration::from_secs(6));
    let store = open();
    assert_eq!(store.get("key").unwrap(), None);
    store.close().unwrap();
    disk.set_wall_clock(start);
    assert_eq!(open().get("key").unwrap(), None);
}
