//! Runs a reader and a writer, first alone and then concurrently with compactions. Every operation
//! is timed, because the worst-case pause is what matters.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::get::checked_get;
use super::phase::{Phase, Plan};
use super::{Bench, Message, Say};
use crate::Result;
use crate::metrics::Figures;
use crate::stores::{Durability, Store};

/// Measures how much a concurrent compaction slows down gets and sets.
pub fn run(bench: &Bench<'_>, say: Say<'_>) -> Result<()> {
    let store = bench.open(Durability::Os)?;
    bench.fill(&*store, 0)?;
    bench.overwrite(&*store, 1, 0)?;
    store.sync()?;
    bench.await_idle_disk()?;
    // Compact once up front, to fail early if the store does not support online compaction.
    store.compact()?;
    for run in 0..bench.task.settings.runs {
        bench.overwrite(&*store, run as u32 + 2, 0)?;
        bench.await_idle_disk()?;
        let mut figures = Figures::new();
        let (gets, sets) = pair(bench, &*store, &AtomicBool::new(true))?;
        record(&mut figures, "quiet", &gets, &sets);
        let (busy, count, spent) = beside_compactions(bench, &*store)?;
        record(&mut figures, "busy", &busy.0, &busy.1);
        figures.insert("get_drop_pct".into(), drop_pct(gets.rate(), busy.0.rate()));
        figures.insert("set_drop_pct".into(), drop_pct(sets.rate(), busy.1.rate()));
        figures.insert("compactions".into(), count as f64);
        figures.insert("compaction_s".into(), spent.as_secs_f64());
        say(&Message::Run { figures, notes: Vec::new() });
    }
    bench.verify(&*store, 0)?;
    store.close()
}

fn drop_pct(quiet: f64, busy: f64) -> f64 {
    (1.0 - busy / quiet) * 100.0
}

fn record(figures: &mut Figures, when: &str, gets: &Phase, sets: &Phase) {
    for (what, phase) in [("get", gets), ("set", sets)] {
        figures.insert(format!("{what}_{when}_per_s"), phase.rate());
        figures.insert(format!("{what}_{when}_p99_us"), phase.latency.micros_at(0.99));
        figures.insert(format!("{what}_{when}_max_us"), phase.latency.max_micros());
    }
}

/// Runs compactions back to back for as long as the reader and the writer are running.
fn beside_compactions(
    bench: &Bench<'_>,
    store: &dyn Store,
) -> Result<((Phase, Phase), u64, Duration)> {
    let done = AtomicBool::new(false);
    let started = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let compactor = scope.spawn(|| -> Result<(u64, Duration)> {
            let mut count = 0;
            let begin = Instant::now();
            while !done.load(Ordering::Relaxed) {
                started.store(true, Ordering::Relaxed);
                store.compact()?;
                count += 1;
                // Sleep briefly, so that a store with nothing to compact does not spin on a core.
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok((count, begin.elapsed()))
        });
        let phases = pair(bench, store, &started);
        done.store(true, Ordering::Relaxed);
        let (count, spent) = compactor.join().map_err(|_| "the compaction panicked")??;
        Ok((phases?, count, spent))
    })
}

/// Waits until `go` is set, then runs one reader and one writer concurrently for the same duration.
fn pair(bench: &Bench<'_>, store: &dyn Store, go: &AtomicBool) -> Result<(Phase, Phase)> {
    while !go.load(Ordering::Relaxed) {
        std::thread::yield_now();
    }
    let plan = Plan::every_op(1, bench.task.settings.seconds);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| plan.run(|_| reader(bench, store)));
        let sets = plan.run(|_| writer(bench, store));
        let gets = reader.join().map_err(|_| "the reader panicked")??;
        if gets.hits != gets.ops {
            return Err(format!("{} gets found no value", gets.ops - gets.hits).into());
        }
        Ok((gets, sets?))
    })
}

fn reader<'a>(bench: &'a Bench<'_>, store: &'a dyn Store) -> impl FnMut(u64) -> Result<bool> + 'a {
    let mut rng = Rng::with_seed(3);
    let mut key = Vec::new();
    move |_| checked_get(bench, store, rng.u64(..bench.keys), &mut key)
}

/// Returns an operation that overwrites a random key.
pub fn writer<'a>(
    bench: &'a Bench<'_>,
    store: &'a dyn Store,
) -> impl FnMut(u64) -> Result<bool> + 'a {
    let mut rng = Rng::with_seed(4);
    let mut key = Vec::new();
    let mut value = Vec::new();
    move |n| {
        let i = rng.u64(..bench.keys);
        store.set(bench.data.key(i, &mut key), bench.data.value(i, n as u32, &mut value))?;
        Ok(true)
    }
}
