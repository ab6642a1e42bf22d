//! Locates the cluster node that serves a key, using `CLUSTER SLOTS` and `MOVED` redirections.
//!
//! ```text
//!  key ─▶ slot ─▶ CLUSTER SLOTS ─▶ node ─▶ reply
//!                                    └─▶ MOVED slot host:port: not executed, resend to host:port
//! ```

use std::time::{Duration, Instant};

use aryavarth_resp::{ErrorKind, ErrorReply, Value};

use crate::address::NodeAddress;

/// Maximum number of redirections for a command.
const MAX_REDIRECTIONS: usize = 5;
/// Default time to wait for a new leader to be elected.
const DEFAULT_FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between retries, which gives nodes time to learn about a new leader.
pub const RETRY_DELAY: Duration = Duration::from_millis(100);

/// One entry of a `CLUSTER SLOTS` reply. The caller must validate the slot numbers.
pub struct SlotRange {
    pub first: i64,
    pub last: i64,
    pub leader: NodeAddress,
    pub replicas: Vec<NodeAddress>,
}

impl SlotRange {
    /// Parses the entries of a `CLUSTER SLOTS` reply, skipping malformed ones.
    pub fn parse_all(reply: &Value) -> impl Iterator<Item = SlotRange> {
        reply.elements().iter().filter_map(|entry| match entry.elements() {
            [Value::Integer(first), Value::Integer(last), leader, replicas @ ..] => {
                Some(SlotRange {
                    first: *first,
                    last: *last,
                    leader: NodeAddress::from_reply(leader)?,
                    replicas: replicas.iter().filter_map(NodeAddress::from_reply).collect(),
                })
            }
            _ => None,
        })
    }
}

/// Returns the target node of a `MOVED` error, or `None` for any other error.
pub fn parse_moved_target(error: &ErrorReply) -> Option<NodeAddress> {
    if error.kind() != ErrorKind::Moved {
        return None;
    }
    NodeAddress::parse(error.details()?.rsplit(' ').next()?)
}

/// Bounds the total time spent retrying to reach a leader.
pub struct LeaderRetryTimer {
    timeout: Duration,
    /// When the first attempt failed.
    since: Option<Instant>,
}

impl Default for LeaderRetryTimer {
    fn default() -> LeaderRetryTimer {
        LeaderRetryTimer::new(DEFAULT_FAILOVER_TIMEOUT)
    }
}

impl LeaderRetryTimer {
    pub fn new(timeout: Duration) -> LeaderRetryTimer {
        LeaderRetryTimer { timeout, since: None }
    }

    /// Resets the timer after progress has been made, so that the next failure is retried for the
    /// full timeout.
    pub fn reset(&mut self) {
        self.since = None;
    }

    /// Sleeps before the next attempt. Returns `false` once the timeout has expired.
    #[expect(clippy::disallowed_methods, reason = "a timeout of a client is no part of the store")]
    pub fn wait_for_retry(&mut self) -> bool {
        let since = *self.since.get_or_insert_with(Instant::now);
        std::thread::sleep(RETRY_DELAY);
        since.elapsed() < self.timeout
    }
}

/// Tracks and limits the redirections followed for one command.
#[derive(Default)]
pub struct RedirectTracker {
    followed: usize,
    wait: LeaderRetryTimer,
}

impl RedirectTracker {
    /// Creates a redirection tracker that waits up to `timeout` for a new leader.
    pub fn new(timeout: Duration) -> RedirectTracker {
        RedirectTracker { followed: 0, wait: LeaderRetryTimer::new(timeout) }
    }

    /// Returns the node to which `error` redirects. Returns `None` if it is not a `MOVED` error or
    /// the redirection limit is reached, as happens when two nodes redirect to each other.
    pub fn follow_redirect(&mut self, error: &ErrorReply) -> Option<NodeAddress> {
        let place = parse_moved_target(error).filter(|_| self.followed < MAX_REDIRECTIONS)?;
        self.followed += 1;
        if self.followed > 2 {
            std::thread::sleep(RETRY_DELAY);
        }
        Some(place)
    }

    /// Handles an unreachable redirection target, which may mean that a failover is in progress.
    /// Sleeps briefly and returns whether to retry.
    pub fn retry_after_unreachable(&mut self) -> bool {
        self.followed = 0;
        self.wait.wait_for_retry()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moved(error: &str) -> Option<(String, u16)> {
        parse_moved_target(&ErrorReply::new(error)).map(|place| (place.host, place.port))
    }

    #[test]
    fn only_an_error_that_names_another_node_is_followed() {
        assert_eq!(moved("MOVED 3300 10.0.0.3:7103"), Some(("10.0.0.3".to_owned(), 7103)));
        assert_eq!(moved("MOVED 3300 :7103"), Some((String::new(), 7103)));
        assert_eq!(moved("MOVED 3300 [::1]:7103"), Some(("::1".to_owned(), 7103)));
        assert_eq!(moved("MOVED 3300 ::1:7103"), Some(("::1".to_owned(), 7103)));
        for other in ["MOVED", "MOVED 1 host", "MOVED 1 h:x", "ERR 1 h:1"] {
            assert_eq!(moved(other), None, "{other}");
        }
    }
}
