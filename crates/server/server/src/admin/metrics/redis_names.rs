//! Metrics under the names used by `redis_exporter`, so that existing Redis dashboards work.
//!
//! Like the exporter, this module parses the output of `INFO`, so the two always agree.

use std::fmt;

use prometheus_client::encoding::NoLabelSet;
use prometheus_client::metrics::MetricType;

use super::Page;

const HELP: &str = "As in redis_exporter";

/// Maps `INFO` fields to the names of their gauges.
const GAUGES: &[(&str, &str)] = &[
    ("uptime_in_seconds", "redis_uptime_in_seconds"),
    ("connected_clients", "redis_connected_clients"),
    ("blocked_clients", "redis_blocked_clients"),
    ("tracking_clients", "redis_tracking_clients"),
    ("maxclients", "redis_config_maxclients"),
    ("maxmemory", "redis_config_maxmemory"),
    ("maxmemory", "redis_memory_max_bytes"),
    ("used_memory", "redis_memory_used_bytes"),
    ("used_memory_rss", "redis_memory_used_rss_bytes"),
    ("used_memory_peak", "redis_memory_used_peak_bytes"),
    ("used_memory_dataset", "redis_memory_used_dataset_bytes"),
    ("used_memory_overhead", "redis_memory_used_overhead_bytes"),
    ("used_memory_lua", "redis_memory_used_lua_bytes"),
    ("mem_fragmentation_ratio", "redis_mem_fragmentation_ratio"),
    ("loading", "redis_loading_dump_file"),
    ("rdb_changes_since_last_save", "redis_rdb_changes_since_last_save"),
    ("rdb_last_save_time", "redis_rdb_last_save_timestamp_seconds"),
    ("aof_enabled", "redis_aof_enabled"),
    ("aof_current_size", "redis_aof_current_size_bytes"),
    ("pubsub_channels", "redis_pubsub_channels"),
    ("pubsub_patterns", "redis_pubsub_patterns"),
    ("connected_slaves", "redis_connected_slaves"),
    ("master_repl_offset", "redis_master_repl_offset"),
    ("cluster_enabled", "redis_cluster_enabled"),
];

/// Maps `INFO` status fields to gauges that report 1 for `ok` and 0 for `err`.
const STATUSES: &[(&str, &str)] = &[
    ("rdb_last_bgsave_status", "redis_rdb_last_bgsave_status"),
    ("aof_last_bgrewrite_status", "redis_aof_last_bgrewrite_status"),
    ("aof_last_write_status", "redis_aof_last_write_status"),
];

/// Maps `INFO` fields to the names of their counters, without the `_total` suffix.
const COUNTERS: &[(&str, &str)] = &[
    ("total_connections_received", "redis_connections_received"),
    ("rejected_connections", "redis_rejected_connections"),
    ("total_commands_processed", "redis_commands_processed"),
    ("total_net_input_bytes", "redis_net_input_bytes"),
    ("total_net_output_bytes", "redis_net_output_bytes"),
    ("expired_keys", "redis_expired_keys"),
    ("evicted_keys", "redis_evicted_keys"),
    ("keyspace_hits", "redis_keyspace_hits"),
    ("keyspace_misses", "redis_keyspace_misses"),
    ("used_cpu_sys", "redis_cpu_sys_seconds"),
    ("used_cpu_user", "redis_cpu_user_seconds"),
];

/// Maps the fields of a `cmdstat_` line in `INFO` to counters, each with a unit conversion factor.
const OF_COMMANDS: &[(&str, &str, f64)] = &[
    ("calls", "redis_commands", 1.0),
    ("usec", "redis_commands_duration_seconds", 1e-6),
    ("failed_calls", "redis_commands_failed_calls", 1.0),
    ("rejected_calls", "redis_commands_rejected_calls", 1.0),
];

/// Maps the fields of a database line in `INFO` to gauges, each with a unit conversion factor.
const OF_DATABASES: &[(&str, &str, f64)] = &[
    ("keys", "redis_db_keys", 1.0),
    ("expires", "redis_db_keys_expiring", 1.0),
    ("avg_ttl", "redis_db_avg_ttl_seconds", 1e-3),
];

/// The `INFO` fields exported as labels of `redis_instance_info`. Their values never need escaping.
const LABELS: [&str; 5] = ["role", "redis_version", "redis_mode", "maxmemory_policy", "tcp_port"];

/// Writes the `redis_exporter` metrics derived from `info`, the output of `INFO ALL`.
pub(super) fn write_exporter_metrics(page: &mut Page<'_>, info: &str) -> fmt::Result {
    let fields: Vec<(&str, &str)> = info.lines().filter_map(|line| line.split_once(':')).collect();
    let text = |name: &str| fields.iter().find(|(other, _)| *other == name).map(|it| it.1);
    let number = |name: &str| text(name)?.parse::<f64>().ok();
    page.gauge("redis_up", HELP, None, 1_u64)?;
    let labels = LABELS.map(|name| (name, text(name).unwrap_or_default()));
    page.describe("redis_instance", HELP, None, MetricType::Info)?.encode_info(&labels)?;
    if let Some(status) = text("master_link_status") {
        page.gauge("redis_master_link_up", HELP, None, u64::from(status == "up"))?;
    }
    for (field, name) in GAUGES {
        number(field).map_or(Ok(()), |value| page.gauge(name, HELP, None, value))?;
    }
    for (field, name) in STATUSES {
        text(field).map_or(Ok(()), |it| page.gauge(name, HELP, None, u64::from(it == "ok")))?;
    }
    for (field, name) in COUNTERS {
        number(field).map_or(Ok(()), |value| page.counter(name, HELP, None, value))?;
    }
    write_command_metrics(page, &fields)?;
    write_database_metrics(page, &fields)
}

fn write_command_metrics(page: &mut Page<'_>, fields: &[(&str, &str)]) -> fmt::Result {
    for (part, name, factor) in OF_COMMANDS {
        let mut family = page.describe(name, HELP, None, MetricType::Counter)?;
        for (field, line) in fields {
            let Some(command) = field.strip_prefix("cmdstat_") else { continue };
            let labels = [("cmd", command)];
            let value = part_of(line, part) * factor;
            family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&value, None)?;
        }
    }
    Ok(())
}

fn write_database_metrics(page: &mut Page<'_>, fields: &[(&str, &str)]) -> fmt::Result {
    let is_database =
        |field: &str| field.strip_prefix("db").is_some_and(|it| it.parse::<u16>().is_ok());
    let mut databases: Vec<_> = fields.iter().filter(|(field, _)| is_database(field)).collect();
    // `INFO` omits empty databases, but a dashboard should show 0 keys rather than "no data".
    if databases.iter().all(|(field, _)| *field != "db0") {
        databases.insert(0, &("db0", ""));
    }
    for (part, name, factor) in OF_DATABASES {
        let mut family = page.describe(name, HELP, None, MetricType::Gauge)?;
        for (database, line) in &databases {
            let labels = [("db", *database)];
            family.encode_family(&labels)?.encode_gauge(&(part_of(line, part) * factor))?;
        }
    }
    Ok(())
}

/// Returns the value of `name` in a line such as `keys=3,expires=1`, or 0 if it is missing.
fn part_of(line: &str, name: &str) -> f64 {
    let value = line.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
    value.and_then(|value| value.parse().ok()).unwrap_or(0.0)
}
