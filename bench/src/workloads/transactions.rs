//! Benchmarks transactions that read two random keys and increment the versions in their values.
//! The sum of all versions then reveals any lost update.

use fastrand::Rng;

use super::phase::Plan;
use super::{Bench, Message, Say};
use crate::Result;
use crate::data::Data;
use crate::stores::{Durability, Store};

const CHANGED_KEYS: usize = 2;

/// Measures the performance of transactions. `keys` limits the number of keys in the store.
pub fn run(
    bench: &Bench<'_>,
    durability: Durability,
    threads: usize,
    keys: u64,
    say: Say<'_>,
) -> Result<()> {
    let keys = keys.min(bench.keys);
    let store = bench.open(Durability::Os)?;
    bench.set_in_batches(&*store, 0..keys, 0, |i| i)?;
    store.close()?;
    let store = bench.open(durability)?;
    // Reading all versions also warms up the caches.
    let before = sum_of_versions(bench, &*store, keys)?;
    let raise = |old: &[u8]| {
        let (i, version) = Data::number(old).zip(Data::version(old)).unwrap_or_default();
        let mut new = Vec::new();
        bench.data.value(i, version + 1, &mut new);
        new
    };
    let phase = Plan::sampled(threads, bench.task.settings.seconds).run(|thread| {
        let mut rng = Rng::with_seed(thread as u64);
        let store = &store;
        let mut chosen = vec![Vec::new(); CHANGED_KEYS];
        move |_| {
            for key in &mut chosen {
                bench.data.key(rng.u64(..keys), key);
            }
            store.transact(&chosen, &raise).map(|()| true)
        }
    })?;
    let updates = sum_of_versions(bench, &*store, keys)? - before;
    if updates != phase.ops * CHANGED_KEYS as u64 {
        return Err(format!("{} transactions made {updates} updates", phase.ops).into());
    }
    say(&Message::Run { figures: phase.figures(), notes: Vec::new() });
    store.close()
}

fn sum_of_versions(bench: &Bench<'_>, store: &dyn Store, keys: u64) -> Result<u64> {
    let mut key = Vec::new();
    (0..keys).try_fold(0, |sum, i| {
        let mut version = None;
        store.get(bench.data.key(i, &mut key), &mut |value| version = Data::version(value))?;
        Ok(sum + u64::from(version.ok_or("a value is missing, or too short for a version")?))
    })
}
