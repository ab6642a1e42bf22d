//! Carries the replication position across role changes and restarts of a standalone server, so
//! that replicas can resume without a snapshot.
//!
//! | event | the position comes from | and goes to |
//! |---|---|---|
//! | `REPLICAOF NO ONE` | the replica's offset tracker | the feed |
//! | startup without `replicaof` | the store | the feed |
//! | `REPLICAOF host port` | the feed | the offset tracker |
//! | graceful shutdown | the feed | the store |
//!
//! # Invariant
//! - Every key that has expired here appears as a `DEL` in the feed before the feed hands over its
//!   position. Otherwise a Redis replica would keep the key forever, and this server would be
//!   missing the key if the next primary extended its TTL.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aryavarth::Snapshot;
use aryavarth_connections::notify::expired_keys;

use super::feed::ResumeMode;
use super::upkeep;
use crate::psync::position::{OffsetAccuracy, ReplicationPosition};
use crate::server::Server;

#[derive(Default)]
pub(crate) struct RoleChangeState {
    /// Number of scans for expired keys that have not finished.
    searches: AtomicUsize,
}

impl RoleChangeState {
    /// Returns whether there may be expired keys that have not been reported to the feed yet.
    pub fn is_scanning_for_expired_keys(&self) -> bool {
        self.searches.load(Ordering::Acquire) > 0
    }
}

/// The remaining work of becoming a primary, to be completed once the expiry clock and the server's
/// threads are running.
#[must_use]
pub(crate) struct PendingPromotion {
    /// A snapshot of the store from before key expiry was resumed, or `None` if no key can expire.
    keys: Option<Snapshot>,
}

/// Resumes the replication history persisted in the store, and starts the expiry clock. Must be
/// called before clients are served.
pub(crate) fn resume_stored_history(server: &Server) -> Option<PendingPromotion> {
    let inheritance = ReplicationPosition::read_stored(&server.data).map(|position| {
        let cursor =
            server.data.change_stream().and_then(|stream| stream.replication_cursor().ok()?);
        match cursor.is_some_and(|cursor| cursor.id[..] == *position.id.as_bytes()) {
            true => inherit_by(server, &position, ResumeMode::FromChangeStream),
            false => continue_source_history(server, &position),
        }
    });
    server.data.expiry_clock().correct_and_start(0);
    inheritance
}

/// Takes over the source's replication history when this replica is promoted. Must be called before
/// key expiry is resumed.
pub(crate) fn continue_source_history(
    server: &Server,
    position: &ReplicationPosition,
) -> PendingPromotion {
    inherit_by(server, position, ResumeMode::FromBacklog)
}

fn inherit_by(
    server: &Server,
    position: &ReplicationPosition,
    resumption: ResumeMode,
) -> PendingPromotion {
    if position.fit != OffsetAccuracy::Exact {
        return abandon_source_history(server, position);
    }
    server.primary.feed.continue_as_primary(position, resumption);
    server.notifier.refresh_write_observer();
    let keys = server.data.may_have_expiring_keys().then(|| server.data.snapshot().ok()).flatten();
    server.primary.role_change.searches.fetch_add(usize::from(keys.is_some()), Ordering::AcqRel);
    PendingPromotion { keys }
}

/// Starts a new replication history on promotion, continuing from the source's offset. The source's
/// other replicas will need a full snapshot to follow this server.
pub(crate) fn abandon_source_history(
    server: &Server,
    position: &ReplicationPosition,
) -> PendingPromotion {
    server.primary.feed.abandon_relay(position.offset);
    PendingPromotion { keys: None }
}

impl PendingPromotion {
    /// Completes the promotion. This removes the persisted replication position, and replicates the
    /// deletion of the keys that expired when the expiry clock resumed.
    ///
    /// # Errors
    /// Fails if a thread cannot be spawned.
    pub fn complete(self, server: &Arc<Server>) -> io::Result<()> {
        if let Err(error) = ReplicationPosition::remove(&server.data) {
            tracing::warn!(%error, "failed to remove an outdated replication offset");
        }
        if let Some(keys) = self.keys {
            server.jobs.run_in_background(Box::new(move |server| find_expired(server, &keys)));
        }
        if server.primary.feed.is_enabled() {
            upkeep::start_maintenance_thread(server)
        } else {
            Ok(())
        }
    }
}

fn find_expired(server: &Server, before: &Snapshot) {
    let databases = server.data.databases();
    for keyspace in databases.all().map(|database| databases.keyspace(database)) {
        // Stop scanning at the first error. A Redis replica is then not told to delete the
        // remaining expired keys. It still hides them from clients, but does not free their memory.
        for key in before.iter(keyspace).keys().map_while(Result::ok) {
            if server.data.shutdown_signal().is_closing() {
                return;
            }
            if keyspace.contains(&key).is_ok_and(|exists| !exists) {
                server.notifier.record_expired(keyspace.number(), &key);
            }
        }
    }
    server.primary.role_change.searches.fetch_sub(1, Ordering::AcqRel);
}

/// Stops the expiry clock and returns the final position of a primary whose clients can no longer
/// write.
pub(crate) fn freeze_final_position(server: &Server) -> Option<ReplicationPosition> {
    let Server { data, notifier, primary, .. } = server;
    if server.cluster.is_some()
        || !primary.feed.is_enabled()
        || primary.role_change.is_scanning_for_expired_keys()
    {
        return None;
    }
    data.expiry_clock().set_pause_time(Some(data.now()));
    while notifier.publish_expiry_events() {}
    while expired_keys::propagate_expirations(data, notifier) {}
    data.await_earlier_writes(data.queue_ids()).ok()?;
    primary.feed.position()
}

/// Persists a primary's replication position. Must be called after the last client write.
pub(crate) fn store_final_position(server: &Server) {
    if server.replica.is_read_only() {
        return;
    }
    let Some(position) = freeze_final_position(server) else { return };
    let stored = server.data.open_bookkeeping_keyspace().map_err(Into::into);
    if let Err(error) = stored.and_then(|()| server.data.commit_bookkeeping(position.to_batch())) {
        tracing::warn!(%error, "failed to store the replication offset: replicas will need a snapshot after the restart");
    }
}
