//! The operations on the store that are measured.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use aryavarth::{Durability, KvStore, Options, WriteBatch};

use super::rate::{Rate, Stopwatch};
use crate::arguments::Bench;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Maximum number of sets in a batch, and maximum length of a batch in bytes.
const BATCH: u64 = 1000;
const BATCH_BYTES: u64 = 4 << 20;

/// The keys, values and threads of a run.
pub struct Workload {
    keys: u64,
    value: Vec<u8>,
    threads: u64,
}

impl Workload {
    pub fn new(arguments: &Bench) -> Workload {
        Workload {
            keys: arguments.keys.get() as u64,
            value: vec![b'v'; arguments.value],
            threads: arguments.threads.get() as u64,
        }
    }

    /// Length of a key and a value, in bytes.
    pub fn set_bytes(&self) -> u64 {
        (key(0).len() + self.value.len()) as u64
    }

    /// Number of sets in a batch.
    fn batch(&self) -> u64 {
        BATCH.min(BATCH_BYTES / self.set_bytes()).max(1)
    }

    /// Opens or creates the store in `directory`.
    pub fn open(&self, directory: &Path, durability: Durability) -> Result<KvStore> {
        Ok(KvStore::open_with(directory, Options::default().durability(durability))?)
    }

    /// Sets single keys with all threads.
    pub fn sets(&self, store: &KvStore, time: Duration) -> Result<Rate> {
        self.repeat(time, |choice| Ok(store.set(key(choice), &self.value)?))
    }

    /// Sets one of `parts` equal parts of the keys in batches, then syncs.
    pub fn load(&self, store: &KvStore, part: u64, parts: u64) -> Result<Rate> {
        let (begin, end) = (self.keys * part / parts, self.keys * (part + 1) / parts);
        let watch = Stopwatch::start();
        let most = self.batch();
        for first in (begin..end).step_by(most as usize) {
            let mut batch = WriteBatch::new();
            for number in first..end.min(first + most) {
                batch.set(key(number), self.value.as_slice());
            }
            store.write(&batch)?;
        }
        store.sync()?;
        Ok(Rate { amount: end - begin, time: watch.elapsed() })
    }

    /// Gets existing keys with all threads. Fails with [`Exit::Corrupt`] if a key is missing.
    pub fn gets(&self, store: &KvStore, time: Duration) -> Result<Rate> {
        self.repeat(time, |choice| match store.get(key(choice))? {
            Some(_) => Ok(()),
            None => Err(Failure::new(Exit::Corrupt, format!("key {choice} is missing"))),
        })
    }

    /// Calls `operation` with random key numbers on all threads until the time is over.
    fn repeat(&self, time: Duration, operation: impl Fn(u64) -> Result<()> + Sync) -> Result<Rate> {
        let calls = AtomicU64::new(0);
        let watch = Stopwatch::start();
        let one_thread = |number: u64| {
            let mut random = fastrand::Rng::with_seed(number);
            let mut done = 0;
            let mut outcome = Ok(());
            while outcome.is_ok() && (done == 0 || watch.elapsed() < time) {
                outcome = operation(random.u64(..self.keys));
                done += 1;
            }
            calls.fetch_add(done, Ordering::Relaxed);
            outcome
        };
        thread::scope(|scope| {
            let started: Vec<_> =
                (0..self.threads).map(|number| scope.spawn(move || one_thread(number))).collect();
            started.into_iter().try_for_each(|thread| {
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
        })?;
        Ok(Rate { amount: calls.into_inner(), time: watch.elapsed() })
    }
}

fn key(number: u64) -> [u8; 16] {
    let mut key = *b"key-000000000000";
    let mut rest = number;
    for digit in key[4..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_of_large_values_are_short() {
        let batch = |length| Workload { keys: 1, value: vec![0; length], threads: 1 }.batch();
        assert_eq!((batch(0), batch(128), batch(200_000), batch(16 << 20)), (1000, 1000, 20, 1));
    }
}
