//! Entry points for fuzzers. They are not part of the public API.
//!
//! ```text
//!  bytes ─▶ a decoder                                   record, manifest, kvs1_line
//!  bytes ─▶ a file of a store on the simulated disk ─▶ open, read, verify, salvage
//!  bytes ─▶ operations ─▶ store and map                 operations
//! ```
//!
//! Random bytes rarely have a valid checksum, so each checksummed file also has a target that
//! recomputes the checksum after mutating it. No input may cause a panic or an infinite loop. A
//! corrupt store may lose values, but must never return a value that was not written under that
//! key.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::disk::sim::{CrashPlan, Random, SimDisk};
use crate::ids::SegmentId;
use crate::manifest::Manifest;
use crate::names::{Layout, StorePaths};
use crate::record::{self, ChecksumSalt};
use crate::{Create, Durability, Error, Expected, KvStore, Options, WriteBatch};

const DIRECTORY: &str = "/store";
const CHECKPOINT_HEADER: usize = 32;
const CHECKPOINT_TRAILER: usize = 16;

/// Decodes bytes as a record. Returns whether they are valid.
pub fn fuzz_record(bytes: &[u8]) -> bool {
    record::decode(bytes, ChecksumSalt::new(1, SegmentId(1)), 64).is_ok()
}

/// Decodes bytes as a manifest. Returns whether they are valid.
pub fn fuzz_manifest(bytes: &[u8]) -> bool {
    Manifest::decode(bytes, Path::new("manifest")).is_ok()
}

/// Parses bytes as a line of a KVS1 log. Returns whether they are valid.
pub fn fuzz_kvs1_line(bytes: &[u8]) -> bool {
    crate::kvs1::parse_line(bytes).is_ok()
}

// --- Targets that fuzz whole files ---

/// Opens a directory that contains a single KVS1 log consisting of `bytes`.
pub fn fuzz_kvs1_log(bytes: &[u8]) {
    let disk = SimDisk::new();
    disk.put_file(&Path::new(DIRECTORY).join("logs/1.log"), bytes);
    match KvStore::open_with(DIRECTORY, options(&disk)) {
        Ok(store) => assert_eq!(store.iter().count() as u64, store.len()),
        Err(Error::Kvs1 { .. } | Error::Corrupt { .. } | Error::ForeignFiles { .. }) => {}
        Err(error) => panic!("{error}"),
    }
}

/// Corrupts the files of a store, then opens and reads it. Each mutation takes four bytes of input:
/// one for the file, two for the offset, and the new value.
pub fn fuzz_corrupt_store(bytes: &[u8]) {
    let disk = sample();
    let files = disk.files();
    for change in bytes.chunks_exact(4) {
        let (path, length) = &files[usize::from(change[0]) % files.len()];
        if *length == 0 {
            continue;
        }
        let offset = u64::from(u16::from_le_bytes([change[1], change[2]])) % length;
        disk.overwrite(path, offset, &change[3..]);
    }
    exercise_store(&disk);
}

/// Appends `bytes` after the valid records of the open segment, then opens and reads the store.
pub fn fuzz_segment_tail(bytes: &[u8]) {
    let disk = sample();
    let path = open_segment(&disk);
    let mut contents = disk.contents(&path);
    contents.truncate(tail(&contents));
    contents.extend_from_slice(bytes);
    disk.put_file(&path, &contents);
    exercise_store(&disk);
}

/// Mutates the manifest, recomputes its checksum, and opens the store.
pub fn fuzz_manifest_file(bytes: &[u8]) {
    let disk = sample();
    let path = names().manifest_path();
    let mut contents = disk.contents(&path);
    change_each(&mut contents, bytes);
    let body = contents.len() - 4;
    let checksum = crc32c::crc32c(&contents[..body]);
    contents[body..].copy_from_slice(&checksum.to_le_bytes());
    disk.put_file(&path, &contents);
    exercise_store(&disk);
}

