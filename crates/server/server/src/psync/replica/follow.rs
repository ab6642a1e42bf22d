//! Connects to a master and loads its snapshot, unless the master can resume the replication stream
//! (see `stream`) from this server's position.
//!
//! If this server has rejected a replicated command, its data has diverged from the source, and
//! only a new snapshot can repair it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_client::{ConnectionError, RdbLength};
use aryavarth_resp::ErrorKind;
use aryavarth_settings::{LiveConfig, Switch};
use aryavarth_topology::{Database, group_name};
use aryavarth_types::append_only::AofReadError;
use aryavarth_types::rdb::RdbError;

use super::expiry::BacklogDetector;
use super::link::{
    HeartbeatKind, MasterConnection, MasterLink, PsyncResponse, ReplicationHandshake,
};
use super::room::SpaceEstimate;
use super::round::ReplicationAttempt;
use super::stored_offset::OffsetTracker;
use super::stream::MasterStream;
use super::{LinkState, Master, cluster_mark, snapshot};
use crate::proxy::replay::{self, WritePermit};
use crate::proxy::replicated::SHARD;
use crate::psync::position::{OffsetAccuracy, ReplicationPosition};
use crate::rdb_files::{IndexFlushDetector, RejectedCommand};
use crate::server::Server;

/// Time between two attempts to connect.
pub(super) const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// The reason why replication from a master was interrupted.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplicationFailure {
    /// The connection failed, and the next one can resume where it left off.
    #[error("{0}")]
    Broken(String),
    /// The data here differs from that of the source, so the next connection needs a snapshot.
    #[error("{0}")]
    Differs(String),
    /// This server cannot currently write. Nothing after the rejected command has been applied.
    #[error("its commands were not applied: {}", .0.error)]
    Unable(RejectedCommand),
    /// The disk or the index cannot hold the snapshot alongside the old data. `needed` estimates
    /// the size of the snapshot alone.
    #[error("disk or index full: its snapshot needs about {} bytes and {} entries", needed.bytes, needed.records)]
    NoRoom { needed: SpaceEstimate },
    /// The replica must load new snapshots, for a reason other than a rejected command.
    #[error("{0}")]
    Outdated(&'static str),
}

impl From<io::Error> for ReplicationFailure {
    fn from(error: io::Error) -> ReplicationFailure {
        ReplicationFailure::Broken(match error.kind() {
            io::ErrorKind::UnexpectedEof => "it has closed the connection".to_owned(),
            _ => error.to_string(),
        })
    }
}

impl From<ConnectionError> for ReplicationFailure {
    fn from(error: ConnectionError) -> ReplicationFailure {
        io::Error::from(error).into()
    }
}

impl From<RdbError> for ReplicationFailure {
    fn from(error: RdbError) -> ReplicationFailure {
        match error {
            RdbError::Io(error) => error.into(),
            RdbError::Truncated { .. } => io::Error::from(io::ErrorKind::UnexpectedEof).into(),
            error => ReplicationFailure::Differs(format!("its snapshot cannot be read: {error}")),
        }
    }
}

impl From<AofReadError> for ReplicationFailure {
    fn from(error: AofReadError) -> ReplicationFailure {
        match error {
            AofReadError::Io(error) => error.into(),
            // Treat a truncated command as a broken connection, because the source resends it on
            // resumption.
            AofReadError::Truncated { .. } => io::Error::from(io::ErrorKind::UnexpectedEof).into(),
            error => ReplicationFailure::Differs(format!("its stream cannot be read: {error}")),
        }
    }
}

/// Replicates from a single master, reconnecting when necessary.
pub(super) struct MasterReplicator<'r> {
    round: &'r ReplicationAttempt<'r>,
    master: &'r Arc<Master>,
    /// The zero-based index of this master among those being replicated.
    number: usize,
    has_had_snapshot: bool,
    /// The position up to which the stream has been fully applied.
    position: Option<ReplicationPosition>,
}

/// The permission to write to all shards, held by the node that replicates from the source.
struct AsReplica<'r> {
    server: &'r Server,
    master: &'r Master,
    term: Option<Term>,
}

