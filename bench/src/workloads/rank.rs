//! Benchmarks for counting the keys in a range and finding an entry by rank. Stores without native
//! support scan the keys instead.

use fastrand::Rng;

use super::phase::Plan;
use super::{Bench, Say};
use crate::Result;

/// Measures how fast the store counts the keys in a range that contains `length` keys.
pub fn count(bench: &Bench<'_>, length: u64, say: Say<'_>) -> Result<()> {
    let length = length.min(bench.keys);
    let store = bench.open_filled()?;
    bench.repeat(say, |seconds, run| {
        let phase = Plan::sampled(1, seconds).run(|_| {
            let mut rng = Rng::with_seed(run);
            let mut from = Vec::new();
            let mut to = Vec::new();
            let store = &store;
            move |_| {
                let first = rng.u64(..=bench.keys - length);
                let from = bench.data.key(first, &mut from);
                let counted = store.count(from, bench.data.key(first + length, &mut to))?;
                if counted != length {
                    return Err(format!("{counted} keys instead of {length}").into());
                }
                Ok(true)
            }
        })?;
        Ok(phase.figures())
    })?;
    store.close()
}

/// Measures lookups of entries by their rank. All ranks are equally likely.
pub fn nth(bench: &Bench<'_>, say: Say<'_>) -> Result<()> {
    let store = bench.open_filled()?;
    bench.repeat(say, |seconds, run| {
        let phase = Plan::sampled(1, seconds).run(|_| {
            let mut rng = Rng::with_seed(run);
            let store = &store;
            move |_| {
                let rank = rng.u64(..bench.keys);
                let mut good = false;
                store.nth(rank, &mut |value| good = bench.data.matches(rank, value))?;
                if !good {
                    return Err(format!("rank {rank} has a wrong entry, or none").into());
                }
                Ok(true)
            }
        })?;
        Ok(phase.figures())
    })?;
    store.close()
}
