//! One client's connection: unread requests, unsent replies, and what it waits for.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::clients::{Client, Origin};
use aryavarth_connections::net::Output;
use aryavarth_connections::net::socket::{ShortRead, Socket};
use aryavarth_connections::session::Session;
use aryavarth_keyspace::Sender;
use aryavarth_resp::Decoder;
use aryavarth_settings::{Hot, OutputLimit};

use super::deliver::{HeldInvalidations, HeldMessages};
use super::ready::{RecentTurns, Weight};
use crate::dispatch::Wait;
use crate::jobs::PreparedJob;

/// Bytes read at once while a large request comes in.
const LARGE_READ: usize = 1 << 20;
/// Bytes read at once otherwise.
pub(super) const READ: usize = 64 << 10;
/// Bytes read at once before a client has logged in. An incomplete request stays in memory until the rest
/// arrives.
const UNKNOWN_READ: usize = 4 << 10;
/// How long a client whose reply was cut may read none of its earlier replies.
const LAST_REPLIES: Duration = Duration::from_secs(2);
/// Bytes of one write to a socket. If the kernel must wait for memory, a megabyte can take 17 ms.
const WRITE: usize = 256 << 10;
/// Bytes of unsent output above which a connection does not wait for the end of the round.
pub(super) const SENT_EARLY: usize = 64 << 10;
/// Time after which a long output waits for the next turn.
const MAX_FLUSH_TIME: Duration = Duration::from_millis(3);
/// Bytes of unsent output below which more of a snapshot is appended.
const REFILLED_BELOW: usize = 128 << 10;
/// Maximum number of bytes that are kept for a client that has not logged in.
pub(super) const MAX_UNKNOWN_INPUT: usize = 20 << 10;
/// Bytes of replies after which the tunnel of a client without a login is closed. The follower
/// would buffer them, as it cannot know that the login has failed.
const MAX_UNKNOWN_TUNNELLED: u64 = 16 << 10;

pub(super) struct Connection {
    pub socket: Socket,
    pub session: Session,
    pub decoder: Decoder,
    /// Received bytes that are not evaluated yet.
    pub input: Vec<u8>,
    /// Bytes of `input` that were sent through the tunnel.
    pub input_passed: usize,
    /// Whether `input` may contain whole requests. Nothing more is read before they are evaluated.
    pub is_behind: bool,
    pub output: Output,
    /// What the connection waits for before its next request is evaluated.
    pub blocked_on: Option<Wait>,
    /// A job that starts once the output has released all replies and messages.
    pub postponed_job: Option<Box<PreparedJob>>,
    pub held_invalidations: HeldInvalidations,
    pub held_messages: HeldMessages,
    /// Whether the socket may have more bytes without another event.
    pub readable: bool,
    /// Whether the socket accepted all bytes of the last write.
    pub writable: bool,
    /// Whether it is on the worker's list of ready connections.
    pub listed: bool,
    pub recent_turns: RecentTurns,
    /// Whether it is on the worker's list of connections that wait for batches.
    pub awaits: bool,
    /// Whether it is on the worker's list of connections with messages to send.
    pub has_messages: bool,
    /// The client has closed its side, after bytes that are not read yet. No further event will
    /// report that.
    pub peer_closed: bool,
    /// The client sends nothing more. The connection is closed after the last reply.
    pub half_closed: bool,
    /// The connection is broken or must be closed at once.
    pub ended: bool,
    /// The reason, for the log.
    end_reason: Option<&'static str>,
    /// When its output exceeded the soft limit.
    pub over_soft_limit: Option<Duration>,
    /// Set while its requests wait for a client that reads no replies.
    pub stalled: Option<Stall>,
    /// Its memory as last added to the total of all clients.
    pub counted: usize,
}

/// A period in which a client reads none of its replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stall {
    since: Duration,
    /// Total bytes sent at its start.
    sent: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrived {
    Bytes(usize),
    Nothing,
    End,
}

impl Connection {
    pub fn new(socket: Socket, session: Session) -> Connection {
        Connection {
            socket,
            session,
            decoder: Decoder::default(),
            input: Vec::new(),
            input_passed: 0,
            is_behind: false,
            output: Output::default(),
            blocked_on: None,
            postponed_job: None,
            held_invalidations: HeldInvalidations::default(),
            held_messages: HeldMessages::default(),
            readable: true,
            writable: true,
            listed: false,
            recent_turns: RecentTurns::default(),
            awaits: false,
            has_messages: false,
            peer_closed: false,
            half_closed: false,
            ended: false,
            end_reason: None,
            over_soft_limit: None,
            stalled: None,
            counted: 0,
        }
    }

