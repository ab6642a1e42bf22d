//! Adapters that give all benchmarked stores a common interface.
//!
//! # What each durability setting survives
//!
//! | store | [`Durability::Os`] | survives | [`Durability::Always`] |
//! |---|---|---|---|
//! | aryavarth | `Durability::Os`: written to the log file | a process kill | `Durability::Always` |
//! | rocksdb | WAL on, `sync = false` | a process kill | `sync = true` (group commit) |
//! | fjall | default: journal flushed to the OS | a process kill | `persist(SyncData)` after each set |
//! | redb | `Durability::None`, one transaction per set | **nothing** before the next durable commit | `Immediate` |
//! | lmdb | `MDB_NOSYNC`, no `WRITEMAP`, one transaction per set | a process kill; a power failure can **corrupt** the file | default (`fdatasync`) |
//! | surrealkv | `Durability::Eventual` | a process kill | `Durability::Immediate` |
//!
//! In the buffered benchmarks, redb guarantees less than the other stores, so those results favour
//! it.
//!
//! # Keeping the comparison fair
//!
//! Every store that has its own cache gets the same cache size (`--cache-mib`). Compression is
//! disabled where possible, because the values are incompressible and it would only cost time. A
//! get passes the value to a closure in the cheapest form that the store offers, ideally a borrow.
//! It must see all previously acknowledged writes, so transactional stores open one transaction per
//! get.
//!
//! The other stores always keep their keys sorted, while Aryavarth does so in an ordered keyspace
//! ([`Index`]). A scan uses one iterator and, where applicable, one transaction. Only Aryavarth can
//! count keys or find the n-th key directly. The other stores have to read all the keys in between.

mod aryavarth;
mod fjall;
mod heed;
mod redb;
mod rocksdb;
mod scan;
mod surrealkv;

use std::path::Path;

use crate::Result;
pub use scan::{Direction, Visitor};

/// How durable a write must be before it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// A write is acknowledged once it has been handed to the operating system.
    Os,
    /// A write is acknowledged once it is on stable storage.
    Always,
}

/// The kind of index that Aryavarth uses. The other stores have only one kind and ignore this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Index {
    /// The default keyspace, which has no order.
    Hashed,
    /// An ordered keyspace.
    Ordered,
}

/// The options for opening a benchmarked store.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// How durable a write must be before it is acknowledged.
    pub durability: Durability,
    /// Size in bytes of the store's own cache, if it has one.
    pub cache: usize,
    /// The kind of index to use, which only applies to Aryavarth.
    pub index: Index,
}

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// Computes the new value of a key from its current one.
pub type Change<'a> = &'a dyn Fn(&[u8]) -> Vec<u8>;

/// The operations that every benchmarked store provides. A handle is shared between threads.
pub trait Store: Send + Sync {
    /// Sets one key, returning once the write has reached the configured durability.
    fn set(&self, key: &[u8], value: &[u8]) -> Result<()>;

