//! The `INFO` sections about persistence, replication, the cluster and the keyspace.

use std::sync::atomic::Ordering;

use aryavarth::DiskFullness;
use aryavarth_keyspace::handles::all_keys::{self, KeyCounts};
use aryavarth_node::LeadershipCounts;
use aryavarth_settings::Switch;
use aryavarth_topology::Mode;

use super::Page;
use super::process::percentile;
use crate::command::server::followers::{Follower, FollowerReport};
use crate::proxy::replicated::{FollowerStatus, SHARD};
use crate::psync::replica::{self, LinkState, ReplicaOfAddress};
use crate::server::Server;

/// Writes the `Persistence` section of `INFO`.
pub(super) fn write_persistence_section(page: &mut Page, server: &Server) {
    let checkpoints = &server.checkpoints;
    let store = server.data.store_stats();
    let log = &server.log.metrics;
    let status = |ok| if ok { "ok" } else { "err" };
    let last_seconds =
        checkpoints.last_save_duration_seconds().map_or(-1, |seconds| seconds as i64);
    let refused = page.refused.clone();
    page.heading("Persistence");
    let loading = &server.loading;
    page.line("loading", u8::from(loading.is_rejecting_clients() || server.is_starting()));
    if loading.is_rejecting_clients() {
        let total = &loading.total_bytes;
        let loaded = &loading.loaded_bytes;
        let part = loading.loaded_fraction();
        let seconds = loading.elapsed_seconds();
        let left = if part > 0.0 { seconds as f64 * (1.0 / part - 1.0) } else { 0.0 };
        page.line("loading_start_time", loading.began.load(Ordering::Relaxed));
        page.line("loading_total_bytes", total.load(Ordering::Relaxed));
        page.line("loading_loaded_bytes", loaded.load(Ordering::Relaxed));
        page.line("loading_loaded_perc", format_args!("{:.2}", part * 100.0));
        page.line("loading_eta_seconds", left as u64);
    }
    page.line("async_loading", u8::from(loading.is_active() && !loading.is_rejecting_clients()));
    page.line(
        "rdb_changes_since_last_save",
        crate::rdb_files::schedule::unsaved_changes(&server.data, &server.checkpoints),
    );
    page.line("rdb_bgsave_in_progress", u8::from(checkpoints.is_in_progress()));
    page.line("rdb_last_save_time", server.checkpoints.last_save.load(Ordering::Relaxed));
    page.line("rdb_last_bgsave_status", status(checkpoints.last_save_succeeded()));
    page.line("rdb_last_bgsave_time_sec", last_seconds);
    let current_seconds = checkpoints.current_save_seconds().map_or(-1, u64::cast_signed);
    page.line("rdb_current_bgsave_time_sec", current_seconds);
    page.line("rdb_saves", checkpoints.save_count());
    // Backup scripts use `aof_enabled` to decide which files to copy.
    let appends = server.cluster.is_some() || server.config.snapshot().appendonly == Switch::Yes;
    page.line("aof_enabled", u8::from(appends));
    let rewrites = server.primary.rewrites.status();
    page.line("aof_rewrite_in_progress", u8::from(rewrites.is_under_way));
    page.line("aof_last_rewrite_time_sec", rewrites.seconds.map_or(-1, u64::cast_signed));
    page.line(
        "aof_current_rewrite_time_sec",
        rewrites.elapsed_seconds().map_or(-1, u64::cast_signed),
    );
    page.line("aof_last_bgrewrite_status", status(!rewrites.has_failed));
    page.line("aof_rewrites", rewrites.count);
    page.line("aof_last_write_status", status(refused.is_none()));
    page.line("aof_current_size", store.log_bytes);
    page.line("aof_base_size", store.live_bytes);
    page.line("aof_buffer_length", server.primary.feed.captured_bytes());
    page.line("aof_pending_bio_fsync", u8::from(!server.log.sync_queue.is_idle()));
    page.line("aryavarth_durability", server.describe_durability());
    page.line("aryavarth_directory", server.data.directory().display());
    if let Some(why) = checkpoints.last_save_error() {
        page.line("aryavarth_save_problem", why);
    }
    let config = server.config.snapshot();
    if config.backup_to.reveal().is_some() {
        let backups = &server.backups;
        let problem = server.backups.health_warning(&config);
        page.line("aryavarth_backup_status", status(problem.is_none()));
        page.line("aryavarth_backup_problem", problem.unwrap_or_default());
        page.line("aryavarth_backup_history", backups.history_id().unwrap_or_default());
        page.line("aryavarth_backup_age_seconds", backups.backup_lag().as_secs());
        page.line("aryavarth_backup_failures", backups.failures.load(Ordering::Relaxed));
    }
    page.line("aryavarth_log_bytes", store.log_bytes);
    page.line("aryavarth_appended_bytes", store.bytes_appended);
    page.line("aryavarth_live_bytes", store.live_bytes);
    page.line("aryavarth_stale_bytes", store.stale_bytes);
    page.line("aryavarth_segments", store.segments);
    page.line("aryavarth_quarantined_segments", store.quarantined_segments);
    page.line("aryavarth_compaction_debt_bytes", store.compaction_debt);
    page.line("aryavarth_compaction_backpressure_ms", store.backpressure_time.as_millis());
    page.line("aryavarth_compressed_bytes", store.compressed_bytes);
    page.line("aryavarth_gathered_bytes", store.gathered_bytes);
    if let Ok(space) = server.data.disk_space() {
        page.line("aryavarth_disk_free_bytes", space.free);
        page.line("aryavarth_disk_reserved_bytes", space.reserved);
        page.line("aryavarth_disk_full", u8::from(space.fullness >= DiskFullness::Full));
    }
    let amplification = store.write_amplification().unwrap_or(0.0);
    page.line("aryavarth_write_amplification", format_args!("{amplification:.2}"));
    page.line("aryavarth_syncs", log.sync_micros.count());
    let failed = log.failed_syncs.load(Ordering::Relaxed);
    page.line("aryavarth_failed_syncs", failed);
    for (name, part) in [("p50", 0.5), ("p99", 0.99)] {
        let micros = percentile(&log.sync_micros.bucket_counts(), part);
        page.line(&format!("aryavarth_sync_usec_{name}"), format_args!("{micros:.0}"));
    }
    page.line("aryavarth_batches", log.batch_operations.count());
    page.line("aryavarth_batch_operations", log.batch_operations.sum());
    if let Some(refused) = refused {
        page.line("aryavarth_writes_refused", refused.to_string().replace(['\r', '\n'], " "));
    }
}

