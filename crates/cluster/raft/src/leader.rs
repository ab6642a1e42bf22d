//! The leader takes proposals, keeps its lease, confirms reads, and hands over or steps down.
//!
//! ```text
//!  leader     committed 7, applied 6 ─ read ─▶ state 6   ◀─ second read: time went backwards
//!  follower   committed 7, applied 7 ─ read ─▶ state 7   ◀─ first read
//! ```
//!
//! To prevent that, the leader reports an entry as committed only after it has applied it. The next
//! entry carries this *commit update* for free. If none follows, a tick sends it.
//!
//! After a transfer has begun, the leader has no lease in its term any more, even after a timeout: a
//! stalled target may read the request much later, and win despite all promises.

use std::collections::BTreeMap;
use std::sync::Arc;

use aryavarth::{EntryId, EntryIndex, Term};
use aryavarth_topology::NodeId;

use crate::Error;
use crate::followers::Follower;
use crate::membership::Change;
use crate::obstacles::{self, Hindered};
use crate::protocol::{
    Ballot, Body, Entry, Output, Payload, Request, RequestNumber, Subject, Time,
};
use crate::raft::Raft;

#[derive(Default)]
pub(crate) struct Leader {
    /// Silence before this time does not count: the node did not lead, or was stalled.
    pub listening_since: Time,
    /// All other members.
    pub followers: BTreeMap<NodeId, Follower>,
    pub hindered: Option<Hindered>,
    transfer: Option<Transfer>,
    /// The newest read.
    read: Option<ReadIndex>,
    /// The first request of the last round of heartbeats. All reads before it share that round.
    pub round: Option<RequestNumber>,
}

impl Leader {
    pub fn new(now: Time) -> Leader {
        Leader { listening_since: now, ..Leader::default() }
    }

    pub fn deadline(&self) -> Time {
        self.transfer.map_or(Time::NEVER, |transfer| transfer.deadline)
    }
}

#[derive(Clone, Copy)]
struct Transfer {
    to: NodeId,
    deadline: Time,
    on_timeout: OnTimeout,
    /// Whether the target was asked since the last heartbeat.
    is_asked: bool,
}

/// What the leader does if the target of a transfer does not take over in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnTimeout {
    /// It starts an election to lead again.
    Campaign,
    /// It stops its heartbeats, so that another voter is elected.
    Resign,
}

/// A linearizable read without a lease. Once it is [confirmed](Raft::is_confirmed), any member that
/// has applied the entry `index` may answer it.
#[derive(Clone, Copy, Debug)]
pub struct ReadIndex {
    pub index: EntryIndex,
    term: Term,
    /// A majority must answer this request or a later one.
    request: RequestNumber,
}

impl<D: Clone> Raft<D> {
    /// On the leader: since when a follower has not answered, or has answered only heartbeats. `None`
    /// while its first answer is not overdue yet.
    pub fn silent_since(&self, follower: NodeId) -> Option<Time> {
        self.follower(follower)?.silent_since(self.timeouts.lease, self.now)
    }

    /// On the leader: the last entry that is known to be on the disk of a member.
    pub fn matched(&self, member: NodeId) -> Option<EntryId> {
        self.leading.as_ref()?;
        if member == self.node() { self.library.durable() } else { self.follower(member)?.matched }
    }

    /// The greatest value that a majority has reached, if the leader itself has `own`.
    fn reached<T: Ord + Copy>(&self, own: T, of: impl Fn(&Follower) -> Option<T>) -> Option<T> {
        let followers = &self.leading.as_ref()?.followers;
        let value = |node| if node == self.node() { Some(own) } else { of(followers.get(&node)?) };
        self.members().reached(value)
    }

    /// Whether these followers and the leader are a majority.
    pub(crate) fn is_majority(&self, counts: impl Fn(&Follower) -> bool) -> bool {
        self.reached((), |follower| counts(follower).then_some(())).is_some()
    }

    /// Whether this node leads and has applied all entries of earlier leaders.
    pub fn is_ready(&self) -> bool {
        let is_own = |applied: EntryId| applied.term == self.vote.term;
        self.leading.is_some() && (self.applied.is_some_and(is_own) || planted!(ReadBeforeReady))
    }

    /// On the leader: until when no other node can lead. Until then it may answer reads alone, once
    /// it [is ready](Raft::is_ready). The lease of the only voter never ends.
    pub fn lease(&self) -> Option<Time> {
        self.leading
            .as_ref()
            .filter(|it| it.transfer.is_none() || planted!(LeaseKeptInTransfer))?;
        let length = self.timeouts.trusted_lease() * if planted!(LeaseTooLong) { 3 } else { 1 };
        Some(self.reached(Time::NEVER, |follower| follower.promised_at)? + length)
    }

