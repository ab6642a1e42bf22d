//! The catalogue of rows: what is measured, by name.

use crate::stores::{Direction, Durability};

/// How keys are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pick {
    /// Each present key alike.
    Uniform,
    /// YCSB's scrambled Zipfian, constant 0.99.
    Zipf,
    /// Keys that were never set.
    Missing,
}

/// The keys of a row, and the keyspace in which this store keeps them. The other stores always keep
/// keys in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// In the default keyspace. Loads set them in random order.
    Hashed,
    /// In an ordered keyspace. Loads set them in random order.
    Ordered,
    /// In an ordered keyspace. The number of a key is its rank. Loads set them in order.
    Ranked,
}

/// The work of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// The limits of the machine; no store.
    Machine,
    /// A load, gets, scans and mixes on one store, and then opening it after a kill.
    Summary,
    /// Set each key once.
    Load,
    /// Set each key three more times, in random order.
    Overwrite,
    /// Get keys.
    Get { pick: Pick, threads: usize },
    /// Get and set keys, Zipfian; `reads` in a hundred are gets.
    Ycsb { reads: u64, threads: usize },
    /// Set keys, each synced before it is acknowledged.
    Durable { writers: usize },
    /// Transactions that read and change two keys, of at most `keys`.
    Transactions { durability: Durability, threads: usize, keys: u64 },
    /// Open after a kill in the middle of writing.
    Reopen,
    /// Memory a key, for keys of this length and values of eight bytes.
    Memory { key_len: usize },
    /// Gets and sets with and without a compaction beside them.
    Compaction,
    /// Read this many entries in order, from a random key on.
    Scan { length: u64, direction: Direction },
    /// The same in ascending order, after a full compaction.
    ScanCompacted { length: u64 },
    /// The same by several threads, while another one overwrites keys.
    ScanBesideWriter { length: u64, scanners: usize },
    /// Short scans, and inserts.
    YcsbE,
    /// Count the keys in a range with this many.
    Count { length: u64 },
    /// Find an entry by its rank.
    Nth,
}

/// One row.
pub struct Row {
    /// What it is called on the command line.
    pub name: &'static str,
    /// What it says above its figures.
    pub title: &'static str,
    /// What is done.
    pub work: Work,
    /// With which keys.
    pub keys: Keys,
}

const fn row(name: &'static str, title: &'static str, work: Work) -> Row {
    Row { name, title, work, keys: Keys::Hashed }
}

const fn ordered(name: &'static str, title: &'static str, work: Work) -> Row {
    Row { name, title, work, keys: Keys::Ordered }
}

const fn ranked(name: &'static str, title: &'static str, work: Work) -> Row {
    Row { name, title, work, keys: Keys::Ranked }
}

const fn scan(name: &'static str, title: &'static str, length: u64, direction: Direction) -> Row {
    ranked(name, title, Work::Scan { length, direction })
}

const fn get(name: &'static str, title: &'static str, pick: Pick, threads: usize) -> Row {
    row(name, title, Work::Get { pick, threads })
}

