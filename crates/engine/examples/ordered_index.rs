//! Benchmarks the ordered index over records in a memory-mapped file, and prints the results next
//! to their targets.
//!
//! `cargo run --release --features ordered-index --example ordered_index [records] [directory]`

#![allow(clippy::disallowed_methods, clippy::print_stdout, reason = "it measures the real machine")]

use std::convert::Infallible;
use std::fs::File;
use std::hint::black_box;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aryavarth::ordered::{Location, Records, Tree, pin};
use memmap2::Mmap;
use rustix::time::{ClockId, clock_gettime};

/// Size in bytes of a record, which consists of a length, a key and a value.
const RECORD: u64 = 96;
const KEY: usize = 16;
/// Number of operations in each timed sample.
const STEP: u64 = 10_000;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

struct Log(Mmap);

impl Records for Log {
    type Error = Infallible;

    #[inline]
    fn with_key<T>(
        &self,
        at: Location,
        read: impl Fn(&[u8]) -> T,
    ) -> std::result::Result<T, Infallible> {
        let start = at.bits() as usize * 8;
        let length = usize::from(self.0[start]);
        Ok(read(&self.0[start + 8..][..length]))
    }
}

/// How the keys are distributed.
#[derive(Clone, Copy)]
enum Order {
    Random,
    Ascending,
    /// Random keys, each prefixed with the ID of one of four collections. This is how the server
    /// stores the elements of large collections.
    Collections,
}

fn scattered(number: u64) -> u64 {
    let mixed = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93)
}

fn key(order: Order, number: u64) -> [u8; KEY] {
    let mut key = [7; KEY];
    let number = match order {
        Order::Random => scattered(number),
        Order::Ascending => number,
        Order::Collections => {
            key[..8].copy_from_slice(&scattered(number % 4).to_be_bytes());
            key[8..].copy_from_slice(&scattered(number).to_be_bytes());
            return key;
        }
    };
    key[4..12].copy_from_slice(&number.to_be_bytes());
    key
}

fn location(number: u64) -> Location {
    Location::from_bits((number + 1) * RECORD / 8)
}

fn write_log(path: &Path, order: Order, records: u64) -> Result<Log> {
    let mut file = BufWriter::with_capacity(1 << 20, File::create_new(path)?);
    let mut record = [0; RECORD as usize];
    file.write_all(&record)?;
    for number in 0..records {
        record[0] = KEY as u8;
        record[8..8 + KEY].copy_from_slice(&key(order, number));
        file.write_all(&record)?;
    }
    file.into_inner()?;
    let file = File::open(path)?;
    std::fs::remove_file(path)?;
    // SAFETY: the file was just created and has been unlinked, so nothing modifies it while it is
    // mapped.
    Ok(Log(unsafe { Mmap::map(&file) }?))
}

/// Returns the CPU time of this thread, which is less affected by other processes than wall-clock
/// time.
fn now() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Calls `work` for each number, timing it in samples of `STEP` calls. Returns the median time per
/// call in nanoseconds.
fn median(numbers: std::ops::Range<u64>, mut work: impl FnMut(u64)) -> f64 {
    let mut steps = Vec::new();
    let mut from = numbers.start;
    while from < numbers.end {
        let start = now();
        let to = (from + STEP).min(numbers.end);
        (from..to).for_each(&mut work);
        steps.push((now() - start).as_nanos() as f64 / (to - from) as f64);
        from = to;
    }
    steps.sort_by(f64::total_cmp);
    steps[steps.len() / 2]
}

fn show(what: &str, value: f64, unit: &str, target: Option<f64>) {
    let target = target.map_or(String::new(), |target| format!("target {target}"));
    println!("  {what:<38} {value:>8.2} {unit:<12} {target}");
}

fn insert(tree: &Tree, log: &Log, order: Order, numbers: std::ops::Range<u64>) {
    let mut batch = tree.batch();
    for number in numbers {
        let Ok(_) = batch.insert(&key(order, number), location(number), log);
    }
    batch.commit();
}

