//! `/status`, which reports the state of the server as a JSON object.

use std::sync::atomic::Ordering;

use aryavarth_base::clock;
use aryavarth_connections::clients::{Clients, ConnectionEvent};
use aryavarth_connections::stats::Stats;
use aryavarth_keyspace::Data;
use aryavarth_node::ExpiringCertificate;
use aryavarth_node::status::HealthProblem;
use aryavarth_os::process;
use aryavarth_settings::LiveConfig;
use aryavarth_write_path::metrics::Histogram;
use serde_json::{Map, Value, json};

use super::health::{Health, HealthIssue};
use super::{ServerSlot, shards};
use crate::backup::state::BackupProgress;
use crate::command::registry;
use crate::rdb_files::state::Checkpoints;
use crate::server::{DurabilityState, Server};
use crate::tls::Tls;
use crate::tls::expiry::CertificateExpiry;

/// Builds the `/status` response. While the server is not running, it only describes the lifecycle
/// phase and the process.
pub fn status_json(slot: &ServerSlot) -> Value {
    let health = Health::check(slot);
    let mut object = json!({
        "version": env!("CARGO_PKG_VERSION"),
        "phase": health.phase.as_str(),
        "trouble": health.trouble.as_ref().map(trouble),
        "process": process_object(),
    });
    if let (Some(server), Some(object)) = (slot.server(), object.as_object_mut()) {
        object.append(&mut server_object(&server));
    }
    object
}

fn trouble(trouble: &HealthIssue) -> Value {
    let (kind, detail) = match trouble {
        HealthIssue::DiskFull(detail) => ("disk-full", detail.clone()),
        HealthIssue::Fenced(detail) => ("fenced", detail.clone()),
        HealthIssue::Backup(detail) => ("backup", detail.clone()),
        HealthIssue::Save(detail) => ("save", detail.clone()),
        HealthIssue::Stalled(stall) => ("stalled", stall.to_string()),
    };
    json!({ "kind": kind, "detail": detail })
}

fn process_object() -> Value {
    let usage = process::usage();
    json!({
        "id": std::process::id(),
        "processor_seconds": usage.cpu.total().as_secs_f64(),
        "resident_bytes": usage.resident,
        "needed_bytes": process::unreclaimable_memory(),
        "page_cache_bytes": process::mapped_file_bytes(),
        "open_files": usage.open_files,
        "most_files": usage.most_files,
    })
}

fn server_object(server: &Server) -> Map<String, Value> {
    let config = server.config.snapshot();
    let uptime = clock::monotonic_now().saturating_sub(server.instance.started);
    let object = json!({
        "run_id": server.instance.run_id,
        "uptime_seconds": uptime.as_secs(),
        "directory": config.dir.display().to_string(),
        "durability": server.describe_durability(),
        "addresses": server.instance.addresses(),
        "tls": certificates(&server.tls),
        "backup": config.backup_to.reveal().map(|_| backup(&server.backups, &server.config)),
        "save_problem": super::health::last_save_error(server),
        "store": store(&server.data, &server.checkpoints),
        "log": log(&server.log),
        "clients": clients(&server.data, &server.clients),
        "commands": commands(&server.stats),
        "errors": server.stats.error_counts(),
    });
    let mut object = match object {
        Value::Object(object) => object,
        _ => Map::new(),
    };
    if let Some(cluster) = &server.cluster {
        object.insert(
            "cluster".to_owned(),
            shards::replica_status_json(cluster, server.data.is_sharded()),
        );
    }
    object
}

fn backup(backups: &BackupProgress, config: &LiveConfig) -> Value {
    json!({
        "problem": backups.health_warning(&config.snapshot()),
        "history": backups.history_id(),
        "age_seconds": backups.backup_lag().as_secs_f64(),
        "failures": backups.failures.load(Ordering::Relaxed),
    })
}

