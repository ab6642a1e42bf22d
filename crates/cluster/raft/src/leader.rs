//! The leader role: accepting proposals, maintaining the lease, confirming reads, transferring
//! leadership and stepping down.
//!
//! If a follower could apply an entry before the leader did, a client could read the new state from
//! the follower and then the old state from the leader:
//!
//! ```text
//!  leader     committed 7, applied 6 ─ read ─▶ state 6   ◀─ second read: time went backwards
//!  follower   committed 7, applied 7 ─ read ─▶ state 7   ◀─ first read
//! ```
//!
//! To prevent this, the leader announces an entry as committed only after applying it. This *commit
//! update* is piggybacked on the next append request, or sent by a tick if no entry follows.
//!
//! Once a leadership transfer has started, the leader gives up its lease for the rest of the term,
//! even if the transfer times out. A stalled target could process the request much later and win
//! the election regardless of the lease.

use std::collections::BTreeMap;
use std::sync::Arc;

use aryavarth::{EntryId, EntryIndex, Term};
use aryavarth_topology::NodeId;

use crate::Error;
use crate::followers::Follower;
use crate::membership::MembershipChange;
use crate::obstacles::{self, StepDownTimer};
use crate::protocol::{
    ElectionKind, Output, Payload, RaftLogEntry, Request, RequestBody, RequestNumber,
    RequestSummary, Time,
};
use crate::raft::Raft;

#[derive(Default)]
pub(crate) struct Leader {
    /// The earliest time from which a follower can be counted as silent. Before this time, this
    /// node was not the leader or was stalled.
    pub listening_since: Time,
    /// Replication state for every member except the leader itself.
    pub followers: BTreeMap<NodeId, Follower>,
    pub hindered: Option<StepDownTimer>,
    transfer: Option<Transfer>,
    /// The most recently started linearizable read.
    read: Option<ReadIndex>,
    /// The number of the first request in the latest heartbeat round. That round confirms this
    /// node's leadership for all reads that started before the round did.
    pub round: Option<RequestNumber>,
}

impl Leader {
    pub fn new(now: Time) -> Leader {
        Leader { listening_since: now, ..Leader::default() }
    }

    pub fn transfer_deadline(&self) -> Time {
        self.transfer.map_or(Time::NEVER, |transfer| transfer.deadline)
    }
}

#[derive(Clone, Copy)]
struct Transfer {
    to: NodeId,
    deadline: Time,
    on_timeout: OnTransferTimeout,
    /// Whether the target of the leadership transfer has been asked to take over since the last
    /// heartbeat.
    is_asked: bool,
}

/// What the leader does if the target of a transfer does not take over in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnTransferTimeout {
    /// The old leader starts an election to regain leadership.
    Campaign,
    /// The old leader stops sending heartbeats so that another voter is elected.
    Resign,
}

/// A linearizable read that does not rely on a lease. Once it is
/// [confirmed](Raft::is_read_confirmed), any member that has applied the entry at `index` may serve
/// it.
#[derive(Clone, Copy, Debug)]
pub struct ReadIndex {
    pub index: EntryIndex,
    term: Term,
    /// The read is confirmed once a majority has responded to this request or a later one.
    request: RequestNumber,
}

impl<D: Clone> Raft<D> {
    /// Returns the time at which `follower` stopped responding to this leader, or began to respond
    /// only to heartbeats. Returns `None` if its first response is not yet overdue.
    pub fn unresponsive_since(&self, follower: NodeId) -> Option<Time> {
        self.follower(follower)?.unresponsive_since(self.timeouts.lease, self.now)
    }

    /// Returns the last entry known to be durable on `member`, or `None` if this node is not the
    /// leader.
    pub fn last_matched_entry(&self, member: NodeId) -> Option<EntryId> {
        self.leading.as_ref()?;
        if member == self.node() {
            self.library.last_durable()
        } else {
            self.follower(member)?.matched
        }
    }

    /// Returns the highest value, such as a log position, that a majority of the voters have
    /// reached. `own` is the leader's value, and the closure returns the value of a follower.
    fn quorum_value<T: Ord + Copy>(
        &self,
        own: T,
        of: impl Fn(&Follower) -> Option<T>,
    ) -> Option<T> {
        let followers = &self.leading.as_ref()?.followers;
        let value = |node| if node == self.node() { Some(own) } else { of(followers.get(&node)?) };
        self.members().quorum_value(value)
    }

    /// Returns whether the leader and the followers that satisfy `predicate` form a majority.
    pub(crate) fn has_quorum_matching(&self, predicate: impl Fn(&Follower) -> bool) -> bool {
        self.quorum_value((), |follower| predicate(follower).then_some(())).is_some()
    }

    /// Returns whether this node is the leader and has applied all entries from earlier terms.
    pub fn is_ready(&self) -> bool {
        let is_own = |applied: EntryId| applied.term == self.vote.term;
        self.leading.is_some() && (self.applied.is_some_and(is_own) || planted!(ReadBeforeReady))
    }

