//! The central budget that divides memory and storage space among the components of the server.
//!
//! The kernel kills a process whose container has reached its memory limit, unless it can reclaim
//! page cache. The heap cannot be reclaimed, and neither can [files in
//! memory](crate::memory_files). All limits on the heap and on those files are therefore derived
//! here, from a single [`MemoryMeasurement`]:
//!
//! ```text
//!  memory  │ margin │ process, clients │ index │ files in memory │ record cache, page cache │
//!                                                      │
//!  files   │ live records │ garbage │ reserve │ checkpoint │ ◀── also limited by the volume
//! ```
//!
//! Each component may use the space left over by the components to its left. For example, if
//! clients take 10 MB more, the caches shrink by 10 MB. If there are no caches because the files
//! are in memory, then the files shrink instead: compaction removes garbage, and the limit of the
//! live records falls, so that a cache evicts keys.
//!
//! # Invariants
//! - The index and the files may each use a sixteenth of the memory, whatever else is using it, so
//!   that other programs cannot empty a cache.
//! - The measured memory stops the growth of the index, but never shrinks it, because the allocator
//!   may keep the memory of removed keys.

use std::sync::LazyLock;

use aryavarth::{DiskSpaceStats, Options, Stats};
use aryavarth_keyspace::eviction::machine_limits::{
    BYTES_PER_INDEX_ENTRY, LogSizeLimit, MachineLimits,
};
use aryavarth_os::process;
use aryavarth_settings::{Config, LiveConfig};

/// Minimum bytes reserved for the program's code, for sockets and other kernel memory, and for
/// growth between two measurements. See [`margin`].
const MARGIN: u64 = 12 << 20;
/// Bytes left free when sizing the caches. This margin can be constant because the kernel can
/// reclaim the page cache.
const CACHE_MARGIN: u64 = 16 << 20;
/// Bytes that the process needs in addition to the index while it opens the store.
const PROCESS: u64 = 24 << 20;
/// Divisor for the minimum memory guarantee. The index, the in-memory files and the clients may
/// each use at least one sixteenth of the total memory.
const LEAST_PART: u64 = 16;
/// The memory used by clients is limited to `1 / CLIENTS_PART` of the total memory. The same limit
/// applies to the old record versions that a snapshot retains, and to a script.
const CLIENTS_PART: u64 = 4;
/// Lower bound in bytes of the derived memory limit for scripts.
const MIN_SCRIPT_MEMORY: u64 = 8 << 20;
/// Upper bound in bytes of the derived memory limit for scripts.
const MAX_SCRIPT_MEMORY: u64 = 256 << 20;
/// Divisor that limits each of the store's background buffers to 1/32 of the total memory.
const BUFFER_PART: u64 = 32;
/// Divisor that limits the number of log bytes written between two checkpoints to half of the total
/// memory. The limit is needed because recovery uses memory for every deletion since the last
/// checkpoint.
const REPLAY_PART: u64 = 2;
/// Bytes of disk space per checkpoint entry, including the margin that compaction reserves for it.
const CHECKPOINT_ENTRY: u64 = 12;
/// Threshold in bytes above which disk space counts as plentiful. If the free space exceeds the
/// log's size by at least this much, no limit is placed on the total size of live records.
const FAR: u64 = 1 << 30;
/// One fifth of a volume is set aside for garbage and reserved space. With less, compaction would
/// spend most of its time copying live records.
const GARBAGE_PART_OF_VOLUME: u64 = 5;
/// One seventh of the in-memory file budget is set aside for garbage and reserved space. This is
/// less than on disk, because compaction is cheap in memory.
const GARBAGE_PART_OF_MEMORY: u64 = 7;

/// A point-in-time measurement of the process's memory and its store. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemoryMeasurement {
    /// The least of the `memory` setting, the container's limit and the machine's memory.
    pub usable: u64,
    /// The memory that the process could still allocate if the page cache were reclaimed, or `None`
    /// if unknown.
    pub left: Option<u64>,
    /// The resident heap and stacks of the process.
    pub anonymous: u64,
    /// The memory that clients use.
    pub clients: u64,
    /// The most memory that clients have recently needed for large commands.
    pub demand: u64,
    pub stats: Stats,
    /// The space available to the store, as limited by the previous [`MemoryBudget::files`].
    pub space: Option<DiskSpaceStats>,
    /// The memory used by the store's files, or `None` if they are never held in memory.
    pub files: Option<FileUsage>,
}

/// The memory used by files, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FileUsage {
    /// Total size of the store's files that are held on the heap.
    pub on_heap: u64,
    /// Total size of all files on the store's tmpfs, including those of other programs, or `None`
    /// if the store is not on a tmpfs.
    pub on_tmpfs: Option<u64>,
    /// Number of bytes by which the in-memory files could exceed the previous
    /// [`MemoryBudget::files`] limit if they used all the space still available to them.
    pub excess: u64,
}

impl FileUsage {
    pub fn total(self) -> u64 {
        self.on_heap + self.on_tmpfs.unwrap_or(0)
    }
}

