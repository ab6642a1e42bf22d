//! Builds the stores that the corruption tests modify, records their contents and layout, and
//! checks their behavior once corrupted.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{Durability, Error, LogOperation, Options, Sequence, SetOptions, read_log};

use crate::common::model::{Bytes, Contents, Value};
use crate::common::run::reopen;
use crate::common::workloads::{numbered_key, padded_value};
use crate::common::{KvStore, STORE, options, store_folder};

/// A range of bytes in one of the store's files, such as the location of a record.
#[derive(Clone, Debug)]
pub struct FileRange {
    /// The path of the file.
    pub path: PathBuf,
    /// The range of byte offsets within the file.
    pub bytes: Range<u64>,
}

/// The files of a closed or killed store, together with its expected contents.
pub struct CorruptionFixture {
    /// The simulated disk that holds the store's files.
    pub disk: SimDisk,
    /// The expected keys and values of the store.
    pub contents: Contents,
    /// The contents before each of the last few commits, oldest first.
    pub before: Vec<Contents>,
    /// Every key ever used.
    pub keys: Vec<Bytes>,
    /// The location of the newest record of each live key.
    pub places: BTreeMap<Bytes, FileRange>,
    /// The location of every record, in file order.
    pub records: Vec<FileRange>,
    /// The paths and contents of earlier versions of the store's files.
    pub older: Vec<(PathBuf, Vec<u8>)>,
}

/// How a store is stopped before its files are corrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMode {
    /// The store is closed cleanly.
    Closed,
    /// The store's process is killed.
    Killed,
}

impl CorruptionFixture {
    /// Builds a store with several segments, records moved by compaction, a checkpoint, tombstones
    /// and a batch.
    pub fn new(stop_mode: StopMode) -> CorruptionFixture {
        let disk = SimDisk::with_seed(1);
        let store = reopen(&disk, Durability::Always).unwrap();
        let mut contents = Contents::default();
        let mut number = 0;
        let mut older = Vec::new();
        let mut set = |contents: &mut Contents, key_number: usize, length: usize| {
            number += 1;
            let bytes = padded_value(&format!("value {number}"), length);
            store.set(numbered_key(key_number), &bytes).unwrap();
            contents.put(&numbered_key(key_number), Some(&bytes));
        };
        for key_number in 0..6 {
            set(&mut contents, key_number, 60);
        }
        set(&mut contents, 0, 30);
        store.compact().unwrap();
        let mut remember = || {
            for (path, _) in disk.files() {
                older.push((path.clone(), disk.contents(&path)));
            }
        };
        store.checkpoint().unwrap();
        remember();
        set(&mut contents, 1, 40);
        store.remove(numbered_key(2)).unwrap();
        contents.put(&numbered_key(2), None);
        store.backup("/backup-one").unwrap();
        set(&mut contents, 6, 70);
        let mut batch = aryavarth::WriteBatch::new();
        batch.set(numbered_key(7), "seven").set(numbered_key(8), "eight").remove(numbered_key(5));
        store.write(&batch).unwrap();
        contents.put(&numbered_key(7), Some(b"seven"));
        contents.put(&numbered_key(8), Some(b"eight"));
        contents.put(&numbered_key(5), None);
        store.backup("/backup-two").unwrap();
        set(&mut contents, 3, 50);
        store.checkpoint().unwrap();
        remember();
        let mut before = Vec::new();
        for (key_number, length) in [(9, 20), (1, 25), (10, 33)] {
            before.push(contents.clone());
            set(&mut contents, key_number, length);
        }
        let disk = match stop_mode {
            StopMode::Closed => {
                store.close().unwrap();
                disk
            }
            StopMode::Killed => disk.crashed_image(CrashPlan::KeepAll),
        };
        let copies: Vec<_> = disk.files().into_iter().map(|(path, _)| path).collect();
        copies.iter().filter(|path| path.starts_with("/backup-one")).for_each(|p| disk.delete(p));
        copies.iter().filter(|path| path.starts_with("/backup-two")).for_each(|p| disk.delete(p));
        older.retain(|(path, _)| path.starts_with(STORE));
        let keys = (0..12).map(numbered_key).collect();
        let (places, records) = records(&disk);
        CorruptionFixture { disk, contents, before, keys, places, records, older }
    }

