//! Metrics with the names that `redis_exporter` gives them, so that dashboards for Redis work.
//!
//! Like the exporter, this reads the text of `INFO`. So the two never disagree.

use std::fmt;

use prometheus_client::encoding::NoLabelSet;
use prometheus_client::metrics::MetricType;

use super::Page;

const HELP: &str = "As in redis_exporter";

/// Fields of `INFO`, and their metrics.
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

/// Fields of `INFO` that are `ok` or `err`, and their metrics, which are 1 or 0.
const STATUSES: &[(&str, &str)] = &[
    ("rdb_last_bgsave_status", "redis_rdb_last_bgsave_status"),
    ("aof_last_bgrewrite_status", "redis_aof_last_bgrewrite_status"),
    ("aof_last_write_status", "redis_aof_last_write_status"),
];

/// Fields of `INFO` that are counters, and their metrics, without `_total`.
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

/// Parts of the line of a command, their counters, and the factor to the unit of the counter.
const OF_COMMANDS: &[(&str, &str, f64)] = &[
    ("calls", "redis_commands", 1.0),
    ("usec", "redis_commands_duration_seconds", 1e-6),
    ("failed_calls", "redis_commands_failed_calls", 1.0),
    ("rejected_calls", "redis_commands_rejected_calls", 1.0),
];

/// The same for the line of a database, and its gauges.
const OF_DATABASES: &[(&str, &str, f64)] = &[
    ("keys", "redis_db_keys", 1.0),
    ("expires", "redis_db_keys_expiring", 1.0),
    ("avg_ttl", "redis_db_avg_ttl_seconds", 1e-3),
];

/// Fields that are labels of `redis_instance_info`. Their values need no escaping.
const LABELS: [&str; 5] = ["role", "redis_version", "redis_mode", "maxmemory_policy", "tcp_port"];

/// Adds the metrics for a reply to `INFO ALL`.
pub(super) fn of_info(page: &mut Page<'_>, info: &str) -> fmt::Result {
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
    of_commands(page, &fields)?;
    of_databases(page, &fields)
}

fn of_commands(page: &mut Page<'_>, fields: &[(&str, &str)]) -> fmt::Result {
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

fn of_databases(page: &mut Page<'_>, fields: &[(&str, &str)]) -> fmt::Result {
    let is_database =
        |field: &str| field.strip_prefix("db").is_some_and(|it| it.parse::<u16>().is_ok());
    let mut databases: Vec<_> = fields.iter().filter(|(field, _)| is_database(field)).collect();
    // `INFO` leaves out empty databases. A dashboard should show 0 keys, and not "no data".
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

/// A number in a line such as `keys=3,expires=1`. 0 if it is missing.
fn part_of(line: &str, name: &str) -> f64 {
    let value = line.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
    value.and_then(|value| value.parse().ok()).unwrap_or(0.0)
}