    pub fn client(&self) -> &Arc<Client> {
        self.session.client()
    }

    /// Closes the connection at once. The first reason counts.
    pub fn end(&mut self, reason: &'static str) {
        self.ended = true;
        self.end_reason.get_or_insert(reason);
    }

    pub fn log_begin(&self) {
        let client = self.client();
        if !matches!(client.origin(), Origin::Node(_)) {
            tracing::debug!(
                client = client.id().0,
                address = client.origin().peer(),
                "client connected"
            );
        }
    }

    pub fn log_end(&self) {
        let client = self.client();
        if matches!(client.origin(), Origin::Node(_)) {
            return;
        }
        let reason = match self.end_reason {
            Some(reason) => reason,
            None if self.half_closed => "closed by the client",
            None => "closed by the server after the last reply",
        };
        let address = client.origin().peer();
        tracing::debug!(client = client.id().0, address, reason, "client disconnected");
    }

    /// Reads into `into`, and updates `readable`.
    pub fn read(&mut self, into: &mut [u8]) -> Arrived {
        let read = self.socket.read(into);
        if self.socket.holds_back().is_some() {
            // The handshake may be complete now, or an answer to it unsent. `flush` finds out whether the
            // socket accepts more. If that was assumed here, the event that says so could be missed.
            self.writable = true;
        }
        match read {
            Ok(0) => {
                self.half_closed = true;
                self.readable = false;
                Arrived::End
            }
            Ok(bytes) => {
                self.readable = self.peer_closed
                    || bytes == into.len()
                    || self.socket.short_read() == ShortRead::MayHaveMore;
                Arrived::Bytes(bytes)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.readable = false;
                Arrived::Nothing
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Arrived::Nothing,
            Err(error) => {
                let client = self.client().id().0;
                let address = self.client().origin().peer();
                if self.socket.is_handshaking() {
                    tracing::debug!(client, address, %error, "TLS handshake failed");
                    self.end("TLS handshake failed");
                } else {
                    tracing::debug!(client, address, %error, "connection lost");
                    self.end("connection lost");
                }
                Arrived::End
            }
        }
    }

    /// Appends to the input buffer.
    pub fn read_more(&mut self) -> Arrived {
        let have = self.input.len();
        let missing = self.decoder.expected().map_or(0, |expected| expected.saturating_sub(have));
        let mut input = std::mem::take(&mut self.input);
        let room = if self.is_unknown() { UNKNOWN_READ } else { missing.clamp(READ, LARGE_READ) };
        if input.capacity() - have < room {
            let more = if self.is_unknown() { room } else { room.max(growth(have, missing)) };
            input.reserve_exact(more);
        }
        input.resize(have + room, 0);
        let arrived = self.read(&mut input[have..]);
        let bytes = if let Arrived::Bytes(bytes) = arrived { bytes } else { 0 };
        input.truncate(have + bytes);
        self.input = input;
        arrived
    }

    /// Keeps the requests that follow a command that waits for a key. If they stayed in the socket, the
    /// end of the connection could not arrive, and a client that has left would still take an element.
    /// Returns the number of bytes; `None` if there are none, or no command waits.
    pub fn read_while_blocked(&mut self) -> Option<usize> {
        let waits = matches!(self.blocked_on, Some(Wait::Keys(_)));
        if !waits || !self.readable || self.ended || self.session.sender() != Sender::Client {
            return None;
        }
        let Arrived::Bytes(bytes) = self.read_more() else {
            self.input.shrink_to_fit();
            return None;
        };
        self.is_behind = true;
        Some(bytes)
    }

    /// Appends more of the leader's replies, if the client has read most of the last ones.
    fn refill_from_tunnel(&mut self) {
        while self.session.tunnel().is_some()
            && self.output.pending() < REFILLED_BELOW
            && let Some(piece) = self.session.next_from_tunnel()
        {
            self.output.append(piece);
        }
    }

    /// Appends more of the snapshot that the client receives, if it has read most of the last part.
    pub fn refill(&mut self) {
        self.refill_from_tunnel();
        if self.half_closed && !self.session.is_closing() {
            // A replica has left. Its stream has no end.
            self.session.end_transfer();
        }
        while self.session.has_transfer()
            && self.output.pending() < REFILLED_BELOW
            && let Some(piece) = self.session.next_of_transfer()
        {
            let start = self.output.end();
            self.output.append(piece);
            self.output.replied(start, None);
        }
    }

    pub fn has_long_output(&self) -> bool {
        self.output.pending() > SENT_EARLY
    }

    /// The queue for its next turn. One long message makes that turn long for all its subscribers at once.
    pub fn weight(&self) -> Weight {
        if self.has_long_output() { Weight::Heavy } else { self.recent_turns.weight() }
    }

    /// Sends up to `most` bytes of replies, as far as the socket accepts them within [`MAX_FLUSH_TIME`] from `now`.
    pub fn flush(&mut self, most: usize, now: Duration) {
        let mut left = most;
        let has_time = || clock::monotonic().saturating_sub(now) < MAX_FLUSH_TIME;
        while left > 0 && (most - left < WRITE || has_time()) {
            let bytes = self.output.ready();
            if bytes.is_empty() {
                break;
            }
            match self.socket.write(&bytes[..bytes.len().min(left).min(WRITE)]) {
                Ok(sent) => {
                    self.output.sent(sent);
                    left -= sent;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.writable = false;
                    return;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    tracing::debug!(client = self.client().id().0, %error, "cannot send");
                    return self.end("connection lost");
                }
            }
        }
        match self.socket.flush() {
            Ok(all) => self.writable = all,
            Err(_) => self.end("connection lost"),
        }
    }

    /// Whether the client may do nothing but listen to messages.
    pub fn is_listener(&self) -> bool {
        self.session.is_listener()
    }

    /// The limits of its unsent replies.
    pub fn output_limit(&self, hot: &Hot) -> OutputLimit {
        if self.is_listener() { hot.subscriber_output_limit() } else { hot.output_limit() }
    }

    /// The limit that the client exceeds by reading its replies too slowly. Must be called
    /// regularly.
    pub fn beyond_output_limit(
        &mut self,
        limit: &OutputLimit,
        now: Duration,
    ) -> Option<&'static str> {
        let over = limit.soft > 0 && self.output.pending() as u64 > limit.soft;
        self.over_soft_limit = over.then(|| self.over_soft_limit.unwrap_or(now));
        let over_for = self.over_soft_limit.map(|since| now.saturating_sub(since));
        let stalled_for = self.stalled_for(now);
        // The reply of a running job needs the connection.
        if self.blocked_on == Some(Wait::Job) || self.session.sender().is_trusted() {
            return None;
        }
        if over_for.is_some_and(|time| time >= limit.soft_time()) {
            return Some("soft limit");
        }
        let most = if self.session.has_overflowed() { LAST_REPLIES } else { limit.stall_time() };
        stalled_for.is_some_and(|time| time >= most).then_some("nothing is taken")
    }

