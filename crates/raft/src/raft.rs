//! One member of a group: its state, and the inputs that all roles share.
//!
//! ```text
//!  follower ── timeout, and a majority of pre-votes ──▶ candidate ── majority of votes ──▶ leader
//!      ▲                                                    │                                │
//!      └──────────── a later term, or the leader of this one ┴── also: no majority answers ──┘
//! ```

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{EntryId, EntryIndex, Term};
use aryavarth_topology::NodeId;

use crate::election::{Election, Tally};
use crate::leader::Leader;
use crate::log::{Log, after};
use crate::membership::Membership;
use crate::protocol::{
    Answer, Body, Choice, Entry, Outgoing, Output, Payload, Reply, Request, RequestNumber, Subject,
    Ticket, Time, Vote, Write, WriteCount,
};

#[derive(Clone, Debug)]
pub struct Timeouts {
    /// How long a follower votes for no other node after a request of its leader.
    pub lease: Duration,
    /// After the lease, a voter waits for a random time in this range before it campaigns.
    pub election: Range<Duration>,
    /// If set, voters campaign in the order of their ids instead, this far apart.
    pub turn: Option<Duration>,
}

impl Timeouts {
    /// The lease as the leader counts it: shorter, because the rates of clocks may differ by a
    /// tenth.
    pub fn trusted_lease(&self) -> Duration {
        self.lease * 9 / 10
    }

    /// How long a node may take to become the leader in a transfer.
    pub fn transfer(&self) -> Duration {
        self.election.start
    }
}

/// What a member finds on its disk.
#[derive(Clone, Debug)]
pub struct Stored {
    pub vote: Vote,
    pub log: Log,
    pub committed: Option<EntryId>,
    pub applied: Option<EntryId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It receives entries and does not vote.
    Learner,
    Follower,
    Candidate,
    Leader,
}

pub(crate) enum RoleState {
    Follower,
    /// Counts the votes of the current term.
    Candidate(Tally),
    Leader(Box<Leader>),
}

/// Counts of issued, syncing and durable writes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Writes {
    pub issued: WriteCount,
    /// Up to here, the caller was asked for a sync.
    syncing: WriteCount,
    pub synced: WriteCount,
    /// The write of the current vote.
    pub vote: WriteCount,
}

pub struct Raft<D> {
    pub(crate) node: NodeId,
    pub(crate) timeouts: Timeouts,
    pub(crate) now: Time,
    last_tick: Time,
    pub(crate) vote: Vote,
    pub(crate) role: RoleState,
    pub(crate) election: Election,
    pub(crate) log: Log,
    pub(crate) committed: Option<EntryId>,
    /// The newest entry that any leader has reported as committed. The log may lack it.
    pub(crate) reported: Option<EntryId>,
    pub(crate) applied: Option<EntryId>,
    /// While a snapshot replaces the log, the log must not change.
    pub(crate) is_installing: bool,
    pub(crate) writes: Writes,
    pub(crate) next_request: RequestNumber,
    pub(crate) outputs: Vec<Output<D>>,
}

impl<D: Clone> Raft<D> {
    /// Starts as a follower, also after it has led: it may have lost entries that it had sent, and
    /// must not use their ids again. `seed` is for the election timeouts.
    pub fn new(node: NodeId, timeouts: Timeouts, stored: Stored, now: Time, seed: u64) -> Raft<D> {
        let Stored { vote, log, committed, applied } = stored;
        // What was read from the disk may not be synced yet.
        let recovered = WriteCount(1);
        let mut raft = Raft {
            node,
            timeouts,
            now,
            last_tick: now,
            vote,
            role: RoleState::Follower,
            election: Election::new(seed),
            log,
            committed: None,
            reported: None,
            applied,
            is_installing: false,
            writes: Writes { issued: recovered, vote: recovered, ..Writes::default() },
            next_request: RequestNumber::default(),
            outputs: Vec::new(),
        };
        raft.commit(committed.max(applied));
        raft.start_elections();
        raft
    }

