//! Tracks whether a client is blocked on a key by a command such as `BLPOP`.
//!
//! Several threads can race to unblock a client: one that writes the key, the client's worker on a
//! timeout or disconnect, and one that runs `CLIENT UNBLOCK`. An atomic flag ensures that exactly
//! one of them wins, so an element is never popped for a client that has already been given another
//! reply.

use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug, Default)]
pub struct BlockedFlag(AtomicBool);

impl BlockedFlag {
    pub fn set_blocked(&self) {
        self.0.store(true, Ordering::Release);
    }

    #[inline]
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Clears the blocked flag. Returns `true` if this call unblocked the client, in which case the
    /// caller must send the reply, or `false` if it was no longer blocked.
    pub fn clear_blocked(&self) -> bool {
        self.0.swap(false, Ordering::AcqRel)
    }
}

/// The reply sent to a blocked client that is unblocked before its command could be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnblockReply {
    /// The reply that the command would send if it had timed out.
    Timeout,
    /// The error reply requested with `CLIENT UNBLOCK … ERROR`.
    Error,
    /// The server has become a replica or is replacing its dataset.
    StateChanged,
    /// This node, or the node that forwarded the command, is shutting down.
    Stopping,
}
