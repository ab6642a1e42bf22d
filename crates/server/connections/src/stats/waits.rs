//! How long clients wait: from reading a request until its reply may be sent.

use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Read,
    /// It may write.
    Write,
}

/// A request whose client waits for the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Awaited {
    pub kind: Kind,
    /// When it was read, by the monotonic clock.
    pub read_at: Duration,
}