    /// Returns the time at which this leader's lease expires. Until then no other node can become
    /// leader, so this node may serve reads locally once it [is ready](Raft::is_ready). A sole
    /// voter's lease never expires.
    pub fn lease_expiry(&self) -> Option<Time> {
        self.leading
            .as_ref()
            .filter(|it| it.transfer.is_none() || planted!(LeaseKeptInTransfer))?;
        let length =
            self.timeouts.safe_lease_duration() * if planted!(LeaseTooLong) { 3 } else { 1 };
        Some(self.quorum_value(Time::NEVER, |follower| follower.promised_at)? + length)
    }

    /// Returns whether this leader has not heard from a majority for the given number of lease
    /// periods.
    fn has_lacked_quorum_for(&self, leases: u32) -> bool {
        let seen = self.quorum_value(Time::NEVER, |follower| follower.seen_at);
        let since = seen.max(self.leading.as_ref().map(|leader| leader.listening_since));
        since.is_some_and(|since| self.now > since + self.timeouts.lease * leases)
    }

    /// Appends an entry containing `data` to the leader's log and returns its id.
    ///
    /// # Errors
    /// Returns [`Error::NotLeader`] if this node is not the leader or is transferring leadership,
    /// and [`Error::QuorumLost`] if it has lost contact with a majority.
    pub fn propose(&mut self, data: D) -> Result<EntryId, Error> {
        self.check_writable()?;
        self.library.propose()?;
        Ok(self.append_own(Payload::Data(data)))
    }

    /// Appends an entry with the configuration that results from `change`.
    ///
    /// # Errors
    /// Returns [`Error::NotLeader`] or [`Error::QuorumLost`] if this node cannot accept proposals,
    /// and [`Error::Change`] if the change is invalid or not yet allowed.
    pub fn change_members(&mut self, change: &MembershipChange) -> Result<EntryId, Error> {
        self.check_writable()?;
        // Reject membership changes until the leader has committed an entry in its own term. Before
        // that, an uncommitted configuration on another node could still take effect.
        if self.last_committed().is_none_or(|committed| committed.term != self.vote.term) {
            return Err(Error::Change("the leader has not committed an entry yet"));
        }
        // The leader must apply the previous configuration before it proposes a new one. Otherwise
        // followers could apply it first, because the new entry tells them that the previous one is
        // committed.
        if self.applied < self.log().committed_config() {
            return Err(Error::Change("the previous change is not applied yet"));
        }
        let members = self.members().with_change(change)?;
        self.library.propose_membership(&members)?;
        let id = self.append_own(Payload::Members(Arc::new(members)));
        if let MembershipChange::AddLearner(learner, _) = change
            && !self.members().is_voter(*learner)
        {
            self.reset_follower_progress(*learner);
        }
        Ok(id)
    }

    /// Returns whether the newest configuration is uncommitted. On the leader, this stays true
    /// until a majority has durably recorded that the configuration is committed. Before that
    /// point, an election may still need the former voters.
    pub fn has_pending_config(&self) -> bool {
        let config = self.log().committed_config();
        let is_saved = self.is_synced(self.outputs.config_commit)
            && (self.has_quorum_matching(|it| it.commit_known >= config)
                || planted!(VotersLeaveEarly));
        self.log().next_config_entry_id().is_some() || (self.leading.is_some() && !is_saved)
    }

    fn check_writable(&self) -> Result<(), Error> {
        self.leading.as_ref().filter(|leader| leader.transfer.is_none()).ok_or(Error::NotLeader)?;
        if self.has_lacked_quorum_for(1) { Err(Error::QuorumLost) } else { Ok(()) }
    }

    fn append_own(&mut self, payload: Payload<D>) -> EntryId {
        let id = EntryId { term: self.vote.term, index: self.log().next_index() };
        self.advance_with_entries(vec![RaftLogEntry { id, payload }]);
        id
    }

    pub(crate) fn tick_as_leader(&mut self) {
        // Use a longer quorum timeout until a majority has responded for the first time. Each
        // follower must sync its disk before it sends its first response, and that may be slow.
        let leases =
            if self.has_quorum_matching(|follower| follower.seen_at.is_some()) { 2 } else { 8 };
        if self.has_lacked_quorum_for(leases) {
            // Step down after losing the quorum. Otherwise, followers that still receive this
            // node's heartbeats would refuse to elect another leader.
            self.resign();
        } else if let Some(obstacle) = obstacles::poll_step_down_reason(self) {
            self.outputs.push(Output::SteppedDown(obstacle));
            self.resign();
            // Give the other nodes time to campaign. This node has the longest log, so it would win
            // any election that it started.
            self.timer.postpone_election(self.now + 6 * self.timeouts.lease);
        } else if self.now >= self.deadline() {
            self.abort_transfer();
        } else {
            self.send_commit_updates(self.advertised_commit());
        }
    }

    /// Sends a heartbeat to every follower if this node is the leader. Call this several times per
    /// lease period.
    pub fn heartbeat(&mut self) {
        let Some(leader) = &mut self.leading else { return };
        leader.round = Some(self.outputs.next_request);
        leader.transfer.iter_mut().for_each(|transfer| transfer.is_asked = false);
        self.send_heartbeats(|_| true);
    }

