//! Loads the snapshot of a master, and applies its stream of commands.
//!
//! After a broken connection, the stream goes on where it ended. If this server has refused a command, its data
//! differs from that of the source, and only a new snapshot helps.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_client::{ConnectionError, RdbLength};
use aryavarth_resp::cmd;
use aryavarth_settings::{LiveConfig, Switch};
use aryavarth_topology::Database;
use aryavarth_values::append_only::{Commands, CommandsError};
use aryavarth_values::rdb::RdbError;

use super::expiry::Pace;
use super::indexes::Flushes;
use super::link::{Answer, Beat, Conversation, Input, Link};
use super::round::Round;
use super::{LinkState, Master, cluster_mark, snapshot};
use crate::proxy::replay::{self, Duty};
use crate::rdb_files::{Applier, Refused, memory_for_input};
use crate::server::Server;

/// Time between two attempts to connect.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// How `REPLCONF GETACK *` begins, with which the source asks for the offset.
const GETACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n";

/// Why a connection has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The next connection goes on.
    #[error("{0}")]
    Broken(String),
    /// The data here differs from that of the source, so the next connection needs a snapshot.
    #[error("{0}")]
    Differs(String),
    /// New snapshots are needed, although nothing was refused.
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
            // The rest of the command comes again.
            CommandsError::Truncated { .. } => io::Error::from(io::ErrorKind::UnexpectedEof).into(),
            error => Failure::Differs(format!("its stream cannot be read: {error}")),
        }
    }
}

/// The place in the stream up to which all is applied, or on its way.
struct Position<'r> {
    /// The id of the master's history.
    id: String,
    offset: u64,
    /// Has the selected database.
    applier: Applier<'r>,
    flushes: Flushes,
}

/// Follows one master.
pub(super) struct Follower<'r> {
    round: &'r Round<'r>,
    master: &'r Arc<Master>,
    /// The number of the master in its round, from 0.
    number: usize,
    has_had_snapshot: bool,
    position: Option<Position<'r>>,
}

/// The duty of the node that follows a source.
struct AsReplica<'r> {
    server: &'r Server,
    master: &'r Master,
    term: Option<Term>,
}

impl Duty for AsReplica<'_> {
    fn check(&self) -> Result<(), String> {
        match self.server.cluster.as_deref().is_none_or(|it| cluster_mark::leads(it, self.term)) {
            true => Ok(()),
            false => Err("this node does not lead shard 1".to_owned()),
        }
    }

    fn has_ended(&self) -> bool {
        self.master.end.is_given()
    }
}

/// Checks the outcome of a flush. Fails if a command was refused, unless the operator skips such commands.
pub(super) fn check_flush(
    config: &LiveConfig,
    outcome: io::Result<Vec<Refused>>,
) -> Result<(), Failure> {
    let unknown = |error| Failure::Differs(format!("its commands were not applied: {error}"));
    let refused = outcome.map_err(unknown)?;
    match refused.iter().find(|refused| !refused.is_lasting()) {
        Some(refused) => Err(unknown(io::Error::other(refused.error.clone()))),
        None => check(config, &refused),
    }
}

pub(super) fn check(config: &LiveConfig, refused: &[Refused]) -> Result<(), Failure> {
    for Refused { offset, error } in refused {
        if config.current().skip_unreadable == Switch::No {
            return Err(Failure::Differs(format!(
                "this server refuses what is at offset {offset}: {error}; to go on without it, set skip-unreadable"
            )));
        }
        tracing::warn!(offset, error, "skipped");
    }
    Ok(())
}

