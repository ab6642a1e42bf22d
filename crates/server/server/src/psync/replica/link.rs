//! The replica's side of a Redis replication connection.
//!
//! ```text
//!  PING, AUTH, REPLCONF …    ─▶
//!  PSYNC id offset           ─▶
//!                            ◀─  +FULLRESYNC id offset, $length, snapshot     or  +CONTINUE [id]
//!                            ◀─  commands
//!  REPLCONF ACK offset       ─▶  every second, and on REPLCONF GETACK
//! ```

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_client::{Connection, LoginCredentials, RdbLength};
use aryavarth_connections::stats::ReplicationStats;
use aryavarth_resp::{Command, ErrorKind as ReplyErrorKind, cmd};
use aryavarth_settings::Config;

use super::expiry::BacklogDetector;
use super::follow::ReplicationFailure;
use super::transport::{self, Transport};
use super::{LinkState, Master};

/// Interval between heartbeats to the master.
const BEAT: Duration = Duration::from_secs(1);
/// Socket read timeout, after which the link sends any due heartbeat and advances the expiry clock.
const READ_TIMEOUT: Duration = Duration::from_millis(100);
/// The expiry clock stops if no data has arrived from the master for this long, because the network
/// may be delaying the master's commands.
const LONGEST_SILENCE: Duration = Duration::from_secs(60);
const BUFFER: usize = 256 << 10;

/// The kind of heartbeat that the link sends every second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeartbeatKind {
    Nothing,
    /// An empty line, sent while the snapshot is being loaded.
    Line,
    /// `REPLCONF ACK` with the offset up to which the stream has been applied.
    Offset(u64),
}

pub(super) type MasterConnection = Connection<MasterLink>;

pub(super) struct MasterLink {
    stream: Box<dyn Transport>,
    master: Arc<Master>,
    stats: Arc<ReplicationStats>,
    /// Time after which a silent source counts as unreachable.
    timeout: Duration,
    last_read: Duration,
    last_beat: Duration,
    beat: HeartbeatKind,
    pace: BacklogDetector,
    /// Whether everything read from the socket has been applied.
    is_applied: bool,
}

/// The source's response to `PSYNC`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PsyncResponse {
    /// Full resynchronization: a snapshot, followed by the stream from `offset` on.
    Snapshot { id: String, offset: u64 },
    /// Partial resynchronization: the stream continues, possibly under a new replication ID.
    Rest { id: Option<String> },
}

impl MasterLink {
    /// Connects to a master and performs the replication handshake.
    pub fn open(
        master: &Arc<Master>,
        config: &Config,
        pace: BacklogDetector,
        stats: &Arc<ReplicationStats>,
    ) -> Result<MasterConnection, ReplicationFailure> {
        master.set_link_state(LinkState::Connecting);
        let keep = |socket| master.status.lock().socket = Some(socket);
        let stream = transport::connect(&master.address(), config, READ_TIMEOUT, keep)?;
        if master.end.is_stop_requested() {
            // The stop signal may have arrived before there was a socket to shut down.
            return Err(io::Error::from(ErrorKind::ConnectionAborted).into());
        }
        MasterLink::from_transport(stream, master, config, pace, stats)
    }

    /// Performs the replication handshake on a newly opened transport.
    pub fn from_transport(
        stream: Box<dyn Transport>,
        master: &Arc<Master>,
        config: &Config,
        pace: BacklogDetector,
        stats: &Arc<ReplicationStats>,
    ) -> Result<MasterConnection, ReplicationFailure> {
        let now = clock::monotonic_now();
        let link = MasterLink {
            stream,
            master: Arc::clone(master),
            stats: Arc::clone(stats),
            timeout: config.repl_timeout.duration(),
            last_read: now,
            last_beat: now,
            beat: HeartbeatKind::Nothing,
            pace,
            is_applied: false,
        };
        let mut input = Connection::with_capacity(BUFFER, link);
        let port = if config.port == 0 { config.tls_port } else { config.port };
        let announced = Some(config.replica_announce_port).filter(|port| *port > 0);
        input.greet(auth_command(config), announced.unwrap_or(port))?;
        let host = config.replica_announce_ip.as_str();
        if !host.is_empty() {
            input.request_line(&cmd("REPLCONF").arg("ip-address").arg(host))?;
        }
        Ok(input)
    }

    pub fn set_heartbeat(&mut self, kind: HeartbeatKind) {
        self.beat = kind;
    }

    /// Records that all commands read so far have been applied.
    pub fn record_applied(&mut self) {
        self.is_applied = true;
    }

    /// Sends a heartbeat immediately.
    pub fn send_heartbeat(&mut self) -> io::Result<()> {
        self.last_beat = clock::monotonic_now();
        match self.beat {
            HeartbeatKind::Nothing => Ok(()),
            HeartbeatKind::Line => self.stream.write_all(b"\n"),
            HeartbeatKind::Offset(offset) => self
                .stream
                .write_all(&cmd("REPLCONF").arg("ACK").number_arg(offset).to_resp_bytes()),
        }
    }
}

impl Write for MasterLink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

impl Read for MasterLink {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let now = clock::monotonic_now();
            if now.saturating_sub(self.last_beat) >= BEAT {
                self.send_heartbeat()?;
            }
            if self.is_applied && now.saturating_sub(self.last_read) < LONGEST_SILENCE {
                self.pace.record_applied(&self.master);
            }
            match self.stream.read(into) {
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) =>
                {
                    if self.master.end.is_stop_requested() {
                        return Ok(0);
                    }
                    if clock::monotonic_now().saturating_sub(self.last_read) > self.timeout {
                        return Err(io::Error::new(ErrorKind::TimedOut, "the source is silent"));
                    }
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => {
                    self.is_applied = false;
                    if read.as_ref().is_ok_and(|count| *count == into.len()) {
                        self.pace.record_backlog();
                    }
                    self.last_read = clock::monotonic_now();
                    self.master.status.lock().last_read = self.last_read;
                    return read.inspect(|count| self.stats.add_received(*count as u64));
                }
            }
        }
    }
}

