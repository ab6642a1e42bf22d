//! A queue of the keys that expire within about half a minute, ordered by deadline so that they can
//! be removed promptly.
//!
//! ```text
//!  a write with a near deadline ─┐
//!  the background expiry sweep ──┴─▶ 64 ms buckets: [key key] [ ] [key] … ─▶ due ─▶ removed
//! ```
//!
//! The queue takes 16 bytes per key and only holds hints. Keys that it misses are found by the
//! sweep. A key whose deadline has since been changed is not removed by mistake, because its record
//! is checked first.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::ids::{KeyspaceNumber, Location, UnixMillis};
use crate::index::{TableNumber, Tag};

/// How far ahead deadlines are tracked, in milliseconds. The value exceeds the duration of a full
/// sweep of the default keyspace.
const HORIZON: u64 = 32_000;
/// Granularity with which deadlines are grouped, in milliseconds.
const TICK: u64 = 64;
/// Maximum number of keys in the expiry queue.
const MAX_KEYS: u64 = 1 << 20;

/// A compact reference by which an expiring key can be found in its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiringKey {
    /// A key in a hashed keyspace, identified by its hash, which other keys may share.
    Hashed { keyspace: KeyspaceNumber, table: TableNumber, tag: Tag },
    /// A key in an ordered keyspace, identified by the location of its record. If compaction moves
    /// the record, this location becomes stale and the key is left to the background expiry sweep.
    Ordered { keyspace: KeyspaceNumber, location: Location },
}

/// Whether expired keys are removed in the background.
#[cfg(feature = "server")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiredKeyRemovalMode {
    /// Expired keys are removed within about 100 ms.
    Running,
    /// Expired keys stay in the index, and are still counted, until removal is resumed.
    Paused,
}

#[derive(Debug, Default)]
pub struct ExpirySchedule {
    max_keys: usize,
    /// Keys are queued only if they expire no later than this time. If the store has no background
    /// threads, the value stays 0, because nothing would drain the queue.
    noted_until: AtomicU64,
    is_paused: AtomicBool,
    keys: Mutex<Keys>,
}

#[derive(Debug, Default)]
struct Keys {
    by_tick: BTreeMap<u64, Vec<ExpiringKey>>,
    count: usize,
}

impl ExpirySchedule {
    /// Creates a queue that uses at most `bytes` of memory.
    pub fn with_memory_limit(bytes: u64) -> ExpirySchedule {
        let max_keys = (bytes / size_of::<ExpiringKey>() as u64).min(MAX_KEYS) as usize;
        ExpirySchedule { max_keys, ..ExpirySchedule::default() }
    }

    #[cfg(feature = "server")]
    pub fn set_removal_mode(&self, removal: ExpiredKeyRemovalMode) {
        self.is_paused.store(removal == ExpiredKeyRemovalMode::Paused, Ordering::Relaxed);
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }

    /// Returns whether `deadline` is near enough to be tracked.
    #[inline]
    pub fn is_within_horizon(&self, deadline: UnixMillis) -> bool {
        deadline.0 <= self.noted_until.load(Ordering::Relaxed)
    }

    /// Queues a key for removal if its deadline is near and the queue is not full.
    pub fn schedule_removal(&self, deadline: UnixMillis, key: ExpiringKey) {
        if !self.is_within_horizon(deadline) {
            return;
        }
        let mut keys = self.keys();
        if keys.count < self.max_keys {
            keys.count += 1;
            keys.by_tick.entry(deadline.0 / TICK).or_default().push(key);
        }
    }

    /// Removes and returns up to `max_keys` keys whose deadlines have passed.
    pub fn take_due_keys(&self, now: UnixMillis, max_keys: usize) -> Vec<ExpiringKey> {
        self.noted_until.store(now.0 + HORIZON, Ordering::Relaxed);
        // Wait one extra tick before treating a key as due. A key is queued here before its write
        // is applied, so it may not be in the index yet.
        let first_later = (now.0 / TICK).saturating_sub(1);
        let mut due = Vec::new();
        let mut keys = self.keys();
        let Keys { by_tick, count } = &mut *keys;
        while due.len() < max_keys
            && let Some(mut tick) = by_tick.first_entry()
            && *tick.key() < first_later
        {
            let waiting = tick.get_mut();
            let left = waiting.len().saturating_sub(max_keys - due.len());
            due.extend(waiting.drain(left..));
            if left == 0 {
                tick.remove();
            }
        }
        *count -= due.len();
        due
    }

    fn keys(&self) -> MutexGuard<'_, Keys> {
        // Ignore lock poisoning. The scheduled keys are only hints, so it is harmless if a panic
        // loses some of them.
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMillis = UnixMillis(1_000_000);

    fn key(tag: u64) -> ExpiringKey {
        let keyspace = KeyspaceNumber::DEFAULT;
        let table = TableNumber::FIRST;
        ExpiringKey::Hashed { keyspace, table, tag: Tag::from_low_bits(tag) }
    }

    fn at(millis: u64) -> UnixMillis {
        UnixMillis(NOW.0 + millis)
    }

    #[test]
    fn keys_are_due_shortly_after_their_deadlines() {
        let soon = ExpirySchedule::with_memory_limit(u64::MAX);
        soon.schedule_removal(at(1), key(0));
        assert_eq!(soon.take_due_keys(at(10_000), 9), [], "nothing was taken before");
        soon.schedule_removal(at(11_000), key(1));
        soon.schedule_removal(at(12_000), key(2));
        soon.schedule_removal(at(10_000 + HORIZON + 1), key(3));
        assert_eq!(soon.take_due_keys(at(11_000), 9), []);
        assert_eq!(soon.take_due_keys(at(11_000 + 3 * TICK), 9), [key(1)]);
        assert_eq!(soon.take_due_keys(at(1_000_000), 9), [key(2)]);
        assert_eq!(soon.keys().count, 0);
    }

    #[test]
    fn the_table_stays_within_its_memory() {
        let soon = ExpirySchedule::with_memory_limit(3 * size_of::<ExpiringKey>() as u64);
        soon.take_due_keys(NOW, 0);
        (0..5).for_each(|tag| soon.schedule_removal(at(1), key(tag)));
        assert_eq!(soon.take_due_keys(at(5000), 9).len(), 3);
    }

    #[test]
    fn many_keys_are_taken_in_parts() {
        let soon = ExpirySchedule::with_memory_limit(u64::MAX);
        soon.take_due_keys(NOW, 0);
        (0..5).for_each(|tag| soon.schedule_removal(at(1), key(tag)));
        soon.schedule_removal(at(1000), key(5));
        let taken: Vec<usize> = (0..4).map(|_| soon.take_due_keys(at(5000), 2).len()).collect();
        assert_eq!(taken, [2, 2, 2, 0]);
    }
}
