//! Tests a store in a process that has run out of file descriptors. The limit is shared by all
//! threads.

use std::fs::File;

use aryavarth::{Durability, KvStore, Options};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The store must recover whether descriptors run out while creating a segment or while syncing its
/// directory.
#[test]
fn a_store_recovers_from_file_descriptor_exhaustion() {
    let _alone = crate::lock_process();
    let limit = Rlimit { current: Some(100), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).unwrap();
    let scratch = tempfile::tempdir().unwrap();
    let options = Options::default().segment_size(4096).durability(Durability::Os);
    let store = KvStore::open_with(scratch.path(), options).unwrap();
    for left in 0..8 {
        let mut taken: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
        taken.truncate(taken.len() - left);
        let failed = (0..400_u16).find_map(|key| store.set(key.to_le_bytes(), [7; 100]).err());
        drop(taken);
        let again = store.set("after", [left as u8]);
        assert!(again.is_ok(), "{left} were left: {failed:?}, then {again:?}");
    }
    store.close().unwrap();
    assert_eq!(KvStore::open(scratch.path()).unwrap().get("after").unwrap(), Some(vec![7]));
}
