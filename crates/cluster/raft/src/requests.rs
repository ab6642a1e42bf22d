//! Handles requests and snapshots from other nodes.
//!
//! raft-rs produces the responses, but each request is validated first. This module rejects
//! requests that would violate a lease, as well as those that would make raft-rs panic because it
//! assumes that a disk never loses an entry.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{EntryId, Term};
use aryavarth_topology::NodeId;

use crate::library::{MAX_TERM_OR_INDEX, RaftRsAdapter};
use crate::log::{Log, index_after};
use crate::membership::Membership;
use crate::protocol::{
    DeferredReply, ElectionKind, RaftLogEntry, Request, RequestBody, Response, Vote, VoteChoice,
};
use crate::raft::Raft;

/// Returns whether the term and index of `id` are within the range that a real group can reach.
pub(crate) fn is_valid_entry_id(id: EntryId) -> bool {
    id.term.0.max(id.index.0) <= MAX_TERM_OR_INDEX
}

impl<D: Clone> Raft<D> {
    /// Processes a request from another node and returns the reply.
    pub fn receive(&mut self, request: Request<D>) -> DeferredReply {
        let from = request.from;
        let term = request.term;
        let is_append = matches!(request.body, RequestBody::Append { .. });
        let is_heartbeat = matches!(request.body, RequestBody::Heartbeat { .. });
        let was_syncing = !self.is_synced(self.outputs.config_commit);
        let answer = match self.check(request) {
            Ok(body) => self.answer(from, term, body),
            Err(refusal) => refusal,
        };
        let after = match answer {
            Response::Accepted if is_append && !planted!(AckBeforeSync) => self.outputs.written,
            _ if planted!(VoteBeforeSync) => self.outputs.synced,
            // Respond without waiting if a sync that records a committed configuration change was
            // already pending when this heartbeat arrived. If every heartbeat waited for that sync,
            // a slow disk could cause the leader's lease to expire.
            Response::Accepted if is_heartbeat && was_syncing => {
                return DeferredReply { answer: Response::Syncing, after: self.outputs.vote };
            }
            _ => self.outputs.vote.max(self.outputs.config_commit),
        };
        DeferredReply { answer, after }
    }

    fn answer(&mut self, from: NodeId, term: Term, body: RequestBody<D>) -> Response {
        let answer = self.library.receive(from, term, &body);
        if matches!(
            (&body, answer),
            (RequestBody::Vote { ballot: ElectionKind::PreVote, .. }, Response::Accepted)
        ) {
            self.yield_to_candidate();
        }
        match body {
            RequestBody::Append { entries, .. } => self.advance_with_entries(entries),
            _ => self.advance(),
        }
        answer
    }

    /// Validates a request. Returns the part that is safe to pass to raft-rs, or the response that
    /// rejects it.
    fn check(
        &mut self,
        Request { from, term, lease, body }: Request<D>,
    ) -> Result<RequestBody<D>, Response> {
        self.check_sender(from, term)?;
        match body {
            RequestBody::Vote { ballot, last, committed } => {
                let is_bound = ballot != ElectionKind::Transfer && self.is_bound_against(from);
                let wins_tie =
                    ballot == ElectionKind::PreVote && self.wins_pre_vote_tiebreak(from, last);
                if is_bound || wins_tie || !last.is_none_or(is_valid_entry_id) {
                    return Err(Response::Refused);
                }
                Ok(RequestBody::Vote { ballot, last, committed: self.committable(committed) })
            }
            RequestBody::Append { previous, entries, committed } => {
                self.follow(from, term)?;
                self.adopt_lease(from, lease);
                self.check_append(previous, entries, committed)
            }
            RequestBody::Heartbeat { matched, committed } => {
                self.follow(from, term)?;
                self.adopt_lease(from, lease);
                self.check_agreement(matched.into_iter())?;
                if matched.is_some_and(|matched| !self.log().is_present_or_purged(matched)) {
                    return Err(Response::Mismatch { retry_after: None });
                }
                Ok(RequestBody::Heartbeat { matched, committed: self.committable(committed) })
            }
            RequestBody::TakeOver => {
                let is_leader = self.vote == Vote { term, choice: VoteChoice::Leader(from) };
                (is_leader && self.may_campaign()).then_some(body).ok_or(Response::Refused)
            }
        }
    }

    fn check_sender(&self, from: NodeId, term: Term) -> Result<(), Response> {
        let is_valid = from != NodeId(0) && from != self.node() && term.0 <= MAX_TERM_OR_INDEX;
        is_valid.then_some(()).ok_or(Response::Refused)
    }

    /// Returns whether voting for `candidate` could violate a lease. Voting for the lease holder
    /// itself is safe, because it campaigns only after giving up its lease.
    fn is_bound_against(&self, candidate: NodeId) -> bool {
        let promised_to = self.timer.lease_holder(self.now).filter(|_| !planted!(PromiseBroken));
        self.leading.is_some()
            || self.timer.may_have_outstanding_lease(self.now)
            || promised_to.is_some_and(|leader| leader != candidate)
    }

