//! Tracks when the next key of each shard expires. Until that time, the shard does not need to
//! replicate a new time mark, which is the time up to which its keys may be treated as expired.
//!
//! Deadlines in the *near* future are tracked per slot range, with a resolution of one second. Of
//! the *far* deadlines, only the earliest is kept, and each pass of the expiry sweep recomputes it.
//!
//! ```text
//!  writes ───────┐             ┌─ near: recorded per slot range and second
//!  expiry sweep ─┴─▶ deadline ─┴─ far:  only the earliest is recorded
//! ```
//!
//! The tracking is conservative, so it may report a deadline too early or spuriously but never
//! misses one. For example, the deadlines of deleted keys are retained, and until the sweep has
//! completed a full pass, any key is assumed to be able to expire immediately.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth::{DeadlineWatcher, KvStore, UnixMillis};
use aryavarth_topology::{ShardId, Slot, SlotOwners};
use parking_lot::Mutex;

use crate::local_shards::LocalShards;
use crate::reserved;

const SECOND: u64 = 1000;
/// Deadlines within this many milliseconds are tracked individually. This is longer than two passes
/// of the expiry sweep.
const HORIZON: u64 = 90 * SECOND;
/// For this many seconds after a command, the command's slot range is assumed to contain expiring
/// keys. This covers expiry times stored inside values, which the store cannot see, and keys that
/// expire between two calls to `update`.
const SECONDS_IN_USE: u64 = 3;
/// Number of seconds for which an expiry deadline is remembered after it has passed. By then, the
/// leader has either advanced the shard's replicated timestamp past the deadline or stopped
/// serving.
const SECONDS_KEPT: u64 = 15;

/// The upcoming expiry deadlines in a store, as of the last [`update`](ExpiryDeadlines::update).
#[derive(Debug)]
pub struct ExpiryDeadlines {
    store: KvStore,
    shards: Arc<LocalShards>,
    reports: Arc<Reports>,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// The expiry times of the keys in each slot range, at a resolution of one second. Ranges
    /// without expiring keys are omitted.
    seconds: BTreeMap<ShardId, BTreeSet<u64>>,
    /// The time up to which `seconds` includes every expiration.
    until: u64,
}

/// The shards in which a key may expire by a given time. Only the time marks of these shards need
/// to be checked. A time mark is the replicated timestamp up to which a shard may expire keys.
#[derive(Debug, PartialEq, Eq)]
pub struct ExpiringShards {
    pub shards: BTreeSet<ShardId>,
    /// For the shards that are not listed in `shards`, the time up to which none of their keys
    /// expires. This is `None` if all shards are listed.
    pub others_until: Option<UnixMillis>,
}

/// The expiry deadlines that the store has reported.
#[derive(Debug)]
struct Reports {
    slots: Arc<SlotOwners>,
    /// The timestamp up to which deadlines are tracked individually.
    near_until: AtomicU64,
    /// The near-term deadlines reported since the last update. Each is stored as the key's slot
    /// range and the expiry time in seconds.
    near: Mutex<BTreeSet<(ShardId, u64)>>,
    /// The earliest distant deadline reported since the last sweep finished.
    far: AtomicU64,
    /// The earliest distant deadline found by the last completed sweep, or 0 if no sweep has
    /// completed yet. A sweep holds this lock during its final step.
    far_in_last_pass: Mutex<u64>,
}

impl DeadlineWatcher for Reports {
    fn found(&self, key: &[u8], deadline: UnixMillis) {
        if deadline.0 <= self.near_until.load(Ordering::Relaxed)
            && let Some(ranges) = self.slots.max_shards()
        {
            self.near
                .lock()
                .insert((reserved::slot_range_for_key(ranges, key), deadline.0 / SECOND));
        } else if deadline.0 < self.far.load(Ordering::SeqCst) {
            self.far.fetch_min(deadline.0, Ordering::SeqCst);
        }
    }

    fn swept(&self) {
        let mut last = self.far_in_last_pass.lock();
        *last = self.far.swap(u64::MAX, Ordering::SeqCst);
    }
}

impl Reports {
    fn earliest_far(&self) -> u64 {
        let last = self.far_in_last_pass.lock();
        self.far.load(Ordering::SeqCst).min(*last)
    }
}

impl ExpiryDeadlines {
    pub fn new(store: KvStore, shards: Arc<LocalShards>) -> ExpiryDeadlines {
        let reports = Arc::new(Reports {
            slots: Arc::clone(shards.slots()),
            near_until: AtomicU64::new(0),
            near: Mutex::default(),
            far: AtomicU64::new(u64::MAX),
            far_in_last_pass: Mutex::new(0),
        });
        let deadlines = ExpiryDeadlines { store, shards, reports, known: Mutex::default() };
        deadlines.reset();
        deadlines
    }

    /// Discards all tracked deadlines and starts again. This is needed after the clock is set back,
    /// because deadlines that were already dropped may be in the future again.
    pub fn reset(&self) {
        let mut known = self.known.lock();
        *known = Known::default();
        self.store.set_deadline_watcher(Arc::clone(&self.reports) as Arc<dyn DeadlineWatcher>);
        *self.reports.far_in_last_pass.lock() = 0;
    }