impl WritePermit for AsReplica<'_> {
    fn check(&self) -> Result<(), String> {
        match self
            .server
            .cluster
            .as_deref()
            .is_none_or(|it| cluster_mark::is_first_shard_leader(it, self.term))
        {
            true => Ok(()),
            false => Err(format!("this node does not lead {}", group_name(SHARD))),
        }
    }

    fn has_ended(&self) -> bool {
        self.master.end.is_stop_requested()
    }
}

/// Checks the outcome of a flush. Fails if a command was rejected, unless `skip-unreadable` allows
/// skipping it.
pub(super) fn check_apply_result(
    config: &LiveConfig,
    outcome: io::Result<Vec<RejectedCommand>>,
) -> Result<(), ReplicationFailure> {
    let unknown =
        |error| ReplicationFailure::Differs(format!("its commands were not applied: {error}"));
    // Report the first rejection, because it is the cause of the later ones.
    for refused in outcome.map_err(unknown)? {
        match refused.kind {
            _ if refused.is_permanent() => check_rejected_commands(config, &[refused])?,
            ErrorKind::OutcomeUnknown => return Err(unknown(io::Error::other(refused.error))),
            _ => return Err(ReplicationFailure::Unable(refused)),
        }
    }
    Ok(())
}

pub(super) fn check_rejected_commands(
    config: &LiveConfig,
    refused: &[RejectedCommand],
) -> Result<(), ReplicationFailure> {
    for RejectedCommand { offset, error, .. } in refused {
        if config.snapshot().skip_unreadable == Switch::No {
            return Err(ReplicationFailure::Differs(format!(
                "this server refuses what is at offset {offset}: {error}; to go on without it, set skip-unreadable"
            )));
        }
        tracing::warn!(offset, error, "skipped data from the replication source");
    }
    Ok(())
}

