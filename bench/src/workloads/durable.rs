//! Measures the latency of writes that are each synced to disk before they are acknowledged. The
//! disk's own sync latency is measured just beforehand, because it can vary from minute to minute.

use std::sync::Mutex;
use std::time::Duration;

use fastrand::Rng;

use super::get::checked_get;
use super::phase::Plan;
use super::{Bench, Message, Say};
use crate::Result;
use crate::machine::synced_append_micros;
use crate::stores::Durability;

const PROBE: Duration = Duration::from_millis(500);

/// Measures durable sets by `writers` threads.
pub fn run(bench: &Bench<'_>, writers: usize, say: Say<'_>) -> Result<()> {
    let sync_us = synced_append_micros(&bench.task.dir.join("probe"), PROBE)?;
    let store = bench.open(Durability::Always)?;
    for run in 0..bench.task.settings.runs {
        let acknowledged = Mutex::new(Vec::new());
        let plan = Plan::every_op(writers, bench.task.settings.seconds);
        let phase = plan.run(|thread| {
            let mut rng = Rng::with_seed((run * writers + thread) as u64);
            let mut key = Vec::new();
            let mut value = Vec::new();
            let store = &store;
            let acknowledged = &acknowledged;
            move |n| {
                let i = rng.u64(..bench.keys);
                let value = bench.data.value(i, n as u32, &mut value);
                store.set(bench.data.key(i, &mut key), value)?;
                if n % 100 == 0 {
                    acknowledged.lock().map_err(|_| "a thread panicked")?.push(i);
                }
                Ok(true)
            }
        })?;
        let mut key = Vec::new();
        for i in acknowledged.into_inner()? {
            if !checked_get(bench, &*store, i, &mut key)? {
                return Err(format!("key {i} was acknowledged and is lost").into());
            }
        }
        let mut figures = phase.figures();
        figures.insert("disk_sync_us".into(), sync_us);
        say(&Message::Run { figures, notes: Vec::new() });
    }
    store.close()
}
