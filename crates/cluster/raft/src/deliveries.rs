//! Replicates entries and snapshots to followers and processes their responses.
//!
//! ```text
//!  raft-rs: what is next ─▶ Delivery ─▶ the caller reads entries ─▶ request ─▶ answer ─▶ raft-rs
//! ```
//!
//! On its own, raft-rs would resend a probe after every heartbeat. Because an entry can be as large
//! as a gigabyte, this module resends a request only after it has failed.

use std::ops::Range;

use aryavarth::{EntryIndex, Term};
use aryavarth_topology::NodeId;

use crate::followers::Follower;
use crate::library::Flow;
use crate::log::after;
use crate::protocol::{Body, Entry, Outgoing, Output, Response, Subject, Ticket};
use crate::raft::Raft;

/// Maximum number of append requests in flight to one follower.
const WINDOW: usize = 16;

/// The data that the leader should send to a follower next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The follower needs log entries. The caller reads a prefix of `indexes`, which may be an
    /// empty range, and calls [`Raft::send_entries`].
    Entries { to: NodeId, term: Term, indexes: Range<EntryIndex> },
    /// The follower needs a snapshot, so the caller should call [`Raft::send_snapshot`].
    Snapshot { to: NodeId },
}

impl<D: Clone> Raft<D> {
    pub(crate) fn follower(&self, node: NodeId) -> Option<&Follower> {
        self.leading.as_ref()?.followers.get(&node)
    }

    pub(crate) fn follower_mut(&mut self, node: NodeId) -> Option<&mut Follower> {
        self.leading.as_mut()?.followers.get_mut(&node)
    }

    /// Updates the leader's follower table so that it contains exactly the other members of the
    /// group.
    pub(crate) fn update_followers(&mut self) {
        let Some(leader) = &mut self.leading else { return };
        let members = self.library.log().members().addresses();
        let since = self.outputs.next_request;
        leader.followers.retain(|node, _| members.contains_key(node));
        for node in members.keys().filter(|node| **node != self.library.node()) {
            leader.followers.entry(*node).or_insert_with(|| Follower::new(since, self.now));
        }
    }

    /// Resets a follower's replication progress, because its replica may have been recreated.
    pub(crate) fn forget_follower(&mut self, node: NodeId) {
        let unknown = Follower::new(self.outputs.next_request, self.now);
        if let Some(follower) = self.follower_mut(node) {
            *follower = unknown;
            self.library.forget(node);
        }
    }

    /// Returns what should be sent to each follower next. The entries can be read once the caller
    /// has performed all writes issued so far.
    pub fn deliveries(&self) -> impl Iterator<Item = Delivery> {
        let followers = self.leading.iter().flat_map(|leader| leader.followers.keys());
        followers.filter_map(|to| self.delivery(*to))
    }

    fn delivery(&self, to: NodeId) -> Option<Delivery> {
        let follower = self.follower(to).filter(|it| self.now >= it.paused_until)?;
        let end = self.log().end();
        let in_flight = follower.in_flight.len();
        let entries = |indexes| Delivery::Entries { to, term: self.vote.term, indexes };
        match self.library.flow(to)? {
            Flow::Snapshot => follower.snapshot.is_none().then_some(Delivery::Snapshot { to }),
            Flow::Stream(next) if next < end => (in_flight < WINDOW).then(|| entries(next..end)),
            // Probe with one entry: the logs may differ, or the line may be slow.
            Flow::Probe(next) | Flow::Stream(next) => (in_flight == 0
                && after(follower.matched) < end)
                .then(|| entries(next..end.min(next.next()))),
        }
    }

    /// Returns whether the follower still needs the entries at the start of `delivery`.
    pub fn is_due(&self, delivery: &Delivery) -> bool {
        let Delivery::Entries { to, term, indexes } = delivery else { return false };
        let Some(Delivery::Entries { indexes: due, .. }) = self.delivery(*to) else { return false };
        (*term, indexes.start, indexes.is_empty()) == (self.vote.term, due.start, due.is_empty())
    }

