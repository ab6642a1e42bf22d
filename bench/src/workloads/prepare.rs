//! The untimed parts of a benchmark: filling a store, waiting for it to become idle, and verifying
//! its contents.

use std::time::{Duration, Instant};

use fastrand::Rng;

use super::{Bench, Message, Say};
use crate::Result;
use crate::metrics::Figures;
use crate::random::Shuffle;
use crate::stores::{Durability, Pair, Store};
use crate::usage::Disk;

const BATCH: usize = 1000;
const QUIET: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(100);

impl Bench<'_> {
    /// Sets the keys `from..keys` once, in batches.
    pub fn fill(&self, store: &dyn Store, from: u64) -> Result<()> {
        self.set_in_batches(store, from..self.keys, 0, |i| i)
    }

    /// Overwrites the keys in batches with their values for `version`. Each version has its own
    /// random key order, and `from` is the position in that order at which to start.
    pub fn overwrite(&self, store: &dyn Store, version: u32, from: u64) -> Result<()> {
        let order = self.order(version);
        self.set_in_batches(store, from..self.keys, version, |i| order.at(i))
    }

    /// Returns the random order in which the keys are written in overwrite round `version`.
    pub fn order(&self, version: u32) -> Shuffle {
        Shuffle::new(self.keys, u64::from(version))
    }

    /// Opens a store, sets all keys in random order, and waits until its disk usage stabilizes.
    pub fn open_filled(&self) -> Result<Box<dyn Store>> {
        let store = self.open(Durability::Os)?;
        self.overwrite(&*store, 0, 0)?;
        store.sync()?;
        self.await_idle_disk()?;
        Ok(store)
    }

    /// Calls `phase` once per run and reports its metrics, after a shorter call to warm up the
    /// caches. `phase` receives its duration in seconds and the run number.
    pub fn repeat(&self, say: Say<'_>, phase: impl Fn(f64, u64) -> Result<Figures>) -> Result<()> {
        let seconds = self.task.settings.seconds;
        phase(seconds / 2.0, 0)?;
        for run in 1..=self.task.settings.runs as u64 {
            let figures = phase(seconds, run)?;
            say(&Message::Run { figures, notes: Vec::new() });
        }
        Ok(())
    }

    /// Sets the key `key_at(position)` for each position in `places`, in batches.
    pub fn set_in_batches(
        &self,
        store: &dyn Store,
        places: std::ops::Range<u64>,
        version: u32,
        key_at: impl Fn(u64) -> u64,
    ) -> Result<()> {
        let mut batch: Vec<Pair> = vec![Pair::default(); BATCH];
        let mut used = 0;
        for place in places {
            let (key, value) = &mut batch[used];
            self.data.key(key_at(place), key);
            self.data.value(key_at(place), version, value);
            used += 1;
            if used == BATCH {
                store.set_many(&batch)?;
                used = 0;
            }
        }
        store.set_many(&batch[..used])
    }

    /// Waits until disk usage has been unchanged for two seconds, or until the timeout. Returns the
    /// time until the last change.
    pub fn await_idle_disk(&self) -> Result<Duration> {
        let limit = Duration::from_secs_f64(self.task.settings.idle_timeout);
        let begin = Instant::now();
        let mut disk = Disk::of(&self.task.dir)?;
        let mut changed = begin;
        while changed.elapsed() < QUIET && begin.elapsed() < limit {
            std::thread::sleep(POLL);
            let now = Disk::of(&self.task.dir)?;
            if now != disk {
                (disk, changed) = (now, Instant::now());
            }
        }
        Ok(changed - begin)
    }

    /// Verifies the complete values of 1,000 random keys, and the total number of keys.
    pub fn verify(&self, store: &dyn Store, oldest: u32) -> Result<()> {
        let mut rng = Rng::with_seed(0xc0de);
        let mut key = Vec::new();
        for _ in 0..1000 {
            let i = rng.u64(..self.keys);
            let mut good = false;
            let found = store.get(self.data.key(i, &mut key), &mut |value| {
                let version = crate::data::Data::version(value);
                good = self.data.is_intact(i, value) && version.is_none_or(|v| v >= oldest);
            })?;
            if !found || !good {
                return Err(format!("key {i}: found {found}, right value {good}").into());
            }
        }
        match store.len()? {
            Some(len) if len != self.keys => {
                Err(format!("{len} keys instead of {}", self.keys).into())
            }
            _ => Ok(()),
        }
    }
}
