//! A client connection: its buffered requests, its unsent replies, and what it is waiting for.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::buffer::resize_with_zeros;
use aryavarth_base::clock;
use aryavarth_connections::clients::{Client, ConnectionOrigin};
use aryavarth_connections::net::OutputBuffer;
use aryavarth_connections::net::socket::{ShortReadBehavior, Socket};
use aryavarth_connections::session::Session;
use aryavarth_keyspace::RequestOrigin;
use aryavarth_resp::Decoder;
use aryavarth_settings::{HotSettings, OutputLimit};

use super::deliver::{DeferredInvalidations, DeferredMessages};
use super::ready::{RecentServiceTimes, SchedulingClass};
use crate::dispatch::WaitCondition;
use crate::jobs::PreparedJob;

/// Maximum bytes per socket read while a large request is arriving.
const LARGE_READ: usize = 1 << 20;
/// Default number of bytes per socket read.
pub(super) const READ_SIZE: usize = 64 << 10;
/// Bytes per socket read before a client has authenticated. This is small because an incomplete
/// request stays in memory until the rest arrives.
const UNAUTHENTICATED_READ_SIZE: usize = 4 << 10;
/// After one of a client's replies has exceeded the output limit, the client may still read its
/// earlier replies. It is disconnected if it reads nothing for this long.
const LAST_REPLIES: Duration = Duration::from_secs(2);
/// Maximum bytes per socket write. Writing a megabyte can take 17 ms if the kernel has to wait for
/// memory.
const WRITE: usize = 256 << 10;
/// Output larger than this many bytes is sent immediately instead of at the end of the event loop
/// iteration.
pub(super) const EARLY_SEND_THRESHOLD: usize = 64 << 10;
/// Maximum time spent sending one connection's output before the rest is left for its next turn.
const MAX_FLUSH_TIME: Duration = Duration::from_millis(3);
/// More snapshot or tunnel data is appended to the output when fewer than this many bytes are
/// unsent.
const REFILLED_BELOW: usize = 128 << 10;
/// Maximum bytes of input buffered for an unauthenticated client.
pub(super) const MAX_UNAUTHENTICATED_INPUT: usize = 20 << 10;
/// An unauthenticated client's tunnel is closed once this many bytes of replies have been sent
/// through it. The follower at the other end of the tunnel cannot tell that the login failed, so it
/// would otherwise keep buffering the replies.
const MAX_UNKNOWN_TUNNELLED: u64 = 16 << 10;

pub(super) struct Connection {
    pub socket: Socket,
    pub session: Session,
    pub decoder: Decoder,
    /// Received bytes that have not been evaluated yet.
    pub input: Vec<u8>,
    /// Number of bytes of `input` that have already been sent through the tunnel.
    pub input_passed: usize,
    /// Whether `input` may still contain complete requests. The socket is not read again until they
    /// have been evaluated.
    pub is_behind: bool,
    pub output: OutputBuffer,
    /// What the connection waits for before its next request is evaluated.
    pub blocked_on: Option<WaitCondition>,
    /// A background job that must not start until all earlier replies and messages are ready to be
    /// sent.
    pub postponed_job: Option<Box<PreparedJob>>,
    pub held_invalidations: DeferredInvalidations,
    pub held_messages: DeferredMessages,
    /// Whether the socket may have more bytes to read, for which no new readiness event would
    /// arrive.
    pub readable: bool,
    /// Whether the socket accepted all bytes of the last write.
    pub writable: bool,
    /// Whether the connection is in one of the worker's ready queues.
    pub listed: bool,
    pub recent_turns: RecentServiceTimes,
    /// Whether the connection is on the worker's list of those waiting for batches to complete.
    pub awaits: bool,
    /// Whether this connection is on the worker's list of connections that have messages to send.
    pub has_messages: bool,
    /// Whether the client has closed its side of the connection. The socket may still contain
    /// unread bytes. The flag is needed because no later I/O event will report the close again.
    pub peer_closed: bool,
    /// Whether the end of the client's input has been read. The connection closes after the last
    /// reply.
    pub half_closed: bool,
    /// Whether the connection is broken or must be closed immediately.
    pub ended: bool,
    /// Why the connection was closed, for the log.
    end_reason: Option<&'static str>,
    /// When the output first exceeded the soft limit, if it still does.
    pub over_soft_limit: Option<Duration>,
    /// Set while request processing is stalled because the client is not reading its replies.
    pub stalled: Option<OutputStall>,
    /// The bytes that this connection currently contributes to the total client memory.
    pub counted: usize,
}