    /// Returns a copy of the disk that a test can corrupt.
    pub fn copy_disk(&self) -> SimDisk {
        self.disk.crashed_image(CrashPlan::KillProcess)
    }

    /// Returns the paths and lengths of the store's data files.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        let mut files = self.disk.files();
        // The lock and reserve files contain no data.
        files.retain(|(path, _)| !path.ends_with("lock") && !path.ends_with("reserve"));
        files
    }

    /// Returns the paths and lengths of the store's segment files.
    pub fn segments(&self) -> Vec<(PathBuf, u64)> {
        let mut files = self.files();
        files.retain(|(path, _)| path.extension().is_some_and(|extension| extension == "seg"));
        files
    }

    /// Returns the file and offset at which the last commit starts.
    pub fn last_commit_location(&self) -> (&Path, u64) {
        let last = &self.places[&numbered_key(10)];
        (&last.path, last.bytes.start)
    }

    /// Applies `corruption` to a copy of the store and checks that opening, verifying and salvaging
    /// it all behave correctly. `touched` must cover every corrupted byte.
    pub fn check_corruption(
        &self,
        corruption: impl Fn(&SimDisk),
        touched: &[FileRange],
        tail: TornTailTolerance,
    ) {
        let corrupt = self.copy_disk();
        corruption(&corrupt);
        if self.disk.has_same_files(&corrupt) {
            return;
        }
        self.check_open(&corrupt.crashed_image(CrashPlan::KillProcess), touched, tail);
        self.check_verify(&corrupt, touched, tail);
        self.check_salvage(&corrupt, touched);
    }

    fn check_open(&self, disk: &SimDisk, touched: &[FileRange], tail: TornTailTolerance) {
        match reopen(disk, Durability::Always) {
            Ok(store) => self.check_reads(&store, tail),
            Err(error) => {
                let (path, offset) = error_location(&error);
                let named = touched.iter().filter(|place| place.path == path);
                let furthest = named.map(|place| place.bytes.end).max();
                let furthest = furthest.unwrap_or_else(|| panic!("another file is named: {error}"));
                assert!(offset <= furthest, "{error}: behind the corruption {touched:?}");
            }
        }
    }

    /// Checks that reading each key returns either the correct value or an error. Recent commits
    /// may be missing if `tail` allows it.
    fn check_reads(&self, store: &KvStore, tail: TornTailTolerance) {
        let read = |key: &Bytes| store.get_entry(key).map(|entry| entry.map(value_of));
        let right = |contents: &Contents| {
            let fits = |key: &Bytes| read(key).map_or(true, |v| v.as_ref() == contents.0.get(key));
            self.keys.iter().all(fits)
        };
        let lost = match tail {
            TornTailTolerance::Proven => 0,
            TornTailTolerance::LastCommit => 1,
            TornTailTolerance::Reached => self.before.len(),
        };
        if self.before.iter().rev().take(lost).any(right) {
            return;
        }
        for key in &self.keys {
            match read(key) {
                Ok(found) => {
                    assert_eq!(found.as_ref(), self.contents.0.get(key), "{:?}", shown(key))
                }
                Err(_) if self.contents.0.contains_key(key) => {
                    let taken = store.set_with(key, "other", SetOptions::new().only_if_absent());
                    let seems_absent = taken.is_ok_and(|outcome| outcome.is_written());
                    assert!(!seems_absent, "{:?} is there", shown(key));
                }
                Err(_) => {}
            }
        }
        for entry in store.iter().flatten() {
            let value = Value { bytes: entry.value, expires_at: entry.expires_at };
            assert_eq!(Some(&value), self.contents.0.get(&entry.key), "{:?}", shown(&entry.key));
        }
    }

    fn check_verify(&self, corrupt: &SimDisk, touched: &[FileRange], tail: TornTailTolerance) {
        let disk = &corrupt.crashed_image(CrashPlan::KillProcess);
        let options: Options = options(disk, Durability::Always);
        let report = match aryavarth::verify_directory(STORE, &options, |_| {}) {
            Ok(report) => report,
            Err(error @ Error::NoStore { .. }) => panic!("{error}: the segments are there"),
            Err(error) => panic!("verify gave up: {error}"),
        };
        assert!(disk.has_same_files(corrupt), "verify changed something");
        if tail != TornTailTolerance::Proven {
            return;
        }
        let hits = report.corruption.iter().filter(|error| {
            let (path, offset) = error_location(error);
            touched.iter().any(|place| place.path == path && offset < place.bytes.end.max(1))
        });
        assert!(hits.count() > 0, "{touched:?} is not reported: {:?}", report.corruption);
    }

    fn check_salvage(&self, corrupt: &SimDisk, touched: &[FileRange]) {
        let disk = &corrupt.crashed_image(CrashPlan::KillProcess);
        let store = match KvStore::salvage(STORE, options(disk, Durability::Always)) {
            Ok(store) => store,
            Err(error) => {
                // Salvage may fail only if the manifest is corrupt, because it is then unknown
                // which segments belong to the store.
                let manifest = store_folder().join("manifest");
                assert!(touched.iter().any(|place| place.path == manifest), "{error}");
                return;
            }
        };
        let is_intact = |key: &Bytes| {
            self.places.get(key).is_some_and(|place| {
                let meets = |other: &FileRange| {
                    other.path == place.path
                        && other.bytes.start < place.bytes.end
                        && place.bytes.start < other.bytes.end
                };
                !touched.iter().any(meets)
            })
        };
        for key in self.keys.iter().filter(|key| is_intact(key)) {
            let found = store.get_entry(key).unwrap_or_else(|e| panic!("{:?}: {e}", shown(key)));
            let found = found.map(value_of);
            assert_eq!(found.as_ref(), self.contents.0.get(key), "salvaged {:?}", shown(key));
        }
        drop(store);
        assert!(disk.has_same_files(corrupt), "salvage changed something");
    }
}