/// Writes the `Replication` section of `INFO`. In a cluster, it lists the followers of the shards
/// that this node leads.
pub(super) fn write_replication_section(page: &mut Page, server: &Server) {
    let mut following = FollowerReport::collect(server.cluster.as_deref(), &server.primary.feed);
    page.heading("Replication");
    let source_here = server.replica.source_state();
    let is_followed_elsewhere = server.replica.is_read_only() && source_here.is_none();
    match (source_here, page.followed.take()) {
        (None, None) => page.line("role", "master"),
        (Some(followed), _) => source(page, server, &followed),
        (None, Some(followed)) => {
            leader(page, &followed);
            following = FollowerReport { offset: followed.offset, ..FollowerReport::default() };
        }
    }
    if let Some(cluster) = server.cluster.as_deref().filter(|_| is_followed_elsewhere) {
        let view = cluster.views.latest_view();
        let node = view.leaders.get(&SHARD).and_then(|node| view.client_address(*node));
        let (host, port) = node.map_or(("?", 0), |node| (node.host(), node.port()));
        page.line("aryavarth_following_node", format_args!("host={host},port={port}"));
    }
    let FollowerReport { offset, followers, feed } = following;
    page.line("connected_slaves", followers.len());
    for (number, follower) in followers.iter().enumerate() {
        let Follower { host, port, state, offset, silent_for, .. } = follower;
        let lag = silent_for.as_secs();
        page.line(
            &format!("slave{number}"),
            format_args!("ip={host},port={port},state={state},offset={offset},lag={lag}"),
        );
    }
    let feed = feed.as_ref();
    page.line(
        "master_replid",
        feed.map_or_else(|| server.primary.feed.status().id, |it| it.id.clone()),
    );
    let previous = feed.and_then(|it| it.previous.as_ref());
    page.line("master_replid2", previous.map_or_else(|| "0".repeat(40), |it| it.id.to_string()));
    page.line("master_repl_offset", offset);
    page.line("second_repl_offset", previous.map_or(-1, |it| it.offset as i64 + 1));
    page.line("repl_backlog_active", u8::from(feed.is_some()));
    page.line("repl_backlog_size", server.primary.feed.settings().backlog_size);
    page.line("repl_backlog_first_byte_offset", feed.map_or(0, |it| it.offset - it.kept + 1));
    page.line("repl_backlog_histlen", feed.map_or(0, |it| it.kept));
}

/// Writes the replication fields for a node that follows the leader of a replicated server.
fn leader(page: &mut Page, followed: &FollowerStatus) {
    let (host, port) = followed.host_and_port();
    let is_up = followed.leader.is_some();
    page.line("role", "slave");
    page.line("master_host", host);
    page.line("master_port", port);
    page.line("master_link_status", if is_up { "up" } else { "down" });
    page.line("master_last_io_seconds_ago", if is_up { 0 } else { -1 });
    page.line("master_sync_in_progress", u8::from(followed.is_receiving_snapshot));
    page.line("slave_read_repl_offset", followed.offset);
    page.line("slave_repl_offset", followed.offset);
    page.line("slave_priority", 100);
    // A follower is not read-only, because it forwards writes to the leader.
    page.line("slave_read_only", 0);
    page.line("replica_announced", 1);
}

