//! Elections with a pre-vote, and the promise on which the lease of a leader relies.
//!
//! ```text
//!  last request of the leader     promise ends                    pre-vote, vote, new leader
//!     ├──────────── `lease` ───────────┤── `election`, or the turn ──┤── two syncs ──┤
//! ```
//!
//! A follower that answers a leader promises to vote for no other node during one lease. So while a
//! majority keeps that promise, the leader may answer reads alone.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth::{EntryId, Term};
use aryavarth_topology::NodeId;

use crate::Error;
use crate::membership::Membership;
use crate::protocol::{
    Answer, Ballot, Body, Choice, Entry, Payload, RequestNumber, Subject, Ticket, Time, Vote,
};
use crate::raft::{Raft, RoleState};

pub(crate) struct Election {
    promise: Option<Promise>,
    pub campaign_at: Time,
    /// The running pre-vote. Late votes of the current term still count meanwhile.
    pre_vote: Option<Tally>,
    random: fastrand::Rng,
}

#[derive(Clone, Copy)]
struct Promise {
    leader: NodeId,
    until: Time,
}

pub(crate) struct Tally {
    ballot: Ballot,
    term: Term,
    /// Answers to earlier requests do not count.
    since: RequestNumber,
    granted: BTreeSet<NodeId>,
}

impl Election {
    pub fn new(seed: u64) -> Election {
        let random = fastrand::Rng::with_seed(seed);
        Election { promise: None, campaign_at: Time::default(), pre_vote: None, random }
    }
}

impl<D: Clone> Raft<D> {
    /// Creates a new group, and campaigns. Call this on any one member, or on several with the same
    /// members.
    ///
    /// # Errors
    /// [`Error::Change`].
    pub fn initialize(&mut self, members: Membership) -> Result<(), Error> {
        if self.log.last().is_some() || self.vote != Vote::default() {
            return Err(Error::Change("the group exists already"));
        }
        if !members.is_voter(self.node) {
            return Err(Error::Change("this node is not a voter"));
        }
        let payload = Payload::Members(Arc::new(members));
        self.append(vec![Entry { id: EntryId::new(0, 0), payload }]);
        self.begin_pre_vote();
        Ok(())
    }

    pub(crate) fn start_elections(&mut self) {
        match self.leader() {
            // The last promise is not on the disk, so a full one is assumed.
            Some(leader) => self.promise(leader),
            None if self.members().is_only_voter(self.node) => self.begin_pre_vote(),
            None => self.postpone_campaign(),
        }
    }

    /// Promises `leader` to vote for no other node during one lease.
    pub(crate) fn promise(&mut self, leader: NodeId) {
        let until = self.now + self.timeouts.lease;
        self.election.promise = Some(Promise { leader, until });
        self.election.pre_vote = None;
        let in_turn = self.timeouts.turn.map(|turn| {
            let is_earlier = |voter: &NodeId| *voter != leader && *voter < self.node;
            turn * (1 + self.members().voters().filter(is_earlier).count() as u32)
        });
        self.election.campaign_at = until + in_turn.unwrap_or_else(|| self.election_timeout());
    }

    fn promised_to(&self) -> Option<NodeId> {
        let promise = self.election.promise.filter(|promise| self.now < promise.until)?;
        Some(promise.leader)
    }

    fn election_timeout(&mut self) -> std::time::Duration {
        let range = &self.timeouts.election;
        range.start + (range.end - range.start).mul_f64(self.election.random.f64())
    }

    pub(crate) fn postpone_campaign(&mut self) {
        let due = self.now + self.election_timeout();
        self.election.campaign_at = self.election.campaign_at.max(due);
    }

    /// Becomes a follower without a leader, in `term` or in the current term if that is later.
    pub(crate) fn step_down(&mut self, term: Term) {
        if matches!(self.role, RoleState::Leader(_)) {
            self.postpone_campaign();
        }
        self.role = RoleState::Follower;
        self.election.pre_vote = None;
        if term > self.vote.term {
            self.save_vote(Vote { term, choice: Choice::Open });
        }
    }

    /// A voter whose removal is not committed may still be needed: it may have the longest log.
    pub(crate) fn may_lead(&self) -> bool {
        !self.is_installing && self.log.recent_members().any(|it| it.is_voter(self.node))
    }

