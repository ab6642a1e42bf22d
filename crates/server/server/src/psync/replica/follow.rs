//! Connects to a master and loads its snapshot, unless the master can resume the `stream` from this
//! server's position.
//!
//! If this server has rejected a command, its data has diverged from the source, and only a new
//! snapshot can repair it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_client::{ConnectionError, RdbLength};
use aryavarth_resp::ErrorKind;
use aryavarth_settings::{LiveConfig, Switch};
use aryavarth_topology::{Database, group_name};
use aryavarth_types::append_only::CommandsError;
use aryavarth_types::rdb::RdbError;

use super::expiry::Pace;
use super::ledger::Ledger;
use super::link::{Answer, Beat, Conversation, Input, Link};
use super::room::Needed;
use super::round::Round;
use super::stream::Stream;
use super::{LinkState, Master, cluster_mark, snapshot};
use crate::proxy::replay::{self, Duty};
use crate::proxy::replicated::SHARD;
use crate::psync::position::{Fit, Position};
use crate::rdb_files::{Flushes, Refused};
use crate::server::Server;

/// Time between two attempts to connect.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// The reason why replication from a master was interrupted.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The connection failed, and the next one can resume where it left off.
    #[error("{0}")]
    Broken(String),
    /// The data here differs from that of the source, so the next connection needs a snapshot.
    #[error("{0}")]
    Differs(String),
    /// This server cannot currently write. Nothing after the rejected command has been applied.
    #[error("its commands were not applied: {0}")]
    Unable(String),
    /// The disk or the index cannot hold the snapshot alongside the old data. `needed` estimates
    /// the size of the snapshot alone.
    #[error("disk or index full: its snapshot needs about {} bytes and {} entries", needed.bytes, needed.records)]
    NoRoom { needed: Needed },
    /// New snapshots are needed even though no command was rejected.
    #[error("{0}")]
    Outdated(&'static str),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Broken(match error.kind() {
            io::ErrorKind::UnexpectedEof => "it has closed the connection".to_owned(),
            _ => error.to_string(),
        })
    }
}

impl From<ConnectionError> for Failure {
    fn from(error: ConnectionError) -> Failure {
        io::Error::from(error).into()
    }
}

impl From<RdbError> for Failure {
    fn from(error: RdbError) -> Failure {
        match error {
            RdbError::Io(error) => error.into(),
            RdbError::Truncated { .. } => io::Error::from(io::ErrorKind::UnexpectedEof).into(),
            error => Failure::Differs(format!("its snapshot cannot be read: {error}")),
        }
    }
}

impl From<CommandsError> for Failure {
    fn from(error: CommandsError) -> Failure {
        match error {
            CommandsError::Io(error) => error.into(),
            // Treat a truncated command as a broken connection, because the source resends it on
            // resumption.
            CommandsError::Truncated { .. } => io::Error::from(io::ErrorKind::UnexpectedEof).into(),
            error => Failure::Differs(format!("its stream cannot be read: {error}")),
        }
    }
}

/// Returns whether an error reply indicates a full disk.
pub(super) fn is_disk_full(error: &str) -> bool {
    ErrorKind::of_cause(error) == ErrorKind::DiskFull
}

/// Returns whether an error reply indicates a full disk or index. `OOM` cannot refer to
/// `maxmemory`, which does not apply to replicated commands.
pub(super) fn lacks_room(error: &str) -> bool {
    is_disk_full(error) || ErrorKind::of_cause(error) == ErrorKind::OutOfMemory
}

/// Replicates from a single master, reconnecting when necessary.
pub(super) struct Follower<'r> {
    round: &'r Round<'r>,
    master: &'r Arc<Master>,
    /// The zero-based index of this master among those being replicated.
    number: usize,
    has_had_snapshot: bool,
    /// The position up to which the stream has been fully applied.
    position: Option<Position>,
}

/// The permission to write to all shards, held by the node that replicates from the source.
struct AsReplica<'r> {
    server: &'r Server,
    master: &'r Master,
    term: Option<Term>,
}

impl Duty for AsReplica<'_> {
    fn check(&self) -> Result<(), String> {
        match self.server.cluster.as_deref().is_none_or(|it| cluster_mark::leads(it, self.term)) {
            true => Ok(()),
            false => Err(format!("this node does not lead {}", group_name(SHARD))),
        }
    }

    fn has_ended(&self) -> bool {
        self.master.end.is_given()
    }
}

/// Checks the outcome of a flush. Fails if a command was rejected, unless `skip-unreadable` allows
/// skipping it.
pub(super) fn check_flush(
    config: &LiveConfig,
    outcome: io::Result<Vec<Refused>>,
) -> Result<(), Failure> {
    let unknown = |error| Failure::Differs(format!("its commands were not applied: {error}"));
    // Report the first rejection, because it is the cause of the later ones.
    for refused in outcome.map_err(unknown)? {
        match ErrorKind::of_cause(&refused.error) {
            _ if refused.is_lasting() => check(config, &[refused])?,
            ErrorKind::OutcomeUnknown => return Err(unknown(io::Error::other(refused.error))),
            _ => return Err(Failure::Unable(refused.error)),
        }
    }
    Ok(())
}

pub(super) fn check(config: &LiveConfig, refused: &[Refused]) -> Result<(), Failure> {
    for Refused { offset, error } in refused {
        if config.current().skip_unreadable == Switch::No {
            return Err(Failure::Differs(format!(
                "this server refuses what is at offset {offset}: {error}; to go on without it, set skip-unreadable"
            )));
        }
        tracing::warn!(offset, error, "skipped data from the replication source");
    }
    Ok(())
}