/// Mutates the checkpoint, recomputes its checksums, and opens the store.
pub fn fuzz_checkpoint_file(bytes: &[u8]) {
    let disk = sample();
    let path = names().checkpoint_path();
    let mut contents = disk.contents(&path);
    change_each(&mut contents, bytes);
    correct_checksums(&mut contents);
    disk.put_file(&path, &contents);
    // A checkpoint with valid checksums is trusted, so the set of keys may be wrong, but nothing
    // may panic.
    let Ok(store) = KvStore::open_with(DIRECTORY, options(&disk)) else { return };
    check_values(&store);
}

/// Mutates `contents`. Each mutation takes three bytes of input: two for the offset, and the new
/// value.
fn change_each(contents: &mut [u8], bytes: &[u8]) {
    for change in bytes.chunks_exact(3) {
        let offset = usize::from(u16::from_le_bytes([change[0], change[1]])) % contents.len();
        contents[offset] = change[2];
    }
}

/// Recomputes the checksums of a checkpoint, as far as its structure is intact.
fn correct_checksums(contents: &mut [u8]) {
    let u32_at = |contents: &[u8], at: usize| {
        contents
            .get(at..at + 4)
            .map(|bytes| u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
    };
    let trailer = contents.len() - CHECKPOINT_TRAILER;
    let mut at = CHECKPOINT_HEADER;
    let tables = u32_at(contents, 12).unwrap_or(0);
    for table in 0..tables {
        let Some(count) = u32_at(contents, at) else { break };
        let end = at.saturating_add(4 + count as usize * 8);
        if end + 4 > trailer {
            break;
        }
        let checksum = crc32c::crc32c_append(table, &contents[at..end]);
        contents[end..end + 4].copy_from_slice(&checksum.to_le_bytes());
        at = end + 4;
    }
    let start = contents.get(trailer..trailer + 8).map_or(0, |bytes| {
        bytes.iter().rev().fold(0usize, |number, byte| number << 8 | usize::from(*byte))
    });
    let header = crc32c::crc32c(&contents[..CHECKPOINT_HEADER]);
    if let Some(block) = contents.get(start..trailer + 12) {
        let checksum = crc32c::crc32c_append(header, block);
        contents[trailer + 12..].copy_from_slice(&checksum.to_le_bytes());
    }
}

// --- the sample store ---

fn names() -> StorePaths {
    StorePaths::new(Path::new(DIRECTORY), Layout::Segments)
}

fn options(disk: &SimDisk) -> Options {
    Options::tiny_for_tests().durability(Durability::Os).disk(Arc::new(disk.clone()))
}

/// Returns a crash image of a store that contains every kind of record and file.
fn sample() -> SimDisk {
    static SAMPLE: OnceLock<SimDisk> = OnceLock::new();
    let disk = SAMPLE.get_or_init(|| {
        let disk = SimDisk::with_seed(5);
        fill(&disk).expect("a disk without faults works");
        disk.crashed_image(CrashPlan::KeepAll)
    });
    disk.crashed_image(CrashPlan::KeepAll)
}

fn fill(disk: &SimDisk) -> crate::Result<()> {
    let store = KvStore::open_with(DIRECTORY, options(disk))?;
    for round in 0..3 {
        for number in 0..40 {
            let key = format!("key {number}");
            store.set(&key, value(&key, round))?;
        }
        store.remove("key 7")?;
        if round == 0 {
            store.compact()?;
            store.checkpoint()?;
        }
    }
    let mut batch = WriteBatch::new();
    batch.set("key 1", value("key 1", 9)).remove("key 2").set("key 3", value("key 3", 9));
    store.write(&batch).map(|_| ())
}

/// Returns a value that starts with its key, so that misplaced values can be detected.
fn value(key: &str, round: u32) -> String {
    format!("{key}: round {round}, {}", "v".repeat(40 * round as usize))
}

fn open_segment(disk: &SimDisk) -> PathBuf {
    let files = disk.files().into_iter().map(|(path, _)| path);
    let newest = files.filter(|path| path.extension().is_some_and(|e| e == "seg")).max();
    newest.expect("the sample has segments")
}

/// Returns the offset of the trailing zeros, rounded up to the record alignment.
fn tail(contents: &[u8]) -> usize {
    let used = contents.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    used.next_multiple_of(8)
}

/// Opens, salvages, verifies and lists the store.
fn exercise_store(disk: &SimDisk) {
    let image = || disk.crashed_image(CrashPlan::KeepAll);
    if let Ok(store) = KvStore::open_with(DIRECTORY, options(&image())) {
        check_values(&store);
        let _ = store.compact();
        check_values(&store);
    }
    if let Ok(store) = KvStore::salvage(DIRECTORY, options(&image())) {
        check_values(&store);
    }
    let options = options(&image()).create(Create::Never);
    let _ = crate::verify_directory(DIRECTORY, &options, |_| {});
    let _ = crate::read_log(DIRECTORY, &options, |_| std::ops::ControlFlow::Continue(()));
}

/// Checks that every value was written under its key.
fn check_values(store: &KvStore) {
    for entry in store.iter().flatten() {
        let prefix = [&entry.key[..], b": round "].concat();
        assert!(entry.value.starts_with(&prefix), "a value that was never written: {entry:?}");
    }
}

// --- Comparison against a model ---

/// Applies the same operations to a store and to a map, and compares the results. Each operation
/// takes three bytes of input, for its kind, key and value.
pub fn fuzz_operations(bytes: &[u8]) {
    let mut disk = SimDisk::with_seed(3);
    let mut map = BTreeMap::new();
    let mut store = KvStore::open_with(DIRECTORY, options(&disk)).expect("an empty machine");
    for step in bytes.chunks_exact(3).take(400) {
        let key = vec![step[1] % 16; 1 + usize::from(step[1] / 16)];
        let value = step[2];
        let value = vec![value; usize::from(value) * usize::from(step[1] % 8)];
        let done = match step[0] % 16 {
            0..=5 => store.set(&key, &value).map(|()| _ = map.insert(key, value)),
            6..=8 => store.remove(&key).map(|was| assert_eq!(was, map.remove(&key).is_some())),
            9 => {
                let old: Option<&Vec<u8>> = map.get(&key);
                let expected = old.map_or(Expected::Absent, |old| Expected::Value(old));
                store.compare_and_swap(&key, expected, Some(&value)).map(|swap| {
                    assert!(swap.is_written());
                    map.insert(key, value);
                })
            }
            10 => {
                let mut batch = WriteBatch::new();
                batch.set(key.clone(), value.clone()).remove([0]);
                store.write(&batch).map(|_| {
                    map.insert(key, value);
                    map.remove(&[0][..]);
                })
            }
            11 => store.checkpoint(),
            12 => store.compact().map(|_| ()),
            13 => store.get(&key).map(|found| assert_eq!(found.as_ref(), map.get(&key))),
            14 => {
                disk = disk.crashed_image(CrashPlan::KillProcess);
                KvStore::open_with(DIRECTORY, options(&disk)).map(|opened| store = opened)
            }
            _ => store.clone().close().and_then(|()| {
                KvStore::open_with(DIRECTORY, options(&disk)).map(|opened| store = opened)
            }),
        };
        done.expect("a disk without faults works");
    }
    let found: BTreeMap<_, _> =
        store.iter().flatten().map(|entry| (entry.key, entry.value)).collect();
    assert_eq!(found, map);
}

// --- random input without a fuzzer ---

/// Calls `target` repeatedly with random inputs of up to `max_input_length` bytes. The `times`
/// argument is the number of calls. The seeds are fixed, so failures are reproducible.
///
/// # Panics
/// Panics if the target does, with the seed in the message.
pub fn run_with_random_inputs(times: u64, max_input_length: usize, target: impl Fn(&[u8])) {
    for seed in 1..=times {
        let mut random = Random::new(seed);
        let length = random.below(max_input_length as u64 + 1);
        let bytes: Vec<u8> = (0..length).map(|_| random.u64() as u8).collect();
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| target(&bytes)));
        assert!(outcome.is_ok(), "seed {seed}: {} bytes {}", bytes.len(), bytes.escape_ascii());
    }
}
