//! Metrics of a node of a cluster, and of its replicas.
//!
//!  | metric | reported by |
//! |---|---|
//!  | `aryavarth_shard_*{shard}` | every node that has a replica, for that replica |
//!  | `aryavarth_shard_follower_*{shard,node}` | the leader, for each follower |
//!
//! A replicated server uses the same names, so that alerts and dashboards still work after sharding
//! is enabled. It reports only the group that holds the data, and omits the `shard` label.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth_node::status::{ClusterCondition, ConnectionDiagnosis};
use aryavarth_node::{ClusterHandle, LeadershipCounts};
use aryavarth_replication::{
    EntryId, EntryIndex, GroupStatus, MemberStatus, Role, SnapshotProgress,
};
use aryavarth_topology::Mode;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

use super::Page;

pub(super) fn write_cluster_metrics(page: &mut Page<'_>, cluster: &ClusterHandle) -> fmt::Result {
    let mode = cluster.mode();
    let groups = cluster.shards.groups().filter(|(shard, _)| mode.is_group_visible(*shard));
    let statuses: Vec<GroupStatus> = groups.map(|(_, group)| group.status()).collect();
    write_node_metrics(page, cluster, &statuses)?;
    write_replica_metrics(page, mode, &statuses)?;
    write_follower_metrics(page, mode, &statuses)
}

/// Returns the labels that identify a group and, if one is given, a member of that group.
fn labels(
    mode: Mode,
    group: &GroupStatus,
    member: Option<&MemberStatus>,
) -> Vec<(&'static str, String)> {
    let shard = mode.select_by_mode(Some(("shard", group.shard.to_string())), None);
    let node = member.map(|member| ("node", member.node.to_string()));
    shard.into_iter().chain(node).collect()
}

fn write_node_metrics(
    page: &mut Page<'_>,
    cluster: &ClusterHandle,
    statuses: &[GroupStatus],
) -> fmt::Result {
    let LeadershipCounts { led, leaderless, .. } = cluster.leadership_counts();
    page.gauge("aryavarth_cluster_replicas", "Replicas on this node", None, statuses.len() as u64)?;
    page.gauge("aryavarth_cluster_led", "Replicas on this node that are leaders", None, led)?;
    page.gauge(
        "aryavarth_cluster_leaderless",
        "Replicas on this node that know of no leader",
        None,
        leaderless,
    )?;
    let stopped = statuses.iter().filter(|status| status.leadership.role == Role::Stopped).count();
    let help = "Replicas here that have stopped, as with a full disk";
    page.gauge("aryavarth_cluster_stopped", help, None, stopped as u64)?;
    write_corruption_metrics(page, cluster)?;
    write_clock_metrics(page, cluster)?;
    let view = cluster.views.latest_view();
    let (Some(topology), Some(node)) = (&view.topology, view.myself) else { return Ok(()) };
    let is_ok = u64::from(view.summary.state == ClusterCondition::Ok);
    page.gauge(
        "aryavarth_cluster_ok",
        "1 if the status is ok: any one node may fail now",
        None,
        is_ok,
    )?;
    write_reachability_metrics(page, &view.summary.unreachable)?;
    page.gauge("aryavarth_cluster_node", "The number of this node", None, node.0)?;
    page.gauge("aryavarth_cluster_nodes", "Nodes known", None, topology.nodes().len() as u64)?;
    page.gauge(
        "aryavarth_cluster_epoch",
        "Changes of the topology known here",
        None,
        topology.epoch().0,
    )
}

fn write_reachability_metrics(
    page: &mut Page<'_>,
    diagnoses: &[ConnectionDiagnosis],
) -> fmt::Result {
    let help = "1 for each node to which other nodes cannot connect, with the cause";
    let mut family =
        page.describe("aryavarth_cluster_unreachable", help, None, MetricType::Gauge)?;
    for ConnectionDiagnosis { node, cause, .. } in diagnoses {
        let labels = [("node", node.to_string()), ("cause", cause.to_string())];
        family.encode_family(&labels)?.encode_gauge(&1_u64)?;
    }
    Ok(())
}

fn write_clock_metrics(page: &mut Page<'_>, cluster: &ClusterHandle) -> fmt::Result {
    let Some(error) = cluster.member().and_then(|member| member.clock_skew_millis()) else {
        return Ok(());
    };
    let mut family = page.describe(
        "aryavarth_cluster_clock_offset",
        "How far this machine's clock is ahead of those of the majority of nodes",
        Some(&Unit::Seconds),
        MetricType::Gauge,
    )?;
    family.encode_gauge(&(error as f64 / 1000.0))
}

