//! Replicates from Redis into a replicated server or a sharded cluster. A thread on each node acts
//! on the cluster's [replication marker](super::cluster_mark).
//!
//! ```text
//!  every node              rejects client writes and holds back its expiry clock
//!  the leader of shard 1   replicates from the source and writes to all shards
//! ```
//!
//! The offset in the source's stream is not shared between nodes, so a new leader starts with a
//! full snapshot.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_base::clock;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_node::ClusterHandle;
use aryavarth_topology::group_name;

use super::cluster_mark::{self, CatchUpState, ReplicaOfMarker};
use super::{INCOMPLETE, ReplicaOfAction, ReplicaOfAddress, expiry};
use crate::proxy::replicated::Leadership;
use crate::proxy::replicated::SHARD;
use crate::replacement;
use crate::server::Server;

/// Polling interval while the cluster is replicating from a source.
const TICK: Duration = Duration::from_millis(5);
/// Polling interval while the cluster has no replication source.
const IDLE_TICK: Duration = Duration::from_millis(100);
/// How long a `REPLICAOF` command waits for its change to take effect on this node.
const TIMEOUT: Duration = Duration::from_secs(10);

const PENDING: CommandError = CommandError::text(
    "TRYAGAIN The cluster has noted this REPLICAOF, but it has no effect yet: repeat the command",
);

struct Supervisor<'s> {
    server: &'s Arc<Server>,
    cluster: &'s ClusterHandle,
    leadership: Leadership,
    /// The source that this node is replicating from, and the term in which this node leads shard
    /// 1.
    duty: Option<(ReplicaOfAddress, Term)>,
}

/// Starts this node's supervisor thread, which runs until the server shuts down.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(crate) fn start(server: &Arc<Server>) -> io::Result<JoinHandle<()>> {
    let server = Arc::clone(server);
    std::thread::Builder::new().name("aryavarth-source".to_owned()).spawn(move || {
        let Some(cluster) = &server.cluster else { return };
        let leadership = Leadership::new(cluster);
        let mut supervisor = Supervisor { server: &server, cluster, leadership, duty: None };
        while !server.data.shutdown_signal().wait_timeout(supervisor.step()) {}
        server.replica.stop();
    })
}

/// Applies `REPLICAOF` to the cluster, and blocks until it has taken effect on this node.
///
/// # Errors
/// Fails if the cluster has no quorum, or if the replicating node takes too long to stop.
pub(super) fn replica_of(
    server: &Server,
    cluster: &ClusterHandle,
    order: &ReplicaOfAction,
) -> CommandResult {
    cluster_mark::update_replicaof_marker(cluster, |old| match (old, order.clone()) {
        (Some(_), ReplicaOfAction::EndIfWhole)
            if replacement::is_replacement_running(server.cluster.as_deref(), &server.loading) =>
        {
            Err(INCOMPLETE)
        }
        (old, ReplicaOfAction::End | ReplicaOfAction::EndIfWhole) => {
            Ok(old.map(|old| ReplicaOfMarker { pace: CatchUpState::Ending, ..old }))
        }
        (Some(old), _) if old.pace == CatchUpState::Ending => Err(CommandError::text(
            "TRYAGAIN An earlier REPLICAOF NO ONE has not ended yet; nothing was done",
        )),
        (Some(old), ReplicaOfAction::Follow(source)) if old.source == source => Ok(Some(old)),
        (_, ReplicaOfAction::Follow(source)) => {
            Ok(Some(ReplicaOfMarker { source, pace: CatchUpState::Behind }))
        }
    })?;
    let deadline = clock::monotonic_now() + TIMEOUT;
    let has_effect = || match order {
        ReplicaOfAction::Follow(source) => {
            let following = server.replica.source_state();
            server.replica.is_read_only() && following.is_none_or(|it| it.source == *source)
        }
        ReplicaOfAction::End | ReplicaOfAction::EndIfWhole => {
            !server.replica.is_read_only() && ReplicaOfMarker::from_cluster(cluster).is_none()
        }
    };
    while !has_effect() {
        if clock::monotonic_now() >= deadline || server.data.shutdown_signal().wait_timeout(TICK) {
            return Err(PENDING);
        }
    }
    Ok(())
}

