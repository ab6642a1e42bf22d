//! Tests reading a store while another process writes to it, and reading one without write
//! permission.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use aryavarth::{Durability, Error, KvStore, Maintenance, Options, StoreAccess, WriteBatch};
use aryavarth_testkit::quick_or_full;

/// Number of keys that the writer sets in turn.
const KEYS: u64 = 50;
/// Maximum number of batches by which the writer may run ahead of the reader. Without a limit, a
/// slow reader would give up because the files never stop changing.
const MAX_LEAD: u64 = 10_000;

/// Sets a flag when it is dropped, so that a failed assertion stops the other thread.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Writes batches until stopped. Each batch sets its first and last key to the same number, so that
/// a reader can detect a partial batch.
fn write_until(stopped: &AtomicBool, read: &AtomicU64, store: &KvStore) {
    let mut batch = WriteBatch::new();
    for number in 1_u64.. {
        batch.clear();
        batch.set("first", number.to_string());
        batch.set(format!("key {}", number % KEYS), vec![b'x'; 300]);
        batch.set("last", number.to_string());
        store.write(&batch).unwrap();
        match number % 10_000 {
            3_000 | 6_000 => store.compact().unwrap().segments,
            5_000 => store.checkpoint().map(|()| 0).unwrap(),
            _ => 0,
        };
        if number % 100 == 0 {
            thread::sleep(Duration::from_millis(1));
        }
        while number > read.load(Ordering::Relaxed) + MAX_LEAD && !stopped.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(1));
        }
        if stopped.load(Ordering::Relaxed) {
            return;
        }
    }
}

#[test]
fn a_snapshot_is_a_state_that_the_store_had() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options::default().segment_size(1 << 20).durability(Durability::Os);
    let options = options.maintenance(Maintenance::Manual);
    let store = KvStore::open_with(directory.path(), options).unwrap();
    let stopped = AtomicBool::new(false);
    let read = AtomicU64::new(0);
    thread::scope(|scope| {
        scope.spawn(|| write_until(&stopped, &read, &store));
        let _stop = Stop(&stopped);
        aryavarth_testkit::eventually("the writer has begun", || !store.is_empty());
        for _ in 0..quick_or_full(25, 100) {
            let snapshot = KvStore::open_with(directory.path(), Options::default().snapshot());
            let snapshot = snapshot.unwrap();
            let number = |key| {
                let value = snapshot.get(key).unwrap().unwrap_or_else(|| b"0".to_vec());
                String::from_utf8(value).unwrap().parse::<u64>().unwrap()
            };
            let seen = number("first");
            assert_eq!(seen, number("last"), "part of a batch");
            let newest = read.swap(seen, Ordering::Relaxed);
            assert!(seen >= newest, "{seen} after {newest}");
            let keys = if seen == 0 { 0 } else { 2 + seen.min(KEYS) };
            assert_eq!(snapshot.len(), keys);
            assert_eq!(snapshot.iter().filter(|entry| entry.is_ok()).count() as u64, keys);
            thread::sleep(Duration::from_millis(1));
            assert_eq!(number("last"), seen, "a snapshot never changes");
        }
        assert!(read.load(Ordering::Relaxed) > 0);
    });
}

#[test]
fn a_writer_starts_and_ends_while_there_is_a_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let open = |options: Options| KvStore::open_with(directory.path(), options);
    let missing = open(Options::default().snapshot());
    assert!(matches!(missing, Err(Error::NoStore { .. })), "{missing:?}");
    let writer = open(Options::tiny_for_tests()).unwrap();
    writer.set("long", [7_u8; 3000]).unwrap();
    let snapshot = open(Options::default().snapshot()).unwrap();
    assert!(matches!(snapshot.set("a", "1"), Err(Error::ReadOnly { .. })));
    let value = snapshot.get_pinned("long").unwrap().unwrap();
    writer.close().unwrap();
    let writer = open(Options::tiny_for_tests()).unwrap();
    (0..9_u8).for_each(|number| writer.set("long", [number; 3000]).unwrap());
    writer.compact().unwrap();
    writer.close().unwrap();
    assert_eq!(snapshot.get("long").unwrap().unwrap(), [7; 3000]);
    assert_eq!(*value, [7; 3000]);
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[test]
fn a_store_is_read_without_permission_to_write() {
    let directory = tempfile::tempdir().unwrap();
    let store = KvStore::open(directory.path()).unwrap();
    store.set("a", "1").unwrap();
    store.close().unwrap();
    let folder = directory.path().join("segments");
    let files = || fs::read_dir(&folder).unwrap().map(|file| file.unwrap().path());
    files().for_each(|file| set_mode(&file, 0o400));
    [folder.as_path(), directory.path()].iter().for_each(|directory| set_mode(directory, 0o500));
    let before = files().count();
    for options in [Options::default().access(StoreAccess::ReadOnly), Options::default().snapshot()]
    {
        let store = KvStore::open_with(directory.path(), options).unwrap();
        assert_eq!(store.get("a").unwrap().unwrap(), b"1");
        assert!(store.verify(|_| ()).unwrap().is_intact());
        store.close().unwrap();
    }
    assert_eq!(files().count(), before);
    // Restore write permission so that the temporary directory can be removed.
    [directory.path(), &folder].iter().for_each(|directory| set_mode(directory, 0o700));
}
