//! The replicas that follow this server by `PSYNC` or `SYNC`, such as a Redis. The module `replica` is the
//! other direction.
//!
//! ```text
//!  a thread for each replica:  snapshot ─┬─▶ pieces ─▶ the worker of its connection ─▶ replica
//!                              feed ─────┘                        REPLCONF ACK ◀───────────┘
//!  one thread for all (upkeep): PING, expired keys, WAIT, timeouts
//! ```
//!
//! # Invariants
//! - A snapshot and its offset are taken while no write is in flight. So the stream has exactly the changes that
//!   the snapshot lacks.
//! - No writer waits for a replica.
//! - Only the leader of a replicated server has replicas, and their connections end with its term.

pub(crate) mod farewell;
pub(crate) mod feed;
mod modules;
mod resume;
pub(crate) mod rewrite;
mod snapshot;
pub(crate) mod state;
pub(crate) mod succession;
pub(crate) mod upkeep;

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_connections::clients::Client;
use aryavarth_connections::net::Transfer;
use aryavarth_connections::session::Announced;

use crate::proxy::replicated::Replicated;
use crate::psync::position::Position;
use crate::psync::primary::feed::Progress;
use crate::rdb_files::{Dump, Pieces, start_transfer};
use crate::server::Server;

/// Interval at which the threads notice that a replica has left, or that the server stops.
const TICK: Duration = Duration::from_millis(100);

/// What a replica asks for.
pub(crate) enum Request {
    /// `SYNC`
    Everything,
    /// `PSYNC`: what follows an offset of the feed with this id, or else everything.
    After { id: Vec<u8>, offset: Option<u64> },
}

/// Begins to serve a replica.
///
/// # Errors
/// If there are too many replicas or threads.
pub(crate) fn serve(
    server: &Arc<Server>,
    client: &Arc<Client>,
    (mut announced, host): (Announced, Option<Box<str>>),
    request: Request,
) -> io::Result<Transfer> {
    upkeep::start(server)?;
    let mut progress = Progress::new(Arc::clone(client), announced.port, announced.format);
    progress.host = host;
    // After `SYNC`, Redis sends no `REPLCONF ACK`, for which a snapshot with an end mark would wait.
    progress.acknowledges = matches!(request, Request::After { .. });
    announced.finds_end &= progress.acknowledges;
    if !server.primary.feed.admit(progress) {
        return Err(io::Error::other("too many replicas follow this server"));
    }
    let started = start_transfer(server, client, move |server, client, mut to| {
        let outcome = send(server, client, (announced, request), &mut to);
        server.primary.feed.remove(client.id());
        if let Err(error) = outcome {
            tracing::warn!(replica = client.origin().peer(), %error, "replica disconnected");
            server.workers.kill(client);
        }
    });
    started
        .inspect(|_| client.become_replica())
        .inspect_err(|_| server.primary.feed.remove(client.id()))
}

/// Sends a snapshot if the replica needs one, and the stream until the server stops.
fn send(
    server: &Arc<Server>,
    client: &Client,
    (announced, request): (Announced, Request),
    to: &mut Pieces<'_>,
) -> io::Result<()> {
    let replicated = server.replicated.as_ref();
    let replica = client.origin().peer();
    let term = led_term(replicated);
    let check_term = || match replicated.is_none() || term.is_some() && led_term(replicated) == term
    {
        true => Ok(()),
        false => Err(io::Error::other("the leader has changed")),
    };
    server.primary.feed.set_term(term);
    let syncs = &server.primary.syncs;
    match resume::resume(server, client, (announced, &request), to)? {
        Some(offset) => {
            syncs.resumed.fetch_add(1, Ordering::Relaxed);
            tracing::info!(replica, offset, "replica resumed from its offset");
        }
        None => {
            if matches!(&request, Request::After { id, .. } if id.as_slice() != b"?") {
                syncs.not_resumed.fetch_add(1, Ordering::Relaxed);
            }
            syncs.full.fetch_add(1, Ordering::Relaxed);
            let (dump, Position { id, offset, database, .. }) = begin(server, client)?;
            let format = snapshot::format(&server.data, announced, &dump, to)?;
            check_term()?;
            if matches!(request, Request::After { .. }) {
                write!(to, "+FULLRESYNC {id} {offset}\r\n")?;
                to.flush()?;
            }
            let content = (&dump, format, database);
            let keys = snapshot::send(&server.primary, client, announced, content, to)?;
            tracing::info!(replica, keys, offset, "snapshot sent to replica");
        }
    }
    to.flush()?;
    let mut scanner = modules::Scanner::default();
    loop {
        let is_last = server.data.shutdown().is_closing();
        let piece = server.primary.feed.read(client.id(), TICK).map_err(io::Error::other)?;
        // After the read: in a later term, the replica would lack the writes of another leader before this piece.
        check_term()?;
        let offered = modules::Features::of_replica(&server.data.config().current(), announced);
        if let Some(why) = scanner.scan(&piece).refusal(offered) {
            // The replica must not resume. It learns the reason when it asks for a snapshot.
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

/// The term in which this node leads a replicated server.
fn led_term(replicated: Option<&Replicated>) -> Option<Term> {
    replicated?.leadership.term()
}

/// Takes a snapshot, with its position in the feed.
fn begin(server: &Server, client: &Client) -> io::Result<(Dump, Position)> {
    let (dump, position) = Dump::begin(server, server.data.queue_ids(), || {
        let position = server.primary.feed.begin(client.id(), server.replica.ledger.position());
        server.notifier.switch();
        position
    })?;
    let unready = || io::Error::other("a command of the source is applied in part");
    Ok((dump, position.ok_or_else(unready)?))
}
