//! `maxmemory`: what happens to commands that store something while the [size](crate::eviction::size) of
//! the data is above it. The thread of the eviction compares the two every 10 ms.
//!
//! ```text
//!  noeviction        size > maxmemory ───────────────────────▶ Refused: -OOM
//!  other policies    size > maxmemory by more than a margin ─▶ Waiting: for the eviction
//!                    nothing can be evicted ─────────────────▶ Refused: -OOM
//! ```
//!
//! So the data can exceed the limit by what clients write between two checks, and by the writes in
//! flight. The limit has no effect while the server loads data or follows a source.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use aryavarth::{KvStore, Meter, Sequence};
use aryavarth_cluster::clock;
use aryavarth_settings::{Bytes, EvictionPolicy};
use parking_lot::Mutex;

use crate::Data;
use crate::eviction::size::DataSize;

/// Commands that store something wait while the data exceeds the limit by more than one part in this
/// many.
const MARGIN: u64 = 32;
/// Maximum time for which they wait for the first count of the data, if it may exceed the limit.
const FIRST_COUNT: Duration = Duration::from_secs(1);

/// What happens to commands that store something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Storing {
    #[default]
    Allowed,
    /// They wait until keys were evicted.
    Waiting,
    /// They are refused.
    Refused,
}

/// Whether the data exceeds the limit.
#[derive(Debug)]
pub struct DataLimit {
    pub size: Arc<DataSize>,
    /// Locked during a comparison, so that none with older settings overwrites its result.
    limit: Mutex<Limit>,
    storing: AtomicU8,
    /// The search that found nothing to evict.
    searched: Mutex<Option<Search>>,
    /// Since when the data exceeds the limit, in microseconds of the monotonic clock plus 1; or 0.
    exceeded_since: AtomicU64,
    /// Microseconds for which it did before.
    exceeded_before: AtomicU64,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    /// 0 for none.
    bytes: u64,
    policy: EvictionPolicy,
    /// Since when there is a limit, by the monotonic clock.
    since: Duration,
}

/// A search of all keys that found nothing to evict.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    /// When it began, by the monotonic clock.
    pub began: Duration,
    /// The last write before it.
    pub version: Sequence,
}

impl DataLimit {
    pub fn new(limit: Bytes, policy: EvictionPolicy, store: &KvStore) -> DataLimit {
        let data_limit = DataLimit {
            size: Arc::default(),
            limit: Mutex::new(Limit { bytes: 0, policy, since: Duration::ZERO }),
            storing: AtomicU8::default(),
            searched: Mutex::default(),
            exceeded_since: AtomicU64::default(),
            exceeded_before: AtomicU64::default(),
        };
        data_limit.set(limit, policy, store);
        data_limit
    }

    /// Begins to count the data with the first limit, and ends with none.
    fn set(&self, bytes: Bytes, policy: EvictionPolicy, store: &KvStore) {
        let mut limit = self.limit.lock();
        if (limit.bytes > 0) != (bytes.0 > 0) {
            store.set_meter((bytes.0 > 0).then(|| Arc::clone(&self.size) as Arc<dyn Meter>));
            limit.since = clock::monotonic();
        }
        (limit.bytes, limit.policy) = (bytes.0, policy);
        *self.searched.lock() = None;
    }

    /// The size that is compared with the limit. `None` without a limit: nothing is counted then.
    pub fn used(&self, data: &Data) -> Option<u64> {
        let is_counted = self.limit.lock().bytes > 0;
        is_counted.then(|| self.size.total(&data.databases))
    }

    #[inline]
    pub fn storing(&self) -> Storing {
        match self.storing.load(Ordering::Relaxed) {
            0 => Storing::Allowed,
            1 => Storing::Waiting,
            _ => Storing::Refused,
        }
    }

    /// Wakes the commands that wait, if their wait may be over. The limit must be locked.
    fn set_storing(&self, data: &Data, storing: Storing) {
        let before = self.storing();
        self.storing.store(storing as u8, Ordering::Relaxed);
        if before != Storing::Allowed && before != storing {
            data.host.wake_workers();
        }
    }

