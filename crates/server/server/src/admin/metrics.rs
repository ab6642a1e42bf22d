//! `/metrics`, which renders the server's counters for Prometheus. Internal histograms are
//! converted as follows:
//!
//! ```text
//!  internal:  counts of the values below 1, 2, 4, 8, …, 2^39, for example in nanoseconds
//!  exported:  cumulative counts for the powers of two that the `BucketLayout` selects, converted
//!             to the metric's unit; larger values are counted only in the +Inf bucket
//! ```
//!
//! # Invariant
//! Metric names and the meaning of their labels never change. Counters never decrease, except after
//! `CONFIG RESETSTAT` or a restart.

mod indexes;
mod redis_names;
mod shards;
mod waits;

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::clients::ConnectionEvent;
use aryavarth_connections::stats::{CommandTotals, Stats};
use aryavarth_keyspace::Data;
use aryavarth_keyspace::handles::all_keys::{self, CountAccuracy};
use aryavarth_os::{logging, process};
use aryavarth_replication::{Activity, Watchdog};
use aryavarth_settings::LiveConfig;
use aryavarth_topology::Database;
use aryavarth_write_path::metrics::Histogram;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
pub(super) use shards::follower_lag;

use super::ServerSlot;
use super::health::{Health, last_save_error};
use crate::backup::state::BackupProgress;
use crate::command::registry;
use crate::command::server::info;
use crate::memory_budget;
use crate::rdb_files::state::Checkpoints;
use crate::server::{DurabilityState, Server};
use crate::tls::expiry::CertificateExpiry;

/// Renders all metrics in the OpenMetrics format. This may block on the disk.
pub fn render_open_metrics(slot: &ServerSlot) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(ServerCollector { slot: slot.clone() }));
    let mut text = String::new();
    encode(&mut text, &registry)?;
    Ok(text)
}

#[derive(Debug)]
struct ServerCollector {
    slot: ServerSlot,
}

impl Collector for ServerCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = Page { encoder };
        write_process_metrics(&mut page)?;
        write_health_metrics(&mut page, &Health::check(&self.slot))?;
        let Some(server) = self.slot.server() else { return Ok(()) };
        write_watchdog_metrics(&mut page, &server.watchdog)?;
        write_command_metrics(&mut page, &server.stats)?;
        waits::write_latency_metrics(&mut page, &server.stats)?;
        write_log_metrics(&mut page, &server.log)?;
        let store = server.data.store_stats();
        write_store_metrics(&mut page, &store, &server.data, &server.checkpoints)?;
        let help = "1 if the last save of the RDB file or of the append-only files has failed";
        page.gauge(
            "aryavarth_save_failed",
            help,
            None,
            u64::from(last_save_error(&server).is_some()),
        )?;
        write_cache_metrics(&mut page, &store, &server.stats)?;
        write_client_metrics(&mut page, &server)?;
        indexes::write_index_metrics(&mut page, &server)?;
        redis_names::write_exporter_metrics(&mut page, &info::render_all_sections(&server))?;
        match &server.cluster {
            Some(cluster) => shards::write_cluster_metrics(&mut page, cluster),
            None => Ok(()),
        }
    }
}

/// Describes how the buckets of a [`Histogram`] map to the buckets of an exported metric.
struct BucketLayout {
    /// The exponents of the powers of two that are exported as bucket bounds.
    powers: RangeInclusive<usize>,
    /// The factor that converts the recorded unit to the exported unit.
    scale: f64,
}

/// Buckets for durations recorded in nanoseconds, from 1 microsecond to 17 seconds.
const NANOSECONDS: BucketLayout = BucketLayout { powers: 10..=34, scale: 1e-9 };
/// Buckets for durations recorded in microseconds, from 16 microseconds to 17 seconds.
const MICROSECONDS: BucketLayout = BucketLayout { powers: 4..=24, scale: 1e-6 };
/// Buckets for operation counts, from 1 to 65536.
const OPERATIONS: BucketLayout = BucketLayout { powers: 0..=16, scale: 1.0 };
/// Buckets for sizes, from 64 bytes to 1 GiB.
const BYTES: BucketLayout = BucketLayout { powers: 6..=30, scale: 1.0 };

