//! Turns the decisions of raft-rs into writes and requests. This step runs after every input to
//! raft-rs.
//!
//! # Invariants
//! The following invariants and those of the [log](crate::log) are asserted before a write is
//! handed to the caller.
//! - The term never decreases, and a node votes for at most one candidate per term.
//! - No entry has a higher term than the node's current term, and a leader never truncates its log.

use std::mem;
use std::sync::Arc;

use aryavarth::{EntryId, Term};

use crate::leader::Leader;
use crate::protocol::{
    ElectionKind, Output, Payload, RaftLogEntry, Request, RequestBody, RequestSummary, VoteChoice,
    Write,
};
use crate::raft::{Raft, Role};

impl<D: Clone> Raft<D> {
    pub(crate) fn advance(&mut self) {
        self.advance_with_entries(Vec::new());
    }

    /// Processes all pending output of raft-rs. `input_entries` holds the complete entries of the
    /// most recent input, because raft-rs only sees entries without their payloads.
    pub(crate) fn advance_with_entries(&mut self, mut input_entries: Vec<RaftLogEntry<D>>) {
        loop {
            self.save_vote();
            self.handle_role_change();
            self.send_requests();
            if let Some((first, ready)) = self.library.take_new_entries() {
                input_entries.retain(|entry| entry.id.index >= first.index);
                if input_entries.is_empty() {
                    input_entries.push(RaftLogEntry { id: first, payload: Payload::NoOp });
                }
                assert_eq!(
                    input_entries[0].id, first,
                    "raft-rs appends an entry that it was not given"
                );
                self.append(mem::take(&mut input_entries));
                self.library.register_pending_sync(ready, self.outputs.written);
                self.library.apply_committed_config();
            } else if let Some(up_to) = self.next_commit() {
                self.commit(up_to);
            } else {
                return;
            }
        }
    }

    fn save_vote(&mut self) {
        let old = self.vote;
        let new = self.library.vote();
        // raft-rs forgets a leader that has gone silent. Keep that leader in the stored vote, so
        // that the lease promised to it is still honored after a restart.
        if new == old || (new.term == old.term && matches!(old.choice, VoteChoice::Leader(_))) {
            return;
        }
        let is_allowed = match new.choice {
            VoteChoice::Open => new.term > old.term,
            VoteChoice::Candidate(candidate) => old.can_vote_for(new.term, candidate),
            VoteChoice::Leader(_) => new.term >= old.term,
        };
        assert!(is_allowed, "{new:?} cannot follow {old:?}");
        match new.choice {
            VoteChoice::Candidate(node) if node == self.node() => self.timer.begin_term(self.now),
            VoteChoice::Candidate(_) => self.timer.postpone_election(self.now),
            VoteChoice::Leader(_) => self.timer.attempts = 0,
            VoteChoice::Open => {}
        }
        self.vote = new;
        self.write_vote();
    }

    pub(crate) fn write_vote(&mut self) {
        self.outputs.write(Write::Vote(self.vote, self.timer.leader_lease));
        self.outputs.vote = self.outputs.written;
    }

    pub(crate) fn build_request(&self, term: Term, body: RequestBody<D>) -> Request<D> {
        Request { from: self.node(), term, lease: self.timeouts.lease, body }
    }

    fn handle_role_change(&mut self) {
        let leads = self.library.role() == Role::Leader;
        if leads && self.leading.is_none() {
            self.leading = Some(Box::new(Leader::new(self.now)));
            self.update_followers();
        } else if !leads && self.leading.take().is_some() {
            self.timer.postpone_election(self.now);
        }
    }

    fn send_requests(&mut self) {
        for (to, term, body) in self.library.take_requests() {
            let subject = match body {
                RequestBody::Vote { ballot, .. } => RequestSummary::Vote(ballot),
                _ => RequestSummary::TakeOver,
            };
            if subject == RequestSummary::Vote(ElectionKind::PreVote) {
                self.open_pre_votes.insert(to, self.now);
            }
            self.outputs.send(to, subject, self.build_request(term, body), self.now);
        }
    }

    /// Appends a non-empty list of entries, replacing any existing entries at or after the first
    /// one's index.
    pub(crate) fn append(&mut self, entries: Vec<RaftLogEntry<D>>) {
        let log = self.library.log_mut();
        let first = entries[0].id;
        if first.index < log.next_index() {
            assert!(self.leading.is_none(), "a leader replaces its entry at {first}");
            log.truncate(first.index);
            self.outputs.write(Write::TruncateAfter(log.last()));
        }
        for RaftLogEntry { id, payload } in &entries {
            assert!(
                id.index == log.next_index() && id.term <= self.vote.term,
                "entry {id} is out of order"
            );
            log.extend_to(*id);
            if let Payload::Members(members) = payload {
                log.add_config(*id, Arc::clone(members));
            }
        }
        self.outputs.write(Write::Append(entries));
    }

    /// Returns the entry to which the commit position should advance next. Each step commits at
    /// most one configuration change.
    fn next_commit(&mut self) -> Option<EntryId> {
        // Commit the second-newest configuration in the log, so that the active configuration is at
        // most one change behind. If it were two changes behind, nodes that are no longer voters
        // could elect this node.
        if !planted!(ConfigurationsLag) {
            self.library.advance_commit(self.log().implicitly_committed_config());
        }
        let committed = self.library.committed().filter(|it| Some(*it) > self.log().committed())?;
        Some(self.log().next_config_entry_id().map_or(committed, |config| config.min(committed)))
    }

    fn commit(&mut self, up_to: EntryId) {
        let changes_members = self.log().next_config_entry_id() == Some(up_to);
        self.library.log_mut().commit(up_to);
        self.outputs.push(Output::Write(Write::Commit(up_to)));
        if !changes_members {
            return;
        }
        // Write the vote, because that also persists the commit position. Otherwise, this node
        // could restart with the old configuration and wait for nodes that are no longer voters.
        if !planted!(CommitForgotten) {
            self.outputs.write(Write::Vote(self.vote, self.timer.leader_lease));
            self.outputs.config_commit = self.outputs.written;
        }
        if !self.members().is_voter(self.node())
            && let Some(successor) = self.best_successor()
        {
            self.library.transfer_leadership(successor);
            self.send_requests();
        }
        self.library.apply_committed_config();
        self.update_followers();
    }
}