    /// Checks whether this node can safely commit up to the position that a peer has reported as
    /// committed. If so, returns that position.
    fn committable(&self, reported: Option<EntryId>) -> Option<EntryId> {
        reported.filter(|id| !self.is_installing && self.log().id_at(id.index) == Some(*id))
    }

    /// Checks that none of the leader's entries conflicts with a locally committed entry.
    fn check_agreement(&self, mut theirs: impl Iterator<Item = EntryId>) -> Result<(), Response> {
        let own = theirs.find_map(|id| self.log().conflicting_committed_entry(id));
        own.map_or(Ok(()), |own| Err(Response::Contradiction(own)))
    }

    fn check_append(
        &self,
        mut previous: Option<EntryId>,
        mut entries: Vec<RaftLogEntry<D>>,
        committed: Option<EntryId>,
    ) -> Result<RequestBody<D>, Response> {
        if self.is_installing || !previous.into_iter().chain(committed).all(is_valid_entry_id) {
            return Err(Response::Refused);
        }
        self.check_agreement(previous.into_iter().chain(entries.iter().map(|entry| entry.id)))?;
        // Strip the entries that are already committed, because raft-rs ignores an entire request
        // that starts with one.
        if !planted!(UnstoredEntriesAccepted) {
            let known =
                entries.partition_point(|it| it.id.index < index_after(self.log().committed()));
            previous = entries.drain(..known).next_back().map(|entry| entry.id).or(previous);
        }
        Ok(RequestBody::Append { previous, entries, committed })
    }

    /// Accepts `leader` as the leader of `term` and renews its lease.
    fn follow(&mut self, leader: NodeId, term: Term) -> Result<(), Response> {
        self.check_sender(leader, term)?;
        if term == self.vote.term
            && matches!(self.vote.choice, VoteChoice::Leader(known) if known != leader)
        {
            // Two leaders in one term mean that a voter has forgotten its vote, so entries with the
            // same id may differ.
            return Err(self.last_committed().map_or(Response::Refused, Response::Contradiction));
        }
        if self.library.vote() != (Vote { term, choice: VoteChoice::Leader(leader) }) {
            let body = RequestBody::Heartbeat { matched: None, committed: None };
            match self.answer(leader, term, body) {
                Response::Accepted => {}
                refusal => return Err(refusal),
            }
        }
        self.grant_lease(leader);
        Ok(())
    }

    /// Adopts and persists the leader's lease duration, so that this node honors the full lease
    /// even after a restart.
    fn adopt_lease(&mut self, leader: NodeId, lease: Duration) {
        if lease != self.timer.leader_lease && !planted!(PromiseTooShort) {
            self.timer.leader_lease = lease;
            self.write_vote();
            self.grant_lease(leader);
        }
    }

    pub(crate) fn grant_lease(&mut self, leader: NodeId) {
        self.timer.grant_lease(leader, self.library.log().members(), self.now);
    }

    /// Accepts the sender of a snapshot as the leader. `base` is the last entry that the snapshot
    /// covers. Call this before writing any record of the snapshot.
    ///
    /// # Errors
    /// Returns the rejection to send if the sender cannot be accepted as leader, or if `base` could
    /// not be in the log of a correctly working leader.
    pub fn accept_snapshot(
        &mut self,
        leader: NodeId,
        term: Term,
        base: EntryId,
    ) -> Result<(), Response> {
        self.follow(leader, term)?;
        self.check_agreement([base].into_iter())?;
        let is_possible = is_valid_entry_id(base)
            && base.term <= term
            && (self.log().is_present_or_purged(base) || Some(base) > self.last_committed());
        is_possible.then_some(()).ok_or(Response::Refused)
    }

    /// Starts installing a snapshot up to `base` once all of its records have arrived. Returns
    /// false if the log already contains `base`, in which case the caller keeps the log.
    ///
    /// Otherwise, the caller must wait until all [writes](Raft::write_count) are synced, clear the
    /// log on disk, and call [`finish_snapshot_install`](Raft::finish_snapshot_install).
    ///
    /// # Errors
    /// Returns the same rejections as [`accept_snapshot`](Raft::accept_snapshot).
    pub fn begin_snapshot_install(
        &mut self,
        leader: NodeId,
        term: Term,
        base: EntryId,
    ) -> Result<bool, Response> {
        self.accept_snapshot(leader, term, base)?;
        self.is_installing =
            !self.log().is_present_or_purged(base) || planted!(SnapshotDropsEntries);
        self.library.advance_commit(self.committable(Some(base)));
        self.advance();
        Ok(self.is_installing)
    }

    /// Reports that a snapshot has replaced the log and is durable.
    pub fn finish_snapshot_install(&mut self, base: EntryId, members: Membership) {
        (self.is_installing, self.applied) = (false, Some(base));
        let log = Log::new(Some(base), Some((base, Arc::new(members))));
        self.library = RaftRsAdapter::new(self.node(), self.vote, log);
    }
}
