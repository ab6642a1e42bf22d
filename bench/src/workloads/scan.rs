//! Benchmarks for scans, which read a fixed number of entries in key order, starting at a random
//! key.

use fastrand::Rng;

use super::compaction::writer;
use super::phase::{Phase, Plan};
use super::{Bench, Say};
use crate::Result;
use crate::metrics::Figures;
use crate::stores::{Direction, Durability, NO_COMPACTION, Store};
use crate::usage::evict;

/// Scans of at least this many entries take long enough to be timed individually.
const LONG: u64 = 100;
/// A scan benchmark with a cold cache reads only `1 / COLD_PART` of the entries, so that most pages
/// are read for the first time.
const COLD_PART: u64 = 200;

/// The length and direction of the scans in a benchmark.
#[derive(Clone, Copy)]
struct Scan {
    length: u64,
    direction: Direction,
}

/// Measures scans by one thread.
pub fn run(bench: &Bench<'_>, length: u64, direction: Direction, say: Say<'_>) -> Result<()> {
    let scan = Scan { length: length.min(bench.keys), direction };
    measure(bench, bench.open_filled()?, scan, say)
}

/// Measures single-threaded ascending scans after a full compaction, if the store supports one.
pub fn compacted(bench: &Bench<'_>, length: u64, say: Say<'_>) -> Result<()> {
    let scan = Scan { length: length.min(bench.keys), direction: Direction::Ascending };
    let store = bench.open_filled()?;
    match store.compact() {
        Err(error) if error.to_string() != NO_COMPACTION => return Err(error),
        _ => bench.await_idle_disk()?,
    };
    measure(bench, store, scan, say)
}

fn measure(bench: &Bench<'_>, store: Box<dyn Store>, scan: Scan, say: Say<'_>) -> Result<()> {
    if bench.task.settings.cold {
        store.close()?;
        return measure_cold(bench, scan, say);
    }
    bench.repeat(say, |seconds, run| {
        let sampled = Plan::sampled(1, seconds);
        let plan = if scan.length < LONG { sampled } else { Plan::every_op(1, seconds) };
        let phase = plan.run(|_| scanner(bench, &*store, scan, run))?;
        Ok(scan.figures(&phase))
    })?;
    store.close()
}

/// Measures scans with a cold page cache. The store is reopened for each run, because mapped pages
/// cannot be evicted.
fn measure_cold(bench: &Bench<'_>, scan: Scan, say: Say<'_>) -> Result<()> {
    bench.repeat(say, |seconds, run| {
        evict(&bench.task.dir)?;
        let store = bench.open(Durability::Os)?;
        let ops = (bench.keys / COLD_PART).div_ceil(scan.length);
        let plan = Plan { ops, ..Plan::every_op(1, seconds) };
        let phase = plan.run(|_| scanner(bench, &*store, scan, run))?;
        store.close()?;
        Ok(scan.figures(&phase))
    })
}

/// Measures ascending scans by several threads, while another one overwrites random keys.
pub fn beside_writer(bench: &Bench<'_>, length: u64, scanners: usize, say: Say<'_>) -> Result<()> {
    let scan = Scan { length: length.min(bench.keys), direction: Direction::Ascending };
    let store = bench.open_filled()?;
    bench.repeat(say, |seconds, run| {
        let (scans, sets) = with_writer(bench, &*store, length, scanners, seconds, run)?;
        let mut figures = scan.figures(&scans);
        // Omit the CPU time per scan, because it would include the writer's time.
        figures.remove("cpu_us_per_op");
        figures.insert("sets_per_s".into(), sets.rate());
        figures.insert("set_p99_us".into(), sets.latency.micros_at(0.99));
        Ok(figures)
    })?;
    store.close()
}

/// Runs one timed phase of single-threaded ascending scans.
pub fn ascending(bench: &Bench<'_>, store: &dyn Store, length: u64, seconds: f64) -> Result<Phase> {
    let scan = Scan { length: length.min(bench.keys), direction: Direction::Ascending };
    Plan::every_op(1, seconds).run(|_| scanner(bench, store, scan, 0))
}

/// Runs one timed phase of ascending scans with a concurrent writer. Returns the results of the
/// scans and of the sets.
pub fn with_writer(
    bench: &Bench<'_>,
    store: &dyn Store,
    length: u64,
    scanners: usize,
    seconds: f64,
    run: u64,
) -> Result<(Phase, Phase)> {
    let scan = Scan { length: length.min(bench.keys), direction: Direction::Ascending };
    std::thread::scope(|scope| {
        let sets = scope.spawn(|| Plan::every_op(1, seconds).run(|_| writer(bench, store)));
        let scans = Plan::every_op(scanners, seconds)
            .run(|thread| scanner(bench, store, scan, run * scanners as u64 + thread as u64));
        let sets = sets.join().map_err(|_| "the writer panicked")??;
        Ok((scans?, sets))
    })
}

fn scanner<'a>(
    bench: &'a Bench<'_>,
    store: &'a dyn Store,
    scan: Scan,
    seed: u64,
) -> impl FnMut(u64) -> Result<bool> + 'a {
    let mut rng = Rng::with_seed(seed);
    let mut key = Vec::new();
    move |_| {
        let smallest = rng.u64(..=bench.keys - scan.length);
        scan.read(bench, store, smallest, &mut key)?;
        Ok(true)
    }
}

impl Scan {
    /// Scans the range whose lowest key number is `smallest`, and fails if an entry is missing or
    /// wrong.
    fn read(
        self,
        bench: &Bench<'_>,
        store: &dyn Store,
        smallest: u64,
        key: &mut Vec<u8>,
    ) -> Result<()> {
        let greatest = smallest + self.length - 1;
        let first = match self.direction {
            Direction::Ascending => smallest,
            Direction::Descending => greatest,
        };
        let mut read = 0;
        let mut good = 0;
        store.scan(bench.data.key(first, key), self.direction, &mut |_, value| {
            let expected = match self.direction {
                Direction::Ascending => smallest + read,
                Direction::Descending => greatest - read,
            };
            read += 1;
            good += u64::from(bench.data.matches(expected, value));
            read < self.length
        })?;
        if good == self.length {
            return Ok(());
        }
        Err(format!("a scan from key {first} on: {good} of {} entries are right", self.length)
            .into())
    }

    fn figures(self, phase: &Phase) -> Figures {
        let mut figures = phase.figures();
        figures.insert("entries_per_s".into(), phase.rate() * self.length as f64);
        figures
    }
}
