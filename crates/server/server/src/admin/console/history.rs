//! Records this node's metrics for the last hour. The history is kept in memory and is lost on
//! restart.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::stats::busy_keys::{HotKey, SAMPLE_INTERVAL, hottest_keys};
use aryavarth_connections::stats::{Stats, TimedRequestKind, hit_ratio};
use aryavarth_keyspace::Data;
use aryavarth_os::process;
use aryavarth_write_path::metrics::BUCKETS;
use serde_json::{Value, json};

use super::Console;
use super::json;
use super::series::{DataPoint, TimeSeries};

const INTERVAL: Duration = Duration::from_secs(5);
/// Polling interval while waiting for the server to start.
const START_INTERVAL: Duration = Duration::from_millis(100);
/// Number of intervals for which the busiest keys are kept: one minute.
const KEY_INTERVALS: usize = 12;
/// Number of busiest keys retained for each interval.
const KEPT_KEYS: usize = 100;
const SHOWN_KEYS: usize = 20;

/// The names of the values in a data point. Rates are per second, latencies are in microseconds,
/// and sizes are in bytes. New columns must be added at the end.
pub const COLUMNS: [&str; 25] = [
    "time",
    "commands",
    "reads",
    "writes",
    "read_p50",
    "read_p99",
    "write_p50",
    "write_p99",
    "disk_writes",
    "client_writes",
    "resident",
    "index",
    "client_buffers",
    "log",
    "live",
    "stale",
    "compaction_debt",
    "cache",
    "disk_reads",
    "disk_waits",
    "from_memory_percent",
    "needed",
    "page_cache",
    "keyspace_hits",
    "keyspace_misses",
];

#[derive(Default)]
pub struct MetricsHistory {
    pub series: TimeSeries,
    /// For each recent interval, its duration and its most frequently accessed keys.
    keys: VecDeque<(Duration, Vec<HotKey>)>,
}

impl MetricsHistory {
    fn add(&mut self, point: DataPoint, keys: (Duration, Vec<HotKey>)) {
        self.series.add_point(point);
        self.keys.push_back(keys);
        self.keys.drain(..self.keys.len().saturating_sub(KEY_INTERVALS));
    }

    /// Returns the busiest keys of the last minute, with their estimated accesses per second.
    pub fn hot_keys(&self) -> Value {
        let span: Duration = self.keys.iter().map(|(span, _)| *span).sum();
        let all = self.keys.iter().flat_map(|(_, keys)| keys.iter().cloned());
        let row = |key: &HotKey| {
            json!({
                "database": key.database.0,
                "key": json::from_bytes(&key.name),
                "length": key.length,
                "rate": (key.samples * SAMPLE_INTERVAL) as f64 / span.as_secs_f64(),
            })
        };
        // Omit keys that were sampled only once, since that says nothing about their access rate.
        hottest_keys(all, SHOWN_KEYS).iter().filter(|key| key.samples > 1).map(row).collect()
    }
}

/// Adds a data point to the history at every interval. Never returns.
pub async fn record_metrics(console: Arc<Console>) {
    let mut last = None;
    loop {
        tokio::time::sleep(if last.is_some() { until_next_point() } else { START_INTERVAL }).await;
        let Some(server) = console.slot.server() else { continue };
        let console = Arc::clone(&console);
        // Collect on a blocking thread, because the store's statistics may wait for a lock and this
        // thread must keep answering health probes.
        let measure = tokio::task::spawn_blocking(move || {
            let totals = Totals::of(&server.data, &server.stats);
            if let Some(last) = &last {
                let keys =
                    (totals.since(last), hottest_keys(server.stats.take_sampled_keys(), KEPT_KEYS));
                console.history.lock().add(totals.point(last, &server.data), keys);
            }
            totals
        });
        last = measure.await.ok();
    }
}

/// Returns the time until the next sample. All nodes sample at wall-clock multiples of the
/// interval, so that the console can sum their data points.
fn until_next_point() -> Duration {
    let passed = Duration::from_millis(clock::unix_millis() % INTERVAL.as_millis() as u64);
    let left = INTERVAL.saturating_sub(passed);
    // If the next sampling time is very close, skip it, because rates measured over such a short
    // interval would be mostly noise.
    if left < INTERVAL / 5 { left + INTERVAL } else { left }
}

/// Returns the current Unix time in seconds, rounded to the nearest multiple of the sampling
/// interval.
fn time_of_point() -> f64 {
    (clock::wall_clock_now().as_secs_f64() / INTERVAL.as_secs_f64()).round()
        * INTERVAL.as_secs_f64()
}

