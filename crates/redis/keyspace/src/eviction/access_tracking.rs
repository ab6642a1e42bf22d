//! Tracks how recently or how frequently keys are accessed, using a 5-bit mark that the store keeps
//! for each key. The meaning of a mark depends on the eviction policy:
//!
//! ```text
//!  lru, ttl, random   a coarse timestamp; 31 is now
//!  lfu                a logarithmic counter
//!  lrm                unused, because sequence numbers already order the writes
//! ```
//!
//! Five bits cannot hold a timestamp, so a mark identifies the period in which the key was last
//! accessed. Old periods are merged and renumbered as time passes, which lets 31 values cover days.
//! Frequency counters decay by one per minute, as in Redis. Both kinds of aging require a pass over
//! all marks, and these passes take less than 1% of the time.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use aryavarth::{Keyspace, KvStore, MARKS, Sequence};
use aryavarth_base::clock;
use aryavarth_settings::EvictionPolicy;
use parking_lot::Mutex;

use super::timeline::{Timeline, TimelinePoint};

/// The LRU mark given to a key when it is accessed. Marks are periodically aged to lower values,
/// and 0 means that the key has not been accessed since it was written.
const NOW: u8 = MARKS as u8 - 1;
/// Minimum length of the time intervals into which key accesses are grouped for LRU eviction.
const MIN_PERIOD: Duration = Duration::from_millis(50);
/// Aging the per-key access statistics may take at most `1 / PASS_SHARE` of the elapsed time.
const PASS_SHARE: u32 = 100;
/// The interval at which LFU counters decay.
const DECAY_INTERVAL: Duration = Duration::from_secs(60);
/// Number of samples kept for mapping sequence numbers to write times.
const KNOWN_WRITES: usize = 64;

/// The kind of access statistics that are kept for each key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum AccessTrackingMode {
    #[default]
    Nothing,
    /// Track when each key was last accessed, for LRU eviction.
    Times,
    /// Track how frequently each key is accessed, for LFU eviction.
    Counts,
    /// Track only when each key was last modified, for LRM eviction.
    WriteTimes,
}

impl AccessTrackingMode {
    pub fn for_policy(policy: EvictionPolicy) -> AccessTrackingMode {
        match policy {
            EvictionPolicy::NoEviction => AccessTrackingMode::Nothing,
            EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu => AccessTrackingMode::Counts,
            EvictionPolicy::AllKeysLrm | EvictionPolicy::VolatileLrm => {
                AccessTrackingMode::WriteTimes
            }
            _ => AccessTrackingMode::Times,
        }
    }

    /// Returns the minimum interval between two passes that age the access marks.
    fn interval(self) -> Duration {
        if self == AccessTrackingMode::Counts { DECAY_INTERVAL } else { MIN_PERIOD }
    }
}

/// A time interval used to approximate LRU order: all keys last accessed within it get the same
/// access mark. The default value sorts before all other intervals.
#[derive(Clone, Copy, Debug, Default)]
pub struct AccessPeriod {
    /// The monotonic time at which the interval began, in microseconds. It is offset by 1 so that
    /// it is never zero.
    pub began: u64,
    /// The sequence number of the last write before the period ended.
    pub last_version: Sequence,
}

/// Maps each 5-bit access mark, which the index stores per key, to the Redis LFU counter value that
/// it represents. A new key starts at the first value.
const COUNTERS: [u8; MARKS] = [
    5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 17, 19, 21, 24, 27, 30, 34, 38, 43, 48, 54, 61, 69, 78,
    88, 100, 120, 145, 175, 210, 255,
];

/// Returns the average number of accesses that Redis needs to reach `counter` with its default
/// `lfu-log-factor`.
const fn uses_of(counter: u8) -> u32 {
    let above = counter as u32 - 5;
    5 * above * above - 4 * above
}

#[derive(Default)]
pub struct AccessTracker {
    kept: AtomicU8,
    /// Whether any key has been accessed since the access marks were last aged.
    has_present: AtomicBool,
    history: Mutex<History>,
}

struct History {
    /// The end time and last sequence number of up to 30 past time intervals. A key's LRU mark
    /// identifies the interval in which it was last accessed.
    moments: Timeline<Sequence>,
    writes: Timeline<Sequence>,
    next_pass: Duration,
    /// Number of times the LFU counters have decayed.
    fadings: u64,
}

