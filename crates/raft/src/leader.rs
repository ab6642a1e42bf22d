//! The leader appends proposals, sends entries and heartbeats, commits, and confirms reads.
//!
//! ```text
//!  leader     committed 7, applied 6 ─ read ─▶ state 6   ◀─ second read: time went backwards
//!  follower   committed 7, applied 7 ─ read ─▶ state 7   ◀─ first read
//! ```
//!
//! To prevent that, the leader reports an entry as committed only after it has applied it. The next
//! entry carries this *commit update* for free. If none follows, a tick sends it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use aryavarth::{EntryId, EntryIndex, Term};
use aryavarth_topology::NodeId;

use crate::Error;
use crate::log::{after, before};
use crate::membership::Change;
use crate::progress::{Delivery, Progress};
use crate::protocol::{
    Answer, Body, Choice, Entry, Outgoing, Output, Payload, Request, RequestNumber, Subject,
    Ticket, Time, Vote, WriteCount,
};
use crate::raft::{Raft, RoleState};
use crate::transfer::Transfer;

pub(crate) struct Leader {
    /// Silence before this time does not count: the node did not lead, or was stalled.
    pub listening_since: Time,
    /// All other members.
    pub followers: BTreeMap<NodeId, Progress>,
    /// The last entry of this term that is on the leader's own disk.
    synced: Option<EntryId>,
    unsynced: VecDeque<(WriteCount, EntryId)>,
    pub transfer: Option<Transfer>,
    /// The newest read.
    read: Option<Read>,
    /// The first request of the last round of heartbeats. All reads before it share that round.
    round: Option<RequestNumber>,
}

/// A linearizable read without a lease. Once it is [confirmed](Raft::is_confirmed), any member that
/// has applied the entry `index` may answer it.
#[derive(Clone, Copy, Debug)]
pub struct Read {
    pub index: EntryIndex,
    term: Term,
    /// A majority must answer this request or a later one.
    request: RequestNumber,
}

impl<D: Clone> Raft<D> {
    fn leading(&self) -> Option<&Leader> {
        if let RoleState::Leader(leader) = &self.role { Some(leader) } else { None }
    }

    pub(crate) fn leading_mut(&mut self) -> Option<&mut Leader> {
        if let RoleState::Leader(leader) = &mut self.role { Some(leader) } else { None }
    }

    /// On the leader: what it knows of another member.
    pub fn progress(&self, follower: NodeId) -> Option<&Progress> {
        self.leading()?.followers.get(&follower)
    }

    fn progress_mut(&mut self, follower: NodeId) -> Option<&mut Progress> {
        self.leading_mut()?.followers.get_mut(&follower)
    }

    /// On the leader: the last entry that is known to be on the disk of a member.
    pub fn matched(&self, member: NodeId) -> Option<EntryId> {
        if member == self.node { self.leading()?.synced } else { self.progress(member)?.matched }
    }

    /// The greatest value that a majority has reached, if the leader itself has `own`.
    fn reached<T: Ord + Copy>(&self, own: T, of: impl Fn(&Progress) -> Option<T>) -> Option<T> {
        let followers = &self.leading()?.followers;
        let value = |node| if node == self.node { Some(own) } else { of(followers.get(&node)?) };
        self.members().reached(value)
    }

    pub(crate) fn lead(&mut self) {
        self.save_vote(Vote { term: self.vote.term, choice: Choice::Leader(self.node) });
        let others = self.members().addresses().keys().filter(|node| **node != self.node);
        let progress = Progress::streaming(&self.log, self.next_request);
        self.role = RoleState::Leader(Box::new(Leader {
            listening_since: self.now,
            followers: others.map(|node| (*node, progress.clone())).collect(),
            synced: None,
            unsynced: VecDeque::new(),
            transfer: None,
            read: None,
            round: None,
        }));
        self.append_own(Payload::Blank);
    }

    /// Whether this node leads and has applied all entries of earlier leaders.
    pub fn is_ready(&self) -> bool {
        let is_own = |applied: EntryId| applied.term == self.vote.term;
        self.leading().is_some() && (self.applied.is_some_and(is_own) || planted!(ReadBeforeReady))
    }

