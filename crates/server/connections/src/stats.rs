//! Command statistics. Each worker records into its own counters, which are summed on demand.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aryavarth_acl::spec::CommandId;
use aryavarth_keyspace::LookupCounters;
use aryavarth_topology::Database;
use aryavarth_write_path::metrics::Histogram;
use parking_lot::Mutex;

pub mod busy_keys;
pub mod diagnostics;
pub mod event_log;
pub mod latency;
mod rates;
mod redact;
mod waits;

use rates::RateSampler;
pub use rates::Rates;
pub use redact::redacted_argument;
pub use waits::{TimedRequest, TimedRequestKind};

use busy_keys::{HotKey, KeyCounters};
use latency::SlowCommand;

/// Maximum number of distinct error codes that are tracked. The server itself uses fewer, so only
/// client-generated codes can reach this limit.
const MAX_CODES: usize = 128;
/// Maximum length of an error code, in bytes. The limit is needed because a script can return
/// arbitrary error text.
const LONGEST_CODE: usize = 64;

#[derive(Debug, Default)]
pub struct CommandStats {
    /// Execution times in nanoseconds.
    nanos: Histogram,
    /// Number of calls that ran and replied with an error.
    failed: AtomicU64,
    /// Number of calls that were rejected before running.
    rejected: AtomicU64,
}

impl CommandStats {
    /// Records one call of the command. Only the worker that owns these statistics may call this.
    #[inline]
    pub fn record_call(&self, elapsed: Duration, outcome: CommandOutcome) {
        self.nanos.record_single_writer(elapsed.as_nanos() as u64);
        if outcome == CommandOutcome::Failed {
            self.failed.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn record_rejection(&self) {
        self.rejected.fetch_add(1, Ordering::Relaxed);
    }
}

#[derive(Debug)]
pub struct WorkerStats {
    commands: Vec<CommandStats>,
    /// How long clients waited for replies to reads, in nanoseconds.
    reads: Histogram,
    /// How long clients waited for replies to writes, in nanoseconds.
    writes: Histogram,
    unknown: AtomicU64,
    errors: Mutex<BTreeMap<String, u64>>,
    ran: AtomicU64,
    lookups: LookupCounters,
    received: AtomicU64,
    sent: AtomicU64,
    disk_waits: AtomicU64,
    keys: Mutex<KeyCounters>,
}

/// A command's statistics, which are recorded once its background job finishes.
#[derive(Debug)]
pub struct PendingCommandStats {
    pub command: CommandId,
    /// The monotonic time at which the command started.
    pub began: Duration,
    /// Timing information for measuring reply latency, if a client is waiting for the reply.
    pub awaited: Option<TimedRequest>,
    /// Whether the command has succeeded so far.
    pub outcome: CommandOutcome,
    /// The entry for `SLOWLOG`, if the command may appear there.
    pub slow: Option<SlowCommand>,
}

/// Server-wide totals across all commands and workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerTotals {
    /// Number of commands executed.
    pub commands: u64,
    /// Number of key lookups by reads that found the key.
    pub hits: u64,
    /// Number of key lookups by reads that did not find the key.
    pub misses: u64,
    /// Total bytes received from clients, plus `replication_received`.
    pub received: u64,
    /// Total bytes sent to clients, plus `replication_sent`.
    pub sent: u64,
    /// Bytes received from a replication source or from shard leaders.
    pub replication_received: u64,
    /// Bytes sent to replicas or to shard followers.
    pub replication_sent: u64,
    /// Number of requests that had to wait for a disk read.
    pub disk_waits: u64,
}

/// Returns the fraction of `requests` that did not wait for the disk, or `None` if there were no
/// requests.
pub fn hit_ratio(requests: u64, disk_waits: u64) -> Option<f64> {
    // Disk waits can briefly outnumber requests, because a request is only counted once it is
    // answered.
    (requests > 0).then(|| requests.saturating_sub(disk_waits) as f64 / requests as f64)
}

/// Whether a command succeeded or failed, as recorded in the statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandOutcome {
    Succeeded,
    Failed,
}

impl<T, E> From<&Result<T, E>> for CommandOutcome {
    fn from(result: &Result<T, E>) -> CommandOutcome {
        if result.is_ok() { CommandOutcome::Succeeded } else { CommandOutcome::Failed }
    }
}

/// Adds to a counter without an atomic read-modify-write, which is only correct if a single thread
/// updates it.
#[inline]
fn add_unshared(number: &AtomicU64, more: u64) {
    number.store(number.load(Ordering::Relaxed) + more, Ordering::Relaxed);
}

impl WorkerStats {
    /// Creates empty statistics for the given number of distinct commands.
    fn new(commands: usize) -> WorkerStats {
        WorkerStats {
            commands: (0..commands).map(|_| CommandStats::default()).collect(),
            reads: Histogram::default(),
            writes: Histogram::default(),
            unknown: AtomicU64::new(0),
            errors: Mutex::default(),
            ran: AtomicU64::new(0),
            lookups: LookupCounters::default(),
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            disk_waits: AtomicU64::new(0),
            keys: Mutex::default(),
        }
    }