impl<'r> MasterReplicator<'r> {
    pub fn new(
        round: &'r ReplicationAttempt<'r>,
        master: &'r Arc<Master>,
        number: usize,
    ) -> MasterReplicator<'r> {
        let position = round.offset_tracker().and_then(OffsetTracker::position);
        let position = position.filter(|position| position.fit < OffsetAccuracy::Diverged);
        MasterReplicator { round, master, number, has_had_snapshot: false, position }
    }

    /// Replicates from the master until the thread is told to stop.
    ///
    /// # Errors
    /// Returns the reason if replication must be restarted for all masters.
    pub fn run(mut self) -> Result<(), ReplicationFailure> {
        loop {
            let outcome = self.connect();
            self.master.set_link_state(LinkState::Broken);
            if let Some(offset_tracker) = self.round.offset_tracker() {
                offset_tracker.clear_pending_positions();
                offset_tracker.persist_position(&self.round.server.data);
            }
            match outcome {
                _ if self.master.end.is_stop_requested() => return Ok(()),
                // A failure while loading a snapshot aborts this replication attempt for all
                // masters, and discards the staged data.
                Err(error) if self.round.is_loading() => return Err(error),
                Err(ReplicationFailure::Broken(error)) => {
                    let source = self.master.address();
                    let again_after = RECONNECT_DELAY.as_secs();
                    tracing::warn!(%source, error, again_after, "lost the connection to the replication source");
                    *self.round.following.failure.lock() = Some(error);
                }
                outcome => outcome?,
            }
            if self.master.end.wait_timeout(RECONNECT_DELAY) {
                return Ok(());
            }
        }
    }

    /// Follows the master until the connection breaks.
    fn connect(&mut self) -> Result<(), ReplicationFailure> {
        let ReplicationAttempt { server, following, .. } = self.round;
        let pace = BacklogDetector::new(Arc::clone(&server.data));
        let mut input = MasterLink::open(
            self.master,
            &server.config.snapshot(),
            pace,
            server.stats.replication(),
        )?;
        // Clear the previous failure now instead of waiting for the snapshot, because Redis waits a
        // few seconds before it starts one.
        *following.failure.lock() = None;
        let asked = self.position.as_ref().map(|it| (&*it.id, it.offset));
        let outcome = match input.request_stream(asked)? {
            PsyncResponse::Snapshot { .. } if self.has_had_snapshot && self.round.masters > 1 => {
                Err(ReplicationFailure::Outdated(
                    "a master of its cluster cannot continue its stream",
                ))
            }
            PsyncResponse::Snapshot { id, offset } => {
                self.position = None;
                self.load(&mut input, ReplicationPosition::new(&id, offset))
            }
            PsyncResponse::Rest { id } => self.resume(id),
        };
        let position = outcome.map_err(|failure| self.without_resumption(failure))?;
        let mut status = self.master.status.lock();
        (status.history, status.offset) = (Some(position.id.to_string()), Some(position.offset));
        drop(status);
        let duty = AsReplica { server, master: self.master, term: following.term };
        let position = self.position.insert(position);
        let applier = replay::open_command_applier(server, Database::FIRST, duty)?;
        self.master.set_link_state(LinkState::Connected);
        let stream =
            MasterStream::new(self.round, (&**self.master, self.number), input, applier, position);
        match stream.run() {
            Err(failure) if self.round.offset_tracker().is_none() => {
                Err(self.without_resumption(failure))
            }
            outcome => outcome,
        }
    }

    /// Reclassifies a failure after which replication cannot resume without a new full snapshot.
    /// Retries must then be infrequent, to limit the load on the source.
    fn without_resumption(&self, failure: ReplicationFailure) -> ReplicationFailure {
        match failure {
            ReplicationFailure::NoRoom { .. } if self.round.offset_tracker().is_some() => failure,
            ReplicationFailure::Unable(_) | ReplicationFailure::NoRoom { .. } => {
                ReplicationFailure::Differs(failure.to_string())
            }
            failure => failure,
        }
    }

    /// Receives the snapshot taken at `position`, then replaces the dataset with it.
    fn load(
        &mut self,
        input: &mut MasterConnection,
        position: ReplicationPosition,
    ) -> Result<ReplicationPosition, ReplicationFailure> {
        let server = self.round.server;
        let master = self.master;
        let length = input.snapshot_length()?;
        master.set_link_state(LinkState::Loading);
        let bytes = if let RdbLength::Bytes(bytes) = length { Some(bytes) } else { None };
        tracing::info!(source = %master.address(), bytes, "receiving a snapshot from the replication source");
        input.get_mut().set_heartbeat(HeartbeatKind::Line);
        self.has_had_snapshot = true;
        let staging = self.round.begin_snapshot(master, || _ = input.get_mut().send_heartbeat())?;
        let (database, IndexFlushDetector { has_search }) =
            snapshot::stage_snapshot(server, &staging, &master.address(), (input, length))?;
        let position = ReplicationPosition { database, has_search, ..position };
        if let Some(offset_tracker) = self.round.offset_tracker() {
            offset_tracker.set_pending_snapshot_position(&server.data, position.clone());
        }
        // Ignore errors from sending heartbeats, so that the snapshot still replaces the dataset if
        // the master has disconnected.
        self.round.end_snapshot(master, || _ = input.get_mut().send_heartbeat())?;
        self.begin_at(&position);
        Ok(position)
    }

    /// Resumes replication at the dataset's current position. The master may report a new `id`
    /// after a failover or a restart.
    fn resume(&self, id: Option<String>) -> Result<ReplicationPosition, ReplicationFailure> {
        let never_began =
            || ReplicationFailure::Broken("it continues a stream that never began".to_owned());
        let mut position = self.position.clone().ok_or_else(never_began)?;
        let new_id = id.filter(|id| **id != *position.id);
        if new_id.is_some() && position.fit != OffsetAccuracy::Exact {
            self.round.offset_tracker().into_iter().for_each(OffsetTracker::mark_diverged);
            return Err(ReplicationFailure::Outdated(
                "its new history may lack a command that has begun here",
            ));
        }
        self.begin_at(&position);
        if let Some(id) = new_id {
            self.round.server.primary.feed.adopt_source_id(&position, &id);
            position.id = id.into();
            self.begin_at(&position);
        }
        tracing::info!(source = %self.master.address(), offset = position.offset, "replication resumed");
        Ok(position)
    }

    /// Records the dataset's replication position, for use after a restart and by this server's own
    /// replicas.
    fn begin_at(&self, position: &ReplicationPosition) {
        let server = self.round.server;
        if let Some(offset_tracker) = self.round.offset_tracker() {
            offset_tracker.start_tracking(&server.data, position.clone());
            server.primary.feed.begin_relay(position);
            server.notifier.refresh_write_observer();
        }
    }
}