    fn send_heartbeats(&mut self, is_due: impl Fn(&Follower) -> bool) {
        let from = self.node();
        let term = self.vote.term;
        let reportable = self.advertised_commit();
        let Some(leader) = &mut self.leading else { return };
        for (to, follower) in leader.followers.iter_mut().filter(|(_, it)| is_due(it)) {
            let committed = reportable.min(follower.matched);
            follower.commit_sent = committed;
            let body = RequestBody::Heartbeat { matched: follower.matched, committed };
            let request = Request { from, term, lease: self.timeouts.lease, body };
            self.outputs.send(*to, RequestSummary::Heartbeat { committed }, request, self.now);
        }
    }

    /// Returns the highest commit position that the leader may announce to its followers.
    pub(crate) fn advertised_commit(&self) -> Option<EntryId> {
        if planted!(FollowerAppliesFirst) { self.last_committed() } else { self.applied }
    }

    /// Returns whether a [`tick`](Raft::tick) would send a new commit position to any follower.
    pub fn has_commit_update(&self) -> bool {
        let mut followers = self.leading.iter().flat_map(|leader| leader.followers.values());
        followers.any(|follower| follower.needs_commit_update(self.advertised_commit()))
    }

    fn send_commit_updates(&mut self, up_to: Option<EntryId>) {
        self.send_heartbeats(|follower| follower.needs_commit_update(up_to));
    }

    /// Resumes the reads and the leadership transfer that were waiting for a response, a sync or an
    /// applied entry.
    pub(crate) fn resume_leader_tasks(&mut self) {
        self.continue_reads();
        self.continue_transfer();
    }

    /// Starts a linearizable read. Returns `None` unless this node is a leader that
    /// [is ready](Raft::is_ready).
    pub fn begin_read(&mut self) -> Option<ReadIndex> {
        let index = self.last_committed().filter(|_| self.is_ready())?.index;
        let read = ReadIndex { index, term: self.vote.term, request: self.outputs.next_request };
        self.leading.as_mut()?.read = Some(read);
        self.continue_reads();
        Some(read)
    }

    /// Returns whether a majority has acknowledged this node as leader since the read started.
    ///
    /// # Errors
    /// Returns [`Error::NotLeader`] if this node has lost leadership, so that the read can never be
    /// confirmed.
    pub fn is_read_confirmed(&self, read: ReadIndex) -> Result<bool, Error> {
        self.leading.as_ref().filter(|_| read.term == self.vote.term).ok_or(Error::NotLeader)?;
        Ok(self.is_answered(read.request) || planted!(ReadNotConfirmed))
    }

    fn is_answered(&self, request: RequestNumber) -> bool {
        self.has_quorum_matching(|follower| follower.answered >= Some(request))
    }

    /// Starts a heartbeat round if a read is waiting and no round is in progress. Also immediately
    /// sends any commit updates that a read on a follower may be waiting for.
    fn continue_reads(&mut self) {
        let Some(&Leader { read: Some(read), round, .. }) = self.leading.as_deref() else { return };
        if !self.is_answered(read.request) && round.is_none_or(|round| self.is_answered(round)) {
            self.heartbeat();
        }
        let awaited = self.log().id_at(read.index);
        if awaited <= self.advertised_commit() {
            self.send_commit_updates(awaited);
        }
    }

    /// Starts transferring leadership to `to`. This node accepts no further proposals in the
    /// current term.
    ///
    /// # Errors
    /// Returns [`Error::NotLeader`] if this node is not the leader, and [`Error::Change`] if `to`
    /// is not another voter.
    pub fn transfer_leadership(
        &mut self,
        to: NodeId,
        on_timeout: OnTransferTimeout,
    ) -> Result<(), Error> {
        let is_other_voter = to != self.node() && self.members().is_voter(to);
        // Allow two round trips: one to commit the last entries, and one to ask the target to take
        // over.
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

    /// Asks the transfer target to take over once all entries are committed, so that every proposal
    /// has a known outcome.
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
            self.library.transfer_leadership(transfer.to);
            self.advance();
        }
    }

    fn abort_transfer(&mut self) {
        let transfer = self.leading.as_ref().and_then(|leader| leader.transfer);
        self.resign();
        if transfer.is_some_and(|it| it.on_timeout == OnTransferTimeout::Campaign)
            && self.may_campaign()
        {
            self.begin_election(ElectionKind::Transfer);
        }
    }

    /// Returns the most up-to-date voter among those that have responded to this leader within the
    /// last lease period.
    pub fn best_successor(&self) -> Option<NodeId> {
        let is_alive = |it: &Follower| it.was_seen_within(self.timeouts.lease, self.now);
        let alive = self.members().voters().filter(|it| self.follower(*it).is_some_and(is_alive));
        alive.max_by_key(|voter| self.last_matched_entry(*voter))
    }

    /// Steps down if this node is the leader, and leaves the next election to the other voters.
    pub fn resign(&mut self) {
        if self.leading.is_some() {
            self.library.step_down(self.vote.term);
            self.advance();
            self.timer.postpone_election(self.now + 2 * self.timeouts.lease);
        }
    }
}