/// All rows, in the order they are run.
pub const ROWS: &[Row] = &[
    row("machine", "limits of this machine", Work::Machine),
    ranked("summary", "the figures of the benchmark page", Work::Summary),
    row("load", "load: each key set once, 1 thread, buffered", Work::Load),
    row(
        "overwrite",
        "overwrite ×3 in random order, 1 thread, buffered; then at rest",
        Work::Overwrite,
    ),
    get("get-uniform-1t", "get, uniform, 1 thread", Pick::Uniform, 1),
    get("get-uniform-2t", "get, uniform, 2 threads", Pick::Uniform, 2),
    get("get-zipf-1t", "get, Zipf 0.99, 1 thread", Pick::Zipf, 1),
    get("get-zipf-2t", "get, Zipf 0.99, 2 threads", Pick::Zipf, 2),
    get("get-missing-1t", "get of a missing key, 1 thread", Pick::Missing, 1),
    row(
        "ycsb-a-1t",
        "YCSB A: 50 % get, 50 % set, Zipf, 1 thread",
        Work::Ycsb { reads: 50, threads: 1 },
    ),
    row(
        "ycsb-a-2t",
        "YCSB A: 50 % get, 50 % set, Zipf, 2 threads",
        Work::Ycsb { reads: 50, threads: 2 },
    ),
    row(
        "ycsb-b-1t",
        "YCSB B: 95 % get, 5 % set, Zipf, 1 thread",
        Work::Ycsb { reads: 95, threads: 1 },
    ),
    row(
        "ycsb-b-2t",
        "YCSB B: 95 % get, 5 % set, Zipf, 2 threads",
        Work::Ycsb { reads: 95, threads: 2 },
    ),
    row("durable-1w", "durable set, 1 writer", Work::Durable { writers: 1 }),
    row("durable-8w", "durable set, 8 writers", Work::Durable { writers: 8 }),
    row("durable-32w", "durable set, 32 writers", Work::Durable { writers: 32 }),
    row(
        "transaction-1t",
        "transaction on two keys, 1 thread, buffered",
        Work::Transactions { durability: Durability::Os, threads: 1, keys: 100_000 },
    ),
    row(
        "transaction-hot-8t",
        "transaction on two of ten keys, 8 threads, buffered",
        Work::Transactions { durability: Durability::Os, threads: 8, keys: 10 },
    ),
    row(
        "transaction-durable-1t",
        "transaction on two keys, 1 thread, durable",
        Work::Transactions { durability: Durability::Always, threads: 1, keys: 100_000 },
    ),
    row(
        "transaction-durable-8t",
        "transaction on two keys, 8 threads, durable",
        Work::Transactions { durability: Durability::Always, threads: 8, keys: 100_000 },
    ),
    row("reopen", "open + one get after a kill in the middle of writing", Work::Reopen),
    row("memory-16", "memory a key, 16 B keys, 8 B values", Work::Memory { key_len: 16 }),
    row("memory-64", "memory a key, 64 B keys, 8 B values", Work::Memory { key_len: 64 }),
    row("memory-256", "memory a key, 256 B keys, 8 B values", Work::Memory { key_len: 256 }),
    row(
        "compaction",
        "1 reader + 1 writer, with and without a compaction beside them",
        Work::Compaction,
    ),
    ranked(
        "ordered-load-sequential",
        "ordered keyspace, load in key order, 1 thread, buffered",
        Work::Load,
    ),
    ordered(
        "ordered-load-random",
        "ordered keyspace, load in random order, 1 thread, buffered",
        Work::Load,
    ),
    ordered(
        "ordered-get",
        "ordered keyspace, get, uniform, 1 thread",
        Work::Get { pick: Pick::Uniform, threads: 1 },
    ),
    scan("ordered-scan-10-asc", "scan of 10 entries, ascending", 10, Direction::Ascending),
    scan("ordered-scan-10-desc", "scan of 10 entries, descending", 10, Direction::Descending),
    scan("ordered-scan-100-asc", "scan of 100 entries, ascending", 100, Direction::Ascending),
    scan("ordered-scan-100-desc", "scan of 100 entries, descending", 100, Direction::Descending),
    scan(
        "ordered-scan-10000-asc",
        "scan of 10,000 entries, ascending",
        10_000,
        Direction::Ascending,
    ),
    scan(
        "ordered-scan-10000-desc",
        "scan of 10,000 entries, descending",
        10_000,
        Direction::Descending,
    ),
    ranked(
        "ordered-scan-compacted",
        "scan of 100 entries, ascending, after a full compaction",
        Work::ScanCompacted { length: 100 },
    ),
    ranked(
        "ordered-scan-writer",
        "2 threads that scan 100 entries each time, beside 1 writer",
        Work::ScanBesideWriter { length: 100, scanners: 2 },
    ),
    ranked(
        "ordered-ycsb-e",
        "YCSB E: 95 % scans of 1 to 100 entries, 5 % inserts, Zipf, 1 thread",
        Work::YcsbE,
    ),
    ranked(
        "ordered-count",
        "count of the keys in a range with 10,000 keys",
        Work::Count { length: 10_000 },
    ),
    ranked("ordered-nth", "entry with a random rank", Work::Nth),
    ordered(
        "ordered-memory",
        "ordered keyspace, memory a key, 16 B keys, 8 B values",
        Work::Memory { key_len: 16 },
    ),
];

impl Row {
    /// Whether each run starts a child and an empty directory of its own, because it changes the
    /// amount of data, or because the disk's mood changes: runs of all stores then take turns. The
    /// others repeat the timed part in place.
    pub fn starts_fresh(&self) -> bool {
        matches!(
            self.work,
            Work::Summary
                | Work::Load
                | Work::Overwrite
                | Work::Reopen
                | Work::Durable { .. }
                | Work::Transactions { .. }
                | Work::YcsbE
        )
    }

    /// Whether the size of values is given by the row itself.
    pub fn has_own_value(&self) -> bool {
        matches!(self.work, Work::Memory { .. } | Work::Machine)
    }

    /// How often it is worth running, if `runs` were asked for.
    pub fn runs(&self, runs: usize) -> usize {
        if matches!(self.work, Work::Memory { .. } | Work::Machine) { 1 } else { runs }
    }
}

/// The row called `name`.
pub fn find(name: &str) -> Option<&'static Row> {
    ROWS.iter().find(|row| row.name == name)
}

/// The rows chosen by names or beginnings of names; all if there are none.
pub fn select(chosen: &[String]) -> crate::Result<Vec<&'static Row>> {
    for name in chosen {
        if !ROWS.iter().any(|row| row.name.starts_with(name.as_str())) {
            return Err(format!("no row begins with '{name}' (see --list)").into());
        }
    }
    let is_chosen = |row: &&Row| chosen.iter().any(|name| row.name.starts_with(name.as_str()));
    Ok(ROWS.iter().filter(|row| chosen.is_empty() || is_chosen(row)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beginnings_select_families() {
        let names = |chosen: &str| select(&[chosen.to_owned()]).unwrap().len();
        assert_eq!(names("get"), 5);
        assert_eq!(names("memory-64"), 1);
        assert_eq!(select(&[]).unwrap().len(), ROWS.len());
        assert!(select(&["nonsense".to_owned()]).is_err());
    }
}