/// A period in which a client reads none of its replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OutputStall {
    since: Duration,
    /// Total bytes that had been sent to the client when the stall began.
    sent: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadOutcome {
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
            output: OutputBuffer::default(),
            blocked_on: None,
            postponed_job: None,
            held_invalidations: DeferredInvalidations::default(),
            held_messages: DeferredMessages::default(),
            readable: true,
            writable: true,
            listed: false,
            recent_turns: RecentServiceTimes::default(),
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

    /// Marks the connection to be closed immediately. Only the first reason is kept.
    pub fn mark_for_close(&mut self, reason: &'static str) {
        self.ended = true;
        self.end_reason.get_or_insert(reason);
    }

    pub fn log_connect(&self) {
        let client = self.client();
        if !matches!(client.origin(), ConnectionOrigin::Node(_)) {
            tracing::debug!(
                client = client.id().0,
                address = client.origin().peer_address(),
                "client connected"
            );
        }
    }

    pub fn log_disconnect(&self) {
        let client = self.client();
        if matches!(client.origin(), ConnectionOrigin::Node(_)) {
            return;
        }
        let reason = match self.end_reason {
            Some(reason) => reason,
            None if self.half_closed => "closed by the client",
            None => "closed by the server after the last reply",
        };
        let address = client.origin().peer_address();
        tracing::debug!(client = client.id().0, address, reason, "client disconnected");
    }

    /// Reads from the socket into the given buffer, and updates the `readable` flag.
    pub fn read(&mut self, into: &mut [u8]) -> ReadOutcome {
        let read = self.socket.read(into);
        if self.socket.has_buffered_output().is_some() {
            // The read may have completed the TLS handshake or produced a response to send. Let
            // `flush` find out whether the socket is writable, because guessing here could miss the
            // writability event.
            self.writable = true;
        }
        match read {
            Ok(0) => {
                self.half_closed = true;
                self.readable = false;
                ReadOutcome::End
            }
            Ok(bytes) => {
                self.readable = self.peer_closed
                    || bytes == into.len()
                    || self.socket.short_read_behavior() == ShortReadBehavior::MayHaveMore;
                ReadOutcome::Bytes(bytes)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.readable = false;
                ReadOutcome::Nothing
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => ReadOutcome::Nothing,
            Err(error) => {
                let client = self.client().id().0;
                let address = self.client().origin().peer_address();
                if self.socket.is_handshaking() {
                    tracing::debug!(client, address, %error, "TLS handshake failed");
                    self.mark_for_close("TLS handshake failed");
                } else {
                    tracing::debug!(client, address, %error, "connection lost");
                    self.mark_for_close("connection lost");
                }
                ReadOutcome::End
            }
        }
    }

    /// Reads more bytes from the socket into the input buffer.
    pub fn read_more(&mut self) -> ReadOutcome {
        let have = self.input.len();
        let missing =
            self.decoder.min_request_length().map_or(0, |expected| expected.saturating_sub(have));
        let mut input = std::mem::take(&mut self.input);
        let room = if self.is_unauthenticated() {
            UNAUTHENTICATED_READ_SIZE
        } else {
            missing.clamp(READ_SIZE, LARGE_READ)
        };
        if input.capacity() - have < room {
            let more =
                if self.is_unauthenticated() { room } else { room.max(growth(have, missing)) };
            input.reserve_exact(more);
        }
        resize_with_zeros(&mut input, have + room);
        let arrived = self.read(&mut input[have..]);
        let bytes = if let ReadOutcome::Bytes(bytes) = arrived { bytes } else { 0 };
        input.truncate(have + bytes);
        self.input = input;
        arrived
    }

    /// Reads and buffers the requests that follow a blocked command. Returns the number of bytes
    /// read, or `None` if there are none or no command is blocked.
    ///
    /// Unread data in the socket would hide a disconnect, and an element could then be popped for a
    /// client that is gone.
    pub fn read_while_blocked(&mut self) -> Option<usize> {
        let waits = matches!(self.blocked_on, Some(WaitCondition::Keys(_)));
        if !waits
            || !self.readable
            || self.ended
            || self.session.request_origin() != RequestOrigin::Client
        {
            return None;
        }
        let ReadOutcome::Bytes(bytes) = self.read_more() else {
            self.input.shrink_to_fit();
            return None;
        };
        self.is_behind = true;
        Some(bytes)
    }

    /// Appends more of the leader's replies once the client has read most of the earlier ones.
    fn refill_from_tunnel(&mut self) {
        while self.session.tunnel().is_some()
            && self.output.pending_bytes() < REFILLED_BELOW
            && let Some(piece) = self.session.take_tunnel_replies()
        {
            self.output.append(piece);
        }
    }

    /// Appends more tunnel or snapshot data to the output once the client has read most of what was
    /// there.
    pub fn refill_output(&mut self) {
        self.refill_from_tunnel();
        if self.half_closed && !self.session.is_closing() {
            // Stop the transfer when a replica disconnects, because its stream would never end on
            // its own.
            self.session.end_transfer();
        }
        while self.session.has_transfer()
            && self.output.pending_bytes() < REFILLED_BELOW
            && let Some(piece) = self.session.next_transfer_chunk()
        {
            let start = self.output.end_offset();
            self.output.append(piece);
            self.output.finish_reply(start, None);
        }
    }

    pub fn has_large_output(&self) -> bool {
        self.output.pending_bytes() > EARLY_SEND_THRESHOLD
    }

    /// Returns whether the connection should be scheduled as light or heavy work. A connection with
    /// a lot of pending output counts as heavy, because one large message makes all its subscribers
    /// slow to serve.
    pub fn scheduling_class(&self) -> SchedulingClass {
        if self.has_large_output() {
            SchedulingClass::Heavy
        } else {
            self.recent_turns.scheduling_class()
        }
    }

    /// Sends buffered replies until the socket is full or [`MAX_FLUSH_TIME`] has passed since
    /// `now`. `most` is the maximum number of bytes to send.
    pub fn flush(&mut self, most: usize, now: Duration) {
        let mut left = most;
        let has_time = || clock::monotonic_now().saturating_sub(now) < MAX_FLUSH_TIME;
        while left > 0 && (most - left < WRITE || has_time()) {
            let bytes = self.output.ready_bytes();
            if bytes.is_empty() {
                break;
            }
            match self.socket.write(&bytes[..bytes.len().min(left).min(WRITE)]) {
                Ok(sent) => {
                    self.output.mark_sent(sent);
                    left -= sent;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.writable = false;
                    return;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    tracing::debug!(client = self.client().id().0, %error, "cannot send");
                    return self.mark_for_close("connection lost");
                }
            }
        }
        match self.socket.flush() {
            Ok(all) => self.writable = all,
            Err(_) => self.mark_for_close("connection lost"),
        }
    }

    /// Returns whether the client is restricted to receiving messages.
    pub fn is_receive_only(&self) -> bool {
        self.session.is_subscriber_or_monitor()
    }

    /// Returns the output buffer limits that apply to this connection.
    pub fn output_limit(&self, hot: &HotSettings) -> OutputLimit {
        if self.is_receive_only() { hot.subscriber_output_limit() } else { hot.output_limit() }
    }

    /// Returns the name of the limit that the client has exceeded by reading too slowly, if any.
    /// Must be called regularly.
    pub fn exceeded_output_limit(
        &mut self,
        limit: &OutputLimit,
        now: Duration,
    ) -> Option<&'static str> {
        let over = limit.soft > 0 && self.output.pending_bytes() as u64 > limit.soft;
        self.over_soft_limit = over.then(|| self.over_soft_limit.unwrap_or(now));
        let over_for = self.over_soft_limit.map(|since| now.saturating_sub(since));
        let stalled_for = self.stalled_for(now);
        // Keep the connection open while a job is running, so that its reply can be delivered.
        if self.blocked_on == Some(WaitCondition::Job) || self.session.request_origin().is_trusted()
        {
            return None;
        }
        if over_for.is_some_and(|time| time >= limit.soft_limit_duration()) {
            return Some("soft limit");
        }
        let most =
            if self.session.exceeded_output_limit() { LAST_REPLIES } else { limit.stall_timeout() };
        stalled_for.is_some_and(|time| time >= most).then_some("nothing is taken")
    }

    /// Returns how long the server has been waiting for the client to read any of its pending
    /// output. Time that replies spend waiting for the disk does not count.
    fn stalled_for(&mut self, now: Duration) -> Option<Duration> {
        let sent = self.client().traffic().sent;
        let same = self.stalled.filter(|stall| stall.sent == sent);
        let is_awaited = self.blocked_on == Some(WaitCondition::Output)
            || self.session.has_transfer()
            || self.session.exceeded_output_limit()
            || self.has_tunnel_ended();
        let waits = is_awaited && !self.writable;
        self.stalled = waits.then(|| same.unwrap_or(OutputStall { since: now, sent }));
        self.stalled.map(|stall| now.saturating_sub(stall.since))
    }

    /// Returns how many bytes to read when the input buffer is empty.
    pub fn read_size(&self) -> usize {
        if self.is_unauthenticated() { UNAUTHENTICATED_READ_SIZE } else { READ_SIZE }
    }

    /// Returns the bytes of buffer and session memory that count toward `maxmemory-clients`.
    pub fn memory_usage(&self) -> usize {
        let buffers = self.input.capacity() + self.output.memory_usage() + self.held_messages.bytes;
        buffers + self.session.memory_usage() + self.socket.memory_usage()
    }

    /// Returns whether the client has yet to authenticate or complete the TLS handshake.
    pub fn is_unauthenticated(&self) -> bool {
        self.session.needs_login() || self.socket.is_handshaking()
    }

    /// Frees the memory that the decoder retains from an earlier request with many arguments. If a
    /// short request has been partially parsed, it is parsed again from the start.
    pub fn shrink_decoder(&mut self) {
        if self.input.len() <= 2 * READ_SIZE {
            self.decoder = Decoder::default();
        }
    }

    /// Limits the resources held by an unauthenticated client. Called after each of its turns.
    #[cold]
    pub fn enforce_unauthenticated_limits(&mut self) {
        self.shrink_decoder();
        let was_reset = self.session.was_reset();
        let sent = self.client().traffic().sent;
        if self.session.is_tunnelled() && !was_reset && sent > MAX_UNKNOWN_TUNNELLED {
            self.close_after_replies();
        }
    }

    /// Returns whether there is output to send and the socket is believed to be writable.
    pub fn is_ready_to_send(&self) -> bool {
        let held_back = self.socket.has_buffered_output() == Some(true);
        let waiting =
            self.output.pending_bytes() > 0 || self.output.is_awaiting_commit() || held_back;
        self.writable && waiting
    }

    /// Returns whether more output is ready and the socket has accepted everything so far.
    pub fn has_more_to_send(&self) -> bool {
        self.writable && !self.ended && !self.output.ready_bytes().is_empty()
    }

    /// Frees the buffers and closes the connection.
    pub fn discard_and_close(&mut self) {
        (self.input, self.output) = (Vec::new(), OutputBuffer::default());
        self.postponed_job = None;
        self.session.end_transaction();
        self.blocked_on = None;
        self.mark_for_close("killed");
    }

    /// Drops requests that were not evaluated, and closes the connection after the last reply.
    pub fn close_after_replies(&mut self) {
        self.input = Vec::new();
        self.session.end_transaction();
        self.session.close();
        self.blocked_on = None;
    }

    /// Returns whether the client disconnected while its command was paused or blocked. Such a
    /// command must not run: the client may have resent it on a new connection, and the old copy
    /// could then take effect after later commands.
    ///
    /// This also cancels any wait for keys, unless the command has already run and its reply is in
    /// flight.
    pub fn disconnected_while_blocked(&self) -> bool {
        self.peer_closed
            && match self.blocked_on {
                Some(WaitCondition::Pause(_) | WaitCondition::Leader) => true,
                Some(WaitCondition::Keys(_)) => self.client().unblock(),
                // Drop abandoned console connections, because failed logins at the admin endpoint
                // could otherwise exhaust `maxclients`.
                Some(wait) if wait.needs_polling() => self.session.is_console(),
                _ => false,
            }
    }

    /// Cancels a pause or a wait for keys so that the connection can be closed, unless the reply is
    /// already in flight.
    pub fn stop_waiting(&mut self) {
        if matches!(self.blocked_on, Some(WaitCondition::Pause(_))) {
            self.close_after_replies();
        }
        if matches!(self.blocked_on, Some(WaitCondition::Keys(_))) && self.client().unblock() {
            self.blocked_on = None;
        }
    }

    /// Closes the connection after its last reply, because this node no longer leads the replicated
    /// server.
    pub fn close_on_leadership_loss(&mut self) {
        self.stop_waiting();
        // Stop any transfer instead of waiting for it, because a replica's stream never ends.
        self.session.end_transfer();
        self.session.close();
        self.end_reason.get_or_insert("leader deposed");
    }

    /// Returns whether closing the socket now could lose replies. If another request arrives after
    /// the close, the operating system resets the connection and discards any unsent bytes.
    pub fn needs_lingering_close(&self) -> bool {
        !self.peer_closed && !self.is_unauthenticated() && self.socket.has_unsent_bytes()
    }

    /// Returns whether all replies have been sent and no more requests will follow.
    pub fn is_finished(&self) -> bool {
        let all_answered = self.half_closed && self.blocked_on.is_none() && !self.listed;
        let is_awaited = matches!(
            self.blocked_on,
            Some(WaitCondition::Job | WaitCondition::Keys(_) | WaitCondition::Leader)
        );
        let closes = self.session.is_closing() && !is_awaited;
        (closes || all_answered)
            && !self.session.has_transfer()
            && self.session.tunnel().is_none()
            && self.output.pending_bytes() == 0
            && self.socket.has_buffered_output() != Some(true)
    }
}

/// Returns the number of bytes by which to grow a full input buffer. `have` is the buffer's current
/// size, and `missing` is the number of bytes needed to complete the last argument.
///
/// Doubling would use too much memory for a large request. The last increase is based on the number
/// of bytes still missing. The buffer's final size is then the same however the data arrived, so
/// packet sizes do not affect whether a large argument fits within the client memory limit.
fn growth(have: usize, missing: usize) -> usize {
    if (have / 8..have / 2).contains(&missing) { missing + READ_SIZE } else { have / 4 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_argument_takes_the_same_memory_however_it_arrives() {
        const LENGTH: usize = 200 << 20;
        for first in (READ_SIZE..LARGE_READ).step_by(1000) {
            let mut capacity = first;
            while capacity < LENGTH {
                capacity += growth(capacity, LENGTH - capacity);
            }
            assert_eq!(capacity, LENGTH + READ_SIZE, "after a first read of {first} bytes");
        }
    }
}