impl BucketLayout {
    /// Returns each bucket's upper bound and non-cumulative count. The last bound represents
    /// infinity.
    fn buckets(&self, counts: &[u64]) -> Vec<(f64, u64)> {
        let first = *self.powers.start();
        let last = *self.powers.end();
        let mut shown: Vec<(f64, u64)> = Vec::with_capacity(last - first + 2);
        // The histogram's bounds are exclusive while Prometheus's are inclusive, but the difference
        // is negligible for integers above 1.
        shown.push((self.bound(first), counts[..=first].iter().sum()));
        shown.extend((first + 1..=last).map(|power| (self.bound(power), counts[power])));
        shown.push((f64::MAX, counts[last + 1..].iter().sum()));
        shown
    }

    fn bound(&self, power: usize) -> f64 {
        (1u64 << power) as f64 * self.scale
    }
}

struct Page<'a> {
    encoder: DescriptorEncoder<'a>,
}

impl Page<'_> {
    fn describe(
        &mut self,
        name: &'static str,
        help: &'static str,
        unit: Option<&'static Unit>,
        kind: MetricType,
    ) -> Result<MetricEncoder<'_>, fmt::Error> {
        self.encoder.encode_descriptor(name, help, unit, kind)
    }

    fn counter<N>(
        &mut self,
        name: &'static str,
        help: &'static str,
        unit: Option<&'static Unit>,
        value: N,
    ) -> fmt::Result
    where
        ConstCounter<N>: EncodeMetric,
    {
        let counter = ConstCounter::new(value);
        counter.encode(self.describe(name, help, unit, MetricType::Counter)?)
    }

    fn gauge<N>(
        &mut self,
        name: &'static str,
        help: &'static str,
        unit: Option<&'static Unit>,
        value: N,
    ) -> fmt::Result
    where
        ConstGauge<N>: EncodeMetric,
    {
        let gauge = ConstGauge::new(value);
        gauge.encode(self.describe(name, help, unit, MetricType::Gauge)?)
    }

    /// Writes a counter family with one sample for each value of `label`.
    fn counters<'v>(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        values: impl Iterator<Item = (&'v str, u64)>,
    ) -> fmt::Result {
        let mut family = self.describe(name, help, None, MetricType::Counter)?;
        for (of, value) in values {
            let labels = [(label, of)];
            let mut one = family.encode_family(&labels)?;
            one.encode_counter::<NoLabelSet, _, u64>(&value, None)?;
        }
        Ok(())
    }

    fn histogram(
        &mut self,
        name: &'static str,
        help: &'static str,
        unit: Option<&'static Unit>,
        shape: &BucketLayout,
        histogram: &Histogram,
    ) -> fmt::Result {
        let counts = histogram.bucket_counts();
        let sum = histogram.sum() as f64 * shape.scale;
        let mut encoder = self.describe(name, help, unit, MetricType::Histogram)?;
        let count = counts.iter().sum();
        encoder.encode_histogram::<NoLabelSet>(sum, count, &shape.buckets(&counts), None)
    }
}

fn write_process_metrics(page: &mut Page<'_>) -> fmt::Result {
    let usage = process::usage();
    let build = [("version", env!("CARGO_PKG_VERSION")), ("architecture", std::env::consts::ARCH)];
    page.describe("aryavarth_build", "Version and architecture", None, MetricType::Info)?
        .encode_info(&build)?;
    page.counter(
        "process_cpu",
        "CPU time that the process has used",
        Some(&Unit::Seconds),
        usage.cpu.total().as_secs_f64(),
    )?;
    page.gauge(
        "process_resident_memory",
        "Memory of the process that is in memory",
        Some(&Unit::Bytes),
        usage.resident,
    )?;
    page.gauge(
        "process_virtual_memory",
        "Memory of the process that is addressed",
        Some(&Unit::Bytes),
        usage.virtual_memory,
    )?;
    page.counter(
        "aryavarth_log_dropped_lines",
        "Log lines that were dropped because the log could not be written",
        None,
        logging::dropped_lines(),
    )?;
    page.gauge("process_open_fds", "Open files", None, usage.open_files)?;
    page.gauge("process_max_fds", "Most files that may be open", None, usage.most_files)
}

