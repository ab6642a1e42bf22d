//! Methods through which the server sets and reports `maxmemory` and the limits imposed by the
//! machine.

use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_settings::{Bytes, EvictionPolicy};

use super::Data;
use crate::caller::RequestOrigin;
use crate::error::{CommandError, IN_MEMORY_STORAGE_FULL, INDEX_FULL, OUT_OF_MEMORY};
use crate::eviction::limit::WriteAdmission;
use crate::eviction::machine_limits::{
    BYTES_PER_INDEX_ENTRY, INDEX_ENTRIES_PER_ELEMENT, MachineLimits,
};
use crate::handles::copies::CHARGED_COPIES_PER_WRITE;

impl Data {
    pub fn set_limit(&self, limit: Bytes, policy: EvictionPolicy) {
        self.eviction.apply_settings(limit, policy, &self.store);
        self.limit.set_limit_and_policy(self, limit, policy);
    }

    /// Updates the limits derived from the machine's available memory and disk space.
    pub fn set_machine_limits(&self, limits: MachineLimits) {
        self.limit.set_machine_limits(self, limits);
    }

    /// Returns the size of the index in entries. Records of large collections use more memory, so
    /// each counts as several entries.
    pub fn index_entry_count(&self) -> u64 {
        self.store.indexed_record_count()
            + (INDEX_ENTRIES_PER_ELEMENT - 1) * self.databases.elements_keyspace().len()
    }

    /// Returns the estimated memory usage of the index and its limit, both in bytes.
    pub fn index_memory_usage_and_limit(&self) -> (u64, u64) {
        (
            self.index_entry_count() * BYTES_PER_INDEX_ENTRY,
            self.limit.index_entry_limit().saturating_mul(BYTES_PER_INDEX_ENTRY),
        )
    }

    pub fn is_index_full(&self) -> bool {
        self.index_entry_count() > self.limit.index_entry_limit()
    }

    /// Returns whether the index is so far above its limit that even data from a load or a
    /// replication source is rejected.
    pub fn is_index_over_hard_limit(&self) -> bool {
        self.limit.is_index_over_hard_limit(self)
    }

    /// Returns the index's [hard limit](Data::is_index_over_hard_limit), as a number of entries.
    /// Above this limit, even loaded or replicated data is rejected.
    pub fn index_hard_limit(&self) -> u64 {
        self.limit.index_hard_limit()
    }

    /// Returns the `OOM` error for a [rejected](WriteAdmission::Refused) write, naming the limit
    /// that was exceeded.
    #[cold]
    pub fn oom_error(&self) -> CommandError {
        if self.is_index_full() {
            INDEX_FULL
        } else if self.limit.is_in_memory_storage_full() {
            IN_MEMORY_STORAGE_FULL
        } else {
            OUT_OF_MEMORY
        }
    }

    /// Returns whether commands that add data should wait because compaction has fallen behind.
    #[inline]
    pub fn should_throttle_writes(&self) -> bool {
        self.store.is_throttling_writes()
    }

    /// When the store's files are kept in memory, asks the store to free enough memory for a write
    /// of `bytes` bytes. Returns `true` if the write should wait, because it would be rejected
    /// right now.
    #[cold]
    pub fn request_memory_for_write(&self, bytes: usize) -> bool {
        let copies = CHARGED_COPIES_PER_WRITE
            + usize::from(self.write_queues.observers().needs_replication_commands());
        self.config.hot_settings().max_client_memory().is_none()
            && self.memory.request_memory(bytes, bytes.saturating_mul(copies))
    }

    /// Returns a counter that increases as eviction makes progress, or `None` if no writes are
    /// waiting for eviction.
    pub fn eviction_progress_if_stalled(&self) -> Option<u64> {
        let steps = self.eviction.steps.get()?.load(std::sync::atomic::Ordering::Relaxed);
        // Without `maxmemory`, nothing is evicted. Any delayed writes are then waiting for
        // compaction rather than for eviction.
        (self.write_admission() == WriteAdmission::Waiting && self.eviction.has_limit_to_enforce())
            .then_some(steps)
    }

    /// Rechecks the free disk space before a command runs, if necessary. `may_add_data` returns
    /// whether the command may add data.
    #[inline]
    pub fn recheck_disk_space(&self, may_add_data: impl FnOnce() -> bool) {
        if self.limit.monitors_disk_space() && may_add_data() {
            self.limit.check_disk_space(self);
        }
    }

    /// Returns the dataset size that is compared with `maxmemory`, or `None` if no limit is set, in
    /// which case the size is not tracked.
    pub fn dataset_bytes(&self) -> Option<u64> {
        self.limit.used_bytes()
    }

    /// Returns the highest value that [`dataset_bytes`](Data::dataset_bytes) has had.
    pub fn peak_dataset_bytes(&self) -> u64 {
        self.limit.size.peak_bytes()
    }

    /// Returns whether the initial scan that measures the dataset is still running. Until it
    /// finishes, the reported size is too low.
    pub fn is_initial_size_scan_running(&self) -> bool {
        self.store.is_meter_scan_running()
    }

    /// Returns whether new commands that add data are allowed, delayed or rejected.
    #[inline]
    pub fn write_admission(&self) -> WriteAdmission {
        self.limit.write_admission()
    }

    /// Returns whether a command that adds data is allowed, delayed or rejected, given its arrival
    /// time on the monotonic clock.
    #[inline]
    pub fn write_admission_at(&self, arrival_time: Duration) -> WriteAdmission {
        self.limit.write_admission_at(self, arrival_time)
    }

    /// Returns whether commands that add data are currently rejected.
    #[inline]
    pub fn exceeds_limit(&self) -> bool {
        self.write_admission() == WriteAdmission::Refused
    }

    /// Returns whether scripts from `sender` are barred from adding data because a memory limit is
    /// exceeded.
    #[inline]
    pub fn rejects_script_writes_from(&self, sender: RequestOrigin) -> bool {
        self.exceeds_limit() && !sender.is_trusted()
    }

    /// Returns two durations: the time since the dataset last went over `maxmemory` (zero if it is
    /// within the limit now), and the total time it has spent over the limit.
    pub fn time_over_limit(&self) -> (Duration, Duration) {
        self.limit.time_over_limit()
    }

    pub fn evicted_key_count(&self) -> u64 {
        self.eviction.evicted.load(Ordering::Relaxed)
    }

    pub fn reset_eviction_stats(&self) {
        self.limit.reset_time_over_limit();
        self.eviction.evicted.store(0, Ordering::Relaxed);
    }
}
