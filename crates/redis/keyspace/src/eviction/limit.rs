//! What happens to commands that store something while the [size](crate::eviction::size) of the data is
//! above `maxmemory`, or above the [room](crate::eviction::room) of the machine. The thread of the eviction
//! compares them every 10 ms.
//!
//! ```text
//!  no cache   size > maxmemory, or index > room ──▶ Refused: -OOM
//!             files in memory > room ──────────────▶ Refused: -OOM
//!  a cache    above a limit by more than a margin ─▶ Waiting: for the eviction
//!             the volume is nearly full ───────────▶ Waiting: for compaction
//!             nothing can be evicted ──────────────▶ Refused: -OOM
//! ```
//!
//! So the data can exceed the limit by what clients write between two checks, and by the writes in
//! flight. While the server loads data or follows a source, only an index that overflows is refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use aryavarth::{KvStore, Meter, Sequence};
use aryavarth_base::clock;
use aryavarth_settings::{Bytes, EvictionPolicy};
use parking_lot::Mutex;

use crate::Data;
use crate::eviction::amount::Amount;
use crate::eviction::room::Room;
use crate::eviction::size::DataSize;
use crate::eviction::volume::{self, Shortage};

/// Commands that store something wait while the data exceeds the limit by more than one part in this
/// many.
const MARGIN: u64 = 32;
/// The index overflows if it exceeds its room by more than one part in this many.
const OVERFLOW: u64 = 4;
/// Maximum time for which they wait for the first count of the data, if it may exceed the limit.
const FIRST_COUNT: Duration = Duration::from_secs(1);

/// What happens to commands that store something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Storing {
    #[default]
    Allowed,
    /// They wait until keys were evicted, or their space is free.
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
    /// [`Room::records`], for threads that must not wait for a comparison.
    index_room: AtomicU64,
    watches_volume: AtomicBool,
    /// Whether the live records exceeded the memory for files, but not `maxmemory`, when they were
    /// last compared.
    files_fill_memory: AtomicBool,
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
    room: Room,
    shortage: Shortage,
}

impl Limit {
    fn is_cache(&self) -> bool {
        self.bytes > 0 && self.policy != EvictionPolicy::NoEviction
    }