    /// Sets the time of the following calls.
    pub fn set_time(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    /// Takes what the caller must do after the calls so far.
    pub fn outputs(&mut self) -> impl Iterator<Item = Output<D>> {
        if self.writes.syncing < self.writes.issued {
            self.writes.syncing = self.writes.issued;
            self.outputs.push(Output::Write(Write::Sync(self.writes.issued)));
        }
        self.outputs.drain(..)
    }

    /// Acts on timeouts, and sends commit updates. Call it at each [`deadline`](Raft::deadline), and
    /// before each [`heartbeat`](Raft::heartbeat).
    pub fn tick(&mut self) {
        // If this process was stalled, silence says nothing about the other nodes.
        let was_stalled = self.now > self.last_tick + self.timeouts.lease;
        self.last_tick = self.now;
        match &mut self.role {
            RoleState::Leader(leader) => {
                if was_stalled {
                    leader.listening_since = self.now;
                }
                self.tick_as_leader();
            }
            _ if was_stalled => self.postpone_campaign(),
            _ if self.now >= self.election.campaign_at => self.campaign(),
            _ => {}
        }
    }

    /// When a timeout ends.
    pub fn deadline(&self) -> Time {
        match &self.role {
            RoleState::Leader(leader) => {
                leader.transfer.as_ref().map_or(Time::NEVER, |it| it.deadline)
            }
            _ => self.election.campaign_at,
        }
    }

    /// Processes the request of another node.
    pub fn receive(&mut self, Request { from, term, body }: Request<D>) -> Reply {
        let is_append = matches!(body, Body::Append { .. });
        let answer = match body {
            Body::Vote { ballot, last } => self.answer_vote_request(from, term, ballot, last),
            Body::Append { previous, entries, committed } => self
                .follow(from, term)
                .map_or_else(|refusal| refusal, |()| self.store(previous, entries, committed)),
            Body::Heartbeat { matched, committed } => self
                .follow(from, term)
                .map_or_else(|refusal| refusal, |()| self.store(matched, Vec::new(), committed)),
            Body::TakeOver => self.take_over(from, term),
        };
        // A heartbeat does not wait for entries: a slow disk must not end the leader's lease.
        let after = match answer {
            Answer::Accepted if is_append && !planted!(AckBeforeSync) => self.writes.issued,
            _ if planted!(VoteBeforeSync) => self.writes.synced,
            _ => self.writes.vote,
        };
        Reply { answer, after }
    }

    /// Processes the answer to a request of this node. Any request except a snapshot may stay
    /// without an answer.
    pub fn answered(&mut self, ticket: Ticket, answer: Answer) {
        match ticket.subject {
            Subject::Vote(ballot) => self.count_vote(ticket, ballot, answer),
            _ => self.note_answer(ticket, answer),
        }
    }

    /// The writes before this [`Write::Sync`] are durable.
    pub fn synced(&mut self, count: WriteCount) {
        let before = self.writes.synced;
        self.writes.synced = before.max(count);
        if before < self.writes.vote && self.writes.vote <= count {
            self.vote_synced();
        }
        self.entries_synced();
    }

    /// The entries up to `index` are applied.
    pub fn applied(&mut self, index: EntryIndex) {
        self.applied = self.applied.max(self.log.id_at(index));
        self.update_readers();
    }

    /// Removes the applied entries up to `index`. Followers that need them are sent a snapshot.
    pub fn purge(&mut self, index: EntryIndex) {
        let up_to = self.applied.and_then(|applied| self.log.id_at(applied.index.min(index)));
        if let Some(up_to) = up_to.filter(|up_to| Some(*up_to) > self.log.purged()) {
            self.log.purge(up_to);
            self.write(Write::Purge(up_to));
        }
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn term(&self) -> Term {
        self.vote.term
    }

    pub fn role(&self) -> Role {
        match self.role {
            RoleState::Leader(_) => Role::Leader,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Follower if self.members().is_voter(self.node) => Role::Follower,
            RoleState::Follower => Role::Learner,
        }
    }

    /// The leader of the current term. If that is another node, it may have resigned since.
    pub fn leader(&self) -> Option<NodeId> {
        match (self.vote.choice, &self.role) {
            (_, RoleState::Leader(_)) => Some(self.node),
            (Choice::Leader(leader), _) if leader != self.node => Some(leader),
            _ => None,
        }
    }

    /// Whether this voter has led the current term, and knows no later one. Others may still take it
    /// for the leader.
    pub fn has_resigned(&self) -> bool {
        self.vote.choice == Choice::Leader(self.node) && self.role() == Role::Follower
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    pub fn members(&self) -> &Arc<Membership> {
        self.log.members()
    }

    pub fn last_committed(&self) -> Option<EntryId> {
        self.committed
    }

    pub fn last_applied(&self) -> Option<EntryId> {
        self.applied
    }

    /// All writes so far.
    pub fn written(&self) -> WriteCount {
        self.writes.issued
    }

    pub fn is_synced(&self, count: WriteCount) -> bool {
        count <= self.writes.synced
    }

    pub(crate) fn write(&mut self, write: Write<D>) {
        self.writes.issued.0 += 1;
        self.outputs.push(Output::Write(write));
    }

    pub(crate) fn save_vote(&mut self, vote: Vote) {
        if vote != self.vote {
            self.vote = vote;
            self.write(Write::Vote(vote));
            self.writes.vote = self.writes.issued;
        }
    }

    /// Appends entries that follow the last one.
    pub(crate) fn append(&mut self, entries: Vec<Entry<D>>) {
        for entry in &entries {
            self.log.extend_to(entry.id);
            if let Payload::Members(members) = &entry.payload {
                self.log.add_config(entry.id, Arc::clone(members));
            }
        }
        self.write(Write::Append(entries));
    }

    pub(crate) fn commit(&mut self, up_to: Option<EntryId>) {
        if let Some(up_to) = up_to.filter(|up_to| up_to.index >= after(self.committed)) {
            self.committed = Some(up_to);
            self.log.commit(up_to.index);
            self.outputs.push(Output::Write(Write::Commit(up_to)));
        }
    }

    pub(crate) fn ticket(&mut self, to: NodeId, term: Term, subject: Subject) -> Ticket {
        let number = self.next_request;
        self.next_request.0 += 1;
        Ticket { to, term, sent: self.now, number, subject }
    }

    pub(crate) fn send(&mut self, to: NodeId, term: Term, subject: Subject, body: Body<D>) {
        let ticket = self.ticket(to, term, subject);
        let request = Request { from: self.node, term, body };
        self.outputs.push(Output::Send(Outgoing { ticket, request }));
    }
}