fn write_health_metrics(page: &mut Page<'_>, health: &Health) -> fmt::Result {
    let flag = |yes: bool| u64::from(yes);
    let full = matches!(health.trouble, Some(super::health::HealthIssue::DiskFull(_)));
    page.gauge(
        "aryavarth_healthy",
        "1 while /healthz says 200",
        None,
        flag(health.liveness().is_ok()),
    )?;
    page.gauge(
        "aryavarth_ready",
        "1 while /readyz says 200",
        None,
        flag(health.readiness().is_ok()),
    )?;
    page.gauge(
        "aryavarth_disk_full",
        "1 while writes that grow the store are refused",
        None,
        flag(full),
    )
}

fn write_watchdog_metrics(page: &mut Page<'_>, watchdog: &Watchdog) -> fmt::Result {
    let help = "Times that a thread or the disk stopped completing work";
    page.counter("aryavarth_stalls", help, None, watchdog.stall_count())?;
    let cause = watchdog.current_stall().map(|stall| stall.activity);
    let help = "1 while the server is stalled by this cause";
    let mut family = page.describe("aryavarth_stalled", help, None, MetricType::Gauge)?;
    for activity in Activity::ALL {
        let labels = [("cause", activity.label())];
        family.encode_family(&labels)?.encode_gauge(&i64::from(cause == Some(activity)))?;
    }
    Ok(())
}

fn write_command_metrics(page: &mut Page<'_>, stats: &Stats) -> fmt::Result {
    let totals = registry::all().map(|spec| (spec.full_name, stats.command_totals(spec.id)));
    let asked: Vec<(&str, CommandTotals)> =
        totals.filter(|(_, totals)| totals.calls + totals.rejected > 0).collect();
    let ran = || asked.iter().filter(|(_, totals)| totals.calls > 0);
    page.counters(
        "aryavarth_commands",
        "Commands that ran",
        "command",
        ran().map(|(name, totals)| (*name, totals.calls)),
    )?;
    page.counters(
        "aryavarth_commands_failed",
        "Commands that ran and answered with an error",
        "command",
        ran().map(|(name, totals)| (*name, totals.failed)),
    )?;
    page.counters(
        "aryavarth_commands_rejected",
        "Commands that were not run: invalid, denied, or unavailable",
        "command",
        asked.iter().map(|(name, totals)| (*name, totals.rejected)),
    )?;
    page.counter(
        "aryavarth_commands_unknown",
        "Requests for unknown commands",
        None,
        stats.unknown_command_count(),
    )?;
    let errors = stats.error_counts();
    page.counters(
        "aryavarth_errors",
        "Error replies, by the first word of their text",
        "code",
        errors.iter().filter(|(code, _)| is_plain(code)).map(|(code, n)| (code.as_str(), *n)),
    )?;
    let mut family = page.describe(
        "aryavarth_command_duration",
        "Time that commands took to run, without the wait for the disk",
        Some(&Unit::Seconds),
        MetricType::Histogram,
    )?;
    for (name, totals) in ran() {
        let labels = [("command", *name)];
        let sum = totals.nanos as f64 * NANOSECONDS.scale;
        let buckets = NANOSECONDS.buckets(&totals.buckets);
        let mut one = family.encode_family(&labels)?;
        one.encode_histogram::<NoLabelSet>(sum, totals.calls, &buckets, None)?;
    }
    Ok(())
}

