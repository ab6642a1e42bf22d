//! The leader sends entries and counts acknowledgments; followers store the entries.
//!
//! The leader does not wait for a reply before it sends the next entry. If a message is lost, the
//! follower rejects the next one or the next heartbeat, and the leader goes back.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{Append, Body, EntryId, Index, Message, NodeId, Output, Raft, Role, Term};

pub(crate) struct Leadership {
    since: Duration,
    heartbeat_at: Duration,
    /// Of all voters, including the leader.
    progress: BTreeMap<NodeId, Progress>,
}

#[derive(Clone, Copy)]
struct Progress {
    /// The last entry that was sent.
    sent: Index,
    /// The last entry that is known to be on the voter's disk.
    stored: Index,
    /// When the newest request was sent that the voter has answered.
    answered: Option<Duration>,
}

impl Raft {
    /// The term in which this node leads.
    pub fn leader_term(&self) -> Option<Term> {
        matches!(self.role, Role::Leader(_)).then_some(self.vote.term)
    }

    /// Until when no other node can lead. Until then this node may answer reads alone, once it has
    /// applied all committed entries.
    pub fn lease(&self) -> Option<Duration> {
        let is_ready = self.id_at(self.committed).term == self.vote.term;
        if !is_ready && !planted!(ReadBeforeReady) {
            return None;
        }
        let trusted = self.config.lease * if planted!(LeaseTooLong) { 20 } else { 9 } / 10;
        Some(self.answered_by_majority()? + trusted)
    }

    fn answered_by_majority(&self) -> Option<Duration> {
        let answered = |node, progress: &Progress| match node == self.config.node {
            true => Some(self.now),
            false => progress.answered,
        };
        self.reached_by_majority(answered)?
    }

    /// The greatest value that a majority of the voters has reached. `None` on other nodes than the
    /// leader.
    fn reached_by_majority<T: Ord + Copy>(
        &self,
        value: impl Fn(NodeId, &Progress) -> T,
    ) -> Option<T> {
        let Role::Leader(leadership) = &self.role else { return None };
        let values = || leadership.progress.iter().map(|(node, progress)| value(*node, progress));
        let majority = self.config.majority();
        values().filter(|own| values().filter(|other| other >= own).count() >= majority).max()
    }

    fn progress_of(&mut self, node: NodeId) -> Option<&mut Progress> {
        let Role::Leader(leadership) = &mut self.role else { return None };
        leadership.progress.get_mut(&node)
    }

    pub(crate) fn lead(&mut self) {
        let unknown = Progress { sent: self.last().index, stored: 0, answered: None };
        let progress = self.config.voters.iter().map(|voter| (*voter, unknown)).collect();
        self.role = Role::Leader(Leadership { since: self.now, heartbeat_at: self.now, progress });
        self.append_own(Output::AppendBlank);
    }

    pub(crate) fn propose(&mut self) {
        if self.leader_term().is_some() {
            self.append_own(Output::Append);
        }
    }

    fn append_own(&mut self, write: fn(EntryId) -> Output) {
        self.terms.push(self.vote.term);
        let last = self.last();
        self.write(write(last));
        self.send_to_followers();
        self.send_when_synced(self.config.node, Body::Stored { up_to: last.index, sent: self.now });
    }

    pub(crate) fn tick_as_leader(&mut self) {
        let answered = self.answered_by_majority();
        let Role::Leader(leadership) = &self.role else { return };
        if self.now > answered.unwrap_or(leadership.since) + 2 * self.config.lease {
            // Its heartbeats would keep a minority from electing a leader that all can reach.
            self.role = Role::Follower;
            self.postpone_campaign();
        } else if self.now >= leadership.heartbeat_at {
            self.send_to_followers();
        }
    }

    fn send_to_followers(&mut self) {
        let Role::Leader(leadership) = &mut self.role else { return };
        leadership.heartbeat_at = self.now + self.config.heartbeat;
        for place in 0..self.config.voters.len() {
            let voter = self.config.voters[place];
            if voter != self.config.node {
                self.send_entries(voter);
            }
        }
    }

    fn send_entries(&mut self, to: NodeId) {
        let (last, most) = (self.last().index, self.config.entries_per_message);
        let Some(progress) = self.progress_of(to) else { return };
        let (after, up_to) = (progress.sent, last.min(progress.sent + most));
        progress.sent = up_to;
        let append = Append {
            previous: self.id_at(after),
            terms: self.terms[after as usize..up_to as usize].to_vec(),
            committed: self.committed,
            sent: self.now,
        };
        self.send(to, Message { term: self.vote.term, body: Body::Append(append) });
    }

    pub(crate) fn note_stored(&mut self, from: NodeId, up_to: Index, sent: Duration) {
        let (last, node) = (self.last().index, self.config.node);
        let Some(progress) = self.progress_of(from) else { return };
        progress.answered = progress.answered.max(Some(sent));
        progress.stored = progress.stored.max(up_to);
        progress.sent = progress.sent.max(up_to);
        if from != node && progress.sent < last {
            self.send_entries(from);
        }
        let stored = self.reached_by_majority(|_, progress| progress.stored).unwrap_or(0);
        // A later leader may still replace an entry of an earlier term that a majority has.
        if self.id_at(stored).term == self.vote.term || planted!(EarlierTermCommitted) {
            self.commit(stored);
        }
    }

    pub(crate) fn note_mismatch(&mut self, from: NodeId, retry_after: Index, sent: Duration) {
        let Some(progress) = self.progress_of(from) else { return };
        progress.answered = progress.answered.max(Some(sent));
        let retry_after = retry_after.max(progress.stored);
        if retry_after < progress.sent {
            progress.sent = retry_after;
            self.send_entries(from);
        }
    }

    fn commit(&mut self, up_to: Index) {
        if up_to > self.committed {
            self.committed = up_to;
            self.outputs.push(Output::Commit(up_to));
        }
    }

    /// Stores the entries of the leader of the current term.
    pub(crate) fn follow(&mut self, leader: NodeId, append: Append) {
        let Append { previous, terms, committed, sent } = append;
        self.role = Role::Follower;
        self.promise();
        if let Some(retry_after) = self.mismatch(previous) {
            return self.send_when_synced(leader, Body::Mismatch { retry_after, sent });
        }
        let up_to = previous.index + terms.len() as Index;
        for (index, term) in (previous.index + 1..).zip(terms) {
            if index <= self.last().index {
                if self.id_at(index).term == term && !planted!(DuplicateTruncates) {
                    continue;
                }
                self.terms.truncate(index as usize - 1);
                self.write(Output::TruncateAfter(index - 1));
            }
            self.terms.push(term);
            self.write(Output::Append(EntryId { term, index }));
        }
        // Entries after those of the message may be from another leader.
        let known = if planted!(UncheckedEntriesCommitted) { self.last().index } else { up_to };
        self.commit(committed.min(known));
        self.send_when_synced(leader, Body::Stored { up_to, sent });
    }

    /// If the log lacks `previous`: the index after which the leader should try again.
    fn mismatch(&self, previous: EntryId) -> Option<Index> {
        if previous.index > self.last().index {
            return Some(self.last().index);
        }
        let own = self.id_at(previous.index).term;
        let before_that_term = || self.terms.partition_point(|term| *term < own) as Index;
        (own != previous.term && !planted!(PreviousTermIgnored))
            .then(|| before_that_term().max(self.committed))
    }
}