    /// Whether compaction should free even a little space, and do so before a write is refused.
    fn saves_space(&self) -> bool {
        self.is_cache() || self.room.is_in_memory()
    }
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
    pub fn new(limit: Bytes, policy: EvictionPolicy, store: &KvStore, size: DataSize) -> DataLimit {
        let data_limit = DataLimit {
            size: Arc::new(size),
            limit: Mutex::new(Limit {
                bytes: 0,
                policy,
                since: Duration::ZERO,
                room: Room::default(),
                shortage: Shortage::default(),
            }),
            index_room: AtomicU64::new(u64::MAX),
            watches_volume: AtomicBool::default(),
            files_fill_memory: AtomicBool::default(),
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
        store.save_space(limit.saves_space());
        *self.searched.lock() = None;
    }

    /// The size that is compared with the limit. `None` without a limit: nothing is counted then.
    pub fn used(&self) -> Option<u64> {
        let is_counted = self.limit.lock().bytes > 0;
        is_counted.then(|| self.size.total())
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

    /// Forgets the periods above the limit that have ended.
    pub fn reset_exceeded_time(&self) {
        self.exceeded_before.store(0, Ordering::Relaxed);
    }

    /// Applies other settings.
    pub fn apply(&self, data: &Data, limit: Bytes, policy: EvictionPolicy) {
        self.set(limit, policy, &data.store);
        self.compare(data);
    }

    /// Applies a new measurement of the machine.
    pub fn set_room(&self, data: &Data, room: Room) {
        let mut limit = self.limit.lock();
        if std::mem::replace(&mut limit.room, room).is_in_memory() != room.is_in_memory() {
            data.store.save_space(limit.saves_space());
        }
        drop(limit);
        self.index_room.store(room.records.unwrap_or(u64::MAX), Ordering::Relaxed);
        self.compare(data);
    }

    /// Maximum number of entries in the index.
    pub fn index_room(&self) -> u64 {
        self.index_room.load(Ordering::Relaxed)
    }

    /// Whether the index is so far above its room that nothing at all may add to it.
    pub fn index_overflows(&self, data: &Data) -> bool {
        data.indexed_records() > self.index_capacity()
    }

    pub fn index_capacity(&self) -> u64 {
        let room = self.index_room();
        room.saturating_add(room / OVERFLOW)
    }

    /// Whether the memory for files, rather than `maxmemory`, is the reason for a refusal.
    pub fn files_fill_memory(&self) -> bool {
        self.files_fill_memory.load(Ordering::Relaxed)
    }

    /// Whether a command that stores something must call [`check_volume`](DataLimit::check_volume).
    #[inline]
    pub fn watches_volume(&self) -> bool {
        self.watches_volume.load(Ordering::Relaxed)
    }

    /// Lets commands wait if the volume has become short: writers fill the rest of a small one before
    /// the thread of the eviction looks again.
    pub fn check_volume(&self, data: &Data) {
        if volume::is_short_here(data) {
            self.compare(data);
        }
    }

    /// Compares the size of the data with the limits, and decides what happens to commands. Returns
    /// what to evict, and the policy.
    pub(super) fn compare(&self, data: &Data) -> (Amount, EvictionPolicy) {
        let mut limit = self.limit.lock();
        let now = clock::monotonic();
        let is_counting = data.store.is_counting();
        let is_suspended = data.host.suspends_eviction();
        let is_in_force = limit.bytes > 0 && !is_suspended;
        let evicts = is_in_force && limit.is_cache();
        let volume = limit.room.live_bytes(evicts).filter(|_| !is_suspended);
        let size = Amount {
            counted: if is_in_force { self.size.total() } else { 0 },
            records: if is_suspended { 0 } else { data.indexed_records() },
            logged: volume.map_or(0, |_| data.store.live_bytes()),
        };
        let counted = limit.bytes;
        let records = self.index_room();
        let allowed = Amount { counted, records, logged: volume.unwrap_or(0) };
        let mut excess = size.above(allowed);
        let is_index_full = excess.records > 0;
        if evicts && data.may_have_change_stream() {
            // Eviction cannot shorten the stream. For its sake, keys give up half of the room at most.
            let spare = Amount::of(size.counted, records_of_keys(data)).above(allowed.share(1, 2));
            excess.records = excess.records.min(spare.records);
            excess.logged = excess.logged.min(spare.logged);
        }
        self.note_excess(excess.counted > 0, now);
        if excess.is_zero() {
            self.forget_search();
        }
        let can_evict = evicts && self.last_search().is_none();
        // On a volume, writes continue until the disk itself refuses them.
        let files_fill_memory = limit.room.is_in_memory() && excess.logged > 0;
        self.files_fill_memory.store(files_fill_memory && excess.counted == 0, Ordering::Relaxed);
        let is_refused = !can_evict && (excess.counted > 0 || files_fill_memory)
            || is_index_full && (!can_evict || excess.records == 0);
        let is_far_above = can_evict && !excess.above(allowed.share(1, MARGIN)).is_zero();
        let is_in_doubt = || {
            let is_early = is_in_force && is_counting && now < limit.since + FIRST_COUNT;
            is_early && data.store.live_bytes() > limit.bytes
        };
        let awaits_eviction = is_far_above || is_in_doubt();
        if volume.is_none() {
            limit.shortage = Shortage::default();
        }
        let awaits_space = volume.is_some() && limit.shortage.delays_writers(data, now);
        let is_watched = volume.is_some() && !limit.shortage.has_begun();
        self.watches_volume.store(is_watched, Ordering::Relaxed);
        self.set_storing(
            data,
            if is_refused || (is_suspended && self.index_overflows(data)) {
                Storing::Refused
            } else if awaits_eviction || awaits_space {
                Storing::Waiting
            } else {
                Storing::Allowed
            },
        );
        // The sizes of large collections are too low while the store counts.
        (if evicts && !is_counting { excess } else { Amount::default() }, limit.policy)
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
        let is_cache = data.config.current().is_cache();
        let is_stream_too_long =
            data.is_index_full() && records_of_keys(data) <= self.index_room().div_ceil(2);
        if !is_cache || is_stream_too_long || data.host.suspends_eviction() {
            return true;
        }
        let is_valid = |it: Search| it.began >= arrived || it.version == data.store.last_version();
        self.last_search().is_some_and(is_valid)
    }
}

/// Number of entries in the index without those of the change stream.
fn records_of_keys(data: &Data) -> u64 {
    data.indexed_records().saturating_sub(data.records_of_changes())
}
