//! Loads the snapshot of the source, and applies its stream of commands.
//!
//! After a broken connection, the stream goes on where it ended. If this server has refused a command, its data
//! differs from that of the source, and only a new snapshot helps.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_resp::cmd;

use super::expiry::Pace;
use super::link::{Answer, Beat, Conversation, Input, Length, Link};
use super::mark::{Mark, MarkError, Standing};
use super::{Following, LinkState};
use crate::config::Switch;
use crate::dump_files::{Applier, Refused, command_for};
use crate::server::Server;
use crate::value::append_only::{Commands, CommandsError};
use crate::value::rdb::{Snapshot, SnapshotError};

/// Time between two attempts to connect.
const PAUSE: Duration = Duration::from_secs(1);
/// Longest time between two snapshots after the data was refused. It begins with [`PAUSE`] and doubles.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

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
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Broken(match error.kind() {
            io::ErrorKind::UnexpectedEof => "it has closed the connection".to_owned(),
            _ => error.to_string(),
        })
    }
}

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Failure {
        match error {
            SnapshotError::Io(error) => error.into(),
            SnapshotError::Truncated { .. } => io::Error::from(io::ErrorKind::UnexpectedEof).into(),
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

impl From<MarkError> for Failure {
    fn from(error: MarkError) -> Failure {
        Failure::Broken(error.to_string())
    }
}

/// The place in the stream up to which all is applied, or on its way.
struct Position {
    /// The id of the source's history.
    id: String,
    offset: u64,
    /// Has the selected database.
    applier: Applier,
}

struct Follower<'s> {
    server: &'s Arc<Server>,
    following: &'s Arc<Following>,
    position: Option<Position>,
}

/// Follows the source until the thread must end. `standing` says what the data is now.
pub(super) fn run(server: &Arc<Server>, following: &Arc<Following>, standing: Standing) {
    let mut follower = Follower { server, following, position: None };
    let mut pause = PAUSE;
    if standing == Standing::Partial {
        tracing::warn!(source = %following.source, "a snapshot was interrupted: it begins again");
    }
    // Jobs that began before may still write.
    server.jobs.writers().await_end();
    while !following.must_end() {
        let outcome = follower.connect();
        following.set_link(LinkState::Broken);
        if following.must_end() {
            break;
        }
        match outcome {
            Ok(()) | Err(Failure::Broken(_)) => pause = PAUSE,
            Err(Failure::Differs(_)) => {
                follower.position = None;
                pause = (pause * 2).min(LONGEST_PAUSE);
            }
        }
        if let Err(error) = outcome {
            let again_after = pause.as_secs();
            tracing::warn!(source = %following.source, %error, again_after, "source lost");
            following.status.lock().failure = Some(error.to_string());
        }
        following.pause(pause);
    }
}

/// Removes all data.
///
/// # Errors
/// If the server stops, or refuses it.
pub(super) fn remove_all(server: &Arc<Server>) -> Result<(), Failure> {
    let mut applier = Applier::open(server)?;
    add_removal(&mut applier);
    check(server, &applier.flush(0)?)
}

fn add_removal(applier: &mut Applier) {
    applier.add(&cmd("FUNCTION").arg("FLUSH"), 0);
    applier.add(&cmd("FLUSHALL"), 0);
}

/// Fails if a command was refused, unless the operator skips such commands.
fn check(server: &Server, refused: &[Refused]) -> Result<(), Failure> {
    for Refused { offset, error } in refused {
        if server.config.current().skip_unreadable == Switch::No {
            return Err(Failure::Differs(format!(
                "this server refuses what is at offset {offset}: {error}; to go on without it, set skip-unreadable"
            )));
        }
        tracing::warn!(offset, error, "skipped");
    }
    Ok(())
}

impl Follower<'_> {
    /// Follows the source until the connection breaks.
    fn connect(&mut self) -> Result<(), Failure> {
        let pace = Pace::new(self.server.store.clone());
        let mut input = Link::open(self.following, &self.server.config.current(), pace)?;
        // Redis waits for some seconds before it begins a snapshot.
        self.following.status.lock().failure = None;
        let position = self.position.as_ref().map(|it| (it.id.as_str(), it.offset));
        match input.request_stream(position)? {
            Answer::Snapshot { id, offset } => {
                self.position = None;
                let applier = self.load(&mut input)?;
                self.position = Some(Position { id, offset, applier });
            }
            Answer::Rest { id } => {
                let Some(position) = &mut self.position else {
                    return Err(Failure::Broken(
                        "it continues a stream that never began".to_owned(),
                    ));
                };
                position.id = id.unwrap_or_else(|| position.id.clone());
                tracing::info!(source = %self.following.source, offset = position.offset, "following again");
            }
        }
        let mut status = self.following.status.lock();
        status.history = self.position.as_ref().map(|position| position.id.clone());
        status.offset = self.position.as_ref().map(|position| position.offset);
        drop(status);
        self.following.set_link(LinkState::Connected);
        self.stream(input)
    }

    /// Replaces all data by the snapshot.
    fn load(&mut self, input: &mut Input) -> Result<Applier, Failure> {
        let (server, source) = (self.server, &self.following.source);
        let directory = server.config.current().dir.clone();
        let mark = |standing| Mark { source: source.clone(), standing }.write(&directory);
        let length = input.snapshot_length()?;
        self.following.set_link(LinkState::Loading);
        let bytes = if let Length::Bytes(bytes) = length { Some(bytes) } else { None };
        tracing::info!(%source, bytes, "loading the snapshot of a Redis");
        mark(Standing::Partial)?;
        server.loading.begin(bytes.unwrap_or(0));
        server.feed.restart("this server loads a snapshot");
        input.get_mut().set_beat(Beat::Line);
        let mut applier = Applier::open(server)?;
        add_removal(&mut applier);
        let mut snapshot = Snapshot::open_base(&mut *input, MAX_VALUE_LENGTH)?;
        while let Some(item) = snapshot.read()? {
            let offset = snapshot.offset();
            match command_for(item) {
                Ok(command) => applier.add(&command, offset),
                Err(error) => check(server, &[Refused { offset, error }])?,
            }
            if applier.is_full() {
                check(server, &applier.flush(1)?)?;
                server.loading.loaded_bytes.store(offset, Ordering::Relaxed);
            }
        }
        applier.add(&cmd("SELECT").number(0), snapshot.offset());
        drop(snapshot);
        check(server, &applier.flush(0)?)?;
        if let Length::Until(end) = length {
            let mut found = vec![0; end.len()];
            input.read_exact(&mut found)?;
            if found != end {
                return Err(Failure::Differs("its snapshot has a wrong end".to_owned()));
            }
        }
        server.store.sync().map_err(|error| Failure::Broken(error.to_string()))?;
        mark(Standing::Whole)?;
        let (keys, seconds) = (server.databases.key_count(), server.loading.seconds());
        tracing::info!(%source, keys, seconds, "snapshot loaded: following");
        server.loading.end();
        Ok(applier)
    }

    /// Applies the commands of the source.
    fn stream(&mut self, input: Input) -> Result<(), Failure> {
        let Some(position) = &mut self.position else { return Ok(()) };
        let mut stream = Stream {
            server: self.server,
            following: self.following,
            sent: position.offset,
            commands: Commands::new(input, position.offset),
            position,
        };
        stream.note_applied(stream.sent);
        // The source sends commands only after the first one.
        stream.commands.source().get_mut().send_beat()?;
        let outcome = stream.receive();
        // What arrived before the connection broke counts.
        match (outcome, stream.flush(0)) {
            (Err(Failure::Broken(_)), Err(Failure::Differs(why))) => Err(Failure::Differs(why)),
            (outcome, flushed) => outcome.and(flushed),
        }
    }
}