impl Default for History {
    fn default() -> History {
        let moments = Timeline::new(usize::from(NOW) - 1);
        let writes = Timeline::new(KNOWN_WRITES);
        History { moments, writes, next_pass: Duration::ZERO, fadings: 0 }
    }
}

impl AccessTracker {
    #[inline]
    pub fn tracking_mode(&self) -> AccessTrackingMode {
        match self.kept.load(Ordering::Relaxed) {
            0 => AccessTrackingMode::Nothing,
            1 => AccessTrackingMode::Times,
            2 => AccessTrackingMode::Counts,
            _ => AccessTrackingMode::WriteTimes,
        }
    }

    /// Records that a client has accessed `key`.
    #[inline]
    pub fn record_access(&self, keyspace: &Keyspace, key: &[u8]) {
        match self.tracking_mode() {
            AccessTrackingMode::Nothing | AccessTrackingMode::WriteTimes => {}
            AccessTrackingMode::Times => {
                if !self.has_present.load(Ordering::Relaxed) {
                    self.has_present.store(true, Ordering::Relaxed);
                }
                keyspace.update_key_mark(key, |_| NOW);
            }
            AccessTrackingMode::Counts => keyspace.update_key_mark(key, incremented_mark),
        }
    }

    /// Switches the tracking mode, discarding all existing access marks if it changes.
    pub fn set_tracking_mode(&self, mode: AccessTrackingMode, store: &KvStore) {
        if self.tracking_mode() == mode {
            return;
        }
        self.kept.store(AccessTrackingMode::Nothing as u8, Ordering::Relaxed);
        store.reset_key_marks();
        let mut history = self.history.lock();
        *history = History::default();
        let now = clock::monotonic_now();
        history.writes.add(now, store.last_version());
        history.next_pass = now + mode.interval();
        self.kept.store(mode as u8, Ordering::Relaxed);
    }

    /// Ages the per-key access statistics if enough time has passed. Called several times per
    /// second.
    pub fn decay_access_stats(&self, store: &KvStore) {
        let mut history = self.history.lock();
        let now = clock::monotonic_now();
        if now < history.next_pass {
            return;
        }
        let new = match self.tracking_mode() {
            AccessTrackingMode::Nothing => return,
            AccessTrackingMode::Times | AccessTrackingMode::WriteTimes => {
                let version = store.last_version();
                if history.writes.points().last().is_none_or(|last| last.value != version) {
                    history.writes.add(now, version);
                }
                if !self.has_present.swap(false, Ordering::Relaxed) {
                    history.next_pass = now + MIN_PERIOD;
                    return;
                }
                history.begin_period(now, version)
            }
            AccessTrackingMode::Counts => {
                history.fadings += 1;
                decayed_marks(history.fadings)
            }
        };
        store.remap_key_marks(&new);
        let took = clock::monotonic_now().saturating_sub(now);
        history.next_pass = now + self.tracking_mode().interval().max(took * PASS_SHARE);
    }

    /// Estimates the time since a key with this access-tracking mark and this version was last read
    /// or written. Precision decreases with age: the estimate may be up to 75% too short, but is
    /// never too long.
    pub fn idle_time(&self, mark: u8, version: Sequence) -> Duration {
        if version == Sequence(0) {
            // Version 0 means that the key's last write has not been committed yet.
            return Duration::ZERO;
        }
        let history = self.history.lock();
        let now = clock::monotonic_now();
        let since = |at: Duration| now.saturating_sub(at);
        let write = history.writes.points().iter().find(|point| point.value >= version);
        let since_write = write.map_or(Duration::ZERO, |point| since(point.at));
        since_write.min(match mark {
            0 => Duration::MAX,
            NOW => Duration::ZERO,
            moment => history.end_of(moment).map_or(Duration::MAX, |end| since(end.at)),
        })
    }

    /// Returns a table that maps each value of a key's access mark to the time period that it
    /// represents.
    pub fn access_periods(&self, store: &KvStore) -> [AccessPeriod; MARKS] {
        let history = self.history.lock();
        let mut moments = [AccessPeriod::default(); MARKS];
        for mark in 1..=NOW {
            let last_version = match mark {
                NOW => Some(store.last_version()),
                _ => history.end_of(mark).map(|end| end.value),
            };
            let began = history.end_of(mark - 1).map_or(0, |end| end.at.as_micros() as u64) + 1;
            moments[usize::from(mark)] =
                AccessPeriod { began, last_version: last_version.unwrap_or_default() };
        }
        moments
    }
}