impl<'r> Follower<'r> {
    pub fn new(round: &'r Round<'r>, master: &'r Arc<Master>, number: usize) -> Follower<'r> {
        Follower { round, master, number, has_had_snapshot: false, position: None }
    }

    /// Follows the master until the thread must end.
    ///
    /// # Errors
    /// Why another round is needed.
    pub fn run(mut self) -> Result<(), Failure> {
        loop {
            let outcome = self.connect();
            self.master.set_link(LinkState::Broken);
            match outcome {
                _ if self.master.end.is_given() => return Ok(()),
                // The end of the round discards what is staged.
                Err(error) if self.round.is_loading() => return Err(error),
                Err(Failure::Broken(error)) => {
                    let (source, again_after) = (self.master.address(), PAUSE.as_secs());
                    tracing::warn!(%source, error, again_after, "source lost");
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
        let mut input =
            Link::open(self.master, &server.config.current(), Pace::new(Arc::clone(&server.data)))?;
        // Redis waits for some seconds before it begins a snapshot.
        *following.failure.lock() = None;
        let position = self.position.as_ref().map(|it| (it.id.as_str(), it.offset));
        match input.request_stream(position)? {
            Answer::Snapshot { .. } if self.has_had_snapshot && self.round.masters > 1 => {
                return Err(Failure::Outdated(
                    "a master of its cluster cannot continue its stream",
                ));
            }
            Answer::Snapshot { id, offset } => {
                self.position = None;
                let (applier, flushes) = self.load(&mut input)?;
                self.position = Some(Position { id, offset, applier, flushes });
            }
            Answer::Rest { id } => {
                let Some(position) = &mut self.position else {
                    return Err(Failure::Broken(
                        "it continues a stream that never began".to_owned(),
                    ));
                };
                position.id = id.unwrap_or_else(|| position.id.clone());
                tracing::info!(source = %self.master.address(), offset = position.offset, "following again");
            }
        }
        let mut status = self.master.status.lock();
        status.history = self.position.as_ref().map(|position| position.id.clone());
        status.offset = self.position.as_ref().map(|position| position.offset);
        drop(status);
        self.master.set_link(LinkState::Connected);
        self.stream(input)
    }

    /// Receives the snapshot, and then replaces the data by it.
    fn load(&mut self, input: &mut Input) -> Result<(Applier<'r>, Flushes), Failure> {
        let (server, master) = (self.round.server, self.master);
        let length = input.snapshot_length()?;
        master.set_link(LinkState::Loading);
        let bytes = if let RdbLength::Bytes(bytes) = length { Some(bytes) } else { None };
        tracing::info!(source = %master.address(), bytes, "receiving the snapshot of a Redis");
        input.get_mut().set_beat(Beat::Line);
        self.has_had_snapshot = true;
        let staging = self.round.begin_snapshot(master, || _ = input.get_mut().send_beat())?;
        let (database, flushes) =
            snapshot::stage(server, &staging, &master.address(), (input, length))?;
        // The replacement goes on if the master has left.
        self.round.end_snapshot(master, || _ = input.get_mut().send_beat())?;
        let duty = AsReplica { server, master, term: self.round.following.term };
        let mut applier = replay::applier(server, Database::FIRST, duty)?;
        applier.add(&cmd("SELECT").number(database), 0);
        Ok((applier, flushes))
    }

    /// Applies the commands of the master.
    fn stream(&mut self, input: Input) -> Result<(), Failure> {
        let Some(position) = &mut self.position else { return Ok(()) };
        let mut stream = Stream {
            server: self.round.server,
            master: self.master,
            number_in_cluster: (self.round.masters > 1).then_some(self.number),
            sent: position.offset,
            commands: Commands::new(input, position.offset).within(memory_for_input()),
            position,
        };
        stream.note_applied(stream.sent);
        // The master sends commands only after the first acknowledgement.
        stream.commands.source().get_mut().send_beat()?;
        match stream.receive() {
            // What arrived before the connection broke counts.
            Err(Failure::Broken(why)) => stream.flush(0).and(Err(Failure::Broken(why))),
            outcome => outcome,
        }
    }
}

/// Checks the commands that one of several masters has sent, from `start` of `batch` on. Returns their number.
///
/// Each master has the same functions and indexes, so only those of the first one are kept.
fn filter_of_cluster(batch: &mut Vec<u8>, start: usize, master: usize) -> Result<u64, Failure> {
    let (mut kept, mut count, mut outdated) = (Vec::new(), 0, None);
    aryavarth_write_path::Commands::each(&batch[start..], |words, packed| {
        if words.is(0, "FLUSHALL") || words.is(0, "FLUSHDB") {
            outdated = Some("a master of its cluster has removed all its keys");
        } else if words.is(0, "RESTORE-ASKING") {
            // The removal at the old master could arrive later.
            outdated = Some("slots of its cluster are moving");
        } else if master == 0 || !(words.is(0, "FUNCTION") || words[0].starts_with(b"FT.")) {
            kept.extend_from_slice(packed);
            count += 1;
        }
    });
    batch.splice(start.., kept);
    outdated.map_or(Ok(count), |why| Err(Failure::Outdated(why)))
}

struct Stream<'s, 'r> {
    server: &'s Server,
    master: &'s Master,
    /// The number of the master, if there are several.
    number_in_cluster: Option<usize>,
    commands: Commands<Input>,
    position: &'s mut Position<'r>,
    /// The offset up to which commands were sent to the applier's destination.
    sent: u64,
}

impl Stream<'_, '_> {
    fn receive(&mut self) -> Result<(), Failure> {
        loop {
            if self.commands.source().buffer().is_empty() {
                self.flush(0)?;
                self.commands.source().get_mut().note_applied();
            } else if self.position.applier.is_full() {
                self.flush(1)?;
            }
            let (offset, commands) = (self.commands.offset(), &mut self.commands);
            let (mut is_asked, mut kept_indexes) = (false, None);
            self.position.applier.add_packed(offset, |batch| {
                let start = batch.len();
                let count = commands.read(batch)?;
                let command = batch[start..].get(..GETACK.len());
                is_asked = command.is_some_and(|command| command.eq_ignore_ascii_case(GETACK));
                if is_asked {
                    batch.truncate(start);
                    return Ok(0);
                }
                kept_indexes = self.position.flushes.find(&batch[start..]);
                match self.number_in_cluster {
                    Some(number) => filter_of_cluster(batch, start, number),
                    None => Ok(count),
                }
            })?;
            if self.commands.offset() == offset {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            if let Some(kept) = kept_indexes {
                self.flush(0)?;
                self.drop_indexes_but(&kept)?;
            }
            self.position.offset = self.commands.offset();
            if is_asked {
                // `WAIT` at the source counts this server only when its writes are durable here.
                self.flush(0)?;
                self.commands.source().get_mut().send_beat()?;
            }
        }
    }

    fn drop_indexes_but(&self, kept: &[Vec<u8>]) -> Result<(), Failure> {
        let Server { catalog, data, primary, .. } = self.server;
        let dropped = catalog.change(data, primary, |catalog| {
            catalog.indexes.retain(|name, _| kept.contains(name));
            Ok(())
        });
        dropped.map_err(|error| Failure::Differs(format!("its indexes were not dropped: {error}")))
    }

    /// Sends the batch, and waits until at most `in_flight` batches are not applied.
    fn flush(&mut self, in_flight: usize) -> Result<(), Failure> {
        check_flush(&self.server.config, self.position.applier.flush(in_flight))?;
        let applied = if in_flight == 0 { self.position.offset } else { self.sent };
        self.sent = self.position.offset;
        self.note_applied(applied);
        Ok(())
    }

    fn note_applied(&mut self, offset: u64) {
        self.master.status.lock().offset = Some(offset);
        self.commands.source().get_mut().set_beat(Beat::Offset(offset));
    }
}
