//! The `INFO` sections about the process: server details, clients, memory and CPU time.

use aryavarth_base::clock;
use aryavarth_base::heap::BulkJob;
use aryavarth_os::{process, service_manager, system};
use aryavarth_write_path::metrics;

use super::{Page, human};
use crate::command::cluster::link_count;
use crate::memory_budget;
use crate::memory_report::{MemoryReport, job_budget};
use crate::scripting::budget::CatalogBudget;
use crate::server::Server;
use crate::version::{REDIS_VERSION, VERSION};

/// How many times per second each worker checks its connections, reported as `hz`.
const TICKS: u32 = 10;
const SECONDS_A_DAY: u64 = 24 * 60 * 60;

/// Writes the `Server` section of `INFO`.
pub(super) fn write_server_section(page: &mut Page, server: &Server) {
    let config = server.config.snapshot();
    let up = clock::monotonic_now().saturating_sub(server.instance.started).as_secs();
    page.heading("Server");
    page.line("redis_version", REDIS_VERSION);
    page.line("aryavarth_version", VERSION);
    let mode = if server.data.is_sharded() { "cluster" } else { "standalone" };
    page.line("redis_mode", mode);
    if server.replicated.is_some() {
        page.line("aryavarth_mode", "replicated");
    }
    page.line("os", system::os_description());
    page.line("arch_bits", usize::BITS);
    page.line("monotonic_clock", "POSIX clock_gettime");
    page.line("multiplexing_api", if cfg!(target_os = "linux") { "epoll" } else { "kqueue" });
    page.line("process_id", std::process::id());
    page.line(
        "process_supervised",
        if service_manager::is_supervised() { "systemd" } else { "no" },
    );
    page.line("run_id", &server.instance.run_id);
    page.line("tcp_port", config.port);
    if !config.availability_zone.is_empty() {
        page.line("availability_zone", config.availability_zone.replace(['\r', '\n'], " "));
    }
    page.line("server_time_usec", clock::wall_clock_now().as_micros());
    page.line("uptime_in_seconds", up);
    page.line("uptime_in_days", up / SECONDS_A_DAY);
    page.line("hz", TICKS);
    page.line("configured_hz", TICKS);
    page.line("lru_clock", clock::wall_clock_now().as_secs() & 0xff_ffff);
    page.line("executable", system::executable_path().display());
    page.line("config_file", server.config.file_path().unwrap_or("".as_ref()).display());
    page.line("io_threads_active", u8::from(server.workers.all().len() > 1));
    if let Some(remaining) = server.primary.shutdown_wait.remaining_wait() {
        page.line("shutdown_in_milliseconds", remaining.as_millis());
    }
    page.line("aryavarth_workers", server.workers.all().len());
    for (number, address) in server.instance.addresses().iter().enumerate() {
        page.line(&format!("listener{number}"), listener(address));
    }
}

/// Formats a listening address like the `listener` fields in Redis's `INFO`.
fn listener(address: &str) -> String {
    match address.rsplit_once(':').filter(|_| !address.starts_with('/')) {
        Some((host, port)) => {
            format!("name=tcp,bind={},port={port}", host.trim_matches(['[', ']']))
        }
        None => format!("name=unix,bind={address}"),
    }
}

/// Writes the `Clients` section of `INFO`.
pub(super) fn write_clients_section(page: &mut Page, server: &Server) {
    let all = server.clients.all();
    let buffers = server.clients.recent_peak_buffer_sizes();
    page.heading("Clients");
    page.line("connected_clients", all.iter().filter(|client| !client.is_replica()).count());
    page.line("cluster_connections", server.cluster.as_deref().map_or(0, link_count));
    page.line("maxclients", server.config.hot_settings().max_clients());
    page.line("client_recent_max_input_buffer", buffers.input);
    page.line("client_recent_max_output_buffer", buffers.output);
    page.line("blocked_clients", all.iter().filter(|client| client.is_waiting()).count());
    page.line("tracking_clients", server.notifier.tracking().client_count());
    page.line("pubsub_clients", all.iter().filter(|client| client.is_subscriber()).count());
    page.line("watching_clients", all.iter().filter(|client| client.is_watching()).count());
    let with_timeout = all.iter().filter(|client| client.is_waiting_with_timeout());
    page.line("clients_in_timeout_table", with_timeout.count());
    page.line("total_blocking_keys", page.awaited_keys);
    page.line("total_blocking_keys_on_nokey", page.keys_awaited_by_groups);
}