    /// Builds the append request for the first entries of `delivery`. Returns `None` if the
    /// follower no longer needs them.
    pub fn send_entries(
        &mut self,
        delivery: &Delivery,
        entries: Vec<Entry<D>>,
    ) -> Option<Outgoing<D>> {
        let &Delivery::Entries { to, term, .. } = delivery else { return None };
        let matched = self.follower(to).filter(|_| self.is_due(delivery))?.matched;
        let previous = self.library.send_entries(to, entries.len());
        let last = entries.last().map(|entry| entry.id).or(previous);
        let committed = self.reportable().min(last);
        let subject = Subject::Append { previous, last, matched, committed };
        let ticket = self.outputs.ticket(to, term, subject, self.now);
        let follower = self.follower_mut(to)?;
        follower.in_flight.push(ticket.number);
        follower.commit_sent = committed;
        let body = Body::Append { previous, entries, committed };
        Some(Outgoing { ticket, request: self.request(term, body) })
    }

    /// Starts sending a snapshot of the applied state to a follower, which responds with
    /// [`Response::Installed`]. Returns `None` if the follower no longer needs a snapshot.
    pub fn send_snapshot(&mut self, to: NodeId) -> Option<Ticket> {
        self.delivery(to).filter(|due| *due == Delivery::Snapshot { to })?;
        let ticket = self.outputs.ticket(to, self.vote.term, Subject::Snapshot, self.now);
        let follower = self.follower_mut(to)?;
        follower.in_flight.clear();
        follower.forget_failures();
        follower.snapshot = Some(ticket.number);
        Some(ticket)
    }

    /// Returns whether the in-flight snapshot identified by `ticket` is still needed.
    pub fn awaits_snapshot(&self, ticket: Ticket) -> bool {
        self.follower(ticket.to).is_some_and(|it| it.snapshot == Some(ticket.number))
    }

    /// Briefly pauses replication to a follower, for example because the entries it needs cannot be
    /// read. Heartbeats are still sent.
    pub fn pause(&mut self, node: NodeId) {
        let until = self.now + self.timeouts.election.start;
        self.follower_mut(node).into_iter().for_each(|follower| follower.paused_until = until);
    }

    /// Processes a follower's response to a request from this leader.
    pub(crate) fn note_answer(&mut self, ticket: Ticket, answer: Response) {
        let to = ticket.to;
        let now = self.now;
        let last_committed = self.last_committed();
        let follower = self.leading.as_mut().and_then(|leader| leader.followers.get_mut(&to));
        let Some(follower) = follower.filter(|it| ticket.number >= it.since) else { return };
        let ends_snapshot = follower.snapshot.take_if(|it| *it == ticket.number).is_some();
        match (ticket.subject, answer) {
            (Subject::Heartbeat { committed }, Response::Accepted | Response::Syncing) => {
                if !follower.was_seen_within(self.timeouts.lease, now) {
                    follower.forget_failures();
                }
                follower.round_trip = now.0.saturating_sub(ticket.sent.0).min(self.timeouts.lease);
                follower.note_contact(ticket, now);
                follower.commit_known =
                    follower.commit_known.max(committed.filter(|_| answer == Response::Accepted));
            }
            (Subject::Append { last, committed, .. }, Response::Accepted) => {
                follower.note_contact(ticket, now);
                follower.note_arrival(ticket);
                follower.matched = follower.matched.max(last);
                follower.commit_known = follower.commit_known.max(committed);
            }
            (Subject::Append { previous, matched, .. }, Response::Mismatch { .. })
                if previous > matched =>
            {
                follower.note_contact(ticket, now);
                follower.note_arrival(ticket);
            }
            // The follower has lost an entry that it previously acknowledged. Reset its progress so
            // that the missing entries are sent again.
            (_, Response::Mismatch { .. }) => {
                if let Some(entry) = follower.matched {
                    self.outputs.push(Output::Lost { follower: to, entry });
                }
                return self.forget_follower(to);
            }
            (_, Response::Installed(base))
                if ends_snapshot
                    && base.index < after(last_committed)
                    && Some(base) <= last_committed =>
            {
                follower.matched = follower.matched.max(Some(base));
            }
            _ if ends_snapshot => {
                self.library.report_failure(to);
                return self.pause(to);
            }
            (_, Response::Deferred) if follower.in_flight.contains(&ticket.number) => {
                follower.in_flight.clear();
                follower.forget_failures();
                return self.library.report_failure(to);
            }
            _ if follower.in_flight.contains(&ticket.number) => {
                follower.note_failure(ticket, now);
                return self.library.report_failure(to);
            }
            _ => return,
        }
        self.library.answered(ticket, answer);
        follower.snapshot.take_if(|_| self.library.flow(to) != Some(Flow::Snapshot));
    }
}
