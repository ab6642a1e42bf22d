//! The liveness and readiness checks served at `/healthz` and `/readyz`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::DiskFullness;
use aryavarth_node::{ClusterHandle, LOST_MAJORITY_ADVICE, NodeError};
use aryavarth_replication::{Group, Role, Stall};
use aryavarth_topology::{META_GROUP, Mode};
use aryavarth_write_path::BatchError;

use super::ServerSlot;
use crate::search::status::startup_not_ready_reason;
use crate::server::Server;

/// Maximum number of shards listed individually in a health message.
const MAX_NAMED: usize = 16;
/// A stall that lasts this long also fails the liveness check, so that the server is restarted.
const RESTART_AFTER_STALL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LifecyclePhase {
    /// The store is being opened, or Redis data is being loaded.
    Starting,
    /// The server is accepting client requests.
    Serving,
    /// The server is shutting down and finishing the requests that it has accepted.
    Ending,
}

impl LifecyclePhase {
    pub fn as_str(self) -> &'static str {
        match self {
            LifecyclePhase::Starting => "starting",
            LifecyclePhase::Serving => "serving",
            LifecyclePhase::Ending => "ending",
        }
    }
}

/// A condition that makes writes fail or puts their durability at risk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthIssue {
    /// The disk is full. Writes resume automatically once space is available.
    DiskFull(String),
    /// The store accepts no writes until it is opened again.
    Fenced(String),
    /// Writes succeed, but do not reach the backup.
    Backup(String),
    /// Writes succeed, but the last save of the RDB file or of the append-only files has failed.
    Save(String),
    /// A thread or the disk has stopped completing work.
    Stalled(Stall),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    pub phase: LifecyclePhase,
    pub trouble: Option<HealthIssue>,
    /// Why the server cannot serve all its shards or indexes, or why it is shutting down.
    pub problem: Option<String>,
}

/// The result of a health check: a status text on success, or the reason for failure.
pub type ProbeResult = Result<&'static str, String>;

impl Health {
    pub fn check(slot: &ServerSlot) -> Health {
        Health::with(slot, |server| {
            server
                .cluster
                .as_deref()
                .and_then(cluster_not_ready_reason)
                .or_else(|| startup_not_ready_reason(server))
        })
    }

    /// Returns the issue that currently affects writes, if any, without running the other health
    /// checks. This is cheaper than [`Health::check`], which visits every replica several times.
    pub fn current_issue(slot: &ServerSlot) -> Option<HealthIssue> {
        Health::with(slot, |_| None).trouble
    }

    fn with(slot: &ServerSlot, find_problem: fn(&Server) -> Option<String>) -> Health {
        let Some(server) = slot.0.get() else {
            return Health { phase: LifecyclePhase::Starting, trouble: None, problem: None };
        };
        let Some(server) = server.upgrade() else {
            return Health { phase: LifecyclePhase::Ending, trouble: None, problem: None };
        };
        if server.data.shutdown_signal().is_requested() {
            let problem = server.shutdown_reason().map(ToString::to_string);
            return Health { phase: LifecyclePhase::Ending, trouble: None, problem };
        }
        // This comes before all checks that take locks, because the stuck thread may hold one of
        // them.
        if let Some(stall) = server.watchdog.current_stall() {
            let trouble = Some(HealthIssue::Stalled(stall));
            return Health {
                phase: LifecyclePhase::Serving,
                trouble,
                problem: Some(stall.to_string()),
            };
        }
        if server.loading.is_rejecting_clients() {
            return Health { phase: LifecyclePhase::Starting, trouble: None, problem: None };
        }
        let problem = find_problem(&server);
        let of_backup =
            || server.backups.health_warning(&server.config.snapshot()).map(HealthIssue::Backup);
        let of_save = || last_save_error(&server).map(HealthIssue::Save);
        let trouble = storage_issue(&server).or_else(of_backup).or_else(of_save);
        Health { phase: LifecyclePhase::Serving, trouble, problem }
    }