/// The memory limits derived from a measurement, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryBudget {
    /// The memory limit for all clients combined. It applies unless `maxmemory-clients` is set.
    pub clients: u64,
    /// Maximum total size of the in-memory files, as measured by [`FileUsage::total`].
    pub files: u64,
    /// The combined memory budget of the record cache and the page cache.
    pub caches: u64,
    /// The size limits for the index and for live records.
    pub room: MachineLimits,
}

/// Derives budgets from successive measurements.
#[derive(Debug, Default)]
pub(crate) struct BudgetPlanner {
    /// The number of index entries at the time when memory ran low.
    index_frozen_at: Option<u64>,
}

impl BudgetPlanner {
    /// Computes the budget from a measurement. The `memory-budget` and `index-memory` settings
    /// override the corresponding limits.
    pub fn plan(&mut self, measured: &MemoryMeasurement, config: &Config) -> MemoryBudget {
        // Set memory aside for large commands only if the server can free that memory, either by
        // evicting keys or by compacting garbage. Otherwise, the reservation would cause small
        // writes to be rejected too.
        let can_make_room = config.is_cache() || measured.live_records_fit_easily();
        let demand = if can_make_room { measured.demand } else { 0 };
        let measured = &MemoryMeasurement { demand, ..*measured };
        let caches = match config.memory_budget.0 {
            0 => measured.cache_limit(),
            bytes => bytes,
        };
        let records = match config.index_memory.0 {
            0 => self.index_entry_limit(measured),
            bytes => bytes / BYTES_PER_INDEX_ENTRY,
        };
        let room = MachineLimits { records: Some(records), log: measured.live_record_limit() };
        MemoryBudget {
            clients: measured.client_limit(),
            files: measured.total_file_size_limit(),
            caches,
            room,
        }
    }

    /// Returns the maximum number of entries in the index. The index may use at most 70 % of the
    /// memory, because recovery and `FLUSHALL` need the rest.
    fn index_entry_limit(&mut self, measured: &MemoryMeasurement) -> u64 {
        let MemoryMeasurement { usable, stats, .. } = *measured;
        // Count the memory of the cache and the in-memory log as available, because the index has
        // priority over them. The limit on live records therefore falls as the index grows.
        let yielding = stats.cache_bytes + measured.log_in_memory();
        let spare = measured.free().saturating_add(yielding).saturating_sub(margin(usable));
        self.index_frozen_at = (spare == 0).then(|| self.index_frozen_at.unwrap_or(stats.keys));
        let fitting = self.index_frozen_at.unwrap_or(stats.keys + spare / BYTES_PER_INDEX_ENTRY);
        let share = usable.saturating_sub(PROCESS) / 10 * 7;
        fitting.min(share / BYTES_PER_INDEX_ENTRY).max(usable / LEAST_PART / BYTES_PER_INDEX_ENTRY)
    }
}

impl MemoryMeasurement {
    /// Measures the process's memory, leaving the store and client statistics empty. This reads
    /// several kernel files, which accounts for a noticeable share of an idle server's CPU time.
    pub fn measure_process() -> MemoryMeasurement {
        MemoryMeasurement {
            usable: process::usable_memory(),
            left: process::remaining_memory(),
            anonymous: process::anonymous_memory(),
            ..MemoryMeasurement::default()
        }
    }

    /// Returns the maximum total size of the in-memory files, as measured by [`FileUsage::total`].
    pub fn total_file_size_limit(&self) -> u64 {
        let Some(files) = self.files else { return u64::MAX };
        // Reserve an extra 50% of the index's size, which is needed to rebuild the index after a
        // crash.
        let withheld = margin(self.usable) + self.stats.index_bytes / 2 + self.for_large_commands();
        let fitting = files.total().saturating_add(self.free()).saturating_sub(withheld);
        let of_others = files.total().saturating_sub(self.log_in_memory());
        fitting.max(of_others + self.usable / LEAST_PART)
    }

    /// Returns the number of bytes to set aside for large commands instead of using them for
    /// in-memory files. This keeps [`client_limit`](Self::client_limit) high enough for the large
    /// commands seen recently.
    fn for_large_commands(&self) -> u64 {
        let fits_into_margin = self.demand <= self.usable / LEAST_PART;
        if fits_into_margin { 0 } else { (self.demand / 2 * 3).saturating_sub(self.clients) }
    }

    /// Returns whether the live records leave at least a quarter of the in-memory file budget
    /// unused.
    fn live_records_fit_easily(&self) -> bool {
        let of_others = self.files.map_or(0, FileUsage::total).saturating_sub(self.log_in_memory());
        let needed = self.stats.live_bytes / 3 * 4 + self.stats.keys * CHECKPOINT_ENTRY;
        of_others + needed + self.demand / 3 <= self.total_file_size_limit()
    }

    /// Returns how many bytes of the log are stored in memory-backed files.
    fn log_in_memory(&self) -> u64 {
        self.files.map_or(0, |files| files.total().min(self.stats.log_bytes))
    }

