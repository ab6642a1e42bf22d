//! Statistics of a store.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::log::record_cache::RecordCache;
use crate::store::core::StoreCore;

/// A point-in-time summary of a store's statistics. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub struct Stats {
    /// Number of keys in all keyspaces, including expired keys that have not been removed yet. If
    /// the log exceeds the memory budget, this count and `stale_bytes` may temporarily be too low.
    pub keys: u64,
    /// Total size of the live records in bytes.
    pub live_bytes: u64,
    /// Total size of the stale records in bytes, including tombstones. After an unclean shutdown,
    /// this may omit records that were replaced while the last checkpoint was being written.
    pub stale_bytes: u64,
    /// Total size of all records in the log, live and stale, in bytes.
    pub log_bytes: u64,
    /// The portion of `log_bytes` that is in segments with compressed values.
    pub compressed_bytes: u64,
    /// Number of segment files in the log.
    pub segments: u64,
    /// Number of segments that compaction ignores because they are corrupt or unreadable.
    pub quarantined_segments: u64,
    /// Memory used by the indexes in bytes.
    pub index_bytes: u64,
    /// Bytes of keys and values that callers have written since the store was opened.
    pub user_bytes_written: u64,
    /// Bytes of records appended by writes since the store was opened, excluding copies made by
    /// compaction.
    pub bytes_appended: u64,
    /// Total bytes of records and checkpoints written since the store was opened.
    pub bytes_written: u64,
    /// Bytes of records copied since the store was opened to defragment ordered keyspaces, so that
    /// adjacent keys are adjacent on disk.
    pub gathered_bytes: u64,
    /// Stale bytes beyond the allowed amount, which compaction must still remove.
    pub compaction_debt: u64,
    /// Total time for which writers have been throttled to the speed of compaction since the store
    /// was opened.
    pub backpressure_time: Duration,
    /// Number of records with an expiry time, including stale and expired ones.
    pub expiring_records: u64,
    /// Number of expired keys removed since the store was opened.
    pub expired_keys: u64,
    /// The current memory budget in bytes; see
    /// [`Options::memory_budget`](crate::Options::memory_budget).
    pub memory_budget: u64,
    /// Memory used by the record cache in bytes.
    pub cache_bytes: u64,
    /// Number of records in the record cache.
    pub cached_records: u64,
    /// Number of disk reads issued to fetch records since the store was opened. Adjacent records
    /// count as one read, and reads that block on the page cache are not counted.
    pub disk_reads: u64,
}

impl Stats {
    pub(super) fn collect(core: &StoreCore) -> Stats {
        let segments = core.contents.segments.all();
        let sum = |of: fn(&crate::log::Segment) -> u64| segments.iter().map(|s| of(s)).sum::<u64>();
        let log_bytes = sum(crate::log::Segment::total_record_bytes);
        let stale_bytes = sum(|s| s.usage().stale + s.usage().tombstones);
        let allowed = log_bytes * u64::from(core.options.compaction_trigger) / 100;
        let now = core.options.disk.monotonic();
        let quarantined = segments.iter().filter(|segment| segment.is_compaction_paused(now));
        let load = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
        let memory = &core.contents.segments.memory;
        Stats {
            keys: core.contents.keyspaces.len(),
            live_bytes: log_bytes.saturating_sub(stale_bytes),
            stale_bytes,
            log_bytes,
            compressed_bytes: sum(|s| s.dictionary.get().map_or(0, |_| s.total_record_bytes())),
            segments: segments.len() as u64,
            quarantined_segments: quarantined.count() as u64,
            index_bytes: core.contents.keyspaces.index_bytes(),
            user_bytes_written: load(&core.writer.user_bytes),
            bytes_appended: core.log_end.appended_bytes(),
            bytes_written: core.log_end.total_bytes_written()
                + load(&core.checkpointer.bytes_written),
            gathered_bytes: load(&core.compactor.gathered),
            compaction_debt: stale_bytes.saturating_sub(allowed),
            backpressure_time: core.contents.segments.credit.time_under_backpressure(),
            expiring_records: sum(|s| s.usage().expiring),
            expired_keys: load(&core.expirer.removed),
            memory_budget: memory.bytes(),
            cache_bytes: memory.cache().map_or(0, RecordCache::memory_usage),
            cached_records: memory.cache().map_or(0, RecordCache::record_count),
            disk_reads: load(&memory.disk_reads),
        }
    }

    /// Returns the number of bytes written to disk per byte written by callers, or `None` if
    /// nothing has been written.
    pub fn write_amplification(&self) -> Option<f64> {
        let user = self.user_bytes_written;
        (user > 0).then(|| self.bytes_written as f64 / user as f64)
    }

    /// Returns the ratio of the log's size to the size of its live records, or `None` if there are
    /// no live records.
    pub fn space_amplification(&self) -> Option<f64> {
        (self.live_bytes > 0).then(|| self.log_bytes as f64 / self.live_bytes as f64)
    }

    /// Returns the average index memory per key in bytes, or `None` if there are no keys.
    pub fn index_bytes_per_key(&self) -> Option<f64> {
        (self.keys > 0).then(|| self.index_bytes as f64 / self.keys as f64)
    }
}
