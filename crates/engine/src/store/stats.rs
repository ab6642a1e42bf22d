//! Statistics of a store.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::log::record_cache::RecordCache;
use crate::store::core::Core;

/// Statistics at one moment. In bytes, unless stated otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub struct Stats {
    /// Number of keys in all keyspaces, including expired ones that were not yet removed. If the
    /// log exceeds the memory budget, this and the stale bytes may be too low for a while.
    pub keys: u64,
    /// Current records.
    pub live_bytes: u64,
    /// Records that are no longer current, including tombstones. After an unclean stop, records
    /// that were replaced while the last checkpoint was written may be missing.
    pub stale_bytes: u64,
    /// All records.
    pub log_bytes: u64,
    /// The records of the segments with compressed values. Part of `log_bytes`.
    pub compressed_bytes: u64,
    /// Number of segments.
    pub segments: u64,
    /// Number of segments that compaction ignores because they are corrupt or unreadable.
    pub quarantined_segments: u64,
    /// Memory of the indexes.
    pub index_bytes: u64,
    /// Keys and values written by callers since the store was opened.
    pub user_bytes_written: u64,
    /// Records appended by writes since the store was opened, without the copies of compaction.
    pub bytes_appended: u64,
    /// Records and checkpoints written since the store was opened.
    pub bytes_written: u64,
    /// Records copied since the store was opened, so that neighbours in ordered keyspaces are
    /// neighbours on disk.
    pub gathered_bytes: u64,
    /// Stale bytes beyond the allowed amount, which compaction must still remove.
    pub compaction_debt: u64,
    /// For how long writers were limited to the speed of compaction since the store was opened.
    pub backpressure_time: Duration,
    /// Number of records with an expiry time, including old and expired ones.
    pub expiring_records: u64,
    /// Number of expired keys removed since the store was opened.
    pub expired_keys: u64,
    /// See [`Options::memory_budget`](crate::Options::memory_budget).
    pub memory_budget: u64,
    /// Memory of the record cache.
    pub cache_bytes: u64,
    /// Number of records in the record cache.
    pub cached_records: u64,
    /// Number of disk reads that fetched records since the store was opened. Adjacent records count as
    /// one. Reads that wait for the page cache are not counted.
    pub disk_reads: u64,
}

impl Stats {
    pub(super) fn of(core: &Core) -> Stats {
        let segments = core.contents.segments.all();
        let sum = |of: fn(&crate::log::Segment) -> u64| segments.iter().map(|s| of(s)).sum::<u64>();
        let log_bytes = sum(crate::log::Segment::records_length);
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
            compressed_bytes: sum(|s| s.dictionary.get().map_or(0, |_| s.records_length())),
            segments: segments.len() as u64,
            quarantined_segments: quarantined.count() as u64,
            index_bytes: core.contents.keyspaces.index_bytes(),
            user_bytes_written: load(&core.writer.user_bytes),
            bytes_appended: core.log_end.appended(),
            bytes_written: core.log_end.written() + load(&core.checkpointer.bytes_written),
            gathered_bytes: load(&core.compactor.gathered),
            compaction_debt: stale_bytes.saturating_sub(allowed),
            backpressure_time: core.contents.segments.credit.time_behind(),
            expiring_records: sum(|s| s.usage().expiring),
            expired_keys: load(&core.expirer.removed),
            memory_budget: memory.bytes(),
            cache_bytes: memory.cache().map_or(0, RecordCache::bytes),
            cached_records: memory.cache().map_or(0, RecordCache::records),
            disk_reads: load(&memory.disk_reads),
        }
    }

    /// Bytes written to disk per byte written by callers. `None` if nothing was written.
    pub fn write_amplification(&self) -> Option<f64> {
        let user = self.user_bytes_written;
        (user > 0).then(|| self.bytes_written as f64 / user as f64)
    }

    /// Size of the log relative to its current records. `None` if there are none.
    pub fn space_amplification(&self) -> Option<f64> {
        (self.live_bytes > 0).then(|| self.log_bytes as f64 / self.live_bytes as f64)
    }

    /// Bytes of the index per key. `None` if there are no keys.
    pub fn index_bytes_per_key(&self) -> Option<f64> {
        (self.keys > 0).then(|| self.index_bytes as f64 / self.keys as f64)
    }
}
