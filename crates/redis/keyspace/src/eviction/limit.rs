//! Admission control for commands that add data. Every 10 ms, the eviction thread compares the
//! [size](crate::eviction::size) of the dataset with `maxmemory` and the
//! [machine's limits](crate::eviction::machine_limits), and decides whether these commands run,
//! wait or fail.
//!
//! The decision depends on whether the server is a cache, meaning that it has both a limit and an
//! eviction policy:
//!
//! ```text
//!  not a cache   over maxmemory or the index limit ───▶ rejected with -OOM
//!                in-memory files over their limit ────▶ rejected with -OOM
//!  cache         over a limit by more than a margin ──▶ waits for eviction
//!                disk nearly full ────────────────────▶ waits for compaction
//!                over a limit, with nothing to evict ─▶ rejected with -OOM
//! ```
//!
//! The dataset can therefore overshoot the limit by the writes in flight plus whatever clients
//! write between two checks. While the server is loading data or replicating from a source, writes
//! are rejected only if the index overflows.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use aryavarth::{KvStore, RecordMeter, Sequence};
use aryavarth_base::clock;
use aryavarth_settings::{Bytes, EvictionPolicy};
use parking_lot::Mutex;

use crate::Data;
use crate::eviction::amount::DataUsage;
use crate::eviction::machine_limits::MachineLimits;
use crate::eviction::size::DataSizeTracker;
use crate::eviction::volume::{self, DiskSpaceShortage};

/// Commands that add data wait while the dataset exceeds its limit by more than `1 / MARGIN` of
/// that limit.
const MARGIN: u64 = 32;
/// Sets the index's hard limit, which is its normal entry limit plus `1 / OVERFLOW` of that limit.
const OVERFLOW: u64 = 4;
/// Maximum time that writes wait for the first measurement of the dataset's size. They only wait if
/// the dataset might exceed its limit.
const FIRST_COUNT: Duration = Duration::from_secs(1);

/// Whether commands that add data are allowed, delayed or rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum WriteAdmission {
    #[default]
    Allowed,
    /// Writes wait until keys have been evicted or their disk space has been reclaimed.
    Waiting,
    /// Writes are rejected with an `OOM` error.
    Refused,
}

/// Compares the dataset with its size limits, and decides whether writes are admitted.
#[derive(Debug)]
pub struct DataLimit {
    pub size: Arc<DataSizeTracker>,
    /// The current limits. The lock is held throughout a check, so that a check using older
    /// settings cannot overwrite a newer result.
    limit: Mutex<Limit>,
    storing: AtomicU8,
    /// A copy of [`MachineLimits::records`] that can be read without waiting for the lock on the
    /// limits.
    index_room: AtomicU64,
    watches_volume: AtomicBool,
    /// Whether the last check found that the live data exceeded the memory available for the
    /// store's in-memory files, even though it was below `maxmemory`.
    files_fill_memory: AtomicBool,
    /// The most recent search that found no key to evict, if that result is still valid.
    searched: Mutex<Option<FailedEvictionSearch>>,
    /// The monotonic time at which the dataset went over its limit, in microseconds. The value is
    /// offset by 1, so that zero can mean that the dataset is within the limit.
    exceeded_since: AtomicU64,
    /// Total microseconds that the dataset has spent over its limit, excluding the time since
    /// `exceeded_since`.
    exceeded_before: AtomicU64,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    /// The `maxmemory` limit in bytes, or 0 if there is none.
    bytes: u64,
    policy: EvictionPolicy,
    /// The monotonic time at which the limit was enabled.
    since: Duration,
    room: MachineLimits,
    shortage: DiskSpaceShortage,
}

impl Limit {
    fn is_cache(&self) -> bool {
        self.bytes > 0 && self.policy != EvictionPolicy::NoEviction
    }

    /// Returns whether compaction should reclaim even small amounts of space before a write is
    /// rejected.
    fn saves_space(&self) -> bool {
        self.is_cache() || self.room.is_in_memory()
    }
}

/// Describes a search that examined all keys and found none to evict.
#[derive(Clone, Copy, Debug)]
pub struct FailedEvictionSearch {
    /// The monotonic time at which the search began.
    pub began: Duration,
    /// The sequence number of the last write before the search began.
    pub version: Sequence,
}

