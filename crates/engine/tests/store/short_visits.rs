//! Tests that a store stays small and opens quickly even if it is reopened for every write, as the
//! command-line tool does.

use std::path::Path;

use aryavarth::{Durability, KvStore, Maintenance, Options};

fn visit(directory: &Path, write: impl Fn(&KvStore)) {
    let options = Options::default().maintenance(Maintenance::OnClose).durability(Durability::Os);
    let store = KvStore::open_with(directory, options).unwrap();
    write(&store);
    store.close().unwrap();
}

fn size(directory: &Path) -> u64 {
    let files = std::fs::read_dir(directory.join("segments")).unwrap().map(Result::unwrap);
    // The file that reserves space in case the disk fills up does not count as used space.
    let files = files.filter(|file| file.file_name() != "reserve");
    files.map(|file| file.metadata().unwrap().len()).sum()
}

#[test]
fn a_value_that_is_replaced_again_and_again_takes_little_space() {
    let scratch = tempfile::tempdir().unwrap();
    let mut largest = 0;
    for visits in 0..60_u8 {
        visit(scratch.path(), |store| store.set(b"key", vec![visits; 2 << 20]).unwrap());
        largest = largest.max(size(scratch.path()));
    }
    assert!(largest < 16 << 20, "{largest} bytes for one value of 2 MiB");
    let store = KvStore::open(scratch.path()).unwrap();
    assert_eq!(store.get(b"key").unwrap().unwrap(), vec![59; 2 << 20]);
}

#[test]
fn what_many_visits_wrote_is_replayed_once() {
    let scratch = tempfile::tempdir().unwrap();
    for number in 0..40_u8 {
        // Each write is too small on its own to trigger a checkpoint when the store closes.
        visit(scratch.path(), |store| store.set([number], vec![number; 1 << 20]).unwrap());
    }
    let store = KvStore::open(scratch.path()).unwrap();
    assert_eq!(store.len(), 40);
    let replayed = store.recovery_report().bytes_replayed;
    assert!(replayed < 10 << 20, "{replayed} bytes are read at each opening");
}
