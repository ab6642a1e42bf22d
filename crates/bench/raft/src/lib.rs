//! A prototype of Raft as a pure function: no threads, no clock, no disk, no network.
//!
//! ```text
//!  Input: tick, proposal, message, finished sync ─▶ Raft::step ─▶ Output: write, sync, send, commit
//! ```
//!
//! The core knows only the term of each entry. The caller keeps the contents: it adds them to the
//! messages that it sends, and stores them when the core asks for that.
//!
//! # What the caller must guarantee
//! - It performs the outputs in order. After a crash, the disk has a prefix of the writes.
//! - Its clock never goes back, and the rates of two clocks differ by at most a tenth.
//!
//! The network may lose, delay, reorder and duplicate messages.

/// Whether a test has planted this bug. Always false outside of tests.
macro_rules! planted {
    ($bug:ident) => {{
        #[cfg(test)]
        let is_planted = crate::seeds::PLANTED.get() == Some(crate::seeds::Bug::$bug);
        #[cfg(not(test))]
        let is_planted = false;
        is_planted
    }};
}

mod election;
mod protocol;
mod replication;
#[cfg(test)]
mod seeds;

use std::collections::VecDeque;
use std::time::Duration;

use election::Campaign;
pub use protocol::{
    Append, Ballot, Body, Config, EntryId, Index, Input, Message, NodeId, Output, Term, Vote,
    WriteCount,
};
use replication::Leadership;

enum Role {
    Follower,
    Candidate(Campaign),
    Leader(Leadership),
}

/// A message that must not be sent before these writes are durable.
struct Held {
    after: WriteCount,
    to: NodeId,
    message: Message,
}

/// One member of a group.
pub struct Raft {
    config: Config,
    role: Role,
    vote: Vote,
    /// The term of each entry. The first entry has index 1.
    terms: Vec<Term>,
    committed: Index,
    now: Duration,
    /// Until then this node votes for no other. The lease of the leader relies on that.
    promised_until: Duration,
    campaign_at: Duration,
    written: WriteCount,
    synced: WriteCount,
    held: VecDeque<Held>,
    outputs: Vec<Output>,
}

impl Raft {
    /// Starts as a follower, from a vote and a log that are durable.
    pub fn new(config: Config, vote: Vote, terms: Vec<Term>, now: Duration) -> Raft {
        let mut raft = Raft {
            config,
            role: Role::Follower,
            vote,
            terms,
            committed: 0,
            now,
            promised_until: now,
            campaign_at: now,
            written: WriteCount(0),
            synced: WriteCount(0),
            held: VecDeque::new(),
            outputs: Vec::new(),
        };
        // The last promise is not on the disk, so a full one is assumed.
        if !planted!(PromiseForgotten) {
            raft.promise();
        }
        raft
    }

    /// Processes one input, and returns what the caller must do.
    pub fn step(&mut self, now: Duration, input: Input) -> Vec<Output> {
        self.now = now;
        let written = self.written;
        match input {
            Input::Tick if matches!(self.role, Role::Leader(_)) => self.tick_as_leader(),
            Input::Tick if now >= self.campaign_at => self.campaign(Ballot::PreVote),
            Input::Tick => {}
            Input::Propose => self.propose(),
            Input::Message { from, message } => self.receive(from, message),
            Input::Synced(count) => self.release(count),
        }
        if self.written > written {
            self.outputs.push(Output::Sync(self.written));
        }
        std::mem::take(&mut self.outputs)
    }

    pub fn last(&self) -> EntryId {
        self.id_at(self.terms.len() as Index)
    }

    /// The id of an entry that exists. Index 0 stands for the beginning of the log.
    fn id_at(&self, index: Index) -> EntryId {
        let term = index.checked_sub(1).map_or(0, |place| self.terms[place as usize]);
        EntryId { term, index }
    }

    fn receive(&mut self, from: NodeId, Message { term, body }: Message) {
        if matches!(body, Body::RequestVote { .. }) && self.withholds_votes() {
            return;
        }
        let is_pre_vote = matches!(
            body,
            Body::RequestVote { ballot: Ballot::PreVote, .. } | Body::Granted(Ballot::PreVote)
        );
        if term > self.vote.term && !is_pre_vote {
            self.role = Role::Follower;
            self.save_vote(Vote { term, candidate: None });
        }
        if term < self.vote.term && !planted!(OldLeaderAccepted) {
            if matches!(body, Body::Append(_) | Body::RequestVote { .. }) {
                self.send_when_synced(from, Body::Outdated);
            }
            return;
        }
        match body {
            Body::RequestVote { ballot, last } => self.consider(from, term, ballot, last),
            Body::Granted(ballot) => self.count_vote(from, term, ballot),
            Body::Append(append) => self.follow(from, append),
            Body::Stored { up_to, sent } => self.note_stored(from, up_to, sent),
            Body::Mismatch { retry_after, sent } => self.note_mismatch(from, retry_after, sent),
            Body::Outdated => {}
        }
    }

    fn write(&mut self, write: Output) {
        self.written.0 += 1;
        self.outputs.push(write);
    }

    fn save_vote(&mut self, vote: Vote) {
        self.vote = vote;
        self.write(Output::SaveVote(vote));
    }

    /// Sends a message once all earlier writes are durable. A node also sends its own vote and its
    /// own acknowledgments to itself in this way, so they count only when they are durable.
    fn send_when_synced(&mut self, to: NodeId, body: Body) {
        let message = Message { term: self.vote.term, body };
        let is_early = match message.body {
            Body::Stored { .. } => planted!(AckBeforeSync),
            _ => planted!(VoteBeforeSync),
        };
        if self.synced == self.written || is_early {
            self.send(to, message);
        } else {
            self.held.push_back(Held { after: self.written, to, message });
        }
    }

    fn send(&mut self, to: NodeId, message: Message) {
        if to == self.config.node {
            self.receive(to, message);
        } else {
            self.outputs.push(Output::Send { to, message });
        }
    }

    fn release(&mut self, synced: WriteCount) {
        self.synced = self.synced.max(synced);
        while self.held.front().is_some_and(|held| held.after <= self.synced) {
            let Held { to, message, .. } = self.held.pop_front().expect("just seen");
            self.send(to, message);
        }
    }
}
