//! Tests that an open store stops acknowledging writes if its files are deleted, because those
//! writes would be lost.

use std::path::Path;

use aryavarth::{Error, KvStore};
use aryavarth_testkit::wait_for_value;

fn assert_noticed(delete: impl FnOnce(&Path)) {
    let scratch = tempfile::tempdir().unwrap();
    let store = KvStore::open(scratch.path().join("store")).unwrap();
    store.set("key", "value").unwrap();
    delete(&scratch.path().join("store"));
    let refused = wait_for_value("a write is refused", || store.set("key", "other").err());
    // An I/O error is also acceptable, because a write may hit a missing file before the deletion
    // check notices it.
    let is_noticed = matches!(&refused, Error::Fenced { cause } if cause.contains("deleted"));
    assert!(is_noticed || matches!(refused, Error::Io { .. }), "{refused}");
}

#[test]
fn a_deleted_segment_is_noticed() {
    assert_noticed(|store| {
        for file in std::fs::read_dir(store.join("segments")).unwrap() {
            let path = file.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "seg") {
                std::fs::remove_file(path).unwrap();
            }
        }
    });
}

#[test]
fn a_deleted_directory_is_noticed() {
    assert_noticed(|store| std::fs::remove_dir_all(store).unwrap());
}
