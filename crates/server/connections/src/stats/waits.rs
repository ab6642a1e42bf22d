//! Types for measuring reply latency: the time from reading a request until its reply can be sent.

use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimedRequestKind {
    Read,
    /// A request that may modify data.
    Write,
}

/// The kind and arrival time of a request whose reply latency is being measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedRequest {
    pub kind: TimedRequestKind,
    /// The monotonic time at which the request was read from the socket.
    pub read_at: Duration,
}
