//! `INFO`: the process, its clients, its memory and its CPU time.

use aryavarth_cluster::clock;
use aryavarth_os::{process, system};
use aryavarth_write_path::metrics;

use super::{Page, human};
use crate::memory_budget;
use crate::server::Server;
use crate::version::{REDIS_VERSION, VERSION};

/// Checks of connections a second, by each worker.
const TICKS: u32 = 10;
const SECONDS_A_DAY: u64 = 24 * 60 * 60;

/// `# Server`
pub(super) fn server(page: &mut Page, server: &Server) {
    let config = server.config.current();
    let up = clock::monotonic().saturating_sub(server.instance.started).as_secs();
    page.heading("Server");
    page.line("redis_version", REDIS_VERSION);
    page.line("aryavarth_version", VERSION);
    page.line("redis_git_sha1", "00000000");
    page.line("redis_git_dirty", 0);
    page.line("redis_build_id", 0);
    let mode = if server.data.is_sharded() { "cluster" } else { "standalone" };
    page.line("redis_mode", mode);
    if server.replicated.is_some() {
        page.line("aryavarth_mode", "replicated");
    }
    page.line("os", system::name());
    page.line("arch_bits", usize::BITS);
    page.line("monotonic_clock", "POSIX clock_gettime");
    page.line("multiplexing_api", if cfg!(target_os = "linux") { "epoll" } else { "kqueue" });
    page.line("process_id", std::process::id());
    page.line("process_supervised", "no");
    page.line("run_id", &server.instance.run_id);
    page.line("tcp_port", config.port);
    if !config.availability_zone.is_empty() {
        page.line("availability_zone", config.availability_zone.replace(['\r', '\n'], " "));
    }
    page.line("server_time_usec", clock::wall().as_micros());
    page.line("uptime_in_seconds", up);
    page.line("uptime_in_days", up / SECONDS_A_DAY);
    page.line("hz", TICKS);
    page.line("configured_hz", TICKS);
    page.line("lru_clock", clock::wall().as_secs() & 0xff_ffff);
    page.line("executable", system::executable().display());
    page.line("config_file", server.config.file().unwrap_or("".as_ref()).display());
    page.line("io_threads_active", u8::from(server.workers.all().len() > 1));
    if let Some(remaining) = server.primary.farewell.remaining() {
        page.line("shutdown_in_milliseconds", remaining.as_millis());
    }
    page.line("aryavarth_workers", server.workers.all().len());
    for (number, address) in server.instance.addresses().iter().enumerate() {
        page.line(&format!("listener{number}"), listener(address));
    }
}

/// An address in the format of Redis.
fn listener(address: &str) -> String {
    match address.rsplit_once(':').filter(|_| !address.starts_with('/')) {
        Some((host, port)) => {
            format!("name=tcp,bind={},port={port}", host.trim_matches(['[', ']']))
        }
        None => format!("name=unix,bind={address}"),
    }
}

/// `# Clients`
pub(super) fn clients(page: &mut Page, server: &Server) {
    let all = server.clients.all();
    page.heading("Clients");
    page.line("connected_clients", server.clients.count());
    page.line("cluster_connections", 0);
    page.line("maxclients", server.config.hot().max_clients());
    page.line("client_recent_max_input_buffer", server.clients.largest_input());
    page.line("client_recent_max_output_buffer", server.clients.largest_output());
    page.line("blocked_clients", all.iter().filter(|client| client.is_blocked()).count());
    page.line("tracking_clients", server.notifier.tracking().clients());
    page.line("pubsub_clients", all.iter().filter(|client| client.is_subscriber()).count());
    page.line("clients_in_timeout_table", 0);
    page.line("total_blocking_keys", page.awaited_keys);
    page.line("total_blocking_keys_on_nokey", 0);
}