    /// Checks liveness, which passes if the server can accept writes now or will recover without a
    /// restart.
    pub fn liveness(&self) -> ProbeResult {
        match &self.trouble {
            Some(HealthIssue::Fenced(reason)) => Err(reason.clone()),
            Some(HealthIssue::Stalled(stall)) if stall.duration >= RESTART_AFTER_STALL => {
                Err(stall.to_string())
            }
            Some(HealthIssue::Stalled(_)) => Ok("stalled; see /readyz"),
            // Backup and save failures pass the liveness check, because clients are still served
            // and a restart would not help.
            Some(HealthIssue::Backup(_)) => Ok("serving; backup failing or stale"),
            Some(HealthIssue::Save(_)) => Ok("serving; save failing"),
            _ => Ok(self.phase.as_str()),
        }
    }

    /// Checks readiness, which passes if clients should be sent to this server.
    pub fn readiness(&self) -> ProbeResult {
        let is_full = matches!(self.trouble, Some(HealthIssue::DiskFull(_)));
        match (self.phase, &self.problem) {
            (_, Some(reason)) if is_full => Err(format!("disk full: {reason}")),
            (_, Some(reason)) => Err(reason.clone()),
            (LifecyclePhase::Serving, None) if is_full => {
                Ok("serving; disk full: only reads and deletes")
            }
            (LifecyclePhase::Serving, None) => self.liveness(),
            (phase, None) => Err(phase.as_str().to_owned()),
        }
    }
}

/// Returns the reason why clients should avoid this node, if any: it has not joined a cluster, some
/// of its replicas are stopped or leaderless, or it is still catching up.
pub(crate) fn cluster_not_ready_reason(cluster: &ClusterHandle) -> Option<String> {
    let view = cluster.views.latest_view();
    if cluster.is_awaiting_init() {
        return Some(NodeError::AwaitsInit.to_string());
    }
    if view.redis_view().is_none() {
        return Some("node belongs to no cluster yet".to_owned());
    }
    let mode = view.topology.as_ref().map_or(Mode::Sharded, |topology| topology.mode());
    let replicas =
        |count: usize| mode.select_by_mode(format!("{count} replicas"), "replica".to_owned());
    let is_stopped = |group: &Group| group.watch_leadership().borrow().role == Role::Stopped;
    let stopped = cluster.shards.groups().filter(|(_, group)| is_stopped(group)).count();
    if stopped > 0 {
        let member = cluster.member();
        return Some(match member.is_some_and(|member| member.is_disk_full()) {
            true => format!("{} stopped; free space on its disk", replicas(stopped)),
            false => format!("{} stopped; see the log of this node", replicas(stopped)),
        });
    }
    let leaderless: Vec<String> = cluster
        .shards
        .groups()
        // Ignore the meta group as long as a quorum of its members is reachable. Clients are not
        // affected if it holds an election, or if this node cannot reach its leader.
        .filter(|(shard, _)| *shard != META_GROUP || !view.has_reachable_quorum(META_GROUP))
        .filter(|(_, group)| !cluster.has_live_leader(group))
        .map(|(shard, _)| shard.to_string())
        .collect();
    let behind = cluster.member().map_or(0, |member| member.lagging_replica_count());
    let are_few = leaderless.len() <= MAX_NAMED;
    let has_majorities = cluster.shards.groups().all(|(shard, _)| view.has_reachable_quorum(shard));
    let is_misconfigured = view.summary.unreachable.iter().any(|it| it.cause.is_misconfiguration());
    let advice = match (has_majorities, is_misconfigured) {
        (true, _) => String::new(),
        (false, true) => ": other nodes refuse connections; see `aryavarth cluster status`".into(),
        (false, false) => format!(": {LOST_MAJORITY_ADVICE}"),
    };
    match leaderless.len() {
        0 if behind > 0 => Some(format!(
            "{} {} yet to catch up",
            replicas(behind),
            mode.select_by_mode("have", "has")
        )),
        0 if cluster.is_lagging_behind_peers() => {
            let what = mode.select_by_mode("replicas behind their leaders", "behind the leader");
            Some(format!("{what}; see `aryavarth cluster status`"))
        }
        0 => {
            let mut shards = cluster.shards.groups().filter(|(shard, _)| *shard != META_GROUP);
            let (shard, _) = shards.find(|(_, group)| cluster.is_partitioned_from_leader(group))?;
            let leader =
                mode.select_by_mode(format!("leader of shard {shard}"), "leader".to_owned());
            Some(format!("{leader} unreachable from this node"))
        }
        _ if mode == Mode::Replicated => Some(format!("no leader{advice}")),
        _ if are_few => Some(format!("no leader of shards {}{advice}", leaderless.join(" "))),
        number => Some(format!("no leader of {number} shards{advice}")),
    }
}

