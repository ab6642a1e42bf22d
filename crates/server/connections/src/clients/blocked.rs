//! Whether a client waits until a key is written, as after `BLPOP`.
//!
//! Several threads may want to end the wait at the same time: one that writes the key, the worker
//! when the time has passed or the client leaves, one that runs `CLIENT UNBLOCK`. Only one of them
//! ends it, so an element is popped for a client that gets it, or not at all.

use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug, Default)]
pub struct BlockedFlag(AtomicBool);

impl BlockedFlag {
    pub fn begin(&self) {
        self.0.store(true, Ordering::Release);
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Ends the wait. Returns false if it has ended already. Otherwise the caller has to answer the
    /// client.
    pub fn end(&self) -> bool {
        self.0.swap(false, Ordering::AcqRel)
    }
}

/// The reply of a blocked command that is ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnblockReply {
    /// What it replies when its time has passed.
    Timeout,
    /// The error of `CLIENT UNBLOCK`.
    Error,
    /// The server has become a replica, or replaces its data.
    StateChanged,
    /// This node stops, or the one that has forwarded the command.
    Stopping,
}
