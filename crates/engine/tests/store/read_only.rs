//! Tests that a store opened read-only can be read completely and that nothing in its directory
//! changes.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CallKind, CrashPlan, SimDisk};
use aryavarth::{
    Durability, Entry, Error, KvStore, Options, SetOptions, StoreAccess, WriteBatch,
    verify_directory,
};

const STORE: &str = "/store";

fn writing(disk: &SimDisk) -> Options {
    Options::tiny_for_tests().durability(Durability::Os).disk(Arc::new(disk.clone()))
}

fn reading(disk: &SimDisk) -> Options {
    writing(disk).access(StoreAccess::ReadOnly)
}

/// Creates a store with several segments, a checkpoint, and unsynced writes, the last of which is a
/// batch.
fn written() -> SimDisk {
    let disk = SimDisk::with_seed(1);
    let store = KvStore::open_with(STORE, writing(&disk)).unwrap();
    for number in 0..60 {
        store.set(format!("key {number}"), vec![b'a'; 200]).unwrap();
        if number == 30 {
            store.checkpoint().unwrap();
        }
    }
    store.remove("key 7").unwrap();
    store.set("key 8", "replaced").unwrap();
    let mut batch = WriteBatch::new();
    batch.set("one", "1").set("two", "2").remove("key 9");
    store.write(&batch).unwrap();
    // Take the image while the store is still open, as if its process had been killed.
    let killed = disk.crashed_image(CrashPlan::KillProcess);
    drop(store);
    killed
}

fn files(disk: &SimDisk) -> Vec<(PathBuf, Vec<u8>)> {
    disk.files().into_iter().map(|(path, _)| (path.clone(), disk.contents(&path))).collect()
}

fn entries(store: &KvStore) -> Vec<Entry> {
    let mut entries: Vec<Entry> = store.iter().map(Result::unwrap).collect();
    entries.sort_by(|a, b| a.key.cmp(&b.key));
    entries
}

#[test]
fn after_any_crash_it_shows_what_a_writer_finds_and_changes_nothing() {
    let killed = written();
    let mut cut = 0;
    for plan in killed.crash_plans() {
        let disk = killed.crashed_image(plan);
        let before = files(&disk);
        let store = KvStore::open_with(STORE, reading(&disk)).unwrap();
        let found = entries(&store);
        assert_eq!(store.len(), found.len() as u64, "{plan:?}");
        assert!(store.verify(|_| ()).unwrap().is_intact(), "{plan:?}");
        assert_eq!(store.export().unwrap().count(), found.len(), "{plan:?}");
        cut += store.recovery_report().bytes_cut;
        store.close().unwrap();
        verify_directory(STORE, &writing(&disk), |_| ()).unwrap();
        assert!(files(&disk) == before, "{plan:?}: a file changed");
        let reads = |kind: CallKind| {
            use CallKind::{List, Lock, Open, Read, ReadCopy};
            matches!(kind, List | Lock | Open | Read | ReadCopy)
        };
        let write = disk.trace().into_iter().find(|call| !reads(call.kind));
        assert!(write.is_none(), "{plan:?}: {write:?}");

        let store = KvStore::open_with(STORE, writing(&disk)).unwrap();
        assert_eq!(found, entries(&store), "{plan:?}");
    }
    assert!(cut > 0, "some plan tears the end");
}

#[test]
fn writes_are_refused() {
    let disk = written();
    let before = files(&disk);
    let store = KvStore::open_with(STORE, reading(&disk)).unwrap();
    let mut batch = WriteBatch::new();
    batch.set("a", "1");
    let (sender, submitted) = mpsc::channel();
    store.submit(&batch, move |outcome| sender.send(outcome).unwrap());
    let if_absent = SetOptions::new().only_if_absent();
    let refused = [
        ("set", store.set("a", "1")),
        ("set_with", store.set_with("one", "2", if_absent).map(drop)),
        ("remove", store.remove("one").map(drop)),
        ("remove what is absent", store.remove("absent").map(drop)),
        ("write", store.write(&batch).map(drop)),
        ("submit", submitted.recv().unwrap().map(drop)),
        ("compact", store.compact().map(drop)),
        ("checkpoint", store.checkpoint()),
    ];
    for (call, outcome) in refused {
        assert!(matches!(outcome, Err(Error::ReadOnly { .. })), "{call}: {outcome:?}");
    }
    assert_eq!(store.get("one").unwrap().as_deref(), Some(&b"1"[..]));
    store.close().unwrap();
    assert!(files(&disk) == before);
}