    /// Updates the known deadlines from newly reported deadlines and recent commands. The result is
    /// only relied on for times up to `valid_until`, because later writes may add more deadlines.
    pub fn update(&self, valid_until: UnixMillis) {
        let mut known = self.known.lock();
        let now = self.store.now().0;
        // Read the earliest distant deadline before the near ones. An approaching deadline is added
        // to the near set before it stops counting as distant, so this order cannot miss any.
        known.until = self.reports.earliest_far().saturating_sub(1).min(valid_until.0);
        // Track near deadlines individually only if there are several shards. This tracking lets
        // idle shards skip replicating their expiry timestamp, but a single shard always replicates
        // it. Without the tracking, writers can report deadlines without taking a lock.
        let map = self.shards.slots().shard_map();
        let has_several =
            map.is_some_and(|map| map.slot_range_count(ShardId(1)) < map.max_shards().get());
        let near_until = if has_several { now + HORIZON } else { 0 };
        self.reports.near_until.store(near_until, Ordering::Relaxed);
        let second = now / SECOND;
        known.seconds.retain(|_, seconds| {
            while seconds.first().is_some_and(|first| first + SECONDS_KEPT < second) {
                seconds.pop_first();
            }
            !seconds.is_empty()
        });
        let near = std::mem::take(&mut *self.reports.near.lock());
        for (range, second) in near {
            known.seconds.entry(range).or_default().insert(second);
        }
        for range in self.shards.take_active_ranges() {
            known.seconds.entry(range).or_default().extend(second..=second + SECONDS_IN_USE);
        }
    }

    /// Returns the shards that may contain a key that expires by `time`.
    ///
    /// The cost is proportional to the number of slot ranges with upcoming deadlines. If the
    /// deadlines are not known as far ahead as `time`, all shards are returned.
    pub fn shards_expiring_by(&self, time: UnixMillis) -> ExpiringShards {
        let Some(map) = self.shards.slots().shard_map() else {
            return ExpiringShards { shards: BTreeSet::new(), others_until: None };
        };
        let known = self.known.lock();
        if known.until < time.0 || map.count() == 1 {
            return ExpiringShards { shards: map.shards().collect(), others_until: None };
        }
        let owner = |range: &ShardId| {
            let first = *map.max_shards().slots_in_range(*range)?.start();
            Some(map.shard_of(Slot::new(first)?))
        };
        let shards = known.seconds.keys().filter_map(owner).collect();
        ExpiringShards { shards, others_until: Some(UnixMillis(known.until)) }
    }

    /// Returns a lower bound for the next time after `time_mark` at which a key of `shard` expires.
    pub fn next_expiry_lower_bound(&self, shard: ShardId, time_mark: UnixMillis) -> UnixMillis {
        // If one shard holds all slots, return its time mark unchanged. A replicated server does
        // not track which slot ranges its commands access, and with only one shard the time mark is
        // cheap to write anyway.
        let map = self
            .shards
            .slots()
            .shard_map()
            .filter(|map| map.slot_range_count(shard) < map.max_shards().get());
        let Some(ranges) = map.and_then(|map| map.slot_range_ids(shard)) else { return time_mark };
        let known = self.known.lock();
        let after_mark = time_mark.0.saturating_add(1) / SECOND..;
        let next = |range: ShardId| {
            let second = known.seconds.get(&range)?.range(after_mark.clone()).next()?;
            Some((second * SECOND).saturating_sub(1))
        };
        time_mark.max(UnixMillis(ranges.filter_map(next).fold(known.until, u64::min)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use aryavarth::disk::sim::SimDisk;
    use aryavarth::{Maintenance, Options, WriteBatch};
    use aryavarth_topology::{ShardCount, Sharding};

    use super::*;

    const MARK: UnixMillis = UnixMillis(1);
    const NO_LIMIT: UnixMillis = UnixMillis(u64::MAX);

    #[test]
    fn a_mark_covers_the_time_before_the_next_deadline_that_its_shard_may_have() {
        let disk = SimDisk::new();
        let options =
            Options::tiny_for_tests().maintenance(Maintenance::Manual).disk(Arc::new(disk.clone()));
        let store = KvStore::open_with("/store", options).unwrap();
        let deadline = (store.now().0 / SECOND + 3600) * SECOND;
        store.write(WriteBatch::new().set_expiring("k", "v", UnixMillis(deadline))).unwrap();
        let shards = Arc::<LocalShards>::default();
        shards.slots().set_sharding(Sharding::Fixed(ShardCount::new(2).unwrap()));
        let deadlines = ExpiryDeadlines::new(store.clone(), Arc::clone(&shards));
        let own = shards.slots().owner_of(Slot::for_key(b"k"));
        let covered = |mark, limit| {
            deadlines.update(limit);
            [own, ShardId(3 - own.0)].map(|shard| deadlines.next_expiry_lower_bound(shard, mark).0)
        };
        let expiring = |time| Vec::from_iter(deadlines.shards_expiring_by(UnixMillis(time)).shards);
        assert_eq!(covered(MARK, NO_LIMIT), [MARK.0; 2], "the key is not found yet");
        assert_eq!(expiring(1).len(), 2);

        store.sweep_expired().unwrap();
        assert_eq!(covered(MARK, NO_LIMIT), [deadline - 1; 2], "a far key may be in any shard");
        assert_eq!(expiring(deadline - 1), []);
        assert_eq!(expiring(deadline).len(), 2);
        assert_eq!(covered(MARK, UnixMillis(7)), [7; 2]);

        disk.advance_clocks(Duration::from_secs(3590));
        assert_eq!(covered(MARK, NO_LIMIT), [deadline - 1; 2]);
        store.sweep_expired().unwrap();
        assert_eq!(covered(MARK, NO_LIMIT), [deadline - 1, u64::MAX - 1]);
        assert_eq!(expiring(deadline), [own]);
        assert_eq!(covered(UnixMillis(deadline + SECOND), NO_LIMIT), [u64::MAX - 1; 2]);

        deadlines.reset();
        assert_eq!(covered(MARK, NO_LIMIT), [MARK.0; 2]);
    }
}
