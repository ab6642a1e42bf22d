//! Replicates entries and snapshots to followers and processes their responses.
//!
//! ```text
//!  raft-rs ─▶ ReplicationTask ─▶ the caller reads entries ─▶ request ─▶ response ─▶ raft-rs
//! ```
//!
//! On its own, raft-rs would resend a probe after every heartbeat. Because an entry can be as large
//! as a gigabyte, this module resends a request only after it has failed.

use std::ops::Range;

use aryavarth::{EntryIndex, Term};
use aryavarth_topology::NodeId;

use crate::followers::Follower;
use crate::library::ReplicationMode;
use crate::log::index_after;
use crate::protocol::{
    OutgoingRequest, Output, RaftLogEntry, RequestBody, RequestSummary, RequestTicket, Response,
};
use crate::raft::Raft;

/// Maximum number of append requests in flight to one follower.
const MAX_APPENDS_IN_FLIGHT: usize = 16;

/// The data that the leader should send to a follower next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicationTask {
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
    pub(crate) fn reset_follower_progress(&mut self, node: NodeId) {
        let unknown = Follower::new(self.outputs.next_request, self.now);
        if let Some(follower) = self.follower_mut(node) {
            *follower = unknown;
            self.library.reset_progress(node);
        }
    }

    /// Returns what should be sent to each follower next. The entries can be read once the caller
    /// has performed all writes issued so far.
    pub fn replication_tasks(&self) -> impl Iterator<Item = ReplicationTask> {
        let followers = self.leading.iter().flat_map(|leader| leader.followers.keys());
        followers.filter_map(|to| self.delivery(*to))
    }

    fn delivery(&self, to: NodeId) -> Option<ReplicationTask> {
        let follower = self.follower(to).filter(|it| self.now >= it.paused_until)?;
        let end = self.log().next_index();
        let in_flight = follower.in_flight.len();
        let entries = |indexes| ReplicationTask::Entries { to, term: self.vote.term, indexes };
        match self.library.replication_mode(to)? {
            ReplicationMode::Snapshot => {
                follower.snapshot.is_none().then_some(ReplicationTask::Snapshot { to })
            }
            ReplicationMode::Stream(next) if next < end => {
                (in_flight < MAX_APPENDS_IN_FLIGHT).then(|| entries(next..end))
            }
            // Send just one entry as a probe, because the follower's log may not match ours or the
            // link may be slow.
            ReplicationMode::Probe(next) | ReplicationMode::Stream(next) => (in_flight == 0
                && index_after(follower.matched) < end)
                .then(|| entries(next..end.min(next.next()))),
        }
    }

    /// Returns whether a replication task is still current, meaning that it starts with the entry
    /// that the follower needs next.
    pub fn is_replication_task_needed(&self, delivery: &ReplicationTask) -> bool {
        let ReplicationTask::Entries { to, term, indexes } = delivery else { return false };
        let Some(ReplicationTask::Entries { indexes: due, .. }) = self.delivery(*to) else {
            return false;
        };
        (*term, indexes.start, indexes.is_empty()) == (self.vote.term, due.start, due.is_empty())
    }

    /// Builds the append request for a replication task. `entries` may be just a prefix of the
    /// task's range. Returns `None` if the follower no longer needs them.
    pub fn send_entries(
        &mut self,
        delivery: &ReplicationTask,
        entries: Vec<RaftLogEntry<D>>,
    ) -> Option<OutgoingRequest<D>> {
        let &ReplicationTask::Entries { to, term, .. } = delivery else { return None };
        let matched =
            self.follower(to).filter(|_| self.is_replication_task_needed(delivery))?.matched;
        let previous = self.library.send_entries(to, entries.len());
        let last = entries.last().map(|entry| entry.id).or(previous);
        let committed = self.advertised_commit().min(last);
        let subject = RequestSummary::Append { previous, last, matched, committed };
        let ticket = self.outputs.new_request_ticket(to, term, subject, self.now);
        let follower = self.follower_mut(to)?;
        follower.in_flight.push(ticket.number);
        follower.commit_sent = committed;
        let body = RequestBody::Append { previous, entries, committed };
        Some(OutgoingRequest { ticket, request: self.build_request(term, body) })
    }

    /// Starts sending a snapshot of the applied state to a follower, which responds with
    /// [`Response::Installed`]. Returns `None` if the follower no longer needs a snapshot.
    pub fn send_snapshot(&mut self, to: NodeId) -> Option<RequestTicket> {
        self.delivery(to).filter(|due| *due == ReplicationTask::Snapshot { to })?;
        let ticket =
            self.outputs.new_request_ticket(to, self.vote.term, RequestSummary::Snapshot, self.now);
        let follower = self.follower_mut(to)?;
        follower.in_flight.clear();
        follower.reset_failures();
        follower.snapshot = Some(ticket.number);
        Some(ticket)
    }

    /// Returns whether the follower still needs the snapshot that is being sent to it. `ticket`
    /// identifies the snapshot request.
    pub fn is_awaiting_snapshot(&self, ticket: RequestTicket) -> bool {
        self.follower(ticket.to).is_some_and(|it| it.snapshot == Some(ticket.number))
    }

    /// Briefly pauses replication to a follower, for example because the entries it needs cannot be
    /// read. Heartbeats are still sent.
    pub fn pause_replication(&mut self, node: NodeId) {
        let until = self.now + self.timeouts.election.start;
        self.follower_mut(node).into_iter().for_each(|follower| follower.paused_until = until);
    }

    /// Processes a follower's response to a request from this leader.
    pub(crate) fn handle_follower_response(&mut self, ticket: RequestTicket, response: Response) {
        let to = ticket.to;
        let now = self.now;
        let last_committed = self.last_committed();
        let follower = self.leading.as_mut().and_then(|leader| leader.followers.get_mut(&to));
        let Some(follower) = follower.filter(|it| ticket.number >= it.since) else { return };
        let ends_snapshot = follower.snapshot.take_if(|it| *it == ticket.number).is_some();
        match (ticket.subject, response) {
            (RequestSummary::Heartbeat { committed }, Response::Accepted | Response::Syncing) => {
                if !follower.was_seen_within(self.timeouts.lease, now) {
                    follower.reset_failures();
                }
                follower.round_trip = now.0.saturating_sub(ticket.sent.0).min(self.timeouts.lease);
                follower.record_contact(ticket, now);
                follower.commit_known =
                    follower.commit_known.max(committed.filter(|_| response == Response::Accepted));
            }
            (RequestSummary::Append { last, committed, .. }, Response::Accepted) => {
                follower.record_contact(ticket, now);
                follower.record_append_delivered(ticket);
                follower.matched = follower.matched.max(last);
                follower.commit_known = follower.commit_known.max(committed);
            }
            (RequestSummary::Append { previous, matched, .. }, Response::Mismatch { .. })
                if previous > matched =>
            {
                follower.record_contact(ticket, now);
                follower.record_append_delivered(ticket);
            }
            // The follower has lost an entry that it previously acknowledged. Reset its progress so
            // that the missing entries are sent again.
            (_, Response::Mismatch { .. }) => {
                if let Some(entry) = follower.matched {
                    self.outputs.push(Output::Lost { follower: to, entry });
                }
                return self.reset_follower_progress(to);
            }
            (_, Response::Installed(base))
                if ends_snapshot
                    && base.index < index_after(last_committed)
                    && Some(base) <= last_committed =>
            {
                follower.matched = follower.matched.max(Some(base));
            }
            _ if ends_snapshot => {
                self.library.report_failure(to);
                return self.pause_replication(to);
            }
            (_, Response::Deferred) if follower.in_flight.contains(&ticket.number) => {
                follower.in_flight.clear();
                follower.reset_failures();
                return self.library.report_failure(to);
            }
            _ if follower.in_flight.contains(&ticket.number) => {
                follower.record_append_failure(ticket, now);
                return self.library.report_failure(to);
            }
            _ => return,
        }
        self.library.handle_response(ticket, response);
        follower
            .snapshot
            .take_if(|_| self.library.replication_mode(to) != Some(ReplicationMode::Snapshot));
    }
}