    /// How long the client has read nothing while its requests wait for that. Replies that wait for
    /// the disk do not count.
    fn stalled_for(&mut self, now: Duration) -> Option<Duration> {
        let sent = self.client().traffic().sent;
        let same = self.stalled.filter(|stall| stall.sent == sent);
        let is_awaited = self.blocked_on == Some(Wait::Output)
            || self.session.has_transfer()
            || self.session.has_overflowed()
            || self.has_tunnel_ended();
        let waits = is_awaited && !self.writable;
        self.stalled = waits.then(|| same.unwrap_or(Stall { since: now, sent }));
        self.stalled.map(|stall| now.saturating_sub(stall.since))
    }

    /// Bytes to read at once while the input buffer is empty.
    pub fn read_size(&self) -> usize {
        if self.is_unknown() { UNKNOWN_READ } else { READ }
    }

    /// Memory of its buffers and its session that counts for `maxmemory-clients`, in bytes.
    pub fn memory(&self) -> usize {
        let buffers = self.input.capacity() + self.output.memory() + self.held_messages.bytes;
        buffers + self.session.memory() + self.socket.memory()
    }

    /// Whether the client has yet to log in or to finish the TLS handshake.
    pub fn is_unknown(&self) -> bool {
        self.session.needs_login() || self.socket.is_handshaking()
    }

    /// Frees what the decoder has kept of an earlier request with many words. It parses a short
    /// incomplete request again.
    pub fn shrink_decoder(&mut self) {
        if self.input.len() <= 2 * READ {
            self.decoder = Decoder::default();
        }
    }