/// Writes the `Memory` section of `INFO`.
pub(super) fn write_memory_section(page: &mut Page, server: &Server) {
    let store = server.data.store_stats();
    let catalog = server.last_known_catalog();
    let report = MemoryReport::measure(server, &store);
    let MemoryReport { parts, mapped, .. } = &report;
    page.heading("Memory");
    page.bytes("used_memory", report.used);
    page.bytes("used_memory_rss", report.resident);
    page.bytes("used_memory_peak", report.peak);
    page.line("used_memory_peak_perc", format_args!("{:.2}%", report.peak_percentage()));
    page.line("used_memory_overhead", report.overhead());
    page.line("used_memory_dataset", report.dataset);
    page.line("used_memory_dataset_perc", format_args!("{:.2}%", report.dataset_percentage()));
    page.line("allocator_allocated", report.allocated);
    page.line("allocator_active", report.unreclaimable_bytes());
    page.line("allocator_resident", report.unreclaimable_bytes());
    page.bytes("total_system_memory", system::total_memory());
    page.bytes("used_memory_lua", report.interpreters);
    page.line("used_memory_vm_eval", report.interpreters);
    page.bytes("used_memory_vm_total", report.interpreters);
    page.line("used_memory_scripts_eval", parts.scripts);
    page.line("used_memory_functions", parts.functions);
    page.bytes("used_memory_scripts", parts.scripts + parts.functions);
    page.line("number_of_cached_scripts", server.scripting.cache_count_and_bytes().0);
    let functions = catalog.libraries.iter().map(|library| library.functions.len());
    page.line("number_of_functions", functions.sum::<usize>());
    page.line("number_of_libraries", catalog.libraries.iter().len());
    page.line("aryavarth_catalog_bytes", catalog.memory_usage());
    page.line("aryavarth_catalog_limit_bytes", CatalogBudget::for_stored(&server.data).bytes());
    page.line("aryavarth_libraries_over_budget", catalog.libraries.over_budget_count());
    page.bytes("maxmemory", server.config.snapshot().maxmemory.0);
    page.line("maxmemory_policy", server.config.snapshot().maxmemory_policy.word());
    page.line("mem_fragmentation_ratio", format_args!("{:.2}", report.fragmentation_ratio()));
    page.line("mem_fragmentation_bytes", report.fragmentation_bytes());
    page.line("mem_replication_backlog", parts.backlog);
    page.line("mem_total_replication_buffers", parts.backlog + parts.replicas);
    page.line("mem_clients_slaves", parts.replicas);
    page.line("mem_clients_normal", parts.clients);
    page.line("mem_aof_buffer", parts.append_only_buffer);
    page.line("mem_allocator", "libc");
    page.line("aryavarth_counting_data", u8::from(server.data.is_initial_size_scan_running()));
    page.line("aryavarth_mapped_log_bytes", mapped);
    page.line("aryavarth_mapped_log_human", human(*mapped));
    page.line("aryavarth_index_bytes", store.index_bytes);
    page.line("aryavarth_index_human", human(store.index_bytes));
    let (counted, limit) = server.data.index_memory_usage_and_limit();
    page.line("aryavarth_index_limit_bytes", limit);
    page.line("aryavarth_index_limit_perc", percent(counted, limit));
    page.line("aryavarth_memory_budget_bytes", memory_budget::reported_cache_budget(&store));
    page.line("aryavarth_cache_bytes", store.cache_bytes);
    page.line("aryavarth_cache_records", store.cached_records);
    let budget = job_budget(server);
    for job in BulkJob::ALL {
        let name = format!("aryavarth_job_{}", job.name());
        page.line(&name, format_args!("peak_bytes={},budget_bytes={budget}", job.peak_bytes()));
    }
}

fn percent(part: u64, whole: u64) -> String {
    let whole = whole.max(1) as f64;
    format!("{:.2}%", 100.0 * part as f64 / whole)
}

/// Writes the `CPU` section of `INFO`.
pub(super) fn write_cpu_section(page: &mut Page, _: &Server) {
    let time = process::cpu_time();
    page.heading("CPU");
    page.line("used_cpu_sys", format_args!("{:.6}", time.system.as_secs_f64()));
    page.line("used_cpu_user", format_args!("{:.6}", time.user.as_secs_f64()));
}

/// Returns a quantile of a histogram, interpolating within the bucket that contains it. The
/// quantile is given as a fraction from 0 to 1.
pub(super) fn percentile(buckets: &[u64], quantile: f64) -> f64 {
    let total: u64 = buckets.iter().sum();
    let wanted = quantile * total as f64;
    let mut below = 0.0;
    for (bucket, count) in buckets.iter().enumerate().take(metrics::BUCKETS) {
        let count = *count as f64;
        if count > 0.0 && below + count >= wanted {
            let end = 2f64.powi(bucket as i32);
            let start = if bucket == 0 { 0.0 } else { end / 2.0 };
            return start + (end - start) * ((wanted - below) / count).clamp(0.0, 1.0);
        }
        below += count;
    }
    0.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_are_listed_as_in_redis() {
        assert_eq!(listener("[::1]:7201"), "name=tcp,bind=::1,port=7201");
        assert_eq!(listener("/run/a:b.sock"), "name=unix,bind=/run/a:b.sock");
    }

    #[test]
    fn percentiles_are_within_their_bucket() {
        let mut buckets = vec![0; metrics::BUCKETS];
        assert_eq!(percentile(&buckets, 0.5), 0.0);
        buckets[11] = 100;
        assert_eq!(percentile(&buckets, 0.5), 1536.0);
        buckets[13] = 1;
        assert!((4096.0..=8192.0).contains(&percentile(&buckets, 0.999)));
        assert!((1024.0..=2048.0).contains(&percentile(&buckets, 0.99)));
    }
}