/// The handshake steps that precede the replication stream.
pub(super) trait ReplicationHandshake {
    fn greet(&mut self, login: Option<Command>, port: u16) -> Result<(), ReplicationFailure>;

    /// Sends `PSYNC` to request the stream after `position`, which consists of the replication ID
    /// and the applied offset.
    fn request_stream(
        &mut self,
        position: Option<(&str, u64)>,
    ) -> Result<PsyncResponse, ReplicationFailure>;

    /// Reads the header that announces a snapshot's length or end marker.
    fn snapshot_length(&mut self) -> Result<RdbLength, ReplicationFailure>;

    /// Reads and verifies the snapshot's end marker, if its header announced one.
    fn snapshot_end(&mut self, length: RdbLength) -> Result<(), ReplicationFailure>;
}

impl ReplicationHandshake for MasterConnection {
    fn greet(&mut self, login: Option<Command>, port: u16) -> Result<(), ReplicationFailure> {
        let pong = self.request_line(&cmd("PING"))?;
        if let Some(login) = login {
            let reply = self.request_line(&login)?;
            if reply.starts_with('-') {
                return Err(failure_from_reply(&reply));
            }
        } else if ReplyErrorKind::from_reply(pong.as_bytes()) == Some(ReplyErrorKind::NoAuth) {
            return Err(password_required_error());
        } else if pong.starts_with('-') {
            return Err(failure_from_reply(&pong));
        }
        // Error replies are ignored, because old Redis versions may not know these options.
        self.request_line(&cmd("REPLCONF").arg("listening-port").number_arg(port.into()))?;
        self.request_line(&"REPLCONF capa eof capa psync2 capa module-types".split(' ').collect())?;
        // Valkey sends hash field expirations only to replicas that announce a version able to read
        // them.
        self.request_line(&cmd("REPLCONF").arg("version").arg("9.0.0"))?;
        Ok(())
    }

    fn request_stream(
        &mut self,
        position: Option<(&str, u64)>,
    ) -> Result<PsyncResponse, ReplicationFailure> {
        let psync = match position {
            Some((id, offset)) => cmd("PSYNC").arg(id).number_arg(offset + 1),
            None => cmd("PSYNC").arg("?").arg("-1"),
        };
        let reply = self.request_line(&psync)?;
        answer(&reply).ok_or_else(|| failure_from_reply(&reply))
    }

    fn snapshot_length(&mut self) -> Result<RdbLength, ReplicationFailure> {
        let header = self.read_nonempty_line()?;
        RdbLength::parse(&header).ok_or_else(|| failure_from_reply(&header))
    }

    fn snapshot_end(&mut self, length: RdbLength) -> Result<(), ReplicationFailure> {
        let RdbLength::Until(end) = length else { return Ok(()) };
        let mut found = vec![0; end.len()];
        self.read_exact(&mut found)?;
        if found != end {
            return Err(ReplicationFailure::Differs("its snapshot has a wrong end".to_owned()));
        }
        Ok(())
    }
}

fn answer(reply: &str) -> Option<PsyncResponse> {
    let mut words = reply.split(' ');
    match words.next()? {
        "+FULLRESYNC" => {
            let id = words.next().filter(is_id)?.to_owned();
            // Parse the offset as signed, as Redis does, so that advancing it cannot overflow a
            // `u64`.
            let offset: i64 = words.next()?.parse().ok()?;
            Some(PsyncResponse::Snapshot { id, offset: offset.try_into().ok()? })
        }
        "+CONTINUE" => match words.next() {
            Some(id) if !is_id(&id) => None,
            id => Some(PsyncResponse::Rest { id: id.map(str::to_owned) }),
        },
        _ => None,
    }
}

/// Returns whether `word` is a replication ID that is safe to store with every batch and to show in
/// `INFO`. Redis uses 40 hexadecimal digits.
fn is_id(word: &&str) -> bool {
    (1..=64).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Returns the command that authenticates with the source, or `None` if no password is configured.
pub(super) fn auth_command(config: &Config) -> Option<Command> {
    let user = Some(config.masteruser.as_str().to_owned()).filter(|user| !user.is_empty());
    config
        .masterauth
        .reveal()
        .map(|password| LoginCredentials { user, password: password.into() }.auth_command())
}

pub(super) fn password_required_error() -> ReplicationFailure {
    ReplicationFailure::Broken("it needs a password: set `masterauth`".to_owned())
}

pub(super) fn failure_from_reply(reply: &str) -> ReplicationFailure {
    ReplicationFailure::Broken(format!("it answers: {}", reply.trim_start_matches('-')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_of_all_releases_are_understood() {
        let snapshot = PsyncResponse::Snapshot { id: "ab".to_owned(), offset: 14 };
        assert_eq!(answer("+FULLRESYNC ab 14"), Some(snapshot));
        assert_eq!(answer("+CONTINUE"), Some(PsyncResponse::Rest { id: None }));
        assert_eq!(answer("+CONTINUE cd"), Some(PsyncResponse::Rest { id: Some("cd".to_owned()) }));
        for other in ["-NOMASTERLINK Can't SYNC", "-LOADING …", "+FULLRESYNC ab", "+OK"] {
            assert_eq!(answer(other), None);
        }
    }
}