fn write_corruption_metrics(page: &mut Page<'_>, cluster: &ClusterHandle) -> fmt::Result {
    let Some(counts) = cluster.member().map(|member| member.repair_counts()) else {
        return Ok(());
    };
    let get = |count: &AtomicU64| count.load(Ordering::Relaxed);
    page.counter(
        "aryavarth_scrubbed_bytes",
        "Bytes of the log that were checked for corruption",
        None,
        get(&counts.scrubbed),
    )?;
    page.counter(
        "aryavarth_replica_comparisons",
        "Comparisons between replicas that this node has completed",
        None,
        get(&counts.comparisons),
    )?;
    page.counter(
        "aryavarth_replica_mismatches",
        "Comparisons in which the digests of the replicas differed",
        None,
        get(&counts.mismatches),
    )?;
    page.counter(
        "aryavarth_outvoted_replicas",
        "Times that a replica had other records than the majority",
        None,
        get(&counts.outvoted),
    )?;
    page.counter(
        "aryavarth_damaged_records",
        "Corrupt records that were found",
        None,
        get(&counts.found),
    )?;
    page.counter(
        "aryavarth_mended_records",
        "Corrupt records that were repaired from other replicas",
        None,
        get(&counts.repaired),
    )
}

fn leads(status: &GroupStatus) -> bool {
    status.leadership.role == Role::Leader
}

fn write_replica_metrics(page: &mut Page<'_>, mode: Mode, statuses: &[GroupStatus]) -> fmt::Result {
    let of_id = |id: Option<EntryId>| id.map_or(0, |id| id.index.0);
    let mut each = |name, help, value: &dyn Fn(&GroupStatus) -> u64| {
        let mut family = page.describe(name, help, None, MetricType::Gauge)?;
        for status in statuses {
            let labels = labels(mode, status, None);
            if labels.is_empty() {
                family.encode_gauge(&value(status))?;
            } else {
                family.encode_family(&labels)?.encode_gauge(&value(status))?;
            }
        }
        Ok(())
    };
    each("aryavarth_shard_leader", "1 on the node that leads", &|of| u64::from(leads(of)))?;
    each("aryavarth_shard_leader_node", "The node that leads; 0 if unknown", &|of| {
        of.leadership.leader.as_ref().map_or(0, |leader| leader.node.0)
    })?;
    each("aryavarth_shard_term", "The newest term", &|of| of.leadership.term.0)?;
    each("aryavarth_shard_last", "The last entry of the log", &|of| {
        of.last.map_or(0, |last| last.0)
    })?;
    each("aryavarth_shard_committed", "The last entry that a majority has", &|of| {
        of_id(of.committed)
    })?;
    each("aryavarth_shard_applied", "The last entry that reads see", &|of| of_id(of.applied))?;
    each("aryavarth_shard_unapplied", "Entries that a majority has and reads do not see", &|of| {
        of.apply_lag()
    })?;
    each(
        "aryavarth_shard_log_entries",
        "Entries held for followers",
        &GroupStatus::retained_entries,
    )
}

fn write_follower_metrics(
    page: &mut Page<'_>,
    mode: Mode,
    statuses: &[GroupStatus],
) -> fmt::Result {
    let mut each =
        |name, help, unit, value: fn(&GroupStatus, &MemberStatus) -> u64| -> fmt::Result {
            let mut family = page.describe(name, help, unit, MetricType::Gauge)?;
            for status in statuses.iter().filter(|status| leads(status)) {
                let me = status.leadership.leader.as_ref().map(|leader| leader.node);
                for member in status.members.iter().filter(|member| Some(member.node) != me) {
                    let labels = labels(mode, status, Some(member));
                    family.encode_family(&labels)?.encode_gauge(&value(status, member))?;
                }
            }
            Ok(())
        };
    each(
        "aryavarth_shard_follower_lag",
        "Entries that a follower is behind its leader",
        None,
        |status, member| follower_lag(status.last, member.matched),
    )?;
    each(
        "aryavarth_shard_follower_behind",
        "The delay of a follower that cannot replace another copy now; otherwise 0",
        Some(&Unit::Seconds),
        |_, member| member.behind.map_or(0, |delay| delay.as_secs().max(1)),
    )?;
    let mut family = page.describe(
        "aryavarth_shard_snapshot_sent",
        "Keys and values that a follower was sent of the snapshot under way",
        Some(&Unit::Bytes),
        MetricType::Gauge,
    )?;
    for status in statuses {
        for member in &status.members {
            let Some(SnapshotProgress { bytes, .. }) = member.snapshot else { continue };
            let labels = labels(mode, status, Some(member));
            family.encode_family(&labels)?.encode_gauge(&bytes)?;
        }
    }
    Ok(())
}

/// Returns the number of log entries by which a follower lags behind its leader.
pub(in crate::admin) fn follower_lag(last: Option<EntryIndex>, matched: Option<EntryIndex>) -> u64 {
    let next = |index: Option<EntryIndex>| index.map_or(0, |index| index.0 + 1);
    next(last).saturating_sub(next(matched))
}
