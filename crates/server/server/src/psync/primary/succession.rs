//! A single server becomes a primary, or ceases to be one, and no replica needs a snapshot for that.
//!
//! | event | the position comes from | and goes to |
//! |---|---|---|
//! | `REPLICAOF NO ONE` | the ledger of the replica | the feed |
//! | a start without `replicaof` | the store | the feed |
//! | `REPLICAOF host port` | the feed | the ledger |
//! | a graceful shutdown | the feed | the store |
//!
//! # Invariant
//! - A key that has expired here is a `DEL` of the feed before the feed names a position. Otherwise a Redis would
//!   keep the key for ever, and this server would lack it if the next primary has extended its life.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aryavarth::Snapshot;
use aryavarth_connections::notify::expired_keys;

use super::feed::Resumption;
use super::upkeep;
use crate::psync::position::{Fit, Position};
use crate::server::Server;

#[derive(Default)]
pub(crate) struct Succession {
    /// Number of searches for expired keys that have not reached their end.
    searches: AtomicUsize,
}

impl Succession {
    /// Whether keys may have expired that the feed does not know of yet.
    pub fn is_searching(&self) -> bool {
        self.searches.load(Ordering::Acquire) > 0
    }
}

/// The work that remains once the expiry clock runs and the server has its threads.
#[must_use]
pub(crate) struct Inheritance {
    /// The keys before the clock ran, if any has a deadline.
    keys: Option<Snapshot>,
}

/// Continues the history in the store, and starts the expiry clock. Called before clients are served.
pub(crate) fn at_start(server: &Server) -> Option<Inheritance> {
    let inheritance = Position::stored(&server.data).map(|position| {
        let cursor = server.data.change_stream().and_then(|stream| stream.cursor().ok()?);
        match cursor.is_some_and(|cursor| cursor.id[..] == *position.id.as_bytes()) {
            true => inherit_by(server, &position, Resumption::FromChangeStream),
            false => inherit(server, &position),
        }
    });
    server.data.expiry_clock().set(0);
    inheritance
}

/// Continues the history of a source. The expiry clock must still wait for that source.
pub(crate) fn inherit(server: &Server, position: &Position) -> Inheritance {
    inherit_by(server, position, Resumption::FromBacklog)
}

fn inherit_by(server: &Server, position: &Position, resumption: Resumption) -> Inheritance {
    if position.fit != Fit::Exact {
        return renounce(server, position);
    }
    server.primary.feed.succeed(position, resumption);
    server.notifier.switch();
    let keys = server.data.may_expire().then(|| server.data.snapshot().ok()).flatten();
    server.primary.succession.searches.fetch_add(usize::from(keys.is_some()), Ordering::AcqRel);
    Inheritance { keys }
}

/// Continues only the offsets of a source. Its other replicas need a snapshot.
pub(crate) fn renounce(server: &Server, position: &Position) -> Inheritance {
    server.primary.feed.abandon_relay(position.offset);
    Inheritance { keys: None }
}

impl Inheritance {
    /// Removes the position from the store, and describes the keys that the running clock has expired.
    ///
    /// # Errors
    /// If there are too many threads.
    pub fn complete(self, server: &Arc<Server>) -> io::Result<()> {
        if let Err(error) = Position::remove(&server.data) {
            tracing::warn!(%error, "failed to remove an outdated replication offset");
        }
        if let Some(keys) = self.keys {
            server.jobs.run_in_background(Box::new(move |server| find_expired(server, &keys)));
        }
        if server.primary.feed.is_on() { upkeep::start(server) } else { Ok(()) }
    }
}

fn find_expired(server: &Server, before: &Snapshot) {
    let databases = server.data.databases();
    for keyspace in databases.all().map(|database| databases.keyspace(database)) {
        // After an error, a Redis that follows hides some keys, but keeps their memory.
        for key in before.iter(keyspace).keys().map_while(Result::ok) {
            if server.data.shutdown().is_closing() {
                return;
            }
            if keyspace.contains(&key).is_ok_and(|exists| !exists) {
                server.notifier.note_expired(keyspace.number(), &key);
            }
        }
    }
    server.primary.succession.searches.fetch_sub(1, Ordering::AcqRel);
}

/// The position of a primary whose clients no longer write. Stops the expiry clock.
pub(crate) fn last_position(server: &Server) -> Option<Position> {
    let Server { data, notifier, primary, .. } = server;
    if server.cluster.is_some() || !primary.feed.is_on() || primary.succession.is_searching() {
        return None;
    }
    data.expiry_clock().set_hold(Some(data.now()));
    while notifier.publish_expired() {}
    while expired_keys::describe_some(data, notifier) {}
    data.await_earlier_writes(data.queue_ids()).ok()?;
    primary.feed.position()
}

/// Stores the position of a primary. Called after the last write of its clients.
pub(crate) fn at_shutdown(server: &Server) {
    if server.replica.refuses_writes() {
        return;
    }
    let Some(position) = last_position(server) else { return };
    let stored = server.data.open_bookkeeping().map_err(Into::into);
    if let Err(error) = stored.and_then(|()| server.data.commit_bookkeeping(position.batch())) {
        tracing::warn!(%error, "failed to store the replication offset: replicas will need a snapshot after the restart");
    }
}