struct Stream<'s> {
    server: &'s Server,
    following: &'s Following,
    commands: Commands<Input>,
    position: &'s mut Position,
    /// The offset up to which commands were sent to the own connection.
    sent: u64,
}

impl Stream<'_> {
    fn receive(&mut self) -> Result<(), Failure> {
        loop {
            if self.commands.source().buffer().is_empty() {
                self.flush(0)?;
                self.commands.source().get_mut().note_applied();
            } else if self.position.applier.is_full() {
                self.flush(1)?;
            }
            let (offset, commands) = (self.commands.offset(), &mut self.commands);
            let mut is_asked = false;
            self.position.applier.add_packed(offset, |batch| {
                let start = batch.len();
                let count = commands.read(batch)?;
                let command = batch[start..].get(..GETACK.len());
                is_asked = command.is_some_and(|command| command.eq_ignore_ascii_case(GETACK));
                if is_asked {
                    batch.truncate(start);
                    return Ok(0);
                }
                Ok::<u64, CommandsError>(count)
            })?;
            if self.commands.offset() == offset {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            self.position.offset = self.commands.offset();
            if is_asked {
                // `WAIT` at the source counts this server only when its writes are durable here.
                self.flush(0)?;
                self.commands.source().get_mut().send_beat()?;
            }
        }
    }

    /// Sends the batch, and waits until at most `in_flight` batches are not applied.
    fn flush(&mut self, in_flight: usize) -> Result<(), Failure> {
        check(self.server, &self.position.applier.flush(in_flight)?)?;
        let applied = if in_flight == 0 { self.position.offset } else { self.sent };
        self.sent = self.position.offset;
        self.note_applied(applied);
        Ok(())
    }

    fn note_applied(&mut self, offset: u64) {
        self.following.status.lock().offset = Some(offset);
        self.commands.source().get_mut().set_beat(Beat::Offset(offset));
    }
}
