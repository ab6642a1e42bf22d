//! Checks a disk image left by a crash by opening it, reading and verifying it, writing to it, and
//! reopening it.

use std::path::Path;

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{Create, Durability};

use super::model::{Bytes, Contents, Value};
use super::{KvStore, STORE, options};

/// Reads each of `keys` individually and returns the values found.
///
/// # Panics
/// Panics if a key cannot be read, or if the store's key count is impossibly low or high.
pub fn read_values(store: &KvStore, keys: &[Bytes]) -> Contents {
    let mut found = Contents::default();
    for key in keys {
        let entry = store.get_entry(key).expect("every key can be read");
        if let Some(entry) = entry {
            let value = Value { bytes: entry.value, expires_at: entry.expires_at };
            found.0.insert(entry.key, value);
        }
    }
    let counted = found.0.len() as u64..=keys.len() as u64;
    assert!(counted.contains(&store.len()), "expired keys may count too, but no others");
    found
}

/// Reads the whole store, both by iterating and by looking up each key.
///
/// # Panics
/// Panics if anything cannot be read, if the two methods disagree, or if a key appears twice.
pub fn read_contents(store: &KvStore, keys: &[Bytes]) -> Contents {
    let mut found = Contents::default();
    for entry in store.iter() {
        let entry = entry.expect("every record can be read");
        let value = Value { bytes: entry.value, expires_at: entry.expires_at };
        let twice = found.0.insert(entry.key, value);
        assert_eq!(twice, None, "a key shows twice");
    }
    assert_eq!(found, read_values(store, keys), "going over the keys finds others than asking");
    found
}

/// Opens the store in a disk image left by a crash.
///
/// # Panics
/// Panics if the store cannot be opened.
pub fn open(image: &SimDisk, durability: Durability) -> KvStore {
    let opened = KvStore::open_with(STORE, options(image, durability));
    opened.unwrap_or_else(|error| panic!("does not open after a crash: {error}"))
}

/// How thoroughly a crash image is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckDepth {
    /// Only open the store and read its keys.
    Brief,
    /// Additionally verify the store, reopen it after another power failure, and check that new
    /// writes are durable.
    Thorough,
}

/// Opens a crash image, checks the invariants that every image must satisfy, and returns its
/// contents.
///
/// # Panics
/// Panics if any invariant is violated.
pub fn recover_and_verify(
    image: &SimDisk,
    durability: Durability,
    keys: &[Bytes],
    depth: CheckDepth,
) -> Contents {
    let store = open(image, durability);
    if depth == CheckDepth::Brief {
        return read_values(&store, keys);
    }
    let found = read_contents(&store, keys);
    let report = store.verify(|_| {}).expect("an open store can be verified");
    assert!(report.is_intact(), "corruption after a crash: {:?}", report.corruption);
    // Data that was readable after the first recovery must survive a second crash.
    let again = image.crashed_image(CrashPlan::LoseUnsynced);
    assert_eq!(read_values(&open(&again, durability), keys), found, "a second opening differs");
    let expected = write_some(&store, keys, found.clone());
    store.sync().expect("a reopened store can be synced");
    assert_eq!(read_values(&store, keys), expected, "written after the crash");
    let third = image.crashed_image(CrashPlan::LoseUnsynced);
    let store_third = open(&third, durability);
    assert_eq!(read_values(&store_third, keys), expected, "what was written after the crash");
    store_third.close().expect("a reopened store can be closed");
    store.close().expect("a reopened store can be closed");
    found
}

/// Makes a few writes to a store that holds `contents`, and returns the expected new contents.
fn write_some(store: &KvStore, keys: &[Bytes], mut contents: Contents) -> Contents {
    for (number, key) in [&keys[0], &keys[keys.len() / 2]].into_iter().enumerate() {
        let value = [b'n', number as u8];
        store.set(key, value).expect("a reopened store can be written");
        contents.put(key, Some(&value));
    }
    store.remove(&keys[1]).expect("a reopened store can be written");
    contents.put(&keys[1], None);
    contents
}

/// Returns the contents of a backup, or `None` if it is incomplete.
pub fn read_backup(image: &SimDisk, directory: &str, keys: &[Bytes]) -> Option<Contents> {
    let options = options(image, Durability::Always).create(Create::Never);
    let store = KvStore::open_with(Path::new(directory), options).ok()?;
    assert!(store.verify(|_| {}).expect("it is open").is_intact());
    Some(read_values(&store, keys))
}

/// Returns a hash of an image's file names and contents, so that identical images can be
/// recognized.
pub fn fingerprint(image: &SimDisk) -> u128 {
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    for (path, length) in image.files() {
        hasher.update(path.as_os_str().as_encoded_bytes());
        hasher.update(&length.to_le_bytes());
        hasher.update(&image.contents(&path));
    }
    hasher.digest128()
}