#[test]
fn a_backup_of_it_is_a_store() {
    let disk = written();
    let before = files(&disk);
    let store = KvStore::open_with(STORE, reading(&disk)).unwrap();
    let found = entries(&store);
    store.backup("/backup").unwrap();
    store.close().unwrap();
    let of_store = files(&disk).into_iter().filter(|(path, _)| path.starts_with(STORE));
    assert!(of_store.eq(before));
    assert!(verify_directory("/backup", &writing(&disk), |_| ()).unwrap().is_intact());
    // The backup has no lock file yet, and opening it read-only does not need one.
    let copy = KvStore::open_with("/backup", reading(&disk)).unwrap();
    assert_eq!(entries(&copy), found);
    copy.close().unwrap();
    let copy = KvStore::open_with("/backup", writing(&disk)).unwrap();
    copy.set("later", "1").unwrap();
    copy.close().unwrap();
    let copy = KvStore::open_with("/backup", writing(&disk)).unwrap();
    assert_eq!(copy.len(), found.len() as u64 + 1);
}

#[test]
fn a_read_only_open_neither_creates_nor_converts_a_store() {
    let disk = SimDisk::new();
    let missing = KvStore::open_with(STORE, reading(&disk));
    assert!(matches!(missing, Err(Error::NoStore { .. })), "{missing:?}");
    assert!(disk.list(Path::new(STORE)).is_err());

    let log = Path::new(STORE).join("logs/1.log");
    disk.put_file(&log, b"{\"cmd\":\"Set\",\"key\":\"a\",\"value\":\"1\"}\n");
    let before = files(&disk);
    let old = KvStore::open_with(STORE, reading(&disk));
    assert!(matches!(old, Err(Error::NotConverted { .. })), "{old:?}");
    assert!(files(&disk) == before);
    assert_eq!(KvStore::open_with(STORE, writing(&disk)).unwrap().len(), 1);
}

/// Checks that several readers can open a store concurrently, while a writer has exclusive access.
fn readers_share(directory: &Path, options: &Options) {
    let reading = options.clone().access(StoreAccess::ReadOnly);
    let store = KvStore::open_with(directory, options.clone()).unwrap();
    store.set("a", "1").unwrap();
    let refused = KvStore::open_with(directory, reading.clone());
    assert!(matches!(refused, Err(Error::Locked { pid: Some(_), .. })), "{refused:?}");
    store.close().unwrap();

    let first = KvStore::open_with(directory, reading.clone()).unwrap();
    let second = KvStore::open_with(directory, reading).unwrap();
    for reader in [first, second] {
        assert_eq!(reader.get("a").unwrap().as_deref(), Some(&b"1"[..]));
        let refused = KvStore::open_with(directory, options.clone());
        assert!(matches!(refused, Err(Error::Locked { .. })), "{refused:?}");
        reader.close().unwrap();
    }
    KvStore::open_with(directory, options.clone()).unwrap();
}

#[test]
fn readers_share_a_store_and_exclude_writers() {
    readers_share(Path::new(STORE), &writing(&SimDisk::new()));
    readers_share(tempfile::tempdir().unwrap().path(), &Options::tiny_for_tests());
}

#[test]
fn a_reader_waits_for_a_writer() {
    let directory = tempfile::tempdir().unwrap();
    let writer = KvStore::open_with(directory.path(), Options::tiny_for_tests()).unwrap();
    writer.set("a", "1").unwrap();
    let closing = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(50));
        writer.close().unwrap();
    });
    let waiting = Options::tiny_for_tests().lock_timeout(Duration::from_secs(30));
    let reader = KvStore::open_with(directory.path(), waiting.access(StoreAccess::ReadOnly));
    assert_eq!(reader.unwrap().len(), 1);
    closing.join().unwrap();
}