    /// Records one call of a command. Like the other recording methods, this may only be called by
    /// the owning worker.
    #[inline]
    pub fn record_call(&self, id: CommandId, elapsed: Duration, outcome: CommandOutcome) {
        add_unshared(&self.ran, 1);
        self.command_stats(id).record_call(elapsed, outcome);
    }

    /// Counts a request that has to wait for a disk read.
    pub fn record_disk_wait(&self) {
        add_unshared(&self.disk_waits, 1);
    }

    /// Returns whether the current command is sampled for hot key detection.
    #[inline]
    pub fn is_command_sampled(&self) -> bool {
        busy_keys::is_sampled(self.ran.load(Ordering::Relaxed))
    }

    pub fn record_sampled_keys<'k>(
        &self,
        database: Database,
        keys: impl Iterator<Item = &'k [u8]>,
    ) {
        let mut counters = self.keys.lock();
        keys.for_each(|key| counters.add(database, key));
    }

    /// Records how long the clients of `count` requests waited for their replies.
    #[inline]
    pub fn record_reply_latency(&self, kind: TimedRequestKind, latency: Duration, count: u32) {
        if count > 0 {
            self.waits(kind).record_many_single_writer(latency.as_nanos() as u64, u64::from(count));
        }
    }

    #[inline]
    fn waits(&self, kind: TimedRequestKind) -> &Histogram {
        match kind {
            TimedRequestKind::Read => &self.reads,
            TimedRequestKind::Write => &self.writes,
        }
    }

    #[inline]
    pub fn record_received(&self, bytes: u64) {
        add_unshared(&self.received, bytes);
    }

    #[inline]
    pub fn record_sent(&self, bytes: u64) {
        add_unshared(&self.sent, bytes);
    }

    fn counters(&self) -> [&AtomicU64; 7] {
        let WorkerStats { unknown, ran, lookups, received, sent, disk_waits, .. } = self;
        [unknown, ran, &lookups.hits, &lookups.misses, received, sent, disk_waits]
    }

    #[inline]
    pub fn command_stats(&self, id: CommandId) -> &CommandStats {
        &self.commands[id.index()]
    }

    pub fn record_unknown_command(&self) {
        self.unknown.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an error reply under its code, which is the first word of `text`, or under `ERR` if
    /// that word is not a valid code.
    pub fn record_error(&self, text: &str) {
        // Some search errors start with a client-chosen name, which must not be mistaken for an
        // error code.
        let is_code = |word: &&str| !word.contains([':', '\r', '\n']);
        let end = text.bytes().chain([b' ']).take(LONGEST_CODE + 1).position(|byte| byte == b' ');
        let code = end.map(|end| &text[..end]).filter(is_code).unwrap_or("ERR");
        let mut errors = self.errors.lock();
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if errors.len() < MAX_CODES {
            errors.insert(code.to_owned(), 1);
        }
    }

    /// Returns the counters for keyspace hits and misses.
    #[inline]
    pub fn lookup_counters(&self) -> &LookupCounters {
        &self.lookups
    }
}

/// Replication counters, which any thread may update.
#[derive(Debug, Default)]
pub struct ReplicationStats {
    received: AtomicU64,
    sent: AtomicU64,
    failed_commands: AtomicU64,
}

