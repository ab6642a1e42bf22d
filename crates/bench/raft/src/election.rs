//! Elections with a pre-vote, and the promise on which the lease of a leader relies.

use std::collections::BTreeSet;

use crate::{Ballot, Body, EntryId, Message, NodeId, Raft, Role, Term, Vote};

pub(crate) struct Campaign {
    ballot: Ballot,
    term: Term,
    granted: BTreeSet<NodeId>,
}

impl Raft {
    /// Promises to vote for no other node during one lease.
    pub(crate) fn promise(&mut self) {
        self.promised_until = self.now + self.config.lease;
        self.postpone_campaign();
    }

    pub(crate) fn postpone_campaign(&mut self) {
        let earlier = self.config.voters.iter().take_while(|voter| **voter != self.config.node);
        let place = earlier.count() as u32 + 1;
        self.campaign_at = self.now + self.config.lease + self.config.turn * place;
    }

    pub(crate) fn withholds_votes(&self) -> bool {
        matches!(self.role, Role::Leader(_))
            || (self.now < self.promised_until && !planted!(PromiseBroken))
    }

    pub(crate) fn campaign(&mut self, ballot: Ballot) {
        let (node, term, last) = (self.config.node, self.vote.term + 1, self.last());
        self.role = Role::Candidate(Campaign { ballot, term, granted: BTreeSet::new() });
        self.postpone_campaign();
        if ballot == Ballot::Vote {
            self.save_vote(Vote { term, candidate: Some(node) });
        }
        for voter in self.config.voters.clone() {
            let body = match voter == node {
                true => Body::Granted(ballot),
                false => Body::RequestVote { ballot, last },
            };
            match ballot {
                Ballot::PreVote => self.send(voter, Message { term, body }),
                Ballot::Vote => self.send_when_synced(voter, body),
            }
        }
    }

    /// Answers a request for a vote. A refusal needs no message.
    pub(crate) fn consider(&mut self, from: NodeId, term: Term, ballot: Ballot, last: EntryId) {
        let is_free = term > self.vote.term
            || self.vote.candidate.is_none_or(|candidate| candidate == from)
            || planted!(VotesTwice);
        if !is_free || (last < self.last() && !planted!(ShorterLogElected)) {
            return;
        }
        match ballot {
            Ballot::PreVote => self.send(from, Message { term, body: Body::Granted(ballot) }),
            Ballot::Vote => {
                self.save_vote(Vote { term, candidate: Some(from) });
                self.postpone_campaign();
                self.send_when_synced(from, Body::Granted(ballot));
            }
        }
    }

    pub(crate) fn count_vote(&mut self, from: NodeId, term: Term, ballot: Ballot) {
        let Role::Candidate(campaign) = &mut self.role else { return };
        if (campaign.ballot, campaign.term) != (ballot, term) {
            return;
        }
        campaign.granted.insert(from);
        if campaign.granted.len() >= self.config.majority() {
            match ballot {
                Ballot::PreVote => self.campaign(Ballot::Vote),
                Ballot::Vote => self.lead(),
            }
        }
    }
}
