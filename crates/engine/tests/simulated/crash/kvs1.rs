//! Crashes at every disk call while a store in the legacy KVS1 format is converted on opening.
//!
//! After any crash, each legacy file must be unchanged and either in its original location or in
//! the directory for originals, and the next open must find all of its data.

use std::path::{Path, PathBuf};

use aryavarth::disk::Disk;
use aryavarth::disk::sim::SimDisk;
use aryavarth::{Durability, Error, KvStore};

use super::every_call::ExhaustiveCrashTest;
use crate::common::model::{Contents, WorkloadHistory, WorkloadStep};
use crate::common::{STORE, options};

/// Legacy KVS1 logs that use every spelling of the commands. The final line of the last log was
/// truncated by a crash.
const LOGS: [(&str, &str); 3] = [
    (
        "1.log",
        r#"{"cmd":"Set","key":"a","value":"one"}
{"Set":{"key":"b","value":"two"}}
{"cmd":"set","key":"c","value":"three"}
{"cmd":"SET","key":"d","value":"\u00e4\n"}
"#,
    ),
    (
        "2.log",
        r#"{"cmd":"Remove","key":"a"}
{"Remove":{"key":"b"}}
{"rm":{"key":"d"}}
{"set":{"key":"b","value":"again"}}
"#,
    ),
    (
        "10.log",
        r#"{"Set":{"key":"e","value":"five"}}
{"cmd":"Set","key":"f","value":"six"}
{"cmd":"rm","key":"c"}
{"cmd":"Set","key":"e","val"#,
    ),
];

/// Returns the directory of the KVS1 logs, which a converted store retains.
fn logs() -> PathBuf {
    Path::new(STORE).join("logs")
}

fn old_store() -> SimDisk {
    let disk = SimDisk::with_seed(1);
    for (name, text) in LOGS {
        disk.put_file(&logs().join(name), text.as_bytes());
    }
    disk
}

/// Asserts that every legacy log still exists, unchanged, in exactly one of its two possible
/// locations.
fn originals_are_kept(disk: &SimDisk) {
    let files = disk.files();
    for (name, text) in LOGS {
        let places = [logs().join(name), Path::new(STORE).join("kvs1-originals").join(name)];
        let kept: Vec<_> =
            places.iter().filter(|place| files.iter().any(|(path, _)| path == *place)).collect();
        assert_eq!(kept.len(), 1, "{name} is in one of {places:?}");
        assert_eq!(disk.contents(kept[0]), text.as_bytes(), "{name}");
    }
}

fn converted() -> WorkloadHistory {
    let mut contents = Contents::default();
    for (key, value) in [("b", "again"), ("e", "five"), ("f", "six")] {
        contents.put(key.as_bytes(), Some(value.as_bytes()));
    }
    let steps = vec![
        WorkloadStep::Set(b"a".to_vec(), b"new".to_vec()),
        WorkloadStep::Remove(b"e".to_vec()),
        WorkloadStep::Reopen,
        WorkloadStep::Set(b"f".to_vec(), b"newer".to_vec()),
    ];
    WorkloadHistory::new(contents, steps, old_store().wall_clock())
}

#[test]
fn conversion_with_always_durability() {
    ExhaustiveCrashTest::new(&converted(), Durability::Always, old_store)
        .with_image_inspector(originals_are_kept)
        .run();
}

#[test]
fn conversion_with_os_durability() {
    ExhaustiveCrashTest::new(&converted(), Durability::Os, old_store)
        .with_image_inspector(originals_are_kept)
        .run();
}

/// A legacy log that does not start with a valid command must be reported as an error, not mistaken
/// for an unrelated file or for one in the current format.
#[test]
fn a_log_with_a_corrupt_beginning_is_neither_removed_nor_left_out() {
    for corruption in [&b"\0\0\0\0\0\0\0\0"[..], b"z"] {
        for corrupt in [&LOGS[..1], &LOGS[..]] {
            let disk = SimDisk::with_seed(1);
            for (name, text) in corrupt {
                disk.put_file(&logs().join(name), text.as_bytes());
            }
            disk.overwrite(&logs().join("1.log"), 0, corruption);
            let before = disk.contents(&logs().join("1.log"));
            for _ in 0..2 {
                let error = KvStore::open_with(STORE, options(&disk, Durability::Os)).unwrap_err();
                assert!(matches!(error, Error::Kvs1 { line: 1, .. }), "{error}");
            }
            assert_eq!(disk.contents(&logs().join("1.log")), before);
        }
    }
}

/// Conversion archives the original KVS1 logs. A KVS1 log that appears afterwards was never
/// converted, so it must not overwrite the archived log with the same name.
#[test]
fn a_log_that_comes_after_the_conversion_overwrites_no_original() {
    let disk = old_store();
    KvStore::open_with(STORE, options(&disk, Durability::Os)).unwrap().close().unwrap();
    disk.put_file(&logs().join("1.log"), br#"{"cmd":"Set","key":"late","value":"x"}"#);
    KvStore::open_with(STORE, options(&disk, Durability::Os)).unwrap().close().unwrap();
    let aside = Path::new(STORE).join("kvs1-originals/1.log");
    assert_eq!(disk.contents(&aside), LOGS[0].1.as_bytes());
}
