//! What the leader knows of one follower, and what it sends next.
//!
//! ```text
//!  Probe ── the logs match ──▶ Stream ── the next entry is purged ──▶ a snapshot ──▶ Stream
//!    ▲ ◀── mismatch, or no answer ┤
//!    └──── heartbeat answered ── Paused ◀── any request failed
//! ```
//!
//! The leader needs no timer for a follower: each retry begins with the answer to a heartbeat. A
//! probe has no entries, so a slow follower is never sent an entry twice.

use std::ops::Range;
use std::time::Duration;

use aryavarth::{EntryId, EntryIndex, Term};
use aryavarth_topology::NodeId;

use crate::log::{Log, after};
use crate::protocol::{RequestNumber, Ticket, Time};

/// Maximum number of requests with entries in flight to one follower.
const WINDOW: usize = 16;

/// What a follower needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// Read some entries from the start of this range, which may be empty, and call
    /// [`Raft::send_entries`](crate::Raft::send_entries).
    Entries { to: NodeId, term: Term, indexes: Range<EntryIndex> },
    /// Call [`Raft::send_snapshot`](crate::Raft::send_snapshot).
    Snapshot { to: NodeId },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    /// One request without entries asks whether the follower has the entry before `next`.
    Probe,
    /// Entries are sent without waiting for answers.
    Stream,
    /// Nothing is sent until a heartbeat is answered after this time.
    Paused(Time),
    /// This request sends a snapshot.
    Snapshot(RequestNumber),
}

#[derive(Clone, Debug)]
pub struct Progress {
    /// The last entry that is known to be on the follower's disk.
    pub matched: Option<EntryId>,
    /// The send time of the newest answered request.
    pub answered_at: Option<Time>,
    pub(crate) answered: Option<RequestNumber>,
    /// The newest committed entry that was reported to the follower.
    pub(crate) notified: Option<EntryId>,
    /// Answers to earlier requests are ignored: they are from another term or a removed replica.
    pub(crate) since: RequestNumber,
    /// The first entry that was not sent.
    next: EntryIndex,
    flow: Flow,
    /// The requests since the flow last changed that have no answer, oldest first.
    in_flight: Vec<(RequestNumber, Time)>,
}

impl Progress {
    /// A follower that probably has all entries of `log`.
    pub(crate) fn streaming(log: &Log, since: RequestNumber) -> Progress {
        Progress { flow: Flow::Stream, ..Progress::unknown(log, since) }
    }

    pub(crate) fn unknown(log: &Log, since: RequestNumber) -> Progress {
        Progress {
            matched: None,
            answered_at: None,
            answered: None,
            notified: None,
            since,
            next: log.end(),
            flow: Flow::Probe,
            in_flight: Vec::new(),
        }
    }

    pub(crate) fn delivery(&self, to: NodeId, term: Term, log: &Log) -> Option<Delivery> {
        let entries = |indexes| Some(Delivery::Entries { to, term, indexes });
        match self.flow {
            Flow::Probe if self.in_flight.is_empty() => {
                let next = self.next.max(log.start());
                entries(next..next)
            }
            Flow::Stream if self.next < log.start() => Some(Delivery::Snapshot { to }),
            Flow::Stream if self.next < log.end() && self.in_flight.len() < WINDOW => {
                entries(self.next..log.end())
            }
            _ => None,
        }
    }

    pub(crate) fn is_paused(&self) -> bool {
        matches!(self.flow, Flow::Paused(_))
    }

    /// Whether the follower still needs the snapshot of this request.
    pub(crate) fn awaits_snapshot(&self, ticket: Ticket) -> bool {
        self.flow == Flow::Snapshot(ticket.number)
    }

    /// Whether the flow depends on the answer to this request.
    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.in_flight.iter().any(|(number, _)| *number == ticket.number)
    }

    fn change(&mut self, flow: Flow) {
        self.flow = flow;
        self.in_flight.clear();
    }

    pub(crate) fn sent_entries(&mut self, ticket: Ticket, last: Option<EntryId>) {
        self.next = after(last);
        self.in_flight.push((ticket.number, ticket.sent));
    }

    pub(crate) fn sent_snapshot(&mut self, ticket: Ticket) {
        self.change(Flow::Snapshot(ticket.number));
    }

    pub(crate) fn pause(&mut self, until: Time) {
        self.change(Flow::Paused(until));
    }

    /// The follower has renewed its promise.
    pub(crate) fn note_contact(&mut self, ticket: Ticket) {
        self.answered_at = self.answered_at.max(Some(ticket.sent));
        self.answered = self.answered.max(Some(ticket.number));
    }

    /// The follower has all entries up to `last` on its disk.
    pub(crate) fn note_stored(&mut self, ticket: Ticket, last: Option<EntryId>) {
        self.matched = self.matched.max(last);
        if (self.flow == Flow::Probe && self.awaits(ticket)) || self.awaits_snapshot(ticket) {
            self.change(Flow::Stream);
            self.next = after(self.matched);
        }
        self.next = self.next.max(after(self.matched));
        self.in_flight.retain(|(number, _)| *number > ticket.number);
    }

    /// The follower lacks the entry at `lacked`. Its log may match up to `retry_after`.
    pub(crate) fn note_mismatch(
        &mut self,
        lacked: EntryIndex,
        retry_after: Option<EntryIndex>,
        log: &Log,
    ) {
        let hint = retry_after.map_or(EntryIndex(0), |index| index.min(lacked).next());
        self.next = hint.min(lacked).max(after(self.matched));
        // Streaming from a purged entry begins with a snapshot.
        self.change(if lacked < log.start() { Flow::Stream } else { Flow::Probe });
    }

    /// The follower has answered a heartbeat. Requests that are older than `patience` may be lost.
    pub(crate) fn resume(&mut self, now: Time, patience: Duration) {
        let is_due = match self.flow {
            Flow::Paused(until) => now >= until,
            _ => self.in_flight.first().is_some_and(|(_, sent)| now > *sent + patience),
        };
        if is_due {
            self.change(Flow::Probe);
        }
    }
}
