//! Measures how long it takes to open a store whose process was killed while writing.

use std::time::Instant;

use fastrand::Rng;

use super::get::checked_get;
use super::overwrite::ROUNDS;
use super::{Bench, Message, Say};
use crate::Result;
use crate::stores::{Durability, Store};
use crate::usage::{Cpu, evict};

/// Fills the store, overwrites it, and writes until it is killed.
pub fn prepare(bench: &Bench<'_>, say: Say<'_>) -> Result<()> {
    let store = bench.open(Durability::Os)?;
    bench.fill(&*store, 0)?;
    for version in 1..=ROUNDS {
        bench.overwrite(&*store, version, 0)?;
    }
    write_until_killed(bench, &*store, say)
}

/// Syncs the store, notifies the parent that it is ready, and overwrites random keys until the
/// process is killed.
pub fn write_until_killed(bench: &Bench<'_>, store: &dyn Store, say: Say<'_>) -> Result<()> {
    store.sync()?;
    say(&Message::Ready);
    let mut rng = Rng::with_seed(1);
    let mut key = Vec::new();
    let mut value = Vec::new();
    loop {
        let i = rng.u64(..bench.keys);
        let value = bench.data.value(i, ROUNDS + 1, &mut value);
        store.set(bench.data.key(i, &mut key), value)?;
    }
}

/// Opens the store and gets one key, then checks that no synced write was lost. `synced` is the
/// minimum version that every value must have.
pub fn measure(bench: &Bench<'_>, synced: u32, say: Say<'_>) -> Result<()> {
    if bench.task.settings.cold {
        evict(&bench.task.dir)?;
    }
    let cpu = Cpu::now();
    let begin = Instant::now();
    let store = bench.open(Durability::Os)?;
    let found = checked_get(bench, &*store, bench.keys / 2, &mut Vec::new())?;
    let elapsed = begin.elapsed();
    let cpu = Cpu::now() - cpu;
    if !found {
        return Err("the first key asked for was synced and is lost".into());
    }
    let millis = |time: std::time::Duration| time.as_secs_f64() * 1e3;
    let mut figures = [
        ("open_wall_ms".to_owned(), millis(elapsed)),
        ("open_user_ms".to_owned(), millis(cpu.user)),
        ("open_sys_ms".to_owned(), millis(cpu.sys)),
    ]
    .into();
    bench.memory_figures(&mut figures)?;
    bench.disk_figures(&mut figures)?;
    bench.gauge_figures(&*store, &mut figures);
    bench.verify(&*store, synced)?;
    store.close()?;
    say(&Message::Run { figures, notes: Vec::new() });
    Ok(())
}
