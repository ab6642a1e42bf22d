//! The catalogue of benchmarks. Each is called a row, because it becomes one row of the results.

use crate::stores::{Direction, Durability};

/// The distribution from which a benchmark chooses the keys to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pick {
    /// Every existing key is equally likely.
    Uniform,
    /// YCSB's scrambled Zipfian distribution with the constant 0.99.
    Zipf,
    /// Keys that were never set.
    Missing,
}

/// How a benchmark's keys are generated, and which kind of keyspace Aryavarth stores them in. The
/// other stores always keep their keys sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Keys are stored in the default hashed keyspace and loaded in random order.
    Hashed,
    /// Keys are stored in an ordered keyspace and loaded in random order.
    Ordered,
    /// Keys are stored in an ordered keyspace and loaded in sorted order. A key's number equals its
    /// rank.
    Ranked,
}

/// The workload that a benchmark runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Measure the limits of the hardware, without any store.
    Machine,
    /// Run the load, get, scan and mixed workloads on one store. Then kill the process and measure
    /// how long the store takes to reopen.
    Summary,
    /// Set each key once.
    Load,
    /// Set each key three more times, in random order.
    Overwrite,
    /// Get keys chosen by `pick`, using `threads` threads.
    Get { pick: Pick, threads: usize },
    /// Get and set keys with a Zipfian distribution. `reads` is the percentage of gets.
    Ycsb { reads: u64, threads: usize },
    /// Set keys, each synced before it is acknowledged.
    Durable { writers: usize },
    /// Run transactions that each read and modify two keys. The `keys` field limits the number of
    /// keys in the store.
    Transactions { durability: Durability, threads: usize, keys: u64 },
    /// Reopen a store whose process was killed while writing.
    Reopen,
    /// Measure the memory per key, with `key_len`-byte keys and 8-byte values.
    Memory { key_len: usize },
    /// Run gets and sets with and without a concurrent compaction.
    Compaction,
    /// Scan `length` consecutive entries, starting at a random key.
    Scan { length: u64, direction: Direction },
    /// Scan `length` entries in ascending order after a full compaction.
    ScanCompacted { length: u64 },
    /// Scan on `scanners` threads while another thread overwrites keys.
    ScanBesideWriter { length: u64, scanners: usize },
    /// Run YCSB workload E, a mix of short scans and inserts.
    YcsbE,
    /// Count the keys in a range that contains `length` keys.
    Count { length: u64 },
    /// Find an entry by its rank.
    Nth,
}

/// The definition of one benchmark, which becomes a row of the results.
pub struct Row {
    /// The name that selects the benchmark on the command line.
    pub name: &'static str,
    /// The heading printed above the benchmark's results.
    pub title: &'static str,
    /// The workload to run.
    pub work: Work,
    /// The key order and kind of keyspace to use.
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

/// All benchmarks, in the order in which they run.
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
    /// Returns whether each run needs its own child process and an empty directory.
    ///
    /// This is true for workloads that change the amount of data or are sensitive to fluctuations
    /// in disk performance. For these workloads, the runs of the different stores are interleaved.
    /// Other benchmarks repeat their timed phase on the same store.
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

    /// Returns whether the benchmark ignores the value size given on the command line.
    pub fn has_own_value(&self) -> bool {
        matches!(self.work, Work::Memory { .. } | Work::Machine)
    }

    /// Returns how many of the requested `runs` to perform. Memory and hardware measurements run
    /// only once.
    pub fn runs(&self, runs: usize) -> usize {
        if matches!(self.work, Work::Memory { .. } | Work::Machine) { 1 } else { runs }
    }
}

/// Returns the benchmark called `name`.
pub fn find(name: &str) -> Option<&'static Row> {
    ROWS.iter().find(|row| row.name == name)
}

/// Returns the benchmarks whose names start with any of `chosen`, or all of them if `chosen` is
/// empty.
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