    /// Refuses commands that store something, as this search found nothing to evict.
    pub(crate) fn refuse_after(&self, data: &Data, search: Search) {
        *self.searched.lock() = Some(search);
        self.compare(data);
        data.host.wake_workers();
    }

    /// Ends the refusal, as keys were evicted.
    pub(crate) fn forget_search(&self) {
        *self.searched.lock() = None;
    }

    pub(crate) fn last_search(&self) -> Option<Search> {
        *self.searched.lock()
    }

    /// Notes whether the data exceeds the limit, for the statistics.
    fn note_excess(&self, is_exceeded: bool, now: Duration) {
        let now = now.as_micros() as u64 + 1;
        if !is_exceeded {
            let since = self.exceeded_since.swap(0, Ordering::Relaxed);
            if since > 0 {
                self.exceeded_before.fetch_add(now.saturating_sub(since), Ordering::Relaxed);
            }
        } else if self.exceeded_since.load(Ordering::Relaxed) == 0 {
            self.exceeded_since.store(now, Ordering::Relaxed);
        }
    }

    /// For how long the data has exceeded the limit now, and in total.
    pub fn exceeded_for(&self) -> (Duration, Duration) {
        let since = self.exceeded_since.load(Ordering::Relaxed);
        let now = clock::monotonic().as_micros() as u64 + 1;
        let current = if since > 0 { now.saturating_sub(since) } else { 0 };
        let total = current + self.exceeded_before.load(Ordering::Relaxed);
        (Duration::from_micros(current), Duration::from_micros(total))
    }

    /// Applies other settings.
    pub fn apply(&self, data: &Data, limit: Bytes, policy: EvictionPolicy) {
        self.set(limit, policy, &data.store);
        self.compare(data);
    }

    /// Compares the size of the data with the limit, and decides what happens to commands. Returns the
    /// number of bytes to evict, and the policy.
    pub fn compare(&self, data: &Data) -> (u64, EvictionPolicy) {
        let limit = self.limit.lock();
        let (now, is_counting) = (clock::monotonic(), data.store.is_counting());
        let is_in_force = limit.bytes > 0 && !data.host.suspends_eviction();
        let size = if is_in_force { self.size.total(&data.databases) } else { 0 };
        let excess = size.saturating_sub(limit.bytes);
        self.note_excess(excess > 0, now);
        let evicts = limit.policy != EvictionPolicy::NoEviction;
        let is_in_doubt = || {
            let is_early = is_in_force && is_counting && now < limit.since + FIRST_COUNT;
            is_early && data.store.live_bytes() > limit.bytes
        };
        if excess == 0 {
            self.forget_search();
        }
        self.set_storing(
            data,
            if excess > 0 && (!evicts || self.last_search().is_some()) {
                Storing::Refused
            } else if excess > limit.bytes / MARGIN || is_in_doubt() {
                Storing::Waiting
            } else {
                Storing::Allowed
            },
        );
        // The sizes of large collections are too low while the store counts.
        (if evicts && !is_counting { excess } else { 0 }, limit.policy)
    }

    /// What happens to a command that stores something, and arrived at this moment of the monotonic clock.
    pub fn verdict(&self, data: &Data, arrived: Duration) -> Storing {
        match self.storing() {
            Storing::Refused if !self.refuses(data, arrived) => Storing::Waiting,
            storing => storing,
        }
    }

    /// Whether a command that arrived at this moment of the monotonic clock is refused because nothing can
    /// be evicted. If keys have changed since the last search, the command waits for another one.
    fn refuses(&self, data: &Data, arrived: Duration) -> bool {
        if data.config.current().maxmemory_policy == EvictionPolicy::NoEviction {
            return true;
        }
        let is_valid = |it: Search| it.began >= arrived || it.version == data.store.last_version();
        self.last_search().is_some_and(is_valid)
    }
}