    /// On the leader: until when no other node can lead. Until then it may answer reads alone, once
    /// it [is ready](Raft::is_ready). The lease of the only voter never ends.
    pub fn lease(&self) -> Option<Time> {
        let is_ended = self.leading()?.transfer.is_some() && !planted!(LeaseKeptInTransfer);
        if is_ended || !self.members().is_voter(self.node) {
            return None;
        }
        let length = self.timeouts.trusted_lease() * if planted!(LeaseTooLong) { 3 } else { 1 };
        Some(self.reached(Time::NEVER, |progress| progress.answered_at)? + length)
    }

    /// On the leader: since when no majority has answered.
    fn silent_since(&self) -> Option<Time> {
        let answered = self.reached(Time::NEVER, |progress| progress.answered_at);
        answered.max(Some(self.leading()?.listening_since))
    }

    /// Appends an entry.
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::QuorumLost`].
    pub fn propose(&mut self, data: D) -> Result<EntryId, Error> {
        self.check_writable()?;
        Ok(self.append_own(Payload::Data(data)))
    }

    /// Appends the configuration after `change`.
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::QuorumLost`], [`Error::Change`].
    pub fn change_members(&mut self, change: &Change) -> Result<EntryId, Error> {
        self.check_writable()?;
        // Until then, another node may have an uncommitted configuration that can still win.
        if self.committed.is_none_or(|committed| committed.term != self.vote.term) {
            return Err(Error::Change("the leader has not committed an entry yet"));
        }
        if self.log.has_uncommitted_config() && !planted!(ChangesOverlap) {
            return Err(Error::Change("the previous change is not committed yet"));
        }
        let members = Arc::new(self.members().changed(change)?);
        let (node, unknown) = (self.node, Progress::unknown(&self.log, self.next_request));
        let followers = &mut self.leading_mut().ok_or(Error::NotLeader)?.followers;
        followers.retain(|follower, _| members.addresses().contains_key(follower));
        // A learner that is added again may have a new, empty replica.
        if let Change::AddLearner(learner, _) = change
            && *learner != node
            && !members.is_voter(*learner)
        {
            followers.insert(*learner, unknown);
        }
        Ok(self.append_own(Payload::Members(members)))
    }

    fn check_writable(&self) -> Result<(), Error> {
        self.leading().filter(|leader| leader.transfer.is_none()).ok_or(Error::NotLeader)?;
        match self.silent_since() {
            Some(since) if self.now > since + self.timeouts.lease => Err(Error::QuorumLost),
            _ => Ok(()),
        }
    }

    fn append_own(&mut self, payload: Payload<D>) -> EntryId {
        let id = EntryId { term: self.vote.term, index: self.log.end() };
        self.append(vec![Entry { id, payload }]);
        if let RoleState::Leader(leader) = &mut self.role {
            leader.unsynced.push_back((self.writes.issued, id));
        }
        id
    }

    pub(crate) fn entries_synced(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let count = leader.unsynced.partition_point(|(write, _)| *write <= self.writes.synced);
        let newest = leader.unsynced.drain(..count).next_back();
        leader.synced = leader.synced.max(newest.map(|(_, id)| id));
        self.commit_stored();
    }

    fn commit_stored(&mut self) {
        let stored = self.members().reached(|member| self.matched(member));
        // A later leader may still replace an entry of an earlier term that a majority has.
        let is_own = |id: &EntryId| id.term == self.vote.term || planted!(EarlierTermCommitted);
        self.commit(stored.filter(is_own));
        if !self.may_lead() {
            self.leave_group();
        }
    }

    /// What the followers need next. The entries exist once the writes so far are performed.
    pub fn deliveries(&self) -> impl Iterator<Item = Delivery> {
        let followers = self.leading().into_iter().flat_map(|leader| &leader.followers);
        followers.filter_map(|(to, progress)| progress.delivery(*to, self.vote.term, &self.log))
    }

    /// Whether a follower still needs the entries from the start of this delivery.
    pub fn is_due(&self, delivery: &Delivery) -> bool {
        let start = |delivery: &Delivery| match delivery {
            Delivery::Entries { to, term, indexes } => {
                Some((*to, *term, indexes.start, indexes.is_empty()))
            }
            Delivery::Snapshot { .. } => None,
        };
        self.deliveries().any(|due| start(&due) == start(delivery))
    }

    /// The request with the first entries of a delivery. `None` if it is no longer due.
    pub fn send_entries(
        &mut self,
        delivery: &Delivery,
        entries: Vec<Entry<D>>,
    ) -> Option<Outgoing<D>> {
        let Delivery::Entries { to, term, indexes } = delivery else { return None };
        let matched = self.progress(*to).filter(|_| self.is_due(delivery))?.matched;
        let previous = before(indexes.start).and_then(|index| self.log.id_at(index));
        let last = entries.last().map(|entry| entry.id).or(previous);
        let ticket = self.ticket(*to, *term, Subject::Append { previous, last, matched });
        let committed = self.reportable();
        let progress = self.progress_mut(*to)?;
        progress.sent_entries(ticket, last);
        progress.notified = committed;
        let body = Body::Append { previous, entries, committed };
        Some(Outgoing { ticket, request: Request { from: self.node, term: *term, body } })
    }

    /// Begins to send the applied state to a follower, which answers with [`Answer::Installed`].
    /// `None` if it needs no snapshot any more.
    pub fn send_snapshot(&mut self, to: NodeId) -> Option<Ticket> {
        self.deliveries().find(|due| *due == Delivery::Snapshot { to })?;
        let ticket = self.ticket(to, self.vote.term, Subject::Snapshot);
        self.progress_mut(to)?.sent_snapshot(ticket);
        Some(ticket)
    }

    /// Whether a snapshot that is being sent is still needed.
    pub fn awaits_snapshot(&self, ticket: Ticket) -> bool {
        self.progress(ticket.to).is_some_and(|progress| progress.awaits_snapshot(ticket))
    }

    /// Sends nothing but heartbeats to a follower for a while, because its entries cannot be read.
    pub fn pause(&mut self, follower: NodeId) {
        let until = self.now + self.timeouts.election.start;
        self.progress_mut(follower).into_iter().for_each(|progress| progress.pause(until));
    }

    pub(crate) fn note_answer(&mut self, ticket: Ticket, answer: Answer) {
        let (now, patience) = (self.now, self.timeouts.election.start);
        let RoleState::Leader(leader) = &mut self.role else { return };
        let progress = leader.followers.get_mut(&ticket.to);
        let Some(progress) = progress.filter(|it| ticket.number >= it.since) else { return };
        match (ticket.subject, answer) {
            (_, Answer::Outdated(term)) if term > self.vote.term => return self.step_down(term),
            (Subject::Heartbeat, Answer::Accepted) => {
                progress.note_contact(ticket);
                progress.resume(now, patience);
            }
            (Subject::Append { last, .. }, Answer::Accepted) => {
                progress.note_contact(ticket);
                progress.note_stored(ticket, last);
            }
            (Subject::Snapshot, Answer::Installed(base)) if base.index < after(self.committed) => {
                progress.note_stored(ticket, Some(base))
            }
            (
                Subject::Append { previous: Some(previous), matched, .. },
                Answer::Mismatch { retry_after },
            ) if Some(previous) > matched => {
                progress.note_contact(ticket);
                if progress.awaits(ticket) {
                    progress.note_mismatch(previous.index, retry_after, &self.log);
                }
            }
            // The follower lacks an entry that it had acknowledged. It is sent what it needs.
            (_, Answer::Mismatch { .. }) => {
                let lost =
                    progress.matched.map(|entry| Output::Lost { follower: ticket.to, entry });
                self.outputs.extend(lost);
                *progress = Progress::unknown(&self.log, self.next_request);
            }
            _ if progress.awaits_snapshot(ticket) => progress.pause(now + patience),
            _ if progress.awaits(ticket) => progress.pause(now),
            _ => {}
        }
        self.commit_stored();
        self.confirm_reads();
        if ticket.subject != Subject::TakeOver {
            self.continue_transfer(ticket.to);
        }
    }

    pub(crate) fn tick_as_leader(&mut self) {
        // The first answer of each follower waits for a sync, and its disk may be slow.
        let was_answered = self.reached((), |progress| progress.answered_at.map(drop)).is_some();
        let patience = self.timeouts.lease * if was_answered { 2 } else { 8 };
        if self.silent_since().is_some_and(|since| self.now > since + patience) {
            // Check quorum: followers that still get its heartbeats would vote for no other node.
            self.resign();
        } else if self.now >= self.deadline() {
            self.abort_transfer();
        } else {
            self.send_commit_updates(self.reportable());
        }
    }

    /// On the leader: sends a heartbeat to each follower. Call it several times in a lease.
    pub fn heartbeat(&mut self) {
        let round = self.next_request;
        self.leading_mut().into_iter().for_each(|leader| leader.round = Some(round));
        self.send_heartbeats(|_| true);
    }

    fn send_heartbeats(&mut self, is_due: impl Fn(&Progress) -> bool) {
        let committed = self.reportable();
        let Some(leader) = self.leading_mut() else { return };
        let mut due = Vec::new();
        for (to, progress) in leader.followers.iter_mut().filter(|(_, it)| is_due(it)) {
            progress.notified = committed;
            due.push((*to, Body::Heartbeat { matched: progress.matched, committed }));
        }
        for (to, body) in due {
            self.send(to, self.vote.term, Subject::Heartbeat, body);
        }
    }

    /// The newest entry that followers may know to be committed.
    fn reportable(&self) -> Option<EntryId> {
        if planted!(FollowerAppliesFirst) { self.committed } else { self.applied }
    }

    /// Whether a [`tick`](Raft::tick) would send a commit update.
    pub fn has_commit_update(&self) -> bool {
        let mut followers = self.leading().into_iter().flat_map(|it| it.followers.values());
        followers.any(|progress| lacks_update(progress, self.reportable()))
    }

    fn send_commit_updates(&mut self, up_to: Option<EntryId>) {
        self.send_heartbeats(|progress| lacks_update(progress, up_to));
    }

    /// Begins a read. `None` unless this node [is ready](Raft::is_ready).
    pub fn begin_read(&mut self) -> Option<Read> {
        let index = self.committed.filter(|_| self.is_ready())?.index;
        let read = Read { index, term: self.vote.term, request: self.next_request };
        self.leading_mut()?.read = Some(read);
        self.confirm_reads();
        self.update_readers();
        Some(read)
    }

    /// Whether a majority has followed this node after the read began.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if it never will.
    pub fn is_confirmed(&self, read: Read) -> Result<bool, Error> {
        self.leading().filter(|_| read.term == self.vote.term).ok_or(Error::NotLeader)?;
        Ok(self.is_answered(read.request) || planted!(ReadNotConfirmed))
    }

    fn is_answered(&self, request: RequestNumber) -> bool {
        self.reached(request, |progress| progress.answered) >= Some(request)
    }

    /// Begins a round of heartbeats if a read waits and no round is running.
    fn confirm_reads(&mut self) {
        let Some(Leader { read: Some(read), round, .. }) = self.leading() else { return };
        if !self.is_answered(read.request) && round.is_none_or(|round| self.is_answered(round)) {
            self.heartbeat();
        }
    }

    /// Sends at once the commit updates that a read on a follower may wait for.
    pub(crate) fn update_readers(&mut self) {
        let Some(Leader { read: Some(read), .. }) = self.leading() else { return };
        let awaited = self.log.id_at(read.index);
        if awaited <= self.reportable() {
            self.send_commit_updates(awaited);
        }
    }
}

fn lacks_update(progress: &Progress, up_to: Option<EntryId>) -> bool {
    progress.notified < up_to && !progress.is_paused()
}