/// Inserts a batch the way the store does, by first searching for all of its keys together.
fn insert_together(tree: &Tree, log: &Log, order: Order, numbers: std::ops::Range<u64>) {
    let keys: Vec<_> = numbers.clone().map(|number| key(order, number)).collect();
    let mut batch = tree.batch();
    batch.view().search_together(keys.iter().map(|key| &key[..]));
    for (key, number) in keys.iter().zip(numbers) {
        let Ok(_) = batch.insert(key, location(number), log);
    }
    batch.commit();
}

fn measure(directory: &Path, name: &str, order: Order, records: u64) -> Result<()> {
    println!("{name}, {records} records");
    let log = write_log(&directory.join("ordered_index.log"), order, records)?;
    black_box(log.0.iter().step_by(4096).map(|byte| u64::from(*byte)).sum::<u64>());
    let mut seen = 0;
    let look = median(0..1_000_000, |number| {
        let record = scattered(number + seen) % records;
        seen = u64::from(log.0[(record * RECORD) as usize + 50]);
    });
    show("for comparison: one read of the log", look, "ns", None);
    let tree = Tree::new();
    let most = records * 9 / 10;
    let half = records / 2;
    let start = now();
    median(0..half, |number| insert(&tree, &log, order, number..number + 1));
    show(
        "load, single, first half, mean",
        (now() - start).as_nanos() as f64 / half as f64,
        "ns",
        None,
    );
    (half / 16..most / 16)
        .for_each(|batch| insert(&tree, &log, order, batch * 16..batch * 16 + 16));
    insert(&tree, &log, order, most / 16 * 16..most);
    let middle = most + records / 20;
    let single = median(most..middle, |number| insert(&tree, &log, order, number..number + 1));
    show("insert, single", single, "ns", Some(500.0));
    let batches = median(middle / 16..records / 16, |batch| {
        insert_together(&tree, &log, order, batch * 16..batch * 16 + 16);
    });
    insert(&tree, &log, order, records / 16 * 16..records);
    show("insert, in batches of 16", batches / 16.0, "ns", Some(500.0));
    show("memory a key", tree.bytes() as f64 / records as f64, "bytes", Some(12.0));
    let guard = pin();
    let view = tree.view(&guard);
    let random = |number: u64| scattered(number) % records;
    let searches = 0..records / 10;
    let found = median(searches.clone(), |number| {
        let key = key(order, random(number));
        let location = location(random(number));
        assert!(view.contains(&key, location));
    });
    show("search, without the record", found, "ns", Some(250.0));
    let together = median(0..records / 160, |batch| {
        let numbers = batch * 16..batch * 16 + 16;
        let keys: Vec<_> = numbers.clone().map(|number| key(order, random(number))).collect();
        view.search_together(keys.iter().map(|key| &key[..]));
        for (key, number) in keys.iter().zip(numbers) {
            assert!(view.contains(key, location(random(number))));
        }
    });
    show("search, 16 at a time", together / 16.0, "ns", Some(250.0));
    let found = median(searches.clone(), |number| {
        let Ok(found) = view.find(&key(order, random(number)), &log);
        assert!(found.is_some());
    });
    show("search, with a look at the record", found, "ns", None);
    let ranked =
        median(searches.clone(), |n| _ = black_box(view.rank(&key(order, random(n)), &log)));
    show("rank, with a look at the record", ranked, "ns", None);
    show("entry by rank", median(searches, |n| _ = black_box(view.nth(random(n)))), "ns", None);
    let mut cursor = view.cursor(0);
    let scan = median(0..records, |_| _ = black_box(cursor.next()));
    show("scan", 1_000.0 / scan, "M entries/s", Some(10.0));
    let mut cursor = view.cursor(records);
    let scan = median(0..records, |_| _ = black_box(cursor.previous()));
    show("scan backwards", 1_000.0 / scan, "M entries/s", Some(10.0));
    Ok(())
}

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let records = arguments.next().map_or(Ok(10_000_000), |records| records.parse())?;
    let directory = arguments.next().map_or_else(std::env::temp_dir, PathBuf::from);
    measure(&directory, "random keys", Order::Random, records)?;
    measure(&directory, "keys in order", Order::Ascending, records)?;
    measure(&directory, "four collections", Order::Collections, records)
}