/// Writes the replication fields for a server that follows a Redis primary.
fn source(page: &mut Page, server: &Server, followed: &replica::SourceState) {
    let link = followed.worst_link_state();
    let offset = server.replica.offset(followed).unwrap_or(0);
    let is_up = link == LinkState::Connected;
    page.line("role", "slave");
    let master = followed.master_address();
    page.line("master_host", &master.host);
    page.line("master_port", master.port);
    page.line("master_link_status", if is_up { "up" } else { "down" });
    let silence = followed.longest_idle_time().as_secs();
    page.line("master_last_io_seconds_ago", if is_up { silence as i64 } else { -1 });
    page.line("master_sync_in_progress", u8::from(link == LinkState::Loading));
    page.line("slave_read_repl_offset", offset);
    page.line("slave_repl_offset", offset);
    if link == LinkState::Loading {
        let total = &server.loading.total_bytes;
        let read = &server.loading.loaded_bytes;
        page.line("master_sync_total_bytes", total.load(Ordering::Relaxed));
        page.line("master_sync_read_bytes", read.load(Ordering::Relaxed));
    }
    if !is_up {
        page.line("master_link_down_since_seconds", followed.link_age().as_secs());
    }
    page.line(
        "slave_priority",
        // Report priority 0 if this replica has removed its data, so that it is not promoted.
        match server.loading.is_serving_suspended() {
            true => 0,
            false => replica::sentinels::replica_priority(
                server.cluster.as_deref(),
                &server.config,
                followed,
            ),
        },
    );
    page.line("slave_read_only", 1);
    let is_announced = server.config.snapshot().replica_announced == Switch::Yes;
    page.line("replica_announced", u8::from(is_announced));
    let ReplicaOfAddress { host, port } = &followed.source;
    page.line("aryavarth_source", format_args!("host={host},port={port}"));
    for (number, master) in followed.masters.lock().iter().enumerate() {
        let status = master.status.lock();
        let ReplicaOfAddress { host, port } = &status.address;
        let slots = &master.slots;
        let state = if status.link == LinkState::Connected { "up" } else { "down" };
        let offset = status.offset.unwrap_or(0);
        let id = status.history.as_deref().unwrap_or("?");
        page.line(
            &format!("aryavarth_master{number}"),
            format_args!(
                "host={host},port={port},link={state},offset={offset},replid={id},slots={slots}"
            ),
        );
    }
    if let Some(failure) = &*followed.failure.lock() {
        page.line("aryavarth_source_error", failure.replace(['\r', '\n'], " "));
    }
}

/// Writes the `Cluster` section of `INFO`.
pub(super) fn write_cluster_section(page: &mut Page, server: &Server) {
    page.heading("Cluster");
    page.line("cluster_enabled", u8::from(server.data.is_sharded()));
    let Some(cluster) = &server.cluster else { return };
    let view = cluster.views.latest_view();
    let LeadershipCounts { led, followed, leaderless } = cluster.leadership_counts();
    let terms = cluster.shards.groups().map(|(_, group)| group.watch_leadership().borrow().term.0);
    if let (Some(node), Some(topology)) = (view.myself, &view.topology) {
        page.line("aryavarth_topology", topology.cluster_id());
        page.line("aryavarth_cluster_node", node);
        page.line("aryavarth_cluster_epoch", topology.epoch());
        page.line("aryavarth_cluster_nodes", topology.nodes().len());
        if topology.mode() == Mode::Sharded {
            page.line("aryavarth_cluster_shards", topology.shards().count());
        }
    }
    page.line("aryavarth_cluster_led", led);
    page.line("aryavarth_cluster_followed", followed);
    page.line("aryavarth_cluster_leaderless", leaderless);
    // The sum of the Raft terms serves as a count of elections, because every election starts a new
    // term, even if it has no winner.
    page.line("aryavarth_cluster_terms", terms.sum::<u64>());
}

/// Writes the `Keyspace` section of `INFO`.
pub(super) fn write_keyspace_section(page: &mut Page, server: &Server) {
    let counts = all_keys::key_counts(&server.data, page.accuracy);
    write_key_counts(page, counts);
}

pub(super) fn write_key_counts(page: &mut Page, counts: Vec<KeyCounts>) {
    page.heading("Keyspace");
    for KeyCounts { database, keys, expiring, average_ttl } in counts {
        page.line(
            &format!("db{database}"),
            format_args!("keys={keys},expires={expiring},avg_ttl={average_ttl}"),
        );
    }
}
