//! Measures the results shown on the benchmark page. All phases share one store, because filling a
//! store takes longer than running all the phases.

use super::phase::Plan;
use super::{Bench, Message, Say, get, reopen, scan, ycsb};
use crate::Result;
use crate::metrics::Figures;
use crate::rows::Pick;
use crate::stores::{Durability, OURS, Store};

const SCAN_LENGTH: u64 = 100;

/// Loads, reads and updates a store, and then keeps writing until the process is killed so that
/// reopening can be measured.
pub fn run(bench: &Bench<'_>, say: Say<'_>) -> Result<()> {
    let owner = bench.open(Durability::Os)?;
    let store = &*owner;
    let seconds = bench.task.settings.seconds;
    let plan = |threads| Plan::sampled(threads, seconds);
    let mut figures = Figures::from([("load_per_s".into(), load(bench, store)?)]);
    bench.await_idle_disk()?;
    read_all(bench, store)?;
    bench.memory_figures(&mut figures)?;
    bench.disk_figures(&mut figures)?;

    let mut add = |name: &str, rate: f64| figures.insert(name.into(), rate);
    add("get_1t_per_s", get::phase(bench, store, Pick::Uniform, plan(1), 1)?.rate());
    add("get_2t_per_s", get::phase(bench, store, Pick::Uniform, plan(2), 2)?.rate());
    let is_ordered = bench.task.store != OURS;
    if is_ordered {
        add("scan_per_s", scan::ascending(bench, store, SCAN_LENGTH, seconds)?.rate());
    }
    add("ycsb_b_per_s", ycsb::phase(bench, store, 95, plan(2), 3)?.rate());
    add("ycsb_a_per_s", ycsb::phase(bench, store, 50, plan(2), 4)?.rate());
    if is_ordered {
        let (scans, sets) = scan::with_writer(bench, store, SCAN_LENGTH, 2, seconds, 5)?;
        add("busy_scan_per_s", scans.rate());
        add("sets_per_s", sets.rate());
    }
    say(&Message::Run { figures, notes: Vec::new() });
    reopen::write_until_killed(bench, store, say)
}

/// Sets each key once in random order, and returns the throughput of the timed part.
fn load(bench: &Bench<'_>, store: &dyn Store) -> Result<f64> {
    let order = &bench.order(0);
    let plan = Plan { ops: bench.keys, ..Plan::sampled(1, bench.task.settings.limit) };
    let phase = plan.run(|_| {
        let mut key = Vec::new();
        let mut value = Vec::new();
        move |place| {
            let i = order.at(place);
            store.set(bench.data.key(i, &mut key), bench.data.value(i, 0, &mut value))?;
            Ok(true)
        }
    })?;
    bench.overwrite(store, 0, phase.ops)?;
    store.sync()?;
    Ok(phase.rate())
}

/// Checks each key, which also fills the cache of the store.
fn read_all(bench: &Bench<'_>, store: &dyn Store) -> Result<()> {
    let mut key = Vec::new();
    for i in 0..bench.keys {
        if !get::checked_get(bench, store, i, &mut key)? {
            return Err(format!("key {i} was set and is missing").into());
        }
    }
    Ok(())
}
