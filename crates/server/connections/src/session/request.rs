//! The current request of a session: its repetition, and whether its reply is sent.

use std::time::Duration;

use aryavarth_keyspace::Sender;
use aryavarth_keyspace::error::{CommandResult, LONG_REPLY};

use super::Session;
use super::waiting::Waiting;
use crate::stats::Awaited;

/// `CLIENT REPLY`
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

/// What [`Session::repeat_request`] restores.
pub struct BegunRequest(ReplyMode);

/// What [`Session::end_script_call`] restores.
#[must_use]
pub struct ScriptCall(Sender);

impl Session {
    /// Begins to evaluate a request. For a repeated one, sets `read_at` back to when it was read.
    #[inline]
    pub fn begin_request(&mut self, read_at: &mut Duration) -> BegunRequest {
        if let Some(first) = self.read_at.take() {
            *read_at = first;
        }
        let before = self.replies;
        self.replies = match before {
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Skip => ReplyMode::On,
            other => other,
        };
        BegunRequest(before)
    }

    /// The request will be evaluated again, and counts once.
    #[inline]
    pub fn repeat_request(&mut self, request: BegunRequest, read_at: Duration) {
        self.replies = request.0;
        self.read_at = Some(read_at);
    }

    /// Forgets what the request has waited for.
    #[inline]
    pub fn end_request(&mut self) {
        self.waiting.end();
    }

    #[inline]
    pub fn waiting(&self) -> &Waiting {
        &self.waiting
    }

    #[inline]
    pub fn waiting_mut(&mut self) -> &mut Waiting {
        &mut self.waiting
    }

    /// Begins a command of a script. Like a forwarding node, the script needs the whole reply.
    #[inline]
    pub fn begin_script_call(&mut self) -> ScriptCall {
        let sender = self.sender;
        if sender == Sender::Client {
            self.sender = Sender::ForwardingNode;
        }
        ScriptCall(sender)
    }

    #[inline]
    pub fn end_script_call(&mut self, call: ScriptCall) {
        self.sender = call.0;
    }

    /// Another node answers the request. `awaited` is `None` if its wait is not measured.
    pub fn begin_forwarding(&mut self, awaited: Option<Awaited>) {
        self.forwarded = awaited;
    }

    /// Returns the forwarded request whose wait is measured, if there is one.
    #[inline]
    pub fn end_forwarding(&mut self) -> Option<Awaited> {
        self.forwarded.take()
    }

    /// Records that a request has found a large collection, so that the next ones may, too.
    #[inline]
    pub fn expect_elements(&mut self) {
        self.uses_elements = true;
    }

    /// Whether a request has found a large collection since the last call.
    #[inline]
    pub fn take_expects_elements(&mut self) -> bool {
        std::mem::take(&mut self.uses_elements)
    }

    /// Whether the reply to the current request is sent.
    #[inline]
    pub fn wants_reply(&self) -> bool {
        self.replies == ReplyMode::On
    }

    /// `CLIENT REPLY`. Skipping has no effect while replies are off.
    pub fn switch_replies(&mut self, mode: ReplyMode) {
        if mode != ReplyMode::SkipNext || self.replies != ReplyMode::Off {
            self.replies = mode;
        }
    }

    /// Called after a command whose reply was too long, and was removed. Its client is disconnected,
    /// as in Redis. A command that has written is undone instead.
    ///
    /// # Errors
    /// If another node waits for the reply.
    pub fn end_with_long_reply(&mut self) -> CommandResult {
        if self.sender != Sender::Client {
            return Err(LONG_REPLY);
        }
        // With `CLIENT REPLY OFF`, the reply is never sent.
        if self.replies == ReplyMode::On {
            (self.overflows, self.closing) = (true, true);
        }
        Ok(())
    }

    /// Whether a reply was cut off, so that the connection ends after the earlier replies.
    #[inline]
    pub fn has_overflowed(&self) -> bool {
        self.overflows
    }
}