    /// Called after the turn of a client that has not logged in.
    #[cold]
    pub fn limit_unknown(&mut self) {
        self.shrink_decoder();
        let was_reset = self.session.was_reset();
        let sent = self.client().traffic().sent;
        if self.session.is_tunnelled() && !was_reset && sent > MAX_UNKNOWN_TUNNELLED {
            self.close_after_replies();
        }
    }

    /// Whether there is something to send and, as far as is known, the socket accepts it.
    pub fn may_send(&self) -> bool {
        let held_back = self.socket.holds_back() == Some(true);
        let waiting = self.output.pending() > 0 || self.output.is_held() || held_back;
        self.writable && waiting
    }

    /// Whether the socket accepted all that was sent, and there is more.
    pub fn sends_more(&self) -> bool {
        self.writable && !self.ended && !self.output.ready().is_empty()
    }

    /// Frees the buffers and closes the connection.
    pub fn abandon(&mut self) {
        (self.input, self.output) = (Vec::new(), Output::default());
        self.postponed_job = None;
        self.session.end_transaction();
        self.blocked_on = None;
        self.end("killed");
    }

    /// Drops requests that were not evaluated, and closes the connection after the last reply.
    pub fn close_after_replies(&mut self) {
        self.input = Vec::new();
        self.session.end_transaction();
        self.session.close();
        self.blocked_on = None;
    }

    /// Whether the client has left while one of its commands waits for the end of a pause, or for a
    /// key. The command must not run: the client may have sent it again over another connection,
    /// followed by other commands. Ends a wait for keys; if the command has run already, its reply
    /// is on the way.
    pub fn is_orphaned(&self) -> bool {
        self.peer_closed
            && match self.blocked_on {
                Some(Wait::Pause(_) | Wait::Leader) => true,
                Some(Wait::Keys(_)) => self.client().unblock(),
                // Otherwise wrong logins at the admin endpoint could use up `maxclients`.
                Some(wait) if wait.is_polled() => self.session.is_console(),
                _ => false,
            }
    }

    /// Ends a wait for keys or a pause, so that the connection can be closed. Not if the reply is on the way.
    pub fn stop_waiting(&mut self) {
        if matches!(self.blocked_on, Some(Wait::Pause(_))) {
            self.close_after_replies();
        }
        if matches!(self.blocked_on, Some(Wait::Keys(_))) && self.client().unblock() {
            self.blocked_on = None;
        }
    }

    /// Closes the connection after its last reply, as this node no longer leads the replicated server.
    pub fn leave_leader(&mut self) {
        self.stop_waiting();
        // The stream of a replica never ends, so it is not waited for.
        self.session.end_transfer();
        self.session.close();
        self.end_reason.get_or_insert("leader deposed");
    }

    /// Whether closing the socket could lose replies: if a further request arrives, the operating
    /// system resets the connection, and discards the bytes that it has not sent.
    pub fn must_linger(&self) -> bool {
        !self.peer_closed && !self.is_unknown() && self.socket.has_unsent_bytes()
    }

    /// Whether all replies were sent and no more requests will follow.
    pub fn is_finished(&self) -> bool {
        let all_answered = self.half_closed && self.blocked_on.is_none() && !self.listed;
        let is_awaited = matches!(self.blocked_on, Some(Wait::Job | Wait::Keys(_) | Wait::Leader));
        let closes = self.session.is_closing() && !is_awaited;
        (closes || all_answered)
            && !self.session.has_transfer()
            && self.session.tunnel().is_none()
            && self.output.pending() == 0
            && self.socket.holds_back() != Some(true)
    }
}

/// Bytes by which a full input buffer grows. It has `have` bytes, and its last argument lacks `missing`.
///
/// Doubling would take too much memory for a large request. The last step ends with the argument, so the
/// sizes of packets do not decide whether a long one fits into the memory of clients.
fn growth(have: usize, missing: usize) -> usize {
    if (have / 8..have / 2).contains(&missing) { missing + READ } else { have / 4 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_argument_takes_the_same_memory_however_it_arrives() {
        const LENGTH: usize = 200 << 20;
        for first in (READ..LARGE_READ).step_by(1000) {
            let mut capacity = first;
            while capacity < LENGTH {
                capacity += growth(capacity, LENGTH - capacity);
            }
            assert_eq!(capacity, LENGTH + READ, "after a first read of {first} bytes");
        }
    }
}
