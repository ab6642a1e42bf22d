//! YCSB workload E: 95 % scans of 1 to 100 entries that start at a Zipfian-distributed key, and 5 %
//! inserts.
//!
//! The store is filled with even-numbered keys. Inserts use odd numbers, so that they fall between
//! existing keys.

use std::sync::atomic::{AtomicU64, Ordering};

use fastrand::Rng;

use super::get::zipf_numbers;
use super::phase::Plan;
use super::{Bench, Say};
use crate::Result;
use crate::data::Data;
use crate::random::Shuffle;
use crate::stores::{Direction, Durability, Store};

const SCANS: u64 = 95;
const LONGEST_SCAN: u64 = 100;

/// The keys that are not in the store yet, in random order.
struct NewKeys {
    order: Shuffle,
    keys: u64,
    used: AtomicU64,
}

/// Measures YCSB workload E.
pub fn run(bench: &Bench<'_>, say: Say<'_>) -> Result<()> {
    let store = bench.open(Durability::Os)?;
    let order = bench.order(0);
    bench.set_in_batches(&*store, 0..bench.keys, 0, |place| 2 * order.at(place))?;
    store.sync()?;
    bench.await_idle_disk()?;
    let new_keys = NewKeys { order: bench.order(1), keys: bench.keys, used: AtomicU64::new(0) };
    bench.repeat(say, |seconds, run| {
        let phase = Plan::sampled(1, seconds).run(|_| mix(bench, &*store, &new_keys, run))?;
        Ok(phase.figures())
    })?;
    let expected = bench.keys + new_keys.used.into_inner().min(bench.keys);
    match store.len()? {
        Some(len) if len != expected => Err(format!("{len} keys instead of {expected}").into()),
        _ => store.close(),
    }
}

fn mix<'a>(
    bench: &'a Bench<'_>,
    store: &'a dyn Store,
    new_keys: &'a NewKeys,
    seed: u64,
) -> impl FnMut(u64) -> Result<bool> + 'a {
    let popular = zipf_numbers(bench.keys, seed);
    let mut rng = Rng::with_seed(!seed);
    let mut key = Vec::new();
    let mut value = Vec::new();
    move |n| {
        if rng.u64(..100) < SCANS {
            let first = 2 * u64::from(popular[n as usize % popular.len()]);
            checked_scan(bench, store, first, rng.u64(1..=LONGEST_SCAN), &mut key)?;
        } else {
            let i = new_keys.next();
            store.set(bench.data.key(i, &mut key), bench.data.value(i, 0, &mut value))?;
        }
        Ok(true)
    }
}

impl NewKeys {
    /// Returns the number of the next key to insert. Once all have been inserted, the sequence
    /// repeats and overwrites them.
    fn next(&self) -> u64 {
        2 * self.order.at(self.used.fetch_add(1, Ordering::Relaxed) % self.keys) + 1
    }
}

/// Scans up to `length` entries starting at key number `first`. Fails if an entry is wrong or an
/// even-numbered key is missing.
fn checked_scan(
    bench: &Bench<'_>,
    store: &dyn Store,
    first: u64,
    length: u64,
    key: &mut Vec<u8>,
) -> Result<()> {
    let mut read = 0;
    let mut expected = first..=first;
    let mut good = true;
    store.scan(bench.data.key(first, key), Direction::Ascending, &mut |_, value| {
        let number = Data::number(value).unwrap_or(u64::MAX);
        good &= expected.contains(&number);
        expected = number.saturating_add(1)..=number.saturating_add(2);
        read += 1;
        read < length
    })?;
    let is_last = *expected.end() >= 2 * bench.keys;
    if good && (read == length || is_last) {
        return Ok(());
    }
    Err(format!("a scan from key {first} on: {read} entries, in order: {good}").into())
}
