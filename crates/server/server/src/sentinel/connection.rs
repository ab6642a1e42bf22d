//! Buffered I/O for one client of the Sentinel port. Anyone may connect, so all buffers are
//! bounded.
//!
//! ```text
//!  socket ─▶ input buffer ─▶ session ─▶ output buffer (replies and events) ─▶ socket
//!
//!  Reading pauses while replies are unsent. Too much unsent output closes the connection.
//! ```

use std::io::{self, ErrorKind};
use std::time::Duration;

use aryavarth_connections::net::socket::Socket;
use aryavarth_resp::{DecodeOutcome, Decoder, Limits, LoginStatus, Protocol, Reply};

use super::events::Event;
use super::session::{NextAction, SentinelContext, Session};

/// Maximum length of a request, in bytes.
const MAX_REQUEST: usize = 16 << 10;
const LIMITS: Limits =
    Limits { arguments: 128, bulk: MAX_REQUEST, inline: MAX_REQUEST, caller: LoginStatus::Known };
/// Maximum bytes read from one connection before the others are served.
const READ_SIZE: usize = 2 << 10;
/// Request processing pauses while at least this many bytes of replies are unsent.
const BACKPRESSURE: usize = 8 << 10;
/// A subscriber is disconnected if more than this many bytes remain unsent.
const MAX_UNSENT: usize = 64 << 10;

/// When the event loop should next serve a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextPoll {
    /// Serve the connection when its socket reports an event.
    OnEvent,
    /// Serve the connection when the monotonic clock reaches this time. The time may be in the
    /// past.
    At(Duration),
    /// The connection must be closed.
    Never,
}

pub struct Connection {
    socket: Socket,
    pub session: Session,
    decoder: Decoder,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Whether to close the connection once its output has been sent.
    is_closing: bool,
    /// No request is run before this time.
    delayed_until: Duration,
    /// When the last complete request arrived, or when the connection was opened.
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
    pub fn close_with_error(&mut self, error: &str) {
        Reply::new(&mut self.output, Protocol::default()).error(error);
        self.is_closing = true;
    }

    /// Runs the requests that have arrived, sends replies, and reads once.
    pub fn process_requests(&mut self, env: &SentinelContext<'_>) -> NextPoll {
        self.try_turn(env).unwrap_or(NextPoll::Never)
    }

    fn try_turn(&mut self, env: &SentinelContext<'_>) -> io::Result<NextPoll> {
        let wants_input = self.run_requests(env);
        // Keep reading during a TLS handshake, which cannot progress otherwise, even if the client
        // is being rejected.
        if !self.send()? && !self.socket.is_handshaking() {
            return Ok(NextPoll::OnEvent);
        }
        if !self.socket.is_handshaking() {
            if self.is_closing {
                return Ok(NextPoll::Never);
            }
            if !wants_input {
                return Ok(NextPoll::At(self.delayed_until));
            }
        }
        let mut bytes = [0; READ_SIZE];
        match self.socket.read(&mut bytes) {
            Ok(0) => return Ok(NextPoll::Never),
            Ok(length) => self.input.extend_from_slice(&bytes[..length]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            // A rejected client cannot be sent its error until the TLS handshake is complete. This
            // read may have just completed the handshake, so poll again.
            Err(_) if self.is_closing && !self.socket.is_handshaking() => {}
            Err(_) => return Ok(NextPoll::OnEvent),
        }
        Ok(NextPoll::At(Duration::ZERO))
    }

    /// Runs the buffered requests, and returns whether all complete ones have been run.
    fn run_requests(&mut self, env: &SentinelContext<'_>) -> bool {
        let mut start = 0;
        let wants_input = loop {
            if self.is_closing || self.output.len() >= BACKPRESSURE || env.now < self.delayed_until
            {
                break false;
            }
            let bytes = &self.input[start..];
            match self.decoder.decode(bytes, &LIMITS) {
                Ok(DecodeOutcome::Request(length)) => {
                    match self.session.run(self.decoder.args(bytes), env, &mut self.output) {
                        NextAction::Continue => {
                            (start, self.last_request) = (start + length, env.now)
                        }
                        NextAction::Close => self.is_closing = true,
                        NextAction::RepeatAt(time) => self.delayed_until = time,
                    }
                }
                Ok(DecodeOutcome::Incomplete) if bytes.len() <= MAX_REQUEST => break true,
                Ok(DecodeOutcome::Incomplete) => {
                    self.close_with_error("ERR Protocol error: too big request")
                }
                Err(error) => self.close_with_error(&format!("ERR Protocol error: {error}")),
            }
        };
        self.input.drain(..start);
        if start > READ_SIZE || !wants_input {
            // Reset the decoder to free its memory, because a long inline request may have had
            // thousands of arguments.
            self.decoder = Decoder::default();
            self.input.shrink_to(READ_SIZE);
        }
        wants_input
    }

    /// Sends the events to which the client has subscribed. Returns `false` if the connection must
    /// be closed.
    pub fn publish(&mut self, events: &[Event]) -> bool {
        if self.is_closing || self.session.subscriptions.is_empty() {
            return true;
        }
        self.session.deliver(events, &mut self.output);
        self.send().is_ok() && self.output.len() <= MAX_UNSENT
    }

    /// Writes pending output and returns whether all of it was sent. If not, the socket signals
    /// when it is writable again.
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