impl Supervisor<'_> {
    /// Starts or stops replication on this node to match the cluster's `ReplicaOfMarker`. Returns
    /// the delay before the next check.
    fn step(&mut self) -> Duration {
        let server = self.server;
        let Some(shared) = ReplicaOfMarker::from_cluster(self.cluster) else {
            if server.replica.is_read_only() {
                self.assign(None);
                super::accept_writes(&server.data, &server.replica);
                tracing::info!("replication stopped: clients can write");
            }
            return IDLE_TICK;
        };
        let term = self.leadership.term();
        let duty = term.filter(|_| shared.pace != CatchUpState::Ending);
        self.assign(duty.map(|term| (shared.source.clone(), term)));
        if !server.replica.is_read_only() {
            expiry::freeze_clock(&server.data);
            super::refuse_writes(&server.replica, &server.clients, &server.workers, &shared.source);
        }
        let outcome = match (term, shared.pace) {
            (Some(_), CatchUpState::Ending) => self.end(&shared),
            (Some(_), _) => self.report_pace(&shared),
            (None, CatchUpState::CaughtUp) => {
                expiry::advance_follower_expiry_clock(&server.data);
                Ok(())
            }
            (None, _) => Ok(()),
        };
        let Err(error) = outcome else { return TICK };
        tracing::warn!(%error, "failed to record the replication state; retrying");
        IDLE_TICK
    }

    /// Starts or stops the replication thread as needed. `duty` holds the source to replicate from
    /// and this node's leadership term, or is `None` if this node should not replicate.
    fn assign(&mut self, duty: Option<(ReplicaOfAddress, Term)>) {
        if duty == self.duty {
            return;
        }
        if let Some((source, term)) = &self.duty
            && self.leadership.term() != Some(*term)
        {
            tracing::warn!(%source, "stopped replicating from the source: lost the leadership of {}", group_name(SHARD));
        }
        let replica = &self.server.replica;
        let server = self.server;
        let mut thread = replica.thread.lock();
        replica.stop_locked(&mut thread);
        *replica.following.lock() = None;
        self.duty = duty.filter(|(source, term)| {
            let started = super::start(server, &mut thread, source.clone(), Some(*term));
            started.inspect_err(|error| tracing::error!(%error, "cannot start a thread")).is_ok()
        });
    }

    /// Tells the other nodes whether this node has caught up with the replication source, which
    /// determines whether keys may expire.
    fn report_pace(&self, shared: &ReplicaOfMarker) -> CommandResult {
        let following = self.server.replica.source_state();
        let has_caught_up =
            following.is_some_and(|it| expiry::has_caught_up(&self.server.data, &it));
        let pace = if has_caught_up { CatchUpState::CaughtUp } else { CatchUpState::Behind };
        if pace == shared.pace {
            return Ok(());
        }
        cluster_mark::update_replicaof_marker(self.cluster, |old| {
            Ok(old.map(|old| if old == *shared { ReplicaOfMarker { pace, ..old } } else { old }))
        })
    }

    /// Removes the replication marker, making the cluster writable again. The replication thread
    /// must already have stopped.
    fn end(&self, shared: &ReplicaOfMarker) -> CommandResult {
        // Clients must not write until any staged snapshot has been discarded or has replaced the
        // dataset.
        if replacement::is_replacement_running(self.server.cluster.as_deref(), &self.server.loading)
        {
            return Ok(());
        }
        cluster_mark::update_replicaof_marker(self.cluster, |old| {
            Ok(old.filter(|old| old != shared))
        })
    }
}
