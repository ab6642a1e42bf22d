//! The `INFO` sections with command and error statistics.

use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth_acl::DenialReason;
use aryavarth_connections::clients::{ConnectionEvent, SubscriptionKind};
use aryavarth_connections::stats::{CommandTotals, Stats, hit_ratio};
use aryavarth_settings::Switch;

use super::Page;
use super::process::percentile;
use crate::command::registry;
use crate::server::Server;

/// Writes the `Stats` section of `INFO`.
pub(super) fn write_stats_section(page: &mut Page, server: &Server) {
    let stats = &server.stats;
    let store = server.data.store_stats();
    let rates = stats.rates();
    let counts = stats.server_totals();
    let load = |number: &AtomicU64| number.load(Ordering::Relaxed);
    let errors: u64 = stats.error_counts().values().sum();
    page.heading("Stats");
    page.line("total_connections_received", server.clients.event_count(ConnectionEvent::Accepted));
    page.line("total_commands_processed", counts.commands);
    page.line("instantaneous_ops_per_sec", rates.commands.round());
    page.line("total_net_input_bytes", counts.received);
    page.line("total_net_output_bytes", counts.sent);
    page.line("total_net_repl_input_bytes", counts.replication_received);
    page.line("total_net_repl_output_bytes", counts.replication_sent);
    for (name, bytes_per_second) in [
        ("instantaneous_input_kbps", rates.received),
        ("instantaneous_output_kbps", rates.sent),
        ("instantaneous_input_repl_kbps", rates.replication_received),
        ("instantaneous_output_repl_kbps", rates.replication_sent),
    ] {
        page.line(name, format_args!("{:.2}", bytes_per_second / 1024.0));
    }
    page.line("rejected_connections", server.clients.event_count(ConnectionEvent::Refused));
    page.line("sync_full", load(&server.primary.syncs.full));
    page.line("sync_partial_ok", load(&server.primary.syncs.resumed));
    page.line("sync_partial_err", load(&server.primary.syncs.not_resumed));
    page.line("expired_keys", stats.expired_keys_since_reset(store.expired_keys));
    page.line("evicted_keys", server.data.evicted_key_count());
    page.line("evicted_clients", server.clients.event_count(ConnectionEvent::Evicted));
    let (current, total) = server.data.time_over_limit();
    page.line("total_eviction_exceeded_time", total.as_millis());
    page.line("current_eviction_exceeded_time", current.as_millis());
    page.line("keyspace_hits", counts.hits);
    page.line("keyspace_misses", counts.misses);
    let registry = server.notifier.registry();
    page.line("pubsub_channels", registry.len(SubscriptionKind::Channel));
    page.line("pubsub_patterns", registry.len(SubscriptionKind::Pattern));
    page.line("pubsubshard_channels", registry.len(SubscriptionKind::Shard));
    let tracking = server.notifier.tracking().stats();
    page.line("tracking_total_keys", tracking.keys);
    page.line("tracking_total_items", tracking.items);
    page.line("tracking_total_prefixes", tracking.prefixes);
    page.line("unexpected_error_replies", stats.replication().failed_commands());
    page.line("total_error_replies", errors);
    page.line(
        "client_query_buffer_limit_disconnections",
        server.clients.event_count(ConnectionEvent::OverQueryLimit),
    );
    page.line(
        "client_output_buffer_limit_disconnections",
        server.clients.event_count(ConnectionEvent::OverOutputLimit),
    );
    for (name, reason) in [
        ("acl_access_denied_auth", DenialReason::Auth),
        ("acl_access_denied_cmd", DenialReason::Command),
        ("acl_access_denied_key", DenialReason::Key),
        ("acl_access_denied_channel", DenialReason::Channel),
        ("acl_access_denied_db", DenialReason::Database),
    ] {
        page.line(name, server.acl.log().denial_count(reason));
    }
    page.line("aryavarth_contained_panics", aryavarth_base::containment::contained_panic_count());
    page.line("aryavarth_log_dropped_lines", aryavarth_os::logging::dropped_lines());
    let stall = server.watchdog.current_stall();
    page.line("aryavarth_stalled", stall.map_or("no", |stall| stall.activity.label()));
    page.line("aryavarth_stalls", server.watchdog.stall_count());
    page.line("aryavarth_unknown_commands", stats.unknown_command_count());
    let requests = stats.data_request_count();
    let ratio = hit_ratio(requests, counts.disk_waits).unwrap_or(1.0);
    page.line("aryavarth_data_requests", requests);
    page.line("aryavarth_disk_waits", counts.disk_waits);
    page.line("aryavarth_disk_reads", store.disk_reads);
    page.line("aryavarth_memory_hit_ratio", format_args!("{ratio:.4}"));
}

/// Returns the name and statistics of each command that clients have sent at least once.
fn used_commands(stats: &Stats) -> impl Iterator<Item = (&'static str, CommandTotals)> {
    let all = registry::all().map(|spec| (spec.full_name, stats.command_totals(spec.id)));
    all.filter(|(_, totals)| totals.calls > 0 || totals.rejected > 0)
}

/// Writes the `Commandstats` section of `INFO`.
pub(super) fn write_command_stats(page: &mut Page, server: &Server) {
    page.heading("Commandstats");
    for (name, totals) in used_commands(&server.stats) {
        let micros = totals.nanos / 1000;
        let each = totals.nanos as f64 / 1000.0 / totals.calls.max(1) as f64;
        page.line(
            &format!("cmdstat_{name}"),
            format_args!(
                "calls={},usec={micros},usec_per_call={each:.2},rejected_calls={},failed_calls={}",
                totals.calls, totals.rejected, totals.failed
            ),
        );
    }
}

/// Writes the `Errorstats` section of `INFO`.
pub(super) fn write_error_stats(page: &mut Page, server: &Server) {
    page.heading("Errorstats");
    for (code, count) in server.stats.error_counts() {
        page.line(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

/// Writes the `Latencystats` section of `INFO`.
pub(super) fn write_latency_stats(page: &mut Page, server: &Server) {
    page.heading("Latencystats");
    let config = server.config.snapshot();
    if config.latency_tracking == Switch::No {
        return;
    }
    for (name, totals) in used_commands(&server.stats).filter(|(_, totals)| totals.calls > 0) {
        let part = |number: &f64| {
            format!("p{number}={:.3}", percentile(&totals.buckets, number / 100.0) / 1000.0)
        };
        let percentiles = &config.latency_tracking_info_percentiles.0;
        let parts: Vec<String> = percentiles.iter().map(part).collect();
        page.line(&format!("latency_percentiles_usec_{name}"), parts.join(","));
    }
}