    /// On the leader: whether no majority has answered during so many leases.
    fn is_alone_for(&self, leases: u32) -> bool {
        let seen = self.reached(Time::NEVER, |follower| follower.seen_at);
        let since = seen.max(self.leading.as_ref().map(|leader| leader.listening_since));
        since.is_some_and(|since| self.now > since + self.timeouts.lease * leases)
    }

    /// Appends an entry.
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::QuorumLost`].
    pub fn propose(&mut self, data: D) -> Result<EntryId, Error> {
        self.check_writable()?;
        self.library.propose()?;
        Ok(self.append_own(Payload::Data(data)))
    }

    /// Appends the configuration after `change`.
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::QuorumLost`], [`Error::Change`].
    pub fn change_members(&mut self, change: &Change) -> Result<EntryId, Error> {
        self.check_writable()?;
        // Until then, another node may have an uncommitted configuration that can still win.
        if self.last_committed().is_none_or(|committed| committed.term != self.vote.term) {
            return Err(Error::Change("the leader has not committed an entry yet"));
        }
        // Followers conclude from the new entry that the previous one is committed, and apply it.
        if self.applied < self.log().committed_config() {
            return Err(Error::Change("the previous change is not applied yet"));
        }
        let members = self.members().changed(change)?;
        self.library.propose_members(&members)?;
        let id = self.append_own(Payload::Members(Arc::new(members)));
        if let Change::AddLearner(learner, _) = change
            && !self.members().is_voter(*learner)
        {
            self.forget_follower(*learner);
        }
        Ok(id)
    }

    /// Whether the newest configuration is uncommitted. On the leader also: whether no majority has
    /// saved that it is committed. Until then, an election may need the former voters.
    pub fn has_pending_config(&self) -> bool {
        let config = self.log().committed_config();
        let is_saved = self.is_synced(self.outputs.config_commit)
            && (self.is_majority(|it| it.commit_known >= config) || planted!(VotersLeaveEarly));
        self.log().next_config().is_some() || (self.leading.is_some() && !is_saved)
    }

    fn check_writable(&self) -> Result<(), Error> {
        self.leading.as_ref().filter(|leader| leader.transfer.is_none()).ok_or(Error::NotLeader)?;
        if self.is_alone_for(1) { Err(Error::QuorumLost) } else { Ok(()) }
    }

    fn append_own(&mut self, payload: Payload<D>) -> EntryId {
        let id = EntryId { term: self.vote.term, index: self.log().end() };
        self.advance_with(vec![Entry { id, payload }]);
        id
    }

    pub(crate) fn tick_as_leader(&mut self) {
        // The first answer of each follower waits for a sync, and its disk may be slow.
        let leases = if self.is_majority(|follower| follower.seen_at.is_some()) { 2 } else { 8 };
        if self.is_alone_for(leases) {
            // Check quorum: followers that still get its heartbeats would vote for no other node.
            self.resign();
        } else if let Some(obstacle) = obstacles::lasting(self) {
            self.outputs.push(Output::SteppedDown(obstacle));
            self.resign();
            // It has the longest log, so it would win any election that it begins.
            self.timer.postpone(self.now + 6 * self.timeouts.lease);
        } else if self.now >= self.deadline() {
            self.abort_transfer();
        } else {
            self.send_commit_updates(self.reportable());
        }
    }

    /// On the leader: sends a heartbeat to each follower. Call it several times in a lease.
    pub fn heartbeat(&mut self) {
        let Some(leader) = &mut self.leading else { return };
        leader.round = Some(self.outputs.next_request);
        leader.transfer.iter_mut().for_each(|transfer| transfer.is_asked = false);
        self.send_heartbeats(|_| true);
    }

    fn send_heartbeats(&mut self, is_due: impl Fn(&Follower) -> bool) {
        let from = self.node();
        let term = self.vote.term;
        let reportable = self.reportable();
        let Some(leader) = &mut self.leading else { return };
        for (to, follower) in leader.followers.iter_mut().filter(|(_, it)| is_due(it)) {
            let committed = reportable.min(follower.matched);
            follower.commit_sent = committed;
            let body = Body::Heartbeat { matched: follower.matched, committed };
            let request = Request { from, term, lease: self.timeouts.lease, body };
            self.outputs.send(*to, Subject::Heartbeat { committed }, request, self.now);
        }
    }

    /// The newest entry that followers may know to be committed.
    pub(crate) fn reportable(&self) -> Option<EntryId> {
        if planted!(FollowerAppliesFirst) { self.last_committed() } else { self.applied }
    }

    /// Whether a [`tick`](Raft::tick) would send a commit update.
    pub fn has_commit_update(&self) -> bool {
        let mut followers = self.leading.iter().flat_map(|leader| leader.followers.values());
        followers.any(|follower| follower.lacks_commit(self.reportable()))
    }

    fn send_commit_updates(&mut self, up_to: Option<EntryId>) {
        self.send_heartbeats(|follower| follower.lacks_commit(up_to));
    }

    /// On the leader: takes the steps that have waited for an answer, a sync or an applied entry.
    pub(crate) fn continue_leading(&mut self) {
        self.continue_reads();
        self.continue_transfer();
    }

    /// Begins a read. `None` unless this node [is ready](Raft::is_ready).
    pub fn begin_read(&mut self) -> Option<ReadIndex> {
        let index = self.last_committed().filter(|_| self.is_ready())?.index;
        let read = ReadIndex { index, term: self.vote.term, request: self.outputs.next_request };
        self.leading.as_mut()?.read = Some(read);
        self.continue_reads();
        Some(read)
    }

    /// Whether a majority has followed this node after the read began.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if it never will.
    pub fn is_confirmed(&self, read: ReadIndex) -> Result<bool, Error> {
        self.leading.as_ref().filter(|_| read.term == self.vote.term).ok_or(Error::NotLeader)?;
        Ok(self.is_answered(read.request) || planted!(ReadNotConfirmed))
    }

    fn is_answered(&self, request: RequestNumber) -> bool {
        self.is_majority(|follower| follower.answered >= Some(request))
    }

    /// Begins a round of heartbeats if a read waits and no round is running. Sends at once the commit
    /// updates that a read on a follower may wait for.
    fn continue_reads(&mut self) {
        let Some(&Leader { read: Some(read), round, .. }) = self.leading.as_deref() else { return };
        if !self.is_answered(read.request) && round.is_none_or(|round| self.is_answered(round)) {
            self.heartbeat();
        }
        let awaited = self.log().id_at(read.index);
        if awaited <= self.reportable() {
            self.send_commit_updates(awaited);
        }
    }

    /// Begins to make `to` the leader. This node proposes nothing in the current term any more.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::Change`] if `to` is not another voter.
    pub fn transfer(&mut self, to: NodeId, on_timeout: OnTimeout) -> Result<(), Error> {
        let is_other_voter = to != self.node() && self.members().is_voter(to);
        // One round trip commits the last entries, and one asks the target.
        let round_trip = self.follower(to).map(|target| target.round_trip).unwrap_or_default();
        let deadline = self.now + self.timeouts.election.start + 2 * round_trip;
        let leader = self.leading.as_mut().ok_or(Error::NotLeader)?;
        if !is_other_voter {
            return Err(Error::Change("only another voter can become the leader"));
        }
        leader.transfer = Some(Transfer { to, deadline, on_timeout, is_asked: false });
        self.continue_transfer();
        Ok(())
    }

    /// Asks the target to take over, once all entries are committed: then each has a known outcome.
    fn continue_transfer(&mut self) {
        let last = self.log().last();
        let committed = self.last_committed();
        if let Some(Leader { transfer: Some(transfer), followers, .. }) =
            self.leading.as_deref_mut()
            && !transfer.is_asked
            && committed == last
            && followers.get(&transfer.to).is_some_and(|target| target.matched == last)
        {
            transfer.is_asked = true;
            self.library.transfer(transfer.to);
            self.advance();
        }
    }

    fn abort_transfer(&mut self) {
        let transfer = self.leading.as_ref().and_then(|leader| leader.transfer);
        self.resign();
        if transfer.is_some_and(|it| it.on_timeout == OnTimeout::Campaign) && self.may_campaign() {
            self.begin_election(Ballot::Transfer);
        }
    }

    /// On the leader: the other voter with the most entries among those that have answered during
    /// the last lease.
    pub fn best_successor(&self) -> Option<NodeId> {
        let is_alive = |it: &Follower| it.was_seen_within(self.timeouts.lease, self.now);
        let alive = self.members().voters().filter(|it| self.follower(*it).is_some_and(is_alive));
        alive.max_by_key(|voter| self.matched(*voter))
    }

    /// On the leader: stops leading, and leaves the next election to the other voters.
    pub fn resign(&mut self) {
        if self.leading.is_some() {
            self.library.step_down(self.vote.term);
            self.advance();
            self.timer.postpone(self.now + 2 * self.timeouts.lease);
        }
    }
}