/// Returns why the RDB file or the append-only files were not written, if their last save failed.
pub(super) fn last_save_error(server: &Server) -> Option<String> {
    let of_rewrite = || {
        let text = "save failing: append-only files not written; the log has the cause";
        server.primary.rewrites.status().has_failed.then(|| text.to_owned())
    };
    server
        .checkpoints
        .last_save_error()
        .map(|why| format!("save failing: {why}"))
        .or_else(of_rewrite)
}

pub fn storage_issue(server: &Server) -> Option<HealthIssue> {
    let Server { data, log, .. } = server;
    let member = server.cluster.as_deref().and_then(ClusterHandle::member);
    if member.is_some_and(|member| member.is_disk_full()) {
        return Some(HealthIssue::DiskFull(BatchError::DiskFull.to_string()));
    }
    if data.disk_space().is_ok_and(|space| space.fullness >= DiskFullness::Full) {
        return Some(HealthIssue::DiskFull(BatchError::DiskFull.to_string()));
    }
    match data.write_rejection_reason() {
        Some(BatchError::DiskFull) => {
            return Some(HealthIssue::DiskFull(BatchError::DiskFull.to_string()));
        }
        Some(error) => return Some(HealthIssue::Fenced(error.to_string())),
        None => {}
    }
    // Check for failed syncs directly. If writes do not wait for syncs, the failure would otherwise
    // only surface at the next write.
    let failed = log.metrics.failed_syncs.load(Ordering::Relaxed);
    (failed > 0)
        .then(|| HealthIssue::Fenced(BatchError::Fenced("a sync failed".to_owned()).to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health(phase: LifecyclePhase, trouble: Option<HealthIssue>) -> (bool, bool) {
        let health = Health { phase, trouble, problem: None };
        (health.liveness().is_ok(), health.readiness().is_ok())
    }

    #[test]
    fn each_issue_fails_the_appropriate_probes() {
        let full = || Some(HealthIssue::DiskFull("full".to_owned()));
        let fenced = || Some(HealthIssue::Fenced("fenced".to_owned()));
        assert_eq!(health(LifecyclePhase::Starting, None), (true, false));
        assert_eq!(health(LifecyclePhase::Serving, None), (true, true));
        assert_eq!(health(LifecyclePhase::Serving, full()), (true, true));
        assert_eq!(health(LifecyclePhase::Serving, fenced()), (false, false));
        assert_eq!(health(LifecyclePhase::Ending, None), (true, false));
        let problem = Some("alone".to_owned());
        let lonely =
            Health { phase: LifecyclePhase::Serving, trouble: None, problem: problem.clone() };
        assert!(lonely.liveness().is_ok());
        assert_eq!(lonely.readiness(), Err("alone".to_owned()));
        let full = Health { phase: LifecyclePhase::Serving, trouble: full(), problem };
        assert_eq!(full.readiness(), Err("disk full: alone".to_owned()));
        let full = Health { problem: None, ..full };
        assert_eq!(full.readiness(), Ok("serving; disk full: only reads and deletes"));
    }

    #[test]
    fn only_a_lasting_stall_asks_for_a_restart() {
        let is_well = |seconds| {
            let activity = aryavarth_replication::Activity::Worker;
            let stall = Stall { activity, duration: Duration::from_secs(seconds) };
            health(LifecyclePhase::Serving, Some(HealthIssue::Stalled(stall))).0
        };
        assert!(is_well(59) && !is_well(60));
    }
}
