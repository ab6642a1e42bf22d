//! Runs this server as a replica of Redis (`REPLICAOF host port`), so that an application can
//! migrate without downtime.
//!
//! ```text
//!  each master ─ snapshot, then commands ─▶ this replica ─▶ local store, or the shard leaders
//!              ◀─ durable offset, every second ─┘           (read-only for clients)
//! ```
//!
//! The server being replicated is called the source. If it is a Sentinel or a cluster node,
//! `discovery` finds the actual masters, and a `round` follows all of them. Their snapshots
//! together form a single [replacement](crate::replacement) of the dataset.
//!
//! A standalone server follows the source in its `replicaof` setting, and `stored_offset` stores
//! the replication offset atomically with the writes. A cluster records the source in its topology,
//! and the `supervisor` on each node acts on that record.

mod cluster_mark;
mod discovery;
mod expiry;
mod follow;
#[cfg(feature = "simulation")]
pub(crate) mod fuzzing;
mod indexes;
mod link;
mod room;
mod round;
pub(crate) mod sentinels;
mod snapshot;
pub(crate) mod state;
pub(crate) mod stored_offset;
mod stream;
pub(crate) mod supervisor;
mod transport;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use aryavarth::Term;
use aryavarth_connections::clients::{Clients, UnblockReply};
use aryavarth_connections::net::Workers;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult, LOADING};

use crate::psync::position::{OffsetAccuracy, ReplicationPosition};
use crate::psync::primary::role_change;
use crate::psync::replica::state::Replica;
use crate::replacement;
use crate::server::Server;

pub(crate) use crate::psync::replica::state::{LinkState, Master, ReplicaOfAddress, SourceState};

/// Makes a standalone server a replica of its configured source. Must be called before clients are
/// served.
pub(crate) fn configure_as_replica(server: &Server, source: ReplicaOfAddress) {
    server.replica.refuses_writes.store(true, Ordering::Relaxed);
    if let Some(position) = ReplicationPosition::read_stored(&server.data) {
        match position.fit {
            OffsetAccuracy::Exact => server.primary.feed.begin_relay(&position),
            OffsetAccuracy::Emptied => replacement::suspend_serving_dataset(server),
            OffsetAccuracy::Begun | OffsetAccuracy::Diverged => {}
        }
        server.replica.offset_tracker.start_tracking(&server.data, position);
    } else {
        server.data.expiry_clock().correct_and_start(0);
    }
    set_source(server, source, None);
}

/// Starts replicating from the source given to [`configure_as_replica`], unless a client has sent
/// `REPLICAOF` since then.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(crate) fn resume_replication(server: &Arc<Server>) -> io::Result<()> {
    let mut thread = server.replica.thread.lock();
    if let Some(following) = server.replica.source_state().filter(|_| thread.is_none())
        && !server.data.shutdown_signal().is_requested()
    {
        *thread = Some(spawn(server, following)?);
    }
    Ok(())
}

fn start(
    server: &Arc<Server>,
    thread: &mut Option<JoinHandle<()>>,
    source: ReplicaOfAddress,
    term: Option<Term>,
) -> io::Result<()> {
    *thread = Some(spawn(server, set_source(server, source, term))?);
    Ok(())
}

fn set_source(server: &Server, source: ReplicaOfAddress, term: Option<Term>) -> Arc<SourceState> {
    let following = Arc::new(SourceState::new(source, term));
    expiry::freeze_clock(&server.data);
    *server.replica.following.lock() = Some(Arc::clone(&following));
    following
}

fn spawn(server: &Arc<Server>, following: Arc<SourceState>) -> io::Result<JoinHandle<()>> {
    let server = Arc::clone(server);
    let builder = std::thread::Builder::new().name("aryavarth-replica".to_owned());
    builder.spawn(move || round::run_replication_loop(&server, &following))
}

/// The action requested by a `REPLICAOF` command.
#[derive(Clone)]
pub(crate) enum ReplicaOfAction {
    /// Replicate from this source. A snapshot replaces the dataset unless a partial
    /// resynchronization is possible.
    Follow(ReplicaOfAddress),
    /// `NO ONE`: stop replicating and accept writes. A partly received snapshot is discarded.
    End,
    /// `KEEP DATA`: stop replicating and accept writes, but fail if a snapshot is still being
    /// loaded.
    EndIfWhole,
}

const INCOMPLETE: CommandError = CommandError::text(
    "TRYAGAIN A snapshot is being loaded, so the server still follows its source",
);

/// Executes a `REPLICAOF` command.
///
/// # Errors
/// Fails if Redis data files are currently being loaded.
pub(crate) fn replica_of(server: &Arc<Server>, action: ReplicaOfAction) -> CommandResult {
    match (&server.cluster, action) {
        (Some(cluster), action) => supervisor::replica_of(server, cluster, &action),
        (None, ReplicaOfAction::Follow(source)) => follow(server, source),
        (None, action) => make_independent(server, &action),
    }
}

fn follow(server: &Arc<Server>, source: ReplicaOfAddress) -> CommandResult {
    let mut thread = server.replica.thread.lock();
    match server.replica.source_state() {
        Some(before) if before.source == source => return Ok(()),
        _ if thread.is_none() && server.loading.is_active() => return Err(LOADING),
        _ => {}
    }
    server.replica.stop_locked(&mut thread);
    server.config.set_replicaof(Some(source.clone()));
    refuse_writes(&server.replica, &server.clients, &server.workers, &source);
    start(server, &mut thread, source, None).map_err(CommandError::from_reason)
}

fn make_independent(server: &Arc<Server>, order: &ReplicaOfAction) -> CommandResult {
    let mut thread = server.replica.thread.lock();
    let Some(before) = server.replica.source_state() else { return Ok(()) };
    let is_loading =
        before.min_over_masters(|master| master.link != LinkState::Loading) == Some(false);
    if matches!(order, ReplicaOfAction::EndIfWhole) && is_loading {
        return Err(INCOMPLETE);
    }
    server.replica.stop_locked(&mut thread);
    replacement::resume_serving_dataset(server);
    replacement::wait_until_staging_discarded(server);
    server.config.set_replicaof(None);
    *server.replica.following.lock() = None;
    let offset = server.replica.offset(&before);
    // Only prepare to serve replicas if some are expected. After a migration from Redis, the old
    // server's replicas will not connect here, so the replication feed would be pure overhead.
    let expects_replicas =
        matches!(order, ReplicaOfAction::End) || !server.primary.feed.status().replicas.is_empty();
    let inheritance =
        server.replica.offset_tracker.stop_tracking().map(|position| match expects_replicas {
            true => role_change::continue_source_history(server, &position),
            false => role_change::abandon_source_history(server, &position),
        });
    expiry::resume_expiry_clock(&server.data);
    let completed = inheritance.map_or(Ok(()), |inheritance| inheritance.complete(server));
    accept_writes(&server.data, &server.replica);
    tracing::info!(source = %before.source, offset, "replication stopped: clients can write");
    completed.map_err(CommandError::from_reason)
}

fn refuse_writes(
    replica: &Replica,
    clients: &Clients,
    workers: &Workers,
    source: &ReplicaOfAddress,
) {
    replica.refuses_writes.store(true, Ordering::Relaxed);
    for client in clients.all() {
        workers.unblock_client(&client, UnblockReply::StateChanged);
    }
    tracing::info!(%source, "replication started: clients can only read");
}

fn accept_writes(data: &Data, replica: &Replica) {
    expiry::resume_expiry_clock(data);
    replica.refuses_writes.store(false, Ordering::Relaxed);
}