    /// Returns the memory that is free or used only by the page cache.
    fn free(&self) -> u64 {
        let left = self.left.unwrap_or(u64::MAX);
        let Some(files) = self.files else { return left };
        // After a container restart, existing tmpfs files no longer count toward the container's
        // memory usage. They still count toward the pod's, so they must be included here.
        let on_tmpfs = files.on_tmpfs.unwrap_or(0).min(self.stats.log_bytes);
        left.min(self.usable.saturating_sub(self.anonymous + on_tmpfs))
    }

    fn client_limit(&self) -> u64 {
        let most = self.usable / CLIENTS_PART;
        if self.files.is_none() {
            return most;
        }
        // Unlike the page cache, in-memory files cannot be reclaimed immediately. Clients get only
        // two thirds of the spare memory, because the log and compaction also make copies of large
        // values.
        let spare = self.free().saturating_add(self.clients).saturating_sub(margin(self.usable));
        (spare / 3 * 2).clamp(self.usable / LEAST_PART, most)
    }

    fn cache_limit(&self) -> u64 {
        let Some(left) = self.left else { return u64::MAX };
        if self.log_in_memory() > 0 && self.log_in_memory() == self.stats.log_bytes {
            // The whole log is already in memory. Return a budget that is large enough for all of
            // it, so that its records are not duplicated in the record cache.
            return self.usable;
        }
        // If part of the log is in memory, leave an extra margin. The record cache then shrinks
        // before the in-memory files reach their limit.
        let for_files = if self.log_in_memory() > 0 { margin(self.usable) } else { 0 };
        (left + self.stats.cache_bytes).saturating_sub(CACHE_MARGIN + for_files)
    }

    fn live_record_limit(&self) -> Option<LogSizeLimit> {
        let stats = &self.stats;
        let space = self.space.filter(|space| space.free < stats.log_bytes + FAR)?;
        let capacity = stats.log_bytes + space.free + space.reserved;
        let capacity = capacity.saturating_sub(stats.keys * CHECKPOINT_ENTRY);
        let Some(files) = self.files else {
            return Some(LogSizeLimit::Volume(capacity - capacity / GARBAGE_PART_OF_VOLUME));
        };
        let memory_free = self.total_file_size_limit().saturating_sub(files.total());
        if files.on_tmpfs.is_some() && memory_free > space.free + FAR.min(self.usable / 2) {
            // The tmpfs is much smaller than the available memory, so treat it like a disk and
            // limit the log to what the tmpfs can hold.
            return Some(LogSizeLimit::Volume(capacity - capacity / GARBAGE_PART_OF_VOLUME));
        }
        // Leave room for compaction to copy a large value. The value's size is estimated as a third
        // of the memory that was needed to write it.
        let capacity =
            (capacity + stats.cache_bytes).saturating_sub(files.excess + self.demand / 3);
        Some(LogSizeLimit::Memory(capacity - capacity / GARBAGE_PART_OF_MEMORY))
    }
}

/// Returns the safety margin: the number of bytes of `usable` memory that neither the index nor
/// in-memory files may occupy.
fn margin(usable: u64) -> u64 {
    MARGIN.max(usable / LEAST_PART)
}

/// Returns how many bytes of tmpfs space are still available for a file outside the store, such as
/// an RDB file.
pub(crate) fn available_tmpfs_bytes() -> u64 {
    let left = process::remaining_memory().unwrap_or(u64::MAX);
    // Reduce the safety margin when memory is low, so that a small store can still be saved after
    // other programs have used up part of that margin.
    left.saturating_sub(margin(process::usable_memory()).min(MARGIN.max(left / 2)))
}

/// Adjusts the options for opening a store to fit the memory available to the process.
pub(crate) fn fit_options_to_memory(options: Options, config: &Config) -> Options {
    let measured = MemoryMeasurement::measure_process();
    // A save's snapshot must stay valid until the save finishes, no matter how many keys clients
    // modify concurrently.
    let snapshots = match config.snapshot_memory.0 {
        0 => measured.usable / CLIENTS_PART,
        bytes => bytes,
    };
    options
        .memory_budget(BudgetPlanner::default().plan(&measured, config).caches)
        .snapshot_memory(snapshots)
        .buffer_size(measured.usable / BUFFER_PART)
        .checkpoint_interval(config.checkpoint_interval.0.min(measured.usable / REPLAY_PART))
}

/// Returns the bytes that scripts may use on each thread, which are derived from the total memory
/// unless `script-memory-limit` is set.
pub(crate) fn script_memory_limit(config: &LiveConfig) -> usize {
    // Every script needs this value, and measuring the memory reads several kernel files.
    static DERIVED: LazyLock<u64> = LazyLock::new(|| {
        (process::usable_memory() / CLIENTS_PART).clamp(MIN_SCRIPT_MEMORY, MAX_SCRIPT_MEMORY)
    });
    match config.hot_settings().script_memory_limit() {
        0 => *DERIVED as usize,
        bytes => bytes,
    }
}

/// Returns [`MemoryBudget::caches`] as it is reported to monitoring tools. As with `maxmemory`, 0
/// means that there is no limit.
pub(crate) fn reported_cache_budget(stats: &Stats) -> u64 {
    if stats.memory_budget == u64::MAX { 0 } else { stats.memory_budget }
}

#[cfg(test)]
mod tests;