impl History {
    /// Starts a new time interval for LRU tracking. This renumbers the past intervals, so it
    /// returns a table that maps each key's old access mark to its new one.
    fn begin_period(&mut self, now: Duration, last_version: Sequence) -> [u8; MARKS] {
        // Past intervals are numbered downwards from 30, newest first, so adding an interval
        // normally decrements every number. It may also cause an old interval to be dropped. The
        // keys of the dropped interval then join the next newer interval, and all older intervals
        // keep their numbers.
        let last_kept = self.moments.add(now, last_version).map_or(0, |dropped| dropped as u8 + 1);
        std::array::from_fn(|mark| {
            let moment = mark as u8;
            if moment <= last_kept { moment } else { moment - 1 }
        })
    }

    /// Returns the end time and last sequence number of a completed access period.
    fn end_of(&self, moment: u8) -> Option<TimelinePoint<Sequence>> {
        let points = self.moments.points();
        let from_end = usize::from(NOW - moment);
        Some(points[points.len().checked_sub(from_end)?])
    }
}

/// Returns a key's LFU mark after one more access. The higher the counter, the less likely it is to
/// increase.
fn incremented_mark(mark: u8) -> u8 {
    let mark = usize::from(mark).min(MARKS - 1);
    let Some(next) = COUNTERS.get(mark + 1) else { return mark as u8 };
    let uses = uses_of(*next) - uses_of(COUNTERS[mark]);
    mark as u8 + u8::from(fastrand::u32(..uses) == 0)
}

/// Returns a table that maps each LFU mark to its value after decay step number `time`. A mark is a
/// compact encoding of an LFU counter. If two adjacent marks represent counters that differ by `n`,
/// the higher mark is decremented only on every `n`th step.
fn decayed_marks(time: u64) -> [u8; MARKS] {
    std::array::from_fn(|mark| {
        let Some(lower) = mark.checked_sub(1) else { return 0 };
        let distance = u64::from(COUNTERS[mark] - COUNTERS[lower]);
        if time.is_multiple_of(distance) { lower as u8 } else { mark as u8 }
    })
}

/// Returns the LFU counter that Redis would report for a key with this mark.
pub fn lfu_counter(mark: u8) -> u8 {
    COUNTERS[usize::from(mark).min(MARKS - 1)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_grow_like_those_of_redis_and_fade() {
        fastrand::seed(7);
        // The expected ranges come from the redis-benchmark averages in the Redis documentation,
        // for the default `lfu-log-factor`.
        for (uses, least, most) in [(1, 6, 6), (100, 7, 13), (1000, 14, 25), (100_000, 100, 200)] {
            let mark = (0..uses).fold(0, |mark, _| incremented_mark(mark));
            assert!((least..=most).contains(&lfu_counter(mark)), "{uses}: {}", lfu_counter(mark));
        }
        let mut mark = MARKS as u8 - 1;
        for time in 1..=250 {
            mark = decayed_marks(time)[usize::from(mark)];
        }
        assert!(lfu_counter(mark) < 60, "{}", lfu_counter(mark));
        assert_eq!((incremented_mark(31), decayed_marks(1)[0]), (31, 0));
    }

    #[test]
    fn access_periods_are_renumbered_as_they_age() {
        let mut history = History::default();
        // Simulate one key per second, each accessed in that second and never again.
        let mut marks: Vec<u8> = Vec::new();
        const SECONDS: u64 = 5000;
        for second in 1..=SECONDS {
            marks.push(NOW);
            let new = history.begin_period(Duration::from_secs(second), Sequence(second));
            marks.iter_mut().for_each(|mark| *mark = new[usize::from(*mark)]);
        }
        for (second, mark) in (1..).zip(&marks) {
            let idle = SECONDS - second;
            let known = history.end_of(*mark).unwrap().at;
            let shown = SECONDS - known.as_secs();
            assert!(shown <= idle && idle <= shown * 4 + 4, "{idle} seconds are shown as {shown}");
        }
        assert_eq!(
            history.begin_period(Duration::from_secs(SECONDS + 1), Sequence(0))[0],
            0,
            "not used"
        );
    }
}