/// Whether recovery may mistake the corruption for a torn tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TornTailTolerance {
    /// The corrupt bytes are known to have been synced, so no commit may be rolled back.
    Proven,
    /// The store was killed and the corruption is in or after its last commit, which may be rolled
    /// back.
    LastCommit,
    /// The corruption starts before the last commit and extends into it. This destroys the only
    /// proof that the earlier commits were synced, so they may be rolled back too.
    Reached,
}

fn shown(key: &Bytes) -> String {
    String::from_utf8_lossy(key).into_owned()
}

fn value_of(entry: aryavarth::Entry) -> Value {
    Value { bytes: entry.value, expires_at: entry.expires_at }
}

/// Returns the file and offset reported by a corruption error.
fn error_location(error: &Error) -> (PathBuf, u64) {
    match error {
        Error::Corrupt { path, offset, .. } => (path.clone(), *offset),
        Error::NewerFormat { path, .. } => (path.clone(), 0),
        other => panic!("corruption is reported as something else: {other}"),
    }
}

/// Returns the location of the newest record of each live key, and the locations of all records.
fn records(disk: &SimDisk) -> (BTreeMap<Bytes, FileRange>, Vec<FileRange>) {
    let copy = disk.crashed_image(CrashPlan::KillProcess);
    let mut newest: BTreeMap<Bytes, (Sequence, Option<FileRange>)> = BTreeMap::new();
    let mut all = Vec::new();
    read_log(STORE, &options(&copy, Durability::Always), |record| {
        let path = store_folder().join(format!("{:010}.seg", record.position.segment.0));
        let start = record.position.offset;
        let place = FileRange { path, bytes: start..start + record.length };
        all.push(place.clone());
        let (key, place) = match record.operation {
            LogOperation::Set { key, .. } => (key, Some(place)),
            LogOperation::Remove { key } => (key, None),
            other => panic!("no replicated log is here: {other:?}"),
        };
        let known = newest.entry(key).or_default();
        if record.sequence >= known.0 {
            *known = (record.sequence, place);
        }
        ControlFlow::Continue(())
    })
    .unwrap();
    let places = newest.into_iter().filter_map(|(key, (_, place))| Some((key, place?))).collect();
    (places, all)
}