    /// Passes the value of `key` to `see`. Returns `false` if the key does not exist.
    fn get(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool>;

    /// Sets many keys as cheaply as the store allows. This is only used for setup and is never
    /// timed.
    fn set_many(&self, pairs: &[Pair]) -> Result<()> {
        pairs.iter().try_for_each(|(key, value)| self.set(key, value))
    }

    /// Reads and replaces the values of existing keys in one serializable transaction.
    fn transact(&self, _keys: &[Vec<u8>], _change: Change<'_>) -> Result<()> {
        Err("n/a: transactions are compared with redb and fjall".into())
    }

    /// Visits entries in key order, starting at `from` or, if that key is absent, at the next key
    /// in `direction`.
    fn scan(&self, from: &[u8], direction: Direction, visit: Visitor<'_>) -> Result<()>;

    /// Returns the number of keys in the half-open range `from..to`.
    fn count(&self, from: &[u8], to: &[u8]) -> Result<u64> {
        let mut count = 0;
        self.scan(from, Direction::Ascending, &mut |key, _| {
            let is_in_range = key < to;
            count += u64::from(is_in_range);
            is_in_range
        })?;
        Ok(count)
    }

    /// Passes the value of the key with the zero-based `rank` to `see`. Returns `false` if there is
    /// no such key.
    fn nth(&self, rank: u64, see: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let mut skipped = 0;
        let mut found = false;
        self.scan(scan::MIN_KEY, Direction::Ascending, &mut |_, value| {
            if skipped < rank {
                skipped += 1;
                return true;
            }
            see(value);
            found = true;
            false
        })?;
        Ok(found)
    }

    /// Returns the number of keys, if the store knows it without reading them all.
    fn len(&self) -> Result<Option<u64>>;

    /// Flushes all previous writes to stable storage.
    fn sync(&self) -> Result<()>;

    /// Runs a full compaction concurrently with readers and writers. Fails with [`NO_COMPACTION`]
    /// if the store does not support that.
    fn compact(&self) -> Result<()> {
        Err(NO_COMPACTION.into())
    }

    /// Returns the names and values of metrics that are specific to this store.
    fn gauges(&self) -> Vec<(&'static str, f64)> {
        Vec::new()
    }

    /// Closes the store cleanly.
    fn close(self: Box<Self>) -> Result<()>;
}

/// The error message for a store that cannot be compacted while it is in use.
pub const NO_COMPACTION: &str = "n/a: no online compaction call";

const MISSING_KEY: &str = "a key of a transaction is missing";

/// The name of the store that is compared against the others.
pub const OURS: &str = "aryavarth";

type Open = fn(&Path, Options) -> Result<Box<dyn Store>>;

const STORES: &[(&str, Open)] = &[
    (OURS, aryavarth::open),
    ("aryavarth-ordered", |dir, options| {
        aryavarth::open(dir, Options { index: Index::Ordered, ..options })
    }),
    ("rocksdb", rocksdb::open),
    ("fjall", fjall::open),
    ("redb", redb::open),
    ("lmdb", heed::open),
    ("surrealkv", surrealkv::open),
];

/// Returns the names of all stores, starting with Aryavarth.
pub fn names() -> impl Iterator<Item = &'static str> {
    STORES.iter().map(|(name, _)| *name)
}

/// Opens the store called `name` in `dir`.
pub fn open(name: &str, dir: &Path, options: Options) -> Result<Box<dyn Store>> {
    let (_, open) = STORES.iter().find(|(known, _)| *known == name).ok_or("no such store")?;
    std::fs::create_dir_all(dir)?;
    open(dir, options)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip(name: &str, durability: Durability) {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { durability, cache: 32 << 20, index: Index::Hashed };
        let store = open(name, dir.path(), options).unwrap();
        store.set(b"a-key-of-16-byte", b"old").unwrap();
        store.set(b"a-key-of-16-byte", b"new").unwrap();
        store.set_many(&[(b"b".to_vec(), b"2".to_vec()), (b"c".to_vec(), Vec::new())]).unwrap();
        store.sync().unwrap();
        store.close().unwrap();

        let store = open(name, dir.path(), options).unwrap();
        let mut seen = Vec::new();
        assert!(
            store.get(b"a-key-of-16-byte", &mut |value| seen.extend_from_slice(value)).unwrap()
        );
        assert_eq!(seen, b"new");
        assert!(!store.get(b"absent", &mut |_| panic!("shown a value")).unwrap());
        assert!(store.len().unwrap().is_none_or(|len| len == 3));
        store.close().unwrap();
    }

    #[test]
    fn every_store_keeps_what_was_set() {
        for name in names() {
            round_trip(name, Durability::Os);
            round_trip(name, Durability::Always);
        }
    }

    fn check_order(name: &str) {
        let dir = tempfile::tempdir().unwrap();
        let durability = Durability::Os;
        let index = Index::Ordered;
        let store = open(name, dir.path(), Options { durability, cache: 32 << 20, index }).unwrap();
        for key in [b"d", b"b", b"a", b"c"] {
            store.set(key, key).unwrap();
        }
        let two_from = |from: &[u8], direction| {
            let mut keys = Vec::new();
            let mut visit = |key: &[u8], value: &[u8]| {
                assert_eq!(key, value, "{name}");
                keys.extend_from_slice(key);
                keys.len() < 2
            };
            store.scan(from, direction, &mut visit).unwrap();
            keys
        };
        assert_eq!(two_from(b"b", Direction::Ascending), b"bc", "{name}");
        assert_eq!(two_from(b"bb", Direction::Ascending), b"cd", "{name}");
        assert_eq!(two_from(b"d", Direction::Ascending), b"d", "{name}");
        assert_eq!(two_from(b"c", Direction::Descending), b"cb", "{name}");
        assert_eq!(two_from(b"bb", Direction::Descending), b"ba", "{name}");
        assert_eq!(two_from(b"a", Direction::Descending), b"a", "{name}");

        assert_eq!(store.count(b"b", b"d").unwrap(), 2, "{name}");
        let mut third = Vec::new();
        assert!(store.nth(2, &mut |value| third.extend_from_slice(value)).unwrap(), "{name}");
        assert_eq!(third, b"c", "{name}");
        assert!(!store.nth(4, &mut |_| panic!("shown a value")).unwrap(), "{name}");
        store.close().unwrap();
    }

    #[test]
    fn every_store_reads_keys_in_order() {
        names().for_each(check_order);
    }
}