/// Returns whether `text` can be used as a label value without escaping.
fn is_plain(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

fn write_log_metrics(page: &mut Page<'_>, log: &DurabilityState) -> fmt::Result {
    let log = &log.metrics;
    page.histogram(
        "aryavarth_sync_duration",
        "Time that syncs of the log took",
        Some(&Unit::Seconds),
        &MICROSECONDS,
        &log.sync_micros,
    )?;
    page.counter(
        "aryavarth_syncs_failed",
        "Syncs of the log that failed",
        None,
        log.failed_syncs.load(Ordering::Relaxed),
    )?;
    page.histogram(
        "aryavarth_batch_operations",
        "Operations written together",
        None,
        &OPERATIONS,
        &log.batch_operations,
    )?;
    page.histogram(
        "aryavarth_batch_size",
        "Bytes written together",
        Some(&Unit::Bytes),
        &BYTES,
        &log.batch_bytes,
    )
}

fn write_cache_metrics(
    page: &mut Page<'_>,
    store: &aryavarth::Stats,
    stats: &Stats,
) -> fmt::Result {
    let bytes = Some(&Unit::Bytes);
    let budget = memory_budget::reported_cache_budget(store);
    page.gauge("aryavarth_memory_budget", "Memory for records; 0 for no limit", bytes, budget)?;
    page.gauge("aryavarth_cache", "Memory of the record cache", bytes, store.cache_bytes)?;
    page.gauge("aryavarth_cache_records", "Records in the cache", None, store.cached_records)?;
    page.gauge(
        "aryavarth_compressed",
        "Log with compressed values",
        bytes,
        store.compressed_bytes,
    )?;
    page.counter("aryavarth_disk_reads", "Disk reads for requests", None, store.disk_reads)?;
    let requests = stats.data_request_count();
    let waits = stats.server_totals().disk_waits;
    page.counter("aryavarth_data_requests", "Requests that read or write data", None, requests)?;
    page.counter("aryavarth_disk_waits", "Requests that waited for a disk read", None, waits)
}

fn write_store_metrics(
    page: &mut Page<'_>,
    stats: &aryavarth::Stats,
    data: &Data,
    checkpoints: &Checkpoints,
) -> fmt::Result {
    let bytes = Some(&Unit::Bytes);
    let mut bytes_of = |name, help, value: u64| page.gauge(name, help, bytes, value);
    bytes_of("aryavarth_index", "Memory of the index", stats.index_bytes)?;
    bytes_of("aryavarth_log", "Records of the log", stats.log_bytes)?;
    bytes_of("aryavarth_log_live", "Records that are current", stats.live_bytes)?;
    bytes_of("aryavarth_log_stale", "Records that are not current", stats.stale_bytes)?;
    bytes_of(
        "aryavarth_compaction_debt",
        "Stale records beyond what is allowed: what compaction has yet to do",
        stats.compaction_debt,
    )?;
    let limit = data.config().snapshot().maxmemory.0;
    bytes_of("aryavarth_maxmemory", "Limit of current records; 0 for none", limit)?;
    bytes_of(
        "aryavarth_index_limit",
        "Limit of the memory of the index",
        data.index_memory_usage_and_limit().1,
    )?;
    page.gauge(
        "aryavarth_over_maxmemory",
        "1 while commands that store something are refused because of maxmemory or index-memory",
        None,
        u64::from(data.exceeds_limit()),
    )?;
    page.counter(
        "aryavarth_compaction_backpressure",
        "Time for which writers were limited to the speed of compaction",
        Some(&Unit::Seconds),
        stats.backpressure_time.as_secs_f64(),
    )?;
    page.counter(
        "aryavarth_evicted_keys",
        "Keys removed because of maxmemory",
        None,
        data.evicted_key_count(),
    )?;
    if let Ok(space) = data.disk_space() {
        page.gauge(
            "aryavarth_disk_free",
            "Free space on the disk of the store",
            bytes,
            space.free,
        )?;
        page.gauge(
            "aryavarth_disk_reserved",
            "Space on the disk that is kept for deletes and compaction, not counted as free",
            bytes,
            space.reserved,
        )?;
    }
    let help = "Keys of a database, counting expired ones not yet noticed";
    let mut family = page.describe("aryavarth_keys", help, None, MetricType::Gauge)?;
    for database in data.databases().all() {
        let keys = all_keys::key_count(data, database, CountAccuracy::Estimated);
        if keys > 0 || database == Database::FIRST {
            let labels = [("db", database.to_string())];
            ConstGauge::new(keys).encode(family.encode_family(&labels)?)?;
        }
    }
    page.gauge("aryavarth_log_segments", "Files of the log", None, stats.segments)?;
    page.gauge(
        "aryavarth_log_quarantined_segments",
        "Quarantined files of the log, which are corrupt",
        None,
        stats.quarantined_segments,
    )?;
    page.counter("aryavarth_written", "Records and checkpoints", bytes, stats.bytes_written)?;
    page.counter(
        "aryavarth_user_written",
        "Keys and values as clients gave them",
        bytes,
        stats.user_bytes_written,
    )?;
    let saved = Duration::from_secs(checkpoints.last_save.load(Ordering::Relaxed));
    page.gauge(
        "aryavarth_checkpoint_age",
        "Time since the last checkpoint that was asked for, or since the start",
        Some(&Unit::Seconds),
        clock::wall_clock_now().saturating_sub(saved).as_secs(),
    )
}

fn write_client_metrics(page: &mut Page<'_>, server: &Arc<Server>) -> fmt::Result {
    let clients = &server.clients;
    let seconds = Some(&Unit::Seconds);
    let bytes = Some(&Unit::Bytes);
    let traffic = clients.traffic();
    page.gauge("aryavarth_connections", "Clients connected", None, clients.count() as u64)?;
    page.gauge(
        "aryavarth_connections_most",
        "Most clients that may be connected",
        None,
        server.config.hot_settings().max_clients() as u64,
    )?;
    page.counter(
        "aryavarth_connections_accepted",
        "Connections accepted",
        None,
        clients.event_count(ConnectionEvent::Accepted),
    )?;
    page.counter(
        "aryavarth_connections_refused",
        "Connections refused",
        None,
        clients.event_count(ConnectionEvent::Refused),
    )?;
    page.counter(
        "aryavarth_connections_evicted",
        "Clients disconnected because of maxmemory-clients",
        None,
        server.clients.event_count(ConnectionEvent::Evicted),
    )?;
    page.counter(
        "aryavarth_connections_over_output_limit",
        "Clients disconnected because of client-output-buffer-limit",
        None,
        clients.event_count(ConnectionEvent::OverOutputLimit),
    )?;
    page.counter(
        "aryavarth_connections_over_query_limit",
        "Clients disconnected because of client-query-buffer-limit",
        None,
        clients.event_count(ConnectionEvent::OverQueryLimit),
    )?;
    let buffers = server.data.client_memory().total_bytes() as u64;
    page.gauge("aryavarth_client_buffers", "Buffers of all clients", bytes, buffers)?;
    page.counter("aryavarth_network_received", "From clients", bytes, traffic.received)?;
    page.counter("aryavarth_network_sent", "To clients", bytes, traffic.sent)?;
    let uptime = clock::monotonic_now().saturating_sub(server.instance.started);
    page.gauge("aryavarth_uptime", "Time since the start", seconds, uptime.as_secs_f64())?;
    write_backup_metrics(page, &server.backups, &server.config)?;
    write_certificate_metrics(page, &server.tls.certificate_expiries().all())
}

fn write_backup_metrics(
    page: &mut Page<'_>,
    backups: &BackupProgress,
    config: &LiveConfig,
) -> fmt::Result {
    let config = config.snapshot();
    let seconds = Some(&Unit::Seconds);
    if config.backup_to.reveal().is_none() {
        return Ok(());
    }
    page.gauge(
        "aryavarth_backup_age",
        "Age of the newest restorable point in time, for the data that this node leads",
        seconds,
        backups.backup_lag().as_secs_f64(),
    )?;
    let lag = config.backup_lag.0.as_secs_f64();
    page.gauge("aryavarth_backup_lag", "The setting backup-lag", seconds, lag)?;
    let failures = backups.failures.load(Ordering::Relaxed);
    page.counter("aryavarth_backup_failures", "Steps of backups that failed", None, failures)
}

fn write_certificate_metrics(
    page: &mut Page<'_>,
    files: &[(&str, CertificateExpiry)],
) -> fmt::Result {
    let seconds = Some(&Unit::Seconds);
    if let Some((_, own)) = files.iter().find(|(setting, _)| *setting == "tls-cert-file") {
        page.gauge(
            "aryavarth_tls_certificate_expiry",
            "Expiry of the certificate for clients, since 1970",
            seconds,
            own.at.as_secs(),
        )?;
    }
    if files.is_empty() {
        return Ok(());
    }
    let mut family = page.describe(
        "aryavarth_certificate_expiry",
        "Expiry of the first certificate in the file that a setting names, since 1970",
        seconds,
        MetricType::Gauge,
    )?;
    for (setting, expiry) in files {
        let labels = [("setting", *setting)];
        ConstGauge::new(expiry.at.as_secs()).encode(family.encode_family(&labels)?)?;
    }
    let mut family = page.describe(
        "aryavarth_certificate_warning",
        "Time from which the certificate in that file is overdue for renewal, since 1970",
        seconds,
        MetricType::Gauge,
    )?;
    for (setting, expiry) in files {
        let labels = [("setting", *setting)];
        ConstGauge::new(expiry.warn_from.as_secs()).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}
