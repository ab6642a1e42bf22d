//! Tests that an open store is unaffected by a change of the working directory, which is shared by
//! all threads.

use std::fs;

use aryavarth::{KvStore, Options};

#[test]
fn a_store_that_was_opened_by_a_relative_path_stays_there() {
    let _alone = crate::lock_process();
    let scratch = tempfile::tempdir().unwrap();
    let one = scratch.path().join("one");
    let other = scratch.path().join("other");
    fs::create_dir(&one).unwrap();
    fs::create_dir(&other).unwrap();
    let original = std::env::current_dir().unwrap();
    std::env::set_current_dir(&one).unwrap();
    let store = KvStore::open_with("data", Options::default().segment_size(4096)).unwrap();
    std::env::set_current_dir(&other).unwrap();
    (0..200_u8).for_each(|number| store.set([number], [7; 100]).unwrap());
    store.close().unwrap();
    std::env::set_current_dir(original).unwrap();
    assert_eq!(fs::read_dir(&other).unwrap().count(), 0);
    assert_eq!(KvStore::open(one.join("data")).unwrap().len(), 200);
}
