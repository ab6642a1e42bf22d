//! Tests that `fixtures/dictionary`, a store with compressed values and a trained dictionary, stays
//! readable with every later version of zstd.

use std::fs;
use std::path::{Path, PathBuf};

use aryavarth::disk::sim::SimDisk;

use super::{check, compressed, segments};

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/dictionary/segments")
}

#[test]
fn a_stored_dictionary_decompresses_its_values() {
    let copy = tempfile::tempdir().unwrap();
    fs::create_dir(copy.path().join("segments")).unwrap();
    for file in fs::read_dir(folder()).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), copy.path().join("segments").join(file.file_name())).unwrap();
    }
    let store = aryavarth::KvStore::open(copy.path()).unwrap();
    assert!(store.stats().compressed_bytes > 0);
    check(&store);
    assert!(store.verify(|_| {}).unwrap().is_intact());
}

/// Generates the fixture files. Do not run this again once the format has been released.
#[test]
#[ignore = "writes into the source tree"]
fn make_dictionary_fixture() {
    let disk = SimDisk::new();
    compressed(&disk).close().unwrap();
    let _ = fs::remove_dir_all(folder());
    fs::create_dir_all(folder()).unwrap();
    for path in segments(&disk).into_iter().chain(["/store/segments/manifest".into()]) {
        fs::write(folder().join(path.file_name().unwrap()), disk.contents(&path)).unwrap();
    }
}
