//! Session state for the current request: whether it is being retried, and whether its reply is
//! sent.

use std::time::Duration;

use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::error::{CommandResult, REPLY_TOO_LONG};

use super::Session;
use super::waiting::CommandWaitState;
use crate::stats::TimedRequest;

/// Whether replies are sent to the client, as set by `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// Skip the reply to the next command.
    SkipNext,
    /// Skip the reply to this command.
    Skip,
}

/// A copy of the `CLIENT REPLY` mode from the start of a request. [`Session::prepare_retry`]
/// restores the mode if the request is retried.
pub struct SavedReplyMode(ReplyMode);

/// The session's request origin, saved while a script calls a command. [`Session::end_script_call`]
/// restores it.
#[must_use]
pub struct SavedRequestOrigin(RequestOrigin);

impl Session {
    /// Starts processing a request. If it is a retry, resets `read_at` to the time at which it was
    /// first read.
    #[inline]
    pub fn begin_request(&mut self, read_at: &mut Duration) -> SavedReplyMode {
        if let Some(first) = self.read_at.take() {
            *read_at = first;
        }
        let before = self.replies;
        self.replies = match before {
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Skip => ReplyMode::On,
            other => other,
        };
        SavedReplyMode(before)
    }

    /// Prepares to retry a request. Restores the reply mode and the time at which the request was
    /// read, so that the retry does not count as a new request.
    #[inline]
    pub fn prepare_retry(&mut self, reply_mode: SavedReplyMode, read_at: Duration) {
        self.replies = reply_mode.0;
        self.read_at = Some(read_at);
    }

    /// Clears the wait state of the finished request.
    #[inline]
    pub fn end_request(&mut self) {
        self.waiting.reset();
    }

    #[inline]
    pub fn wait_state(&self) -> &CommandWaitState {
        &self.waiting
    }

    #[inline]
    pub fn wait_state_mut(&mut self) -> &mut CommandWaitState {
        &mut self.waiting
    }

    /// Prepares the session for a command called from a script. The command is treated as if
    /// another node had forwarded it, because the script needs the complete reply, and forwarded
    /// requests always get their reply in one piece.
    #[inline]
    pub fn begin_script_call(&mut self) -> SavedRequestOrigin {
        let sender = self.sender;
        if sender == RequestOrigin::Client {
            self.sender = RequestOrigin::ForwardingNode;
        }
        SavedRequestOrigin(sender)
    }

    #[inline]
    pub fn end_script_call(&mut self, call: SavedRequestOrigin) {
        self.sender = call.0;
    }

    /// Records that the request is being forwarded to another node. `timing` is `None` if its
    /// latency is not measured.
    pub fn begin_forwarding(&mut self, timing: Option<TimedRequest>) {
        self.forwarded = timing;
    }

    /// Finishes a forwarded request, and returns its timing information if its latency is being
    /// measured.
    #[inline]
    pub fn end_forwarding(&mut self) -> Option<TimedRequest> {
        self.forwarded.take()
    }

    /// Records that a request accessed a large collection, as a hint that the next ones will too.
    #[inline]
    pub fn set_large_collection_hint(&mut self) {
        self.uses_elements = true;
    }

    /// Returns whether a request has accessed a large collection since the last call.
    #[inline]
    pub fn take_large_collection_hint(&mut self) -> bool {
        std::mem::take(&mut self.uses_elements)
    }

    /// Returns whether the reply to the current request should be sent.
    #[inline]
    pub fn wants_reply(&self) -> bool {
        self.replies == ReplyMode::On
    }

    /// Sets the `CLIENT REPLY` mode. `SKIP` has no effect while replies are off.
    pub fn set_reply_mode(&mut self, mode: ReplyMode) {
        if mode != ReplyMode::SkipNext || self.replies != ReplyMode::Off {
            self.replies = mode;
        }
    }

    /// Disconnects the client after an oversized reply was discarded, as Redis does. This is not
    /// used for commands that wrote data, which are rolled back instead.
    ///
    /// # Errors
    /// Returns an error instead of disconnecting if another node is waiting for the reply.
    pub fn handle_oversized_reply(&mut self) -> CommandResult {
        if self.sender != RequestOrigin::Client {
            return Err(REPLY_TOO_LONG);
        }
        // With `CLIENT REPLY OFF`, the reply would never have been sent, so the connection can stay
        // open.
        if self.replies == ReplyMode::On {
            (self.overflows, self.closing) = (true, true);
        }
        Ok(())
    }

    /// Returns whether a reply exceeded the output limit, in which case the connection closes after
    /// the earlier replies are sent.
    #[inline]
    pub fn exceeded_output_limit(&self) -> bool {
        self.overflows
    }
}
