//! The bytes of a client of the Sentinel port. Anybody may connect, so all of them are bounded.
//!
//! ```text
//!  socket ─ read, unless replies wait ─▶ input ─▶ session ─▶ output ─▶ socket
//!                                                  events ──▶   └─ too much unread: closed
//! ```

use std::io::{self, ErrorKind};
use std::time::Duration;

use aryavarth_connections::net::socket::Socket;
use aryavarth_resp::{Caller, Decoded, Decoder, Limits, Protocol, Reply};

use super::events::Event;
use super::session::{After, Environment, Session};

/// Maximum length of a request, in bytes.
const MAX_REQUEST: usize = 16 << 10;
const LIMITS: Limits =
    Limits { arguments: 128, bulk: MAX_REQUEST, inline: MAX_REQUEST, caller: Caller::Known };
/// Bytes that are read in one turn, before other connections are served.
const READ_SIZE: usize = 2 << 10;
/// No further request is run while so many bytes of replies wait.
const BACKPRESSURE: usize = 8 << 10;
/// A subscriber is disconnected if the socket leaves so many bytes unsent.
const MAX_UNSENT: usize = 64 << 10;

/// When a connection needs its next turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextTurn {
    /// When its socket reports an event.
    OnEvent,
    /// At this time of the monotonic clock, which may have passed.
    At(Duration),
    /// It must be closed.
    Never,
}

pub struct Connection {
    socket: Socket,
    pub session: Session,
    decoder: Decoder,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Whether the connection ends once its output is sent.
    is_closing: bool,
    /// No request is run before this time.
    delayed_until: Duration,
    /// The time of the last complete request, or of the start.
    pub last_request: Duration,
}

impl Connection {
    pub fn new(socket: Socket, session: Session, now: Duration) -> Connection {
        Connection {
            socket,
            session,
            decoder: Decoder::default(),
            input: Vec::new(),
            output: Vec::new(),
            is_closing: false,
            delayed_until: Duration::ZERO,
            last_request: now,
        }
    }

    /// Sends an error, and closes the connection.
    pub fn refuse(&mut self, error: &str) {
        Reply::new(&mut self.output, Protocol::default()).error(error);
        self.is_closing = true;
    }

    /// Runs the requests that have arrived, sends replies, and reads once.
    pub fn take_turn(&mut self, env: &Environment<'_>) -> NextTurn {
        self.try_turn(env).unwrap_or(NextTurn::Never)
    }

    fn try_turn(&mut self, env: &Environment<'_>) -> io::Result<NextTurn> {
        let wants_input = self.run_requests(env);
        // The handshake of TLS advances only by reading, also that of a refused client.
        if !self.send()? && !self.socket.is_handshaking() {
            return Ok(NextTurn::OnEvent);
        }
        if !self.socket.is_handshaking() {
            if self.is_closing {
                return Ok(NextTurn::Never);
            }
            if !wants_input {
                return Ok(NextTurn::At(self.delayed_until));
            }
        }
        let mut bytes = [0; READ_SIZE];
        match self.socket.read(&mut bytes) {
            Ok(0) => return Ok(NextTurn::Never),
            Ok(length) => self.input.extend_from_slice(&bytes[..length]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            // If the handshake has just ended, a refusal can be sent now.
            Err(_) if self.is_closing && !self.socket.is_handshaking() => {}
            Err(_) => return Ok(NextTurn::OnEvent),
        }
        Ok(NextTurn::At(Duration::ZERO))
    }

    /// Returns whether all complete requests have been run.
    fn run_requests(&mut self, env: &Environment<'_>) -> bool {
        let mut start = 0;
        let wants_input = loop {
            if self.is_closing || self.output.len() >= BACKPRESSURE || env.now < self.delayed_until
            {
                break false;
            }
            let bytes = &self.input[start..];
            match self.decoder.decode(bytes, &LIMITS) {
                Ok(Decoded::Request(length)) => {
                    match self.session.run(self.decoder.args(bytes), env, &mut self.output) {
                        After::Continue => (start, self.last_request) = (start + length, env.now),
                        After::Close => self.is_closing = true,
                        After::RepeatAt(time) => self.delayed_until = time,
                    }
                }
                Ok(Decoded::Incomplete) if bytes.len() <= MAX_REQUEST => break true,
                Ok(Decoded::Incomplete) => self.refuse("ERR Protocol error: too big request"),
                Err(error) => self.refuse(&format!("ERR Protocol error: {error}")),
            }
        };
        self.input.drain(..start);
        if start > READ_SIZE || !wants_input {
            // A long inline request may have had thousands of words.
            self.decoder = Decoder::default();
            self.input.shrink_to(READ_SIZE);
        }
        wants_input
    }

    /// Sends the events to which the client has subscribed. Returns whether the connection stays.
    pub fn publish(&mut self, events: &[Event]) -> bool {
        if self.is_closing || self.session.subscriptions.is_empty() {
            return true;
        }
        self.session.deliver(events, &mut self.output);
        self.send().is_ok() && self.output.len() <= MAX_UNSENT
    }

    /// Returns whether all output was sent. If not, the socket reports when it accepts more.
    fn send(&mut self) -> io::Result<bool> {
        let mut sent = 0;
        while sent < self.output.len() {
            match self.socket.write(&self.output[sent..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(length) => sent += length,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.output.drain(..sent);
        self.output.shrink_to(BACKPRESSURE);
        Ok(self.output.is_empty() && self.socket.flush()?)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.socket.close();
    }
}