/// `# Memory`
pub(super) fn memory(page: &mut Page, server: &Server) {
    let store = server.data.store_stats();
    let clients = server.data.memory().total() as u64;
    let allocated = store.index_bytes + clients;
    // Monitoring compares `used_memory` with `maxmemory`, or else with the memory of the machine.
    let counted = server.data.counted_bytes();
    let (used, dataset) = (counted.unwrap_or(allocated), counted.unwrap_or(0));
    let (resident, peak) = (process::resident_memory(), process::peak_memory());
    let mapped = process::mapped_files();
    // The operating system frees mapped memory when it needs some.
    let own = resident.saturating_sub(mapped);
    page.heading("Memory");
    page.bytes("used_memory", used);
    page.bytes("used_memory_rss", resident);
    page.bytes("used_memory_peak", peak.max(used));
    page.line("used_memory_peak_perc", percent(used, peak.max(used)));
    page.line("used_memory_overhead", used - dataset);
    page.line("used_memory_startup", 0);
    page.line("used_memory_dataset", dataset);
    page.line("used_memory_dataset_perc", percent(dataset, used));
    page.line("allocator_allocated", allocated);
    page.line("allocator_active", own);
    page.line("allocator_resident", own);
    page.bytes("total_system_memory", system::total_memory());
    page.bytes("used_memory_lua", 0);
    let (scripts, bytes_of_scripts) = server.scripting.size();
    page.bytes("used_memory_scripts", bytes_of_scripts as u64);
    page.line("number_of_cached_scripts", scripts);
    let catalog = server.known_catalog();
    let functions = catalog.libraries.iter().map(|library| library.functions.len());
    page.line("number_of_functions", functions.sum::<usize>());
    page.line("number_of_libraries", catalog.libraries.iter().len());
    page.bytes("maxmemory", server.config.current().maxmemory.0);
    page.line("maxmemory_policy", server.config.current().maxmemory_policy.word());
    page.line("mem_fragmentation_ratio", ratio(own, allocated));
    page.line("mem_fragmentation_bytes", own.saturating_sub(allocated));
    page.line("mem_not_counted_for_evict", 0);
    page.line("mem_replication_backlog", 0);
    page.line("mem_clients_slaves", 0);
    page.line("mem_clients_normal", clients);
    page.line("mem_aof_buffer", 0);
    page.line("mem_allocator", "libc");
    page.line("active_defrag_running", 0);
    page.line("lazyfree_pending_objects", 0);
    page.line("lazyfreed_objects", 0);
    page.line("aryavarth_counting_data", u8::from(server.data.is_counting()));
    page.line("aryavarth_mapped_log_bytes", mapped);
    page.line("aryavarth_mapped_log_human", human(mapped));
    page.line("aryavarth_index_bytes", store.index_bytes);
    page.line("aryavarth_index_human", human(store.index_bytes));
    let (counted, limit) = server.data.index_memory();
    page.line("aryavarth_index_limit_bytes", limit);
    page.line("aryavarth_index_limit_perc", percent(counted, limit));
    page.line("aryavarth_memory_budget_bytes", memory_budget::shown(&store));
    page.line("aryavarth_cache_bytes", store.cache_bytes);
    page.line("aryavarth_cache_records", store.cached_records);
}

fn percent(part: u64, whole: u64) -> String {
    let whole = whole.max(1) as f64;
    format!("{:.2}%", 100.0 * part as f64 / whole)
}

fn ratio(part: u64, whole: u64) -> String {
    format!("{:.2}", part as f64 / whole.max(1) as f64)
}

/// `# CPU`
pub(super) fn cpu(page: &mut Page, _: &Server) {
    let time = process::cpu_time();
    page.heading("CPU");
    page.line("used_cpu_sys", format_args!("{:.6}", time.system.as_secs_f64()));
    page.line("used_cpu_user", format_args!("{:.6}", time.user.as_secs_f64()));
    page.line("used_cpu_sys_children", "0.000000");
    page.line("used_cpu_user_children", "0.000000");
}

/// The value below which this part of the values in a histogram is, interpolated within its bucket.
pub(super) fn percentile(buckets: &[u64], part: f64) -> f64 {
    let total: u64 = buckets.iter().sum();
    let (wanted, mut below) = (part * total as f64, 0.0);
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
