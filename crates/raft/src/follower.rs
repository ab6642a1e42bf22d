//! A follower stores the entries and snapshots of its leader.

use std::sync::Arc;

use aryavarth::{EntryId, EntryIndex, Term};
use aryavarth_topology::NodeId;

use crate::log::{Log, before};
use crate::membership::Membership;
use crate::protocol::{Answer, Choice, Entry, Vote, Write};
use crate::raft::{Raft, RoleState};

impl<D: Clone> Raft<D> {
    /// Accepts `leader` as the leader of `term`, and renews the promise to it.
    ///
    /// # Errors
    /// The answer to a node that must not be followed.
    pub fn follow(&mut self, leader: NodeId, term: Term) -> Result<(), Answer> {
        if term < self.vote.term && !planted!(OldLeaderAccepted) {
            return Err(Answer::Outdated(self.vote.term));
        }
        if term == self.vote.term
            && matches!(self.vote.choice, Choice::Leader(known) if known != leader)
        {
            // A voter has forgotten its vote, so entries with the same id may differ.
            return Err(self.committed.map_or(Answer::Refused, Answer::Contradiction));
        }
        self.role = RoleState::Follower;
        self.save_vote(Vote { term, choice: Choice::Leader(leader) });
        self.promise(leader);
        Ok(())
    }

    /// Stores the leader's entries after `previous`.
    pub(crate) fn store(
        &mut self,
        previous: Option<EntryId>,
        mut entries: Vec<Entry<D>>,
        committed: Option<EntryId>,
    ) -> Answer {
        let mut theirs = previous.into_iter().chain(entries.iter().map(|entry| entry.id));
        if let Some(own) = theirs.find_map(|id| self.contradicted_by(id)) {
            return Answer::Contradiction(own);
        }
        if self.is_installing && !entries.is_empty() {
            return Answer::Refused;
        }
        if let Some(previous) = previous.filter(|it| !self.has(*it) && !planted!(GapAccepted)) {
            return Answer::Mismatch { retry_after: self.retry_after(previous.index) };
        }
        let checked = entries.last().map(|entry| entry.id).or(previous);
        // A late request must not remove the entries of a later one.
        let is_known = |entry: &&Entry<D>| self.has(entry.id) && !planted!(DuplicateTruncates);
        entries.drain(..entries.iter().take_while(is_known).count());
        if let Some(first) = entries.first() {
            if first.id.index < self.log.end() {
                self.log.truncate(first.id.index);
                self.write(Write::TruncateAfter(self.log.last()));
            }
            self.append(entries);
        }
        self.learn_commit(committed, checked);
        Answer::Accepted
    }

    /// Whether the log has this entry of the leader, or has purged it.
    fn has(&self, id: EntryId) -> bool {
        id.index < self.log.start() || self.log.id_at(id.index) == Some(id)
    }

    /// The committed entry that differs from this entry of the leader.
    fn contradicted_by(&self, theirs: EntryId) -> Option<EntryId> {
        self.committed.filter(|committed| theirs.index <= committed.index)?;
        match self.log.id_at(theirs.index) {
            Some(own) => (own != theirs).then_some(own),
            None => self.log.purged().filter(|purged| purged.term < theirs.term),
        }
    }

    /// Where the logs may match, if they differ at `index`. Skips a whole term at once.
    fn retry_after(&self, index: EntryIndex) -> Option<EntryIndex> {
        if index >= self.log.end() {
            return before(self.log.end());
        }
        let before_term = self.log.first_of_term(index).and_then(|first| before(first.index));
        before_term.max(self.committed.map(|committed| committed.index))
    }

    /// Commits what a leader has reported. `checked` is known to be in the leader's log: later
    /// entries may be from another leader.
    fn learn_commit(&mut self, committed: Option<EntryId>, checked: Option<EntryId>) {
        self.reported = self.reported.max(committed);
        let checked = if planted!(UncheckedEntriesCommitted) { self.log.last() } else { checked };
        match self.reported {
            _ if self.is_installing => {}
            Some(reported) if self.has(reported) => self.commit(Some(reported)),
            Some(reported) => self.commit(checked.filter(|it| it.index < reported.index)),
            None => {}
        }
    }

    /// Call this when all records of a snapshot up to `base` have arrived, after
    /// [`follow`](Raft::follow). Returns false if the log contains `base`. The caller then keeps
    /// the log.
    ///
    /// Otherwise the caller waits until all [writes](Raft::written) are synced, empties the log on
    /// the disk, and calls [`installed`](Raft::installed).
    pub fn begin_install(&mut self, base: EntryId) -> bool {
        self.is_installing = !self.has(base) || planted!(SnapshotDropsEntries);
        self.learn_commit(Some(base), None);
        self.is_installing
    }

    /// A snapshot has replaced the log, and is durable.
    pub fn installed(&mut self, base: EntryId, members: Membership) {
        self.is_installing = false;
        self.log = Log::new(Some(base), Some((base, Arc::new(members))));
        (self.committed, self.applied) = (Some(base), Some(base));
    }
}
