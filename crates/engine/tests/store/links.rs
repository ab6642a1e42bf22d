//! Tests that a directory is rejected if it is a symbolic link, which another user could have
//! created.

use std::os::unix::fs::{chown, symlink};

use aryavarth::{KvStore, Options, StoreAccess};

#[test]
fn a_store_behind_a_link_is_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let real = scratch.path().join("real");
    let other = scratch.path().join("other");
    KvStore::open(&real).unwrap().close().unwrap();
    std::fs::create_dir(&other).unwrap();
    symlink(real.join("segments"), other.join("segments")).unwrap();
    for access in [StoreAccess::ReadWrite, StoreAccess::ReadOnly] {
        let refused = KvStore::open_with(&other, Options::default().access(access)).unwrap_err();
        assert!(refused.to_string().contains("symbolic link"), "{refused}");
    }
}

#[test]
fn no_backup_is_written_through_a_link() {
    let scratch = tempfile::tempdir().unwrap();
    let target = scratch.path().join("target");
    let link = scratch.path().join("link");
    std::fs::create_dir(&target).unwrap();
    symlink(&target, &link).unwrap();
    let store = KvStore::open(scratch.path().join("store")).unwrap();
    let refused = store.backup(&link).unwrap_err();
    assert!(refused.to_string().contains("symbolic link"), "{refused}");
    assert_eq!(target.read_dir().unwrap().count(), 0);
}

#[test]
#[ignore = "needs root"]
fn no_backup_by_root_is_given_to_another_user() {
    let scratch = tempfile::tempdir().unwrap();
    let source = scratch.path().join("store");
    let foreign = scratch.path().join("foreign");
    std::fs::create_dir(&foreign).unwrap();
    chown(&foreign, Some(12_345), None).unwrap();
    let store = KvStore::open(&source).unwrap();
    store.set("a", "secret").unwrap();
    for directory in [foreign.clone(), foreign.join("new/one")] {
        let refused = store.backup(&directory).unwrap_err();
        assert!(refused.to_string().contains("user 12345"), "{refused}");
        assert_eq!(foreign.read_dir().unwrap().count(), 0);
    }
    store.close().unwrap();
    // A backup into a directory of the store's owner is allowed, because that user can read the
    // data anyway.
    chown(&source, Some(12_345), None).unwrap();
    chown(source.join("segments"), Some(12_345), None).unwrap();
    KvStore::open(&source).unwrap().backup(&foreign).unwrap();
}
