//! The memory figures that `INFO memory`, `MEMORY STATS` and the metrics share.
//!
//! Monitoring tools compare `used_memory` with `maxmemory` or, if that is not set, with the
//! machine's memory. In Aryavarth, `maxmemory` limits the data on disk, so the meaning of
//! `used_memory` depends on whether it is set:
//!
//! | | `used_memory` | portion reported as the dataset | peak |
//! |---|---|---|---|
//! | with `maxmemory` | data counted toward the limit | all of it | updated after each batch |
//! | without | the index, clients, the replication backlog and cached code | the index | [sampled](sample_peak_memory) |
//!
//! Each quantity has its own peak, and all ratios are derived here from a single measurement, so
//! that related fields cannot contradict each other.

use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth::Stats;
use aryavarth_base::heap::BulkJob;
use aryavarth_os::process;

use crate::scripting::interpreter_memory;
use crate::server::Server;

/// The highest memory usage sampled so far, in bytes. It is measured in the same way as
/// `used_memory` on a server without `maxmemory`.
#[derive(Debug, Default)]
pub(crate) struct PeakMemory {
    total: AtomicU64,
    /// The peak of each job at the previous sample, so that an exceeded budget is logged only once.
    jobs: [AtomicU64; BulkJob::ALL.len()],
}

/// The memory used by each component of the server, in bytes.
pub(crate) struct MemoryBreakdown {
    pub index: u64,
    /// The buffers of clients other than replicas.
    pub clients: u64,
    /// The replicas' buffers, plus any backlog beyond the configured size that is retained because
    /// they lag.
    pub replicas: u64,
    /// The replication backlog, up to `repl-backlog-size`.
    pub backlog: u64,
    /// The size of the changes waiting to be appended to the files written by `BGREWRITEAOF`.
    pub append_only_buffer: u64,
    /// The size of the source code of all cached scripts.
    pub scripts: u64,
    /// The measured memory of all loaded function libraries.
    pub functions: u64,
}

impl MemoryBreakdown {
    /// Measures each component. `connections` is the memory used by all connections, including
    /// those of replicas.
    fn measure(server: &Server, store: &Stats, connections: usize) -> MemoryBreakdown {
        let feed = server.primary.feed.status();
        let of_replicas: usize = feed.replicas.iter().map(|it| it.client.memory_usage()).sum();
        let of_replicas = of_replicas.min(connections);
        let backlog =
            if feed.replicas.is_empty() { feed.memory } else { feed.memory.min(feed.backlog_size) };
        let catalog = server.catalog.cached_catalog();
        MemoryBreakdown {
            index: store.index_bytes,
            clients: (connections - of_replicas) as u64,
            replicas: of_replicas as u64 + (feed.memory - backlog),
            backlog,
            append_only_buffer: server.primary.feed.captured_bytes() as u64,
            scripts: server.scripting.cache_count_and_bytes().1 as u64,
            functions: catalog.libraries.memory_usage() as u64,
        }
    }

    fn total(&self) -> u64 {
        let MemoryBreakdown {
            index,
            clients,
            replicas,
            backlog,
            append_only_buffer,
            scripts,
            functions,
        } = self;
        index + clients + replicas + backlog + append_only_buffer + scripts + functions
    }
}

/// Samples the memory in use, to track the peak that `INFO` reports when `maxmemory` is not set.
/// The server calls this several times a second.
///
/// The buffers of clients can grow and shrink between two samples, so their highest total since the
/// previous sample is used.
pub(crate) fn sample_peak_memory(server: &Server) {
    sample_with(server, &server.data.store_stats());
    let budget = job_budget(server);
    for (job, sampled) in BulkJob::ALL.into_iter().zip(&server.peak_memory.jobs) {
        let peak = job.peak_bytes();
        if peak > sampled.swap(peak, Ordering::Relaxed).max(budget) {
            let job = job.name();
            tracing::warn!(job, peak, budget, "a job exceeded its memory budget: add memory");
        }
    }
}

/// Returns the memory budget of each [`BulkJob`] in bytes, which is the limit for one loaded value.
/// A job that only writes stored data is never stopped, because that data would become unsavable.
pub(crate) fn job_budget(server: &Server) -> u64 {
    server.data.client_memory().input_limit()
}

fn sample_with(server: &Server, store: &Stats) {
    let parts =
        MemoryBreakdown::measure(server, store, server.data.client_memory().take_peak_bytes());
    server.peak_memory.total.fetch_max(parts.total(), Ordering::Relaxed);
}

/// One measurement of the server's memory. All sizes are in bytes.
pub(crate) struct MemoryReport {
    /// The value of `used_memory`.
    pub used: u64,
    /// The highest value that `used` has had.
    pub peak: u64,
    /// The portion of `used` that is attributable to keys.
    pub dataset: u64,
    pub parts: MemoryBreakdown,
    /// The memory used by Lua interpreters. As in Redis, it is not included in `used`.
    pub interpreters: u64,
    /// Total heap memory with a known owner: the components in the memory breakdown, Lua, the
    /// record cache and the search indexes.
    pub allocated: u64,
    /// The resident memory of the process, including `mapped`.
    pub resident: u64,
    /// The resident pages of files, which the operating system reclaims when it needs memory.
    pub mapped: u64,
}

impl MemoryReport {
    pub fn measure(server: &Server, store_stats: &Stats) -> MemoryReport {
        sample_with(server, store_stats);
        let parts = MemoryBreakdown::measure(
            server,
            store_stats,
            server.data.client_memory().total_bytes(),
        );
        let total = parts.total();
        let (used, peak, dataset) = match server.data.dataset_bytes() {
            Some(counted) => (counted, server.data.peak_dataset_bytes(), counted),
            None => {
                let peak = server.peak_memory.total.fetch_max(total, Ordering::Relaxed).max(total);
                (total, peak, parts.index)
            }
        };
        let interpreters = interpreter_memory() as u64;
        MemoryReport {
            used,
            peak,
            dataset,
            parts,
            interpreters,
            allocated: total
                + interpreters
                + store_stats.cache_bytes
                + server.search.memory_usage() as u64,
            resident: process::resident_memory(),
            mapped: process::mapped_file_bytes(),
        }
    }

    /// Returns the portion of `used` that is not attributable to keys.
    pub fn overhead(&self) -> u64 {
        self.used - self.dataset
    }

    pub fn peak_percentage(&self) -> f64 {
        100.0 * ratio(self.used, self.peak)
    }

    pub fn dataset_percentage(&self) -> f64 {
        100.0 * ratio(self.dataset, self.used)
    }

    /// Returns the resident memory that the operating system cannot reclaim.
    pub fn unreclaimable_bytes(&self) -> u64 {
        self.resident.saturating_sub(self.mapped)
    }

    /// Returns an estimate of memory fragmentation: the
    /// [`unreclaimable_bytes`](MemoryReport::unreclaimable_bytes) minus the memory allocated by
    /// known components.
    pub fn fragmentation_bytes(&self) -> u64 {
        self.unreclaimable_bytes().saturating_sub(self.allocated)
    }

    pub fn fragmentation_ratio(&self) -> f64 {
        ratio(self.unreclaimable_bytes(), self.allocated)
    }

    /// Returns the factor by which mapped files increase the resident memory.
    pub fn mapped_memory_ratio(&self) -> f64 {
        ratio(self.resident, self.unreclaimable_bytes())
    }
}

fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}