    /// Starts an election, unless this node leads or has a leader.
    pub fn campaign(&mut self) {
        let is_led = matches!(self.role, RoleState::Leader(_)) || self.promised_to().is_some();
        // While its vote waits for a slow disk, an election is running already.
        if is_led || !self.may_lead() || !self.is_synced(self.writes.vote) {
            self.postpone_campaign();
        } else {
            self.begin_pre_vote();
        }
    }

    fn new_tally(&self, ballot: Ballot) -> Tally {
        let term = Term(self.vote.term.0.saturating_add(1));
        Tally { ballot, term, since: self.next_request, granted: BTreeSet::new() }
    }

    fn begin_pre_vote(&mut self) {
        self.postpone_campaign();
        let tally = self.new_tally(Ballot::PreVote);
        let term = tally.term;
        self.election.pre_vote = Some(tally);
        self.ask_for_votes(Ballot::PreVote, term);
    }

    /// Begins the next term as a candidate. It asks for votes once its own vote is durable, so a node
    /// with a stalled disk deposes no leader.
    pub(crate) fn begin_vote(&mut self, ballot: Ballot) {
        let tally = self.new_tally(ballot);
        self.save_vote(Vote { term: tally.term, choice: Choice::Candidate(self.node) });
        self.role = RoleState::Candidate(tally);
        self.election.pre_vote = None;
        self.election.promise = None;
        self.election.campaign_at = self.now + self.election_timeout();
    }

    pub(crate) fn vote_synced(&mut self) {
        if matches!(self.vote.choice, Choice::Candidate(_)) {
            self.postpone_campaign();
        }
        if let RoleState::Candidate(tally) = &self.role {
            self.ask_for_votes(tally.ballot, tally.term);
        }
    }

    fn ask_for_votes(&mut self, ballot: Ballot, term: Term) {
        let (members, last, node) = (Arc::clone(self.members()), self.log.last(), self.node);
        for voter in members.voters().filter(|voter| *voter != node) {
            self.send(voter, term, Subject::Vote(ballot), Body::Vote { ballot, last });
        }
        let own = self.ticket(node, term, Subject::Vote(ballot));
        self.count_vote(own, ballot, Answer::Accepted);
    }

    pub(crate) fn answer_vote_request(
        &mut self,
        candidate: NodeId,
        term: Term,
        ballot: Ballot,
        last: Option<EntryId>,
    ) -> Answer {
        // The promise does not exclude the leader itself: it campaigns only after ending its lease.
        let is_bound = matches!(self.role, RoleState::Leader(_))
            || (self.promised_to().is_some_and(|it| it != candidate) && !planted!(PromiseBroken));
        if is_bound && ballot != Ballot::Transfer {
            return Answer::Refused;
        }
        if !self.vote.allows(term, candidate) && !planted!(VotesTwice) {
            return Answer::Outdated(self.vote.term);
        }
        let is_complete = last >= self.log.last() || planted!(ShorterLogElected);
        if ballot != Ballot::PreVote {
            self.step_down(term);
            if is_complete {
                self.save_vote(Vote { term: self.vote.term, choice: Choice::Candidate(candidate) });
                self.postpone_campaign();
            }
        }
        if is_complete { Answer::Accepted } else { Answer::Refused }
    }

    pub(crate) fn count_vote(&mut self, ticket: Ticket, ballot: Ballot, answer: Answer) {
        let tally = match (ballot, &mut self.role) {
            (Ballot::PreVote, _) => self.election.pre_vote.as_mut(),
            (_, RoleState::Candidate(tally)) => Some(tally),
            _ => None,
        };
        let Some(tally) = tally.filter(|tally| ticket.number >= tally.since) else { return };
        match answer {
            Answer::Accepted => _ = tally.granted.insert(ticket.to),
            Answer::Outdated(term) if term > self.vote.term => return self.step_down(term),
            _ => return,
        }
        if self.log.members().is_majority(&tally.granted) {
            self.election.pre_vote = None;
            match ballot {
                Ballot::PreVote => self.begin_vote(Ballot::Vote),
                Ballot::Vote | Ballot::Transfer => self.lead(),
            }
        }
    }
}