impl<'r> Follower<'r> {
    pub fn new(round: &'r Round<'r>, master: &'r Arc<Master>, number: usize) -> Follower<'r> {
        let position = round.ledger().and_then(Ledger::position);
        let position = position.filter(|position| position.fit < Fit::Diverged);
        Follower { round, master, number, has_had_snapshot: false, position }
    }

    /// Replicates from the master until the thread is told to stop.
    ///
    /// # Errors
    /// Returns the reason if replication must be restarted for all masters.
    pub fn run(mut self) -> Result<(), Failure> {
        loop {
            let outcome = self.connect();
            self.master.set_link(LinkState::Broken);
            if let Some(ledger) = self.round.ledger() {
                ledger.end_connection();
                ledger.store(&self.round.server.data);
            }
            match outcome {
                _ if self.master.end.is_given() => return Ok(()),
                // A failure during loading ends the whole round, which discards the staged data.
                Err(error) if self.round.is_loading() => return Err(error),
                Err(Failure::Broken(error)) => {
                    let source = self.master.address();
                    let again_after = PAUSE.as_secs();
                    tracing::warn!(%source, error, again_after, "lost the connection to the replication source");
                    *self.round.following.failure.lock() = Some(error);
                }
                outcome => outcome?,
            }
            if self.master.end.pause(PAUSE) {
                return Ok(());
            }
        }
    }

    /// Follows the master until the connection breaks.
    fn connect(&mut self) -> Result<(), Failure> {
        let Round { server, following, .. } = self.round;
        let pace = Pace::new(Arc::clone(&server.data));
        let mut input =
            Link::open(self.master, &server.config.current(), pace, server.stats.replication())?;
        // Redis waits for some seconds before it begins a snapshot.
        *following.failure.lock() = None;
        let asked = self.position.as_ref().map(|it| (&*it.id, it.offset));
        let outcome = match input.request_stream(asked)? {
            Answer::Snapshot { .. } if self.has_had_snapshot && self.round.masters > 1 => {
                Err(Failure::Outdated("a master of its cluster cannot continue its stream"))
            }
            Answer::Snapshot { id, offset } => {
                self.position = None;
                self.load(&mut input, Position::new(&id, offset))
            }
            Answer::Rest { id } => self.resume(id),
        };
        let position = outcome.map_err(|failure| self.without_resumption(failure))?;
        let mut status = self.master.status.lock();
        (status.history, status.offset) = (Some(position.id.to_string()), Some(position.offset));
        drop(status);
        let duty = AsReplica { server, master: self.master, term: following.term };
        let position = self.position.insert(position);
        let applier = replay::applier(server, Database::FIRST, duty)?;
        self.master.set_link(LinkState::Connected);
        let stream =
            Stream::new(self.round, (&**self.master, self.number), input, applier, position);
        match stream.run() {
            Err(failure) if self.round.ledger().is_none() => Err(self.without_resumption(failure)),
            outcome => outcome,
        }
    }

    /// Reclassifies a failure for the case where the next attempt needs a full snapshot. Such
    /// attempts must be infrequent, to limit the load on the source.
    fn without_resumption(&self, failure: Failure) -> Failure {
        match failure {
            Failure::NoRoom { .. } if self.round.ledger().is_some() => failure,
            Failure::Unable(_) | Failure::NoRoom { .. } => Failure::Differs(failure.to_string()),
            failure => failure,
        }
    }

    /// Receives the snapshot taken at `position`, then replaces the dataset with it.
    fn load(&mut self, input: &mut Input, position: Position) -> Result<Position, Failure> {
        let server = self.round.server;
        let master = self.master;
        let length = input.snapshot_length()?;
        master.set_link(LinkState::Loading);
        let bytes = if let RdbLength::Bytes(bytes) = length { Some(bytes) } else { None };
        tracing::info!(source = %master.address(), bytes, "receiving a snapshot from the replication source");
        input.get_mut().set_beat(Beat::Line);
        self.has_had_snapshot = true;
        let staging = self.round.begin_snapshot(master, || _ = input.get_mut().send_beat())?;
        let (database, Flushes { has_search }) =
            snapshot::stage(server, &staging, &master.address(), (input, length))?;
        let position = Position { database, has_search, ..position };
        if let Some(ledger) = self.round.ledger() {
            ledger.expect_snapshot(&server.data, position.clone());
        }
        // Heartbeat errors are ignored, so the replacement continues even if the master has
        // disconnected.
        self.round.end_snapshot(master, || _ = input.get_mut().send_beat())?;
        self.begin_at(&position);
        Ok(position)
    }

    /// Resumes replication at the dataset's current position. The master may report a new `id`
    /// after a failover or a restart.
    fn resume(&self, id: Option<String>) -> Result<Position, Failure> {
        let never_began = || Failure::Broken("it continues a stream that never began".to_owned());
        let mut position = self.position.clone().ok_or_else(never_began)?;
        let new_id = id.filter(|id| **id != *position.id);
        if new_id.is_some() && position.fit != Fit::Exact {
            self.round.ledger().into_iter().for_each(Ledger::diverge);
            return Err(Failure::Outdated(
                "its new history may lack a command that has begun here",
            ));
        }
        self.begin_at(&position);
        if let Some(id) = new_id {
            self.round.server.primary.feed.rename(&position, &id);
            position.id = id.into();
            self.begin_at(&position);
        }
        tracing::info!(source = %self.master.address(), offset = position.offset, "replication resumed");
        Ok(position)
    }

    /// Records the dataset's replication position, for use after a restart and by this server's own
    /// replicas.
    fn begin_at(&self, position: &Position) {
        let server = self.round.server;
        if let Some(ledger) = self.round.ledger() {
            ledger.begin(&server.data, position.clone());
            server.primary.feed.relay(position);
            server.notifier.switch();
        }
    }
}
