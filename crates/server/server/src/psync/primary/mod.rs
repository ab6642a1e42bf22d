//! Serves replicas, such as a Redis server, that follow this server using `PSYNC` or `SYNC`. The
//! `replica` module handles the opposite direction.
//!
//! A new replica receives an RDB snapshot followed by the feed, which is the stream of committed
//! changes expressed as Redis commands. A replica that reconnects skips the snapshot if the changes
//! after its offset are still available.
//!
//! ```text
//!  one thread per replica:  snapshot ─┬─▶ chunks ─▶ the connection's worker ─▶ replica
//!                           feed ─────┘                    REPLCONF ACK ◀─────────┘
//!  one shared thread (`upkeep`): handles PING, key expirations, WAIT and timeouts
//! ```
//!
//! # Invariants
//! - A snapshot and its offset are taken while no write is in flight, so the stream contains
//!   exactly the changes that the snapshot lacks.
//! - No writer waits for a replica.
//! - In a replicated server, only the leader serves replicas, and their connections close when its
//!   term ends.

pub(crate) mod feed;
mod modules;
mod resume;
pub(crate) mod rewrite;
pub(crate) mod role_change;
pub(crate) mod shutdown_wait;
mod snapshot;
pub(crate) mod state;
pub(crate) mod upkeep;

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_base::heap::BulkJob;
use aryavarth_connections::clients::Client;
use aryavarth_connections::net::ChunkReceiver;
use aryavarth_connections::session::ReplconfOptions;

use crate::proxy::replicated::ReplicatedServerState;
use crate::psync::position::ReplicationPosition;
use crate::psync::primary::feed::ReplicaProgress;
use crate::rdb_files::{ClientChunkWriter, Dump, start_transfer};
use crate::server::Server;

/// How often the replication threads check whether a replica has disconnected or the server is
/// shutting down.
const TICK: Duration = Duration::from_millis(100);

/// The kind of synchronization that a replica requests.
pub(crate) enum ReplicaSyncRequest {
    /// `SYNC`: a full resynchronization.
    Everything,
    /// `PSYNC`: continue after `offset` in the history with this replication ID, falling back to a
    /// full resynchronization.
    After { id: Vec<u8>, offset: Option<u64> },
}

/// Starts a thread that serves a replica.
///
/// # Errors
/// Fails if there are too many replicas or a thread cannot be spawned.
pub(crate) fn serve_replica(
    server: &Arc<Server>,
    client: &Arc<Client>,
    (mut announced, host): (ReplconfOptions, Option<Box<str>>),
    request: ReplicaSyncRequest,
) -> io::Result<ChunkReceiver> {
    upkeep::start_maintenance_thread(server)?;
    let mut progress = ReplicaProgress::new(Arc::clone(client), announced.port, announced.format);
    progress.host = host;
    // After sending a snapshot with an EOF marker, the server waits for `REPLCONF ACK`. Only
    // replicas that use `PSYNC` send acknowledgements, so a replica that uses `SYNC` must not be
    // sent such a snapshot.
    progress.acknowledges = matches!(request, ReplicaSyncRequest::After { .. });
    announced.finds_end &= progress.acknowledges;
    if !server.primary.feed.try_add_replica(progress) {
        return Err(io::Error::other("too many replicas follow this server"));
    }
    let started = start_transfer(server, client, move |server, client, mut to| {
        let outcome = send(server, client, (announced, request), &mut to);
        server.primary.feed.remove(client.id());
        if let Err(error) = outcome {
            tracing::warn!(replica = client.origin().peer_address(), %error, "replica disconnected");
            server.workers.kill_client(client);
        }
    });
    started
        .inspect(|_| client.mark_as_replica())
        .inspect_err(|_| server.primary.feed.remove(client.id()))
}

/// Sends a snapshot if the replica needs one, then streams changes until the server shuts down.
fn send(
    server: &Arc<Server>,
    client: &Client,
    (announced, request): (ReplconfOptions, ReplicaSyncRequest),
    to: &mut ClientChunkWriter<'_>,
) -> io::Result<()> {
    let replicated = server.replicated.as_ref();
    let replica = client.origin().peer_address();
    let term = led_term(replicated);
    let check_term = || match replicated.is_none() || term.is_some() && led_term(replicated) == term
    {
        true => Ok(()),
        false => Err(io::Error::other("the leader has changed")),
    };
    server.primary.feed.set_term(term);
    let syncs = &server.primary.syncs;
    match resume::try_partial_resync(server, client, (announced, &request), to)? {
        Some(offset) => {
            syncs.resumed.fetch_add(1, Ordering::Relaxed);
            tracing::info!(replica, offset, "replica resumed from its offset");
        }
        None => {
            if matches!(&request, ReplicaSyncRequest::After { id, .. } if id.as_slice() != b"?") {
                syncs.not_resumed.fetch_add(1, Ordering::Relaxed);
            }
            syncs.full.fetch_add(1, Ordering::Relaxed);
            let (dump, ReplicationPosition { id, offset, database, .. }) = begin(server, client)?;
            let format = snapshot::choose_format(&server.data, announced, &dump, to)?;
            check_term()?;
            if matches!(request, ReplicaSyncRequest::After { .. }) {
                write!(to, "+FULLRESYNC {id} {offset}\r\n")?;
                to.flush()?;
            }
            let content = (&dump, format, database);
            let keys = snapshot::send(&server.primary, client, announced, content, to)?;
            tracing::info!(replica, keys, offset, "snapshot sent to replica");
        }
    }
    to.flush()?;
    let mut scanner = modules::FeatureScanner::default();
    loop {
        let is_last = server.data.shutdown_signal().is_closing();
        let piece = server.primary.feed.read(client.id(), TICK).map_err(io::Error::other)?;
        // Check the Raft term after reading the chunk. If the term has changed, another leader may
        // have made writes before this chunk, and the replica would miss them.
        check_term()?;
        let offered =
            modules::ReplicaFeatures::for_replica(&server.data.config().snapshot(), announced);
        if let Some(why) = scanner.scan(&piece).incompatibility_reason(offered) {
            // Restart the feed so that the replica cannot resume from its offset. The replica then
            // asks for a snapshot, and is told about the incompatibility in the reply.
            server.primary.feed.restart(why);
            return Err(io::Error::other(why));
        }
        if !piece.is_empty() {
            to.send(piece)?;
        } else if is_last {
            return Ok(());
        } else if server.clients.get(client.id()).is_none() {
            return Err(io::Error::other("it has closed the connection"));
        }
    }
}

/// Returns the term in which this node leads a replicated server, if it does.
fn led_term(replicated: Option<&ReplicatedServerState>) -> Option<Term> {
    replicated?.leadership.term()
}

/// Takes a snapshot and returns it with its position in the replication feed.
fn begin(server: &Server, client: &Client) -> io::Result<(Dump, ReplicationPosition)> {
    let (dump, position) = Dump::begin(server, BulkJob::SyncSend, server.data.queue_ids(), || {
        let position = server
            .primary
            .feed
            .begin_full_sync(client.id(), server.replica.offset_tracker.position());
        server.notifier.refresh_write_observer();
        position
    })?;
    let unready = || io::Error::other("a command of the source is applied in part");
    Ok((dump, position.ok_or_else(unready)?))
}