impl DataLimit {
    pub fn new(
        limit: Bytes,
        policy: EvictionPolicy,
        store: &KvStore,
        size: DataSizeTracker,
    ) -> DataLimit {
        let data_limit = DataLimit {
            size: Arc::new(size),
            limit: Mutex::new(Limit {
                bytes: 0,
                policy,
                since: Duration::ZERO,
                room: MachineLimits::default(),
                shortage: DiskSpaceShortage::default(),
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

    /// Sets the limit and policy. Size tracking starts when a limit is enabled and stops when it is
    /// removed.
    fn set(&self, bytes: Bytes, policy: EvictionPolicy, store: &KvStore) {
        let mut limit = self.limit.lock();
        if (limit.bytes > 0) != (bytes.0 > 0) {
            store.set_meter((bytes.0 > 0).then(|| Arc::clone(&self.size) as Arc<dyn RecordMeter>));
            limit.since = clock::monotonic_now();
        }
        (limit.bytes, limit.policy) = (bytes.0, policy);
        store.set_aggressive_compaction(limit.saves_space());
        *self.searched.lock() = None;
    }

    /// Returns the dataset size that is compared with `maxmemory`, or `None` if no limit is set, in
    /// which case the size is not tracked.
    pub fn used_bytes(&self) -> Option<u64> {
        let is_counted = self.limit.lock().bytes > 0;
        is_counted.then(|| self.size.total_bytes())
    }

    #[inline]
    pub fn write_admission(&self) -> WriteAdmission {
        match self.storing.load(Ordering::Relaxed) {
            0 => WriteAdmission::Allowed,
            1 => WriteAdmission::Waiting,
            _ => WriteAdmission::Refused,
        }
    }

    /// Sets whether writes are admitted, and wakes the waiting commands if that has changed. The
    /// caller must hold the `limit` lock.
    fn set_write_admission(&self, data: &Data, storing: WriteAdmission) {
        let before = self.write_admission();
        self.storing.store(storing as u8, Ordering::Relaxed);
        if before != WriteAdmission::Allowed && before != storing {
            data.host.wake_workers();
        }
    }

    /// Starts rejecting commands that add data, because `search` found nothing to evict.
    pub(crate) fn record_failed_eviction_search(&self, data: &Data, search: FailedEvictionSearch) {
        *self.searched.lock() = Some(search);
        self.check_limits(data);
        data.host.wake_workers();
    }

    /// Forgets that an earlier search found no keys to evict, so that writes are no longer
    /// rejected. Called once keys have been evicted.
    pub(crate) fn clear_failed_eviction_search(&self) {
        *self.searched.lock() = None;
    }

    pub(crate) fn last_failed_eviction_search(&self) -> Option<FailedEvictionSearch> {
        *self.searched.lock()
    }

    /// Updates the statistics on how long the dataset has exceeded its limit.
    fn record_excess(&self, is_exceeded: bool, now: Duration) {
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

    /// Returns two durations: the time since the dataset last went over its limit (zero if it is
    /// within the limit now), and the total time it has spent over the limit.
    pub fn time_over_limit(&self) -> (Duration, Duration) {
        let since = self.exceeded_since.load(Ordering::Relaxed);
        let now = clock::monotonic_now().as_micros() as u64 + 1;
        let current = if since > 0 { now.saturating_sub(since) } else { 0 };
        let total = current + self.exceeded_before.load(Ordering::Relaxed);
        (Duration::from_micros(current), Duration::from_micros(total))
    }

    /// Resets the total time that the dataset has spent over its limit. If the dataset is currently
    /// over the limit, the ongoing period is still counted from its start.
    pub fn reset_time_over_limit(&self) {
        self.exceeded_before.store(0, Ordering::Relaxed);
    }

    /// Applies a new limit and policy, and immediately checks the dataset against them.
    pub fn set_limit_and_policy(&self, data: &Data, limit: Bytes, policy: EvictionPolicy) {
        self.set(limit, policy, &data.store);
        self.check_limits(data);
    }

    /// Updates the limits derived from the machine's available memory and disk space.
    pub fn set_machine_limits(&self, data: &Data, limits: MachineLimits) {
        let mut limit = self.limit.lock();
        if std::mem::replace(&mut limit.room, limits).is_in_memory() != limits.is_in_memory() {
            data.store.set_aggressive_compaction(limit.saves_space());
        }
        drop(limit);
        self.index_room.store(limits.records.unwrap_or(u64::MAX), Ordering::Relaxed);
        self.check_limits(data);
    }

    /// Returns the limit on the number of index entries.
    pub fn index_entry_limit(&self) -> u64 {
        self.index_room.load(Ordering::Relaxed)
    }

    /// Returns whether the index has exceeded its hard limit, above which no writer may add
    /// entries.
    pub fn is_index_over_hard_limit(&self, data: &Data) -> bool {
        data.index_entry_count() > self.index_hard_limit()
    }

    pub fn index_hard_limit(&self) -> u64 {
        let room = self.index_entry_limit();
        room.saturating_add(room / OVERFLOW)
    }

    /// Returns whether writes are rejected because of the limit on in-memory files, rather than
    /// `maxmemory`.
    pub fn is_in_memory_storage_full(&self) -> bool {
        self.files_fill_memory.load(Ordering::Relaxed)
    }

    /// Returns whether commands that add data must call
    /// [`check_disk_space`](DataLimit::check_disk_space) first.
    #[inline]
    pub fn monitors_disk_space(&self) -> bool {
        self.watches_volume.load(Ordering::Relaxed)
    }

    /// Applies backpressure if the volume is nearly full. Writers check this themselves because
    /// they could fill a small volume before the eviction thread's next check.
    pub fn check_disk_space(&self, data: &Data) {
        if volume::is_local_disk_space_low(data) {
            self.check_limits(data);
        }
    }

    /// Compares the dataset with its limits and updates the admission decision. Returns the amount
    /// to evict and the eviction policy.
    pub(super) fn check_limits(&self, data: &Data) -> (DataUsage, EvictionPolicy) {
        let mut limit = self.limit.lock();
        let now = clock::monotonic_now();
        let is_counting = data.store.is_meter_scan_running();
        let is_suspended = data.host.suspends_eviction();
        let is_in_force = limit.bytes > 0 && !is_suspended;
        let evicts = is_in_force && limit.is_cache();
        let volume = limit.room.max_live_bytes(evicts).filter(|_| !is_suspended);
        let size = DataUsage {
            counted: if is_in_force { self.size.total_bytes() } else { 0 },
            records: if is_suspended { 0 } else { data.index_entry_count() },
            logged: volume.map_or(0, |_| data.store.live_bytes()),
        };
        let counted = limit.bytes;
        let records = self.index_entry_limit();
        let allowed = DataUsage { counted, records, logged: volume.unwrap_or(0) };
        let mut excess = size.excess_over(allowed);
        let is_index_full = excess.records > 0;
        if evicts && data.may_have_change_stream() {
            // The change stream uses capacity too, but cannot be evicted. Evict keys to make room
            // for it, but always let the keys keep at least half of the capacity.
            let spare = DataUsage::estimate(size.counted, records_of_keys(data))
                .excess_over(allowed.fraction(1, 2));
            excess.records = excess.records.min(spare.records);
            excess.logged = excess.logged.min(spare.logged);
        }
        self.record_excess(excess.counted > 0, now);
        if excess.is_zero() {
            self.clear_failed_eviction_search();
        }
        let can_evict = evicts && self.last_failed_eviction_search().is_none();
        // Exceeding the log size limit causes writes to be rejected only if the files are in
        // memory. On a real disk, writes continue until the disk is full.
        let files_fill_memory = limit.room.is_in_memory() && excess.logged > 0;
        self.files_fill_memory.store(files_fill_memory && excess.counted == 0, Ordering::Relaxed);
        let is_refused = !can_evict && (excess.counted > 0 || files_fill_memory)
            || is_index_full && (!can_evict || excess.records == 0);
        let is_far_above = can_evict && !excess.excess_over(allowed.fraction(1, MARGIN)).is_zero();
        let is_in_doubt = || {
            let is_early = is_in_force && is_counting && now < limit.since + FIRST_COUNT;
            is_early && data.store.live_bytes() > limit.bytes
        };
        let awaits_eviction = is_far_above || is_in_doubt();
        if volume.is_none() {
            limit.shortage = DiskSpaceShortage::default();
        }
        let awaits_space = volume.is_some() && limit.shortage.should_delay_writes(data, now);
        let is_watched = volume.is_some() && !limit.shortage.is_active();
        self.watches_volume.store(is_watched, Ordering::Relaxed);
        self.set_write_admission(
            data,
            if is_refused || (is_suspended && self.is_index_over_hard_limit(data)) {
                WriteAdmission::Refused
            } else if awaits_eviction || awaits_space {
                WriteAdmission::Waiting
            } else {
                WriteAdmission::Allowed
            },
        );
        // Evict nothing until the initial scan has measured the dataset, because the sizes of large
        // collections are underestimated until then.
        (if evicts && !is_counting { excess } else { DataUsage::default() }, limit.policy)
    }

    /// Returns whether a command that adds data is allowed, delayed or rejected, given its arrival
    /// time on the monotonic clock.
    pub fn write_admission_at(&self, data: &Data, arrived_at: Duration) -> WriteAdmission {
        match self.write_admission() {
            WriteAdmission::Refused if !self.refuses(data, arrived_at) => WriteAdmission::Waiting,
            storing => storing,
        }
    }

    /// Returns whether a command that arrived at the given monotonic time must be rejected because
    /// nothing can be evicted. If keys have changed since the last search for keys to evict, the
    /// command waits for a new search instead.
    fn refuses(&self, data: &Data, arrived: Duration) -> bool {
        let is_cache = data.config.snapshot().is_cache();
        let is_stream_too_long =
            data.is_index_full() && records_of_keys(data) <= self.index_entry_limit().div_ceil(2);
        if !is_cache || is_stream_too_long || data.host.suspends_eviction() {
            return true;
        }
        let is_valid = |it: FailedEvictionSearch| {
            it.began >= arrived || it.version == data.store.last_version()
        };
        self.last_failed_eviction_search().is_some_and(is_valid)
    }
}

/// Returns the number of index entries, excluding those of the change stream.
fn records_of_keys(data: &Data) -> u64 {
    data.index_entry_count().saturating_sub(data.change_stream_entries())
}
