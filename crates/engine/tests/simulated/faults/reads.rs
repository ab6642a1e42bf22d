//! Tests that a failed disk read produces an error for the affected key only, and never a wrong
//! value.

use aryavarth::disk::sim::{CrashPlan, Fault, SimDisk, SimReadMode};
use aryavarth::{Durability, Error};

use crate::common::workloads::{numbered_key, padded_value};
use crate::common::{KvStore, STORE, options};

const KEYS: usize = 8;

fn expected(number: usize) -> Vec<u8> {
    padded_value(&format!("value {number}"), 700)
}

/// Creates a store with two sealed segments and an open one, each holding some of the keys.
fn store_on(disk: &SimDisk) -> KvStore {
    let store = KvStore::open_with(STORE, options(disk, Durability::Always)).unwrap();
    for number in 0..KEYS {
        store.set(numbered_key(number), expected(number)).unwrap();
    }
    assert!(store.stats().segments > 1);
    store
}

#[test]
fn each_read_of_each_key_fails_once() {
    for reads in [SimReadMode::Borrowed, SimReadMode::Copied] {
        let disk = SimDisk::with_seed(1);
        disk.set_read_mode(reads);
        let store = store_on(&disk);
        for number in 0..KEYS {
            let before = disk.device_call_count();
            assert_eq!(store.get(numbered_key(number)).unwrap().unwrap(), expected(number));
            for call in 1..=disk.device_call_count() - before {
                disk.fail_at(disk.device_call_count() + call, Fault::DeviceError);
                match store.get(numbered_key(number)) {
                    Ok(value) => assert_eq!(value, Some(expected(number))),
                    Err(error) => assert!(!error.is_corruption(), "{error}: nothing is corrupt"),
                }
                for other in 0..KEYS {
                    assert_eq!(store.get(numbered_key(other)).unwrap().unwrap(), expected(other));
                }
            }
        }
        store.set("and", "on").unwrap();
    }
}

#[test]
fn salvage_and_verify_pass_over_a_bad_sector() {
    let disk = SimDisk::with_seed(1);
    store_on(&disk).close().unwrap();
    let (path, offset) = find(&disk, b"value 3");
    disk.make_unreadable(&path, offset + 100, 1);
    let options = options(&disk, Durability::Always);
    let report = aryavarth::verify_directory(STORE, &options, |_| ()).unwrap();
    assert!(report.corruption.iter().any(Error::is_unreadable), "{:?}", report.corruption);
    let store = KvStore::salvage(STORE, options).unwrap();
    assert!(store.inner_store().skipped_corruption().iter().any(Error::is_unreadable));
    // Records in the same page as the bad sector may be lost too, because the device reads whole
    // pages.
    let page = (offset + 100) / 4096 * 4096..(offset + 100) / 4096 * 4096 + 4096;
    let mut elsewhere = 0;
    for number in 0..KEYS {
        let (file, at) = find(&disk, format!("value {number}").as_bytes());
        if file != path || at + 800 < page.start || at >= page.end + 100 {
            assert_eq!(store.get(numbered_key(number)).unwrap(), Some(expected(number)));
            elsewhere += 1;
        }
    }
    assert!(elsewhere > 1);
}

#[test]
fn broken_media_under_a_value_are_an_error_of_that_key_alone() {
    for reads in [SimReadMode::Borrowed, SimReadMode::Copied] {
        let whole = SimDisk::with_seed(1);
        store_on(&whole).close().unwrap();
        for broken in 0..KEYS {
            let disk = whole.crashed_image(CrashPlan::KillProcess);
            disk.set_read_mode(reads);
            let store = KvStore::open_with(STORE, options(&disk, Durability::Always)).unwrap();
            let start = format!("value {broken}");
            let (path, offset) = find(&disk, start.as_bytes());
            disk.make_unreadable(&path, offset + 100, 512);
            for number in 0..KEYS {
                match store.get(numbered_key(number)) {
                    Ok(value) if number != broken => assert_eq!(value, Some(expected(number))),
                    Err(_) if number == broken => {}
                    other => panic!("key {number} with {broken} broken: {other:?}"),
                }
            }
            assert!(store.iter().filter(|entry| entry.is_ok()).count() >= KEYS - 1);
            assert!(!store.verify(|_| {}).unwrap().is_intact());
        }
    }
}

/// Returns the file and offset of the first occurrence of `bytes` on the disk.
fn find(disk: &SimDisk, bytes: &[u8]) -> (std::path::PathBuf, u64) {
    let found = disk.files().into_iter().find_map(|(path, _)| {
        let contents = disk.contents(&path);
        let at = contents.windows(bytes.len()).position(|window| window == bytes)?;
        Some((path, at as u64))
    });
    found.expect("the bytes are on the disk")
}
