//! Tracks a connection's unanswered requests in order to measure the latency that the client
//! observes.
//!
//! Requests that were read together and depend on the same batch have the same latency, so they
//! share an entry. A pipeline therefore costs one entry rather than one per request.

use std::collections::VecDeque;
use std::time::Duration;

use aryavarth_resp::OwnedRequest;

use crate::stats::{TimedRequest, TimedRequestKind};

/// Maximum number of uncommitted writes per connection that are kept as `SLOWLOG` candidates.
const MAX_KEPT: usize = 128;

/// A group of requests that were read together and whose replies are released together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestGroup {
    /// The number of reply groups that the output buffer must have released before this group's
    /// replies can be sent.
    due: u64,
    /// The monotonic time at which the requests were read from the socket.
    pub read_at: Duration,
    /// Number of read-only requests in the group.
    pub reads: u32,
    /// Number of requests that may write.
    pub writes: u32,
}

/// A write that is added to `SLOWLOG` if its reply takes too long.
#[derive(Debug)]
pub struct SlowlogCandidate {
    due: u64,
    /// The monotonic time at which the request was read from the socket.
    pub read_at: Duration,
    /// The command's arguments, in the form shown by `SLOWLOG`.
    pub words: OwnedRequest,
}

/// The requests whose replies have not been released yet, oldest first.
#[derive(Debug, Default)]
pub struct ReplyLatencyTracker {
    requests: VecDeque<RequestGroup>,
    writes: VecDeque<SlowlogCandidate>,
}

impl ReplyLatencyTracker {
    /// Adds a request whose reply can be sent once the output buffer has released
    /// `required_reply_groups` groups of replies.
    #[inline]
    pub fn add(
        &mut self,
        TimedRequest { kind, read_at }: TimedRequest,
        required_reply_groups: u64,
    ) {
        let (reads, writes) = match kind {
            TimedRequestKind::Read => (1, 0),
            TimedRequestKind::Write => (0, 1),
        };
        match self.requests.back_mut() {
            Some(last) if last.due == required_reply_groups && last.read_at == read_at => {
                last.reads += reads;
                last.writes += writes;
            }
            _ => self.requests.push_back(RequestGroup {
                due: required_reply_groups,
                read_at,
                reads,
                writes,
            }),
        }
    }

    /// Saves a write's arguments for the slow log. If the replies of several writes are released
    /// together, only the first of those writes and any that were slow to execute are saved.
    #[inline(always)]
    pub fn add_slowlog_candidate(
        &mut self,
        read_at: Duration,
        due: u64,
        was_slow: bool,
        words: impl FnOnce() -> OwnedRequest,
    ) {
        let is_with = |last: &SlowlogCandidate| last.due == due && last.read_at == read_at;
        let is_first = !self.writes.back().is_some_and(is_with);
        if (is_first || was_slow) && self.writes.len() < MAX_KEPT {
            self.writes.push_back(SlowlogCandidate { due, read_at, words: words() });
        }
    }

    /// Removes and returns the oldest group of requests if its replies can be sent.
    /// `released_reply_groups` is the number of reply groups that the output buffer has released.
    #[inline]
    pub fn pop_answered_requests(&mut self, released_reply_groups: u64) -> Option<RequestGroup> {
        let is_due = self.requests.front()?.due <= released_reply_groups;
        if is_due { self.requests.pop_front() } else { None }
    }

    /// Removes and returns the oldest slow log candidate if its reply can be sent.
    /// `released_reply_groups` is the number of reply groups that the output buffer has released.
    #[inline]
    pub fn next_slowlog_candidate(
        &mut self,
        released_reply_groups: u64,
    ) -> Option<SlowlogCandidate> {
        let is_due = self.writes.front()?.due <= released_reply_groups;
        if is_due { self.writes.pop_front() } else { None }
    }

    /// Returns the heap memory used to track the requests, in bytes.
    #[inline]
    pub fn memory_usage(&self) -> usize {
        let words: usize = self.writes.iter().map(|write| write.words.allocated_bytes()).sum();
        self.requests.capacity() * size_of::<RequestGroup>()
            + self.writes.capacity() * size_of::<SlowlogCandidate>()
            + words
    }

    /// Frees the queues of an idle client if they are empty.
    pub fn shrink(&mut self) {
        if self.requests.is_empty() && self.writes.is_empty() {
            *self = ReplyLatencyTracker::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    fn request(kind: TimedRequestKind, read_at: Duration) -> TimedRequest {
        TimedRequest { kind, read_at }
    }

    #[test]
    fn requests_that_wait_together_are_one_entry() {
        let mut waits = ReplyLatencyTracker::default();
        for kind in [TimedRequestKind::Write, TimedRequestKind::Read, TimedRequestKind::Write] {
            waits.add(request(kind, MILLI), 1);
        }
        waits.add(request(TimedRequestKind::Read, 2 * MILLI), 1);
        waits.add(request(TimedRequestKind::Write, 2 * MILLI), 2);
        assert_eq!(waits.pop_answered_requests(0), None);
        let first = waits.pop_answered_requests(1).unwrap();
        assert_eq!((first.read_at, first.reads, first.writes), (MILLI, 1, 2));
        let second = waits.pop_answered_requests(1).unwrap();
        assert_eq!((second.read_at, second.reads, second.writes), (2 * MILLI, 1, 0));
        assert_eq!(waits.pop_answered_requests(1), None);
        assert_eq!(waits.pop_answered_requests(2).unwrap().writes, 1);
    }

    #[test]
    fn the_first_write_is_kept_and_each_slow_one() {
        let mut waits = ReplyLatencyTracker::default();
        let words = |word: &'static str| move || OwnedRequest::from_arguments([word.as_bytes()]);
        waits.add_slowlog_candidate(MILLI, 1, false, words("first"));
        waits.add_slowlog_candidate(MILLI, 1, false, words("fast"));
        waits.add_slowlog_candidate(MILLI, 1, true, words("slow"));
        assert!(waits.next_slowlog_candidate(0).is_none());
        let kept: Vec<Vec<u8>> = std::iter::from_fn(|| waits.next_slowlog_candidate(1))
            .map(|write| write.words.args()[0].to_vec())
            .collect();
        assert_eq!(kept, [b"first".to_vec(), b"slow".to_vec()]);
    }
}