/// A snapshot of the server's counters.
struct Totals {
    /// The monotonic time at which the snapshot was taken.
    time: Duration,
    commands: u64,
    disk_waits: u64,
    keyspace_hits: u64,
    keyspace_misses: u64,
    reads: [u64; BUCKETS],
    writes: [u64; BUCKETS],
    store: aryavarth::Stats,
}

impl Totals {
    fn of(data: &Data, stats: &Stats) -> Totals {
        let counts = stats.server_totals();
        Totals {
            store: data.store_stats(),
            time: clock::monotonic_now(),
            commands: counts.commands,
            disk_waits: counts.disk_waits,
            keyspace_hits: counts.hits,
            keyspace_misses: counts.misses,
            reads: stats.reply_latencies(TimedRequestKind::Read).bucket_counts(),
            writes: stats.reply_latencies(TimedRequestKind::Write).bucket_counts(),
        }
    }

    fn since(&self, last: &Totals) -> Duration {
        self.time.saturating_sub(last.time)
    }

    /// Computes the data point for the interval since `last`, in the order of [`COLUMNS`]. A
    /// counter that decreased because of `CONFIG RESETSTAT` is treated as unchanged.
    fn point(&self, last: &Totals, data: &Data) -> DataPoint {
        let seconds = self.since(last).as_secs_f64();
        let rate = |count: u64| Some((count as f64 / seconds * 10.0).round() / 10.0);
        let size = |bytes: u64| Some(bytes as f64);
        let reads: [u64; BUCKETS] =
            std::array::from_fn(|at| self.reads[at].saturating_sub(last.reads[at]));
        let writes: [u64; BUCKETS] =
            std::array::from_fn(|at| self.writes[at].saturating_sub(last.writes[at]));
        let wait = |counts, share| quantile(counts, share).map(|nanos| (nanos / 1e3).round());
        let disk_waits = self.disk_waits.saturating_sub(last.disk_waits);
        let requests: u64 = reads.iter().chain(&writes).sum();
        let store = &self.store;
        let point: [_; COLUMNS.len()] = [
            Some(time_of_point()),
            rate(self.commands.saturating_sub(last.commands)),
            rate(reads.iter().sum()),
            rate(writes.iter().sum()),
            wait(&reads, 0.5),
            wait(&reads, 0.99),
            wait(&writes, 0.5),
            wait(&writes, 0.99),
            rate(store.bytes_written.saturating_sub(last.store.bytes_written)),
            rate(store.user_bytes_written.saturating_sub(last.store.user_bytes_written)),
            size(process::resident_memory()),
            size(store.index_bytes),
            size(data.client_memory().total_bytes() as u64),
            size(store.log_bytes),
            size(store.live_bytes),
            size(store.stale_bytes),
            size(store.compaction_debt),
            size(store.cache_bytes),
            rate(store.disk_reads.saturating_sub(last.store.disk_reads)),
            rate(disk_waits),
            hit_ratio(requests, disk_waits).map(|ratio| (ratio * 1e4).floor() / 100.0),
            size(process::unreclaimable_memory()),
            size(process::mapped_file_bytes()),
            rate(self.keyspace_hits.saturating_sub(last.keyspace_hits)),
            rate(self.keyspace_misses.saturating_sub(last.keyspace_misses)),
        ];
        point.to_vec()
    }
}

/// Returns a quantile of a histogram, interpolated within its bucket, or `None` if the histogram is
/// empty. `share` selects the quantile as a fraction, such as 0.99.
fn quantile(counts: &[u64; BUCKETS], share: f64) -> Option<f64> {
    let mut rank = counts.iter().sum::<u64>() as f64 * share;
    for (bucket, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
        let lowest = (1u64 << bucket) as f64 / 2.0;
        let count = *count as f64;
        if rank <= count {
            return Some(lowest + lowest * rank / count);
        }
        rank -= count;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_lie_in_the_bucket_of_their_rank() {
        let mut counts = [0; BUCKETS];
        assert_eq!(quantile(&counts, 0.5), None);
        // These buckets cover 512 to 1023 and 4096 to 8191.
        (counts[10], counts[13]) = (80, 20);
        assert_eq!(quantile(&counts, 0.5), Some(832.0));
        assert_eq!(quantile(&counts, 0.9), Some(6144.0));
    }
}