fn certificates(tls: &Tls) -> Value {
    let files = tls.certificate_expiries().all();
    let own = files.iter().find(|(setting, _)| *setting == "tls-cert-file");
    let file = |(setting, expiry): &(&str, CertificateExpiry)| json!({ "setting": setting, "file": expiry.path, "expires": expiry.at.as_secs() });
    let problem = |certificate: &ExpiringCertificate| {
        let HealthProblem { what, action } = certificate.to_problem();
        json!({ "what": what, "action": action, "expired": certificate.has_expired })
    };
    json!({
        "problems": tls.certificate_expiries().expiring_certificates().iter().map(problem).collect::<Vec<_>>(),
        "certificate_expires": own.map(|(_, expiry)| expiry.at.as_secs()),
        "certificates": files.iter().map(file).collect::<Vec<_>>(),
    })
}

fn store(data: &Data, checkpoints: &Checkpoints) -> Value {
    let stats = data.store_stats();
    let space = data.disk_space().ok();
    json!({
        "keys": data.databases().key_count(),
        "live_bytes": stats.live_bytes,
        "stale_bytes": stats.stale_bytes,
        "log_bytes": stats.log_bytes,
        "segments": stats.segments,
        "quarantined_segments": stats.quarantined_segments,
        "disk_free_bytes": space.map(|space| space.free),
        "disk_reserved_bytes": space.map(|space| space.reserved),
        "index_bytes": stats.index_bytes,
        "memory_budget_bytes": crate::memory_budget::reported_cache_budget(&stats),
        "cache_bytes": stats.cache_bytes,
        "cached_records": stats.cached_records,
        "disk_reads": stats.disk_reads,
        "user_bytes_written": stats.user_bytes_written,
        "bytes_written": stats.bytes_written,
        "compaction_debt": stats.compaction_debt,
        "last_save": checkpoints.last_save.load(Ordering::Relaxed),
    })
}

fn log(log: &DurabilityState) -> Value {
    let metrics = &log.metrics;
    json!({
        "syncs": metrics.sync_micros.count(),
        "failed_syncs": metrics.failed_syncs.load(Ordering::Relaxed),
        "mean_sync_microseconds": mean(&metrics.sync_micros),
        "batches": metrics.batch_operations.count(),
        "mean_batch_operations": mean(&metrics.batch_operations),
        "mean_batch_bytes": mean(&metrics.batch_bytes),
    })
}

fn mean(histogram: &Histogram) -> Option<f64> {
    let count = histogram.count();
    (count > 0).then(|| histogram.sum() as f64 / count as f64)
}

fn clients(data: &Data, clients: &Clients) -> Value {
    let traffic = clients.traffic();
    json!({
        "connected": clients.count(),
        "most": data.config().hot_settings().max_clients(),
        "accepted": clients.event_count(ConnectionEvent::Accepted),
        "refused": clients.event_count(ConnectionEvent::Refused),
        "evicted": clients.event_count(ConnectionEvent::Evicted),
        "over_output_limit": clients.event_count(ConnectionEvent::OverOutputLimit),
        "over_query_limit": clients.event_count(ConnectionEvent::OverQueryLimit),
        "buffer_bytes": data.client_memory().total_bytes(),
        "received_bytes": traffic.received,
        "sent_bytes": traffic.sent,
    })
}

/// Returns statistics for each command that clients have sent at least once.
fn commands(stats: &Stats) -> Value {
    let mut commands = Map::new();
    for spec in registry::all() {
        let totals = stats.command_totals(spec.id);
        if totals.calls + totals.rejected == 0 {
            continue;
        }
        let mean = (totals.calls > 0).then(|| totals.nanos as f64 / 1e3 / totals.calls as f64);
        let object = json!({
            "calls": totals.calls,
            "failed": totals.failed,
            "rejected": totals.rejected,
            "mean_microseconds": mean,
        });
        commands.insert(spec.full_name.to_owned(), object);
    }
    Value::Object(commands)
}