impl ReplicationStats {
    pub fn add_received(&self, bytes: u64) {
        self.received.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn add_sent(&self, bytes: u64) {
        self.sent.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts a command from a replication source or a file that failed with an error.
    pub fn add_failed_command(&self) {
        self.failed_commands.fetch_add(1, Ordering::Relaxed);
    }

    pub fn failed_commands(&self) -> u64 {
        self.failed_commands.load(Ordering::Relaxed)
    }

    fn reset(&self) {
        for counter in [&self.received, &self.sent, &self.failed_commands] {
            counter.store(0, Ordering::Relaxed);
        }
    }
}

#[derive(Debug)]
pub struct Stats {
    workers: Vec<WorkerStats>,
    replication: Arc<ReplicationStats>,
    sampler: Mutex<RateSampler>,
    /// The total number of expired keys when the statistics were last reset.
    expired_before: AtomicU64,
}

/// The statistics of one command, summed over all workers.
#[derive(Clone, Debug, Default)]
pub struct CommandTotals {
    pub calls: u64,
    /// Total duration in nanoseconds.
    pub nanos: u64,
    /// Number of calls that ran and replied with an error.
    pub failed: u64,
    /// Number of calls that were rejected before running.
    pub rejected: u64,
    /// The buckets of the [`Histogram`] of durations in nanoseconds.
    pub buckets: Vec<u64>,
}

impl Stats {
    /// Creates empty statistics for the given numbers of workers and distinct commands.
    pub fn new(workers: usize, commands: usize) -> Stats {
        let workers = (0..=workers).map(|_| WorkerStats::new(commands)).collect();
        Stats {
            workers,
            replication: Arc::default(),
            sampler: Mutex::default(),
            expired_before: AtomicU64::new(0),
        }
    }

    /// Returns the extra worker index under which scripts on dedicated threads record their
    /// commands.
    pub fn script_worker_index(&self) -> usize {
        self.workers.len() - 1
    }

    #[inline]
    pub fn worker(&self, number: usize) -> &WorkerStats {
        &self.workers[number]
    }

    pub fn replication(&self) -> &Arc<ReplicationStats> {
        &self.replication
    }

    pub fn command_totals(&self, id: CommandId) -> CommandTotals {
        let mut totals = CommandTotals {
            buckets: vec![0; aryavarth_write_path::metrics::BUCKETS],
            ..Default::default()
        };
        for worker in &self.workers {
            let command = worker.command_stats(id);
            for (sum, count) in totals.buckets.iter_mut().zip(command.nanos.bucket_counts()) {
                *sum += count;
                totals.calls += count;
            }
            totals.nanos += command.nanos.sum();
            totals.failed += command.failed.load(Ordering::Relaxed);
            totals.rejected += command.rejected.load(Ordering::Relaxed);
        }
        totals
    }

    /// Returns a histogram of reply latencies in nanoseconds, measured from when each request was
    /// read.
    pub fn reply_latencies(&self, kind: TimedRequestKind) -> Histogram {
        let sum = Histogram::default();
        self.workers.iter().for_each(|worker| sum.merge(worker.waits(kind)));
        sum
    }

    /// Returns the number of answered requests that read or write data.
    pub fn data_request_count(&self) -> u64 {
        self.reply_latencies(TimedRequestKind::Read).count()
            + self.reply_latencies(TimedRequestKind::Write).count()
    }

    /// Takes the keys sampled since the last call. The same key can appear once per worker.
    pub fn take_sampled_keys(&self) -> impl Iterator<Item = HotKey> {
        self.workers.iter().flat_map(|worker| std::mem::take(&mut *worker.keys.lock()).into_keys())
    }

    pub fn server_totals(&self) -> ServerTotals {
        let sum = |of: fn(&WorkerStats) -> &AtomicU64| -> u64 {
            self.workers.iter().map(|worker| of(worker).load(Ordering::Relaxed)).sum()
        };
        let replication_received = self.replication.received.load(Ordering::Relaxed);
        let replication_sent = self.replication.sent.load(Ordering::Relaxed);
        ServerTotals {
            commands: sum(|worker| &worker.ran),
            hits: sum(|worker| &worker.lookups.hits),
            misses: sum(|worker| &worker.lookups.misses),
            received: sum(|worker| &worker.received) + replication_received,
            sent: sum(|worker| &worker.sent) + replication_sent,
            replication_received,
            replication_sent,
            disk_waits: sum(|worker| &worker.disk_waits),
        }
    }

    /// Samples the current totals for computing rates. Called several times per second.
    pub fn sample(&self, now: Duration) {
        let counts = self.server_totals();
        self.sampler.lock().add_sample(now, counts);
    }

    /// Returns the per-second rates over the most recent samples.
    pub fn rates(&self) -> Rates {
        self.sampler.lock().rates()
    }

    /// Returns the number of keys that have expired since the statistics were last reset.
    /// `lifetime_total` also includes the keys that expired before the reset.
    pub fn expired_keys_since_reset(&self, lifetime_total: u64) -> u64 {
        lifetime_total.saturating_sub(self.expired_before.load(Ordering::Relaxed))
    }

    /// Returns the number of requests for unknown commands.
    pub fn unknown_command_count(&self) -> u64 {
        self.workers.iter().map(|worker| worker.unknown.load(Ordering::Relaxed)).sum()
    }

    pub fn error_counts(&self) -> BTreeMap<String, u64> {
        let mut sums = BTreeMap::new();
        for worker in &self.workers {
            for (code, count) in &*worker.errors.lock() {
                *sums.entry(code.clone()).or_insert(0) += count;
            }
        }
        sums
    }

    pub fn reset(&self, expired_key_count: u64) {
        self.expired_before.store(expired_key_count, Ordering::Relaxed);
        for worker in &self.workers {
            for command in &worker.commands {
                command.nanos.reset();
                command.failed.store(0, Ordering::Relaxed);
                command.rejected.store(0, Ordering::Relaxed);
            }
            worker.reads.reset();
            worker.writes.reset();
            worker.counters().iter().for_each(|number| number.store(0, Ordering::Relaxed));
            worker.errors.lock().clear();
        }
        self.replication.reset();
        *self.sampler.lock() = RateSampler::default();
    }
}
