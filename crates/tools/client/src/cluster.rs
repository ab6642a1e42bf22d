//! Finds the node for a key in a cluster: `CLUSTER SLOTS`, and redirections.
//!
//! ```text
//!  key ─▶ slot ─▶ CLUSTER SLOTS ─▶ node ─▶ reply
//!                                    └─▶ MOVED slot host:port: nothing was done, ask there
//! ```

use std::time::{Duration, Instant};

use aryavarth_resp::{ErrorKind, ErrorReply, Value};

use crate::address::NodeAddress;

/// Maximum number of redirections for a command.
const MAX_REDIRECTIONS: usize = 5;
/// Default timeout for the election of a new leader.
const REPLACED_WITHIN: Duration = Duration::from_secs(10);
/// Delay between two attempts. Some nodes may not know a new leader yet.
pub const RETRY_DELAY: Duration = Duration::from_millis(100);

/// An entry of `CLUSTER SLOTS`. The caller must check the numbers of the slots.
pub struct SlotRange {
    pub first: i64,
    pub last: i64,
    pub leader: NodeAddress,
    pub replicas: Vec<NodeAddress>,
}

impl SlotRange {
    /// The entries of a reply. Skips malformed ones.
    pub fn all(reply: &Value) -> impl Iterator<Item = SlotRange> {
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

/// The node to which an error reply redirects, if it is `MOVED`.
pub fn moved_to(error: &ErrorReply) -> Option<NodeAddress> {
    if error.kind() != ErrorKind::Moved {
        return None;
    }
    NodeAddress::parse(error.details()?.rsplit(' ').next()?)
}

/// Limits the time for attempts to reach a leader.
pub struct LeaderWait {
    timeout: Duration,
    /// When the first attempt failed.
    since: Option<Instant>,
}

impl Default for LeaderWait {
    fn default() -> LeaderWait {
        LeaderWait::new(REPLACED_WITHIN)
    }
}

impl LeaderWait {
    pub fn new(timeout: Duration) -> LeaderWait {
        LeaderWait { timeout, since: None }
    }

    /// Records progress, so that the next failure gets the whole timeout.
    pub fn reset(&mut self) {
        self.since = None;
    }

    /// Waits before the next attempt. Returns false after the timeout.
    #[expect(clippy::disallowed_methods, reason = "a timeout of a client is no part of the store")]
    pub fn again(&mut self) -> bool {
        let since = *self.since.get_or_insert_with(Instant::now);
        std::thread::sleep(RETRY_DELAY);
        since.elapsed() < self.timeout
    }
}

/// Counts the redirections of a command.
#[derive(Default)]
pub struct Moves {
    followed: usize,
    wait: LeaderWait,
}

impl Moves {
    /// Waits up to `timeout` for a new leader.
    pub fn new(timeout: Duration) -> Moves {
        Moves { followed: 0, wait: LeaderWait::new(timeout) }
    }

    /// The node to which this error redirects. `None` if it is another error, or after too many
    /// redirections, as when two nodes redirect to each other.
    pub fn next(&mut self, error: &ErrorReply) -> Option<NodeAddress> {
        let place = moved_to(error).filter(|_| self.followed < MAX_REDIRECTIONS)?;
        self.followed += 1;
        if self.followed > 2 {
            std::thread::sleep(RETRY_DELAY);
        }
        Some(place)
    }

    /// Called if the new leader cannot be reached, possibly because another node is about to take
    /// over. Waits, and returns whether to try again.
    pub fn missed(&mut self) -> bool {
        self.followed = 0;
        self.wait.again()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moved(error: &str) -> Option<(String, u16)> {
        moved_to(&ErrorReply::new(error)).map(|place| (place.host, place.port))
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
