//! The state of one member of a Raft group, and the inputs that are common to all roles.
//!
//! ```text
//!  follower ── timeout, and a majority of pre-votes ──▶ candidate ── majority of votes ──▶ leader
//!      ▲                                                    │                                │
//!      ├──── sees a higher term or an elected leader ───────┘                                │
//!      └──── sees a higher term or loses its quorum ─────────────────────────────────────────┘
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{EntryId, EntryIndex, Term};
use aryavarth_topology::NodeId;

use crate::Error;
use crate::election_timer::{ElectionTimer, Timeouts};
use crate::leader::Leader;
use crate::library::{MAX_TERM_OR_INDEX, RaftRsAdapter};
use crate::log::Log;
use crate::membership::Membership;
use crate::outputs::Outputs;
use crate::protocol::{
    ElectionKind, Output, Payload, RaftLogEntry, RequestSummary, RequestTicket, Response, Time,
    Vote, VoteChoice, Write, WriteCount,
};
use crate::requests::is_valid_entry_id;

/// The Raft state that a member recovers from disk at startup.
#[derive(Clone, Debug)]
pub struct PersistedState {
    pub vote: Vote,
    /// The leader's lease duration, which was persisted together with the vote.
    pub leader_lease: Duration,
    pub log: Log,
    pub committed: Option<EntryId>,
    pub applied: Option<EntryId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A member that receives entries but does not vote.
    Learner,
    Follower,
    Candidate,
    Leader,
}

pub struct Raft<D> {
    pub(crate) library: RaftRsAdapter,
    pub(crate) timeouts: Timeouts,
    pub(crate) now: Time,
    pub(crate) last_tick: Time,
    /// The most recently written vote.
    pub(crate) vote: Vote,
    pub(crate) timer: ElectionTimer,
    /// The send time of each unanswered pre-vote request, keyed by recipient.
    pub(crate) open_pre_votes: BTreeMap<NodeId, Time>,
    /// Leader-only state, or `None` if this node is not the leader.
    pub(crate) leading: Option<Box<Leader>>,
    pub(crate) applied: Option<EntryId>,
    /// Whether a snapshot is being installed. The log must not change during that time.
    pub(crate) is_installing: bool,
    pub(crate) outputs: Outputs<D>,
}

impl<D: Clone> Raft<D> {
    /// Creates a member from its persisted state. `seed` seeds the random election timeouts.
    ///
    /// Even a former leader starts as a follower, because it may have lost entries that it had
    /// already sent and must not reuse their ids.
    pub fn new(
        node: NodeId,
        timeouts: Timeouts,
        stored: PersistedState,
        now: Time,
        seed: u64,
    ) -> Raft<D> {
        let PersistedState { mut vote, leader_lease, mut log, committed, applied } = stored;
        if let Some(last) = log.last().filter(|last| last.term > vote.term) {
            vote = Vote { term: last.term, choice: VoteChoice::Open };
        }
        if let Some(applied) = applied.and_then(|applied| log.id_at(applied.index)) {
            log.commit(applied);
        }
        let mut raft = Raft {
            library: RaftRsAdapter::new(node, vote, log),
            timer: ElectionTimer::new(node, timeouts.clone(), leader_lease, seed),
            timeouts,
            now,
            last_tick: now,
            vote,
            open_pre_votes: BTreeMap::new(),
            leading: None,
            applied,
            is_installing: false,
            outputs: Outputs::new(),
        };
        raft.library.advance_commit(committed);
        raft.advance();
        // The time at which this node last granted a lease is not persisted, so assume that a full
        // lease period remains.
        match raft.leader() {
            Some(_) if planted!(PromiseForgotten) => raft.timer.postpone_election(now),
            Some(leader) => raft.grant_lease(leader),
            None if raft.members().is_only_voter(node) => {
                raft.begin_election(ElectionKind::PreVote)
            }
            // A replica persists its term before it grants a lease. A new replica has no persisted
            // term, so it cannot have granted one.
            None if vote == Vote::default() || planted!(PromiseEndsWithTerm) => {
                raft.timer.postpone_election(now)
            }
            None => {
                let until = raft.timer.assume_lease_was_granted(now);
                raft.timer.postpone_election(if raft.has_resigned() { now } else { until });
            }
        }
        raft
    }

    /// Bootstraps a new group and starts an election. Call this on any one member, or on several
    /// with identical `members`.
    ///
    /// The first entry must be purged before any of the initial members is re-added with an empty
    /// log. Otherwise, that node would mistake the initial members for the current voters.
    ///
    /// # Errors
    /// Returns [`Error::Change`] if the group already exists or this node is not a voter.
    pub fn initialize(&mut self, members: Membership) -> Result<(), Error> {
        if self.log().last().is_some() || self.vote != Vote::default() {
            return Err(Error::Change("the group exists already"));
        }
        if !members.is_voter(self.node()) {
            return Err(Error::Change("this node is not a voter"));
        }
        let payload = Payload::Members(Arc::new(members));
        self.append(vec![RaftLogEntry { id: EntryId::new(0, 0), payload }]);
        self.library = RaftRsAdapter::new(self.node(), self.vote, self.log().clone());
        self.begin_election(ElectionKind::PreVote);
        Ok(())
    }

    /// Sets the current time for subsequent calls. The time never moves backwards.
    pub fn set_time(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    /// Drains the actions that the caller must perform as a result of previous calls.
    pub fn drain_outputs(&mut self) -> impl Iterator<Item = Output<D>> {
        self.outputs.take()
    }

    /// Handles expired timeouts and sends commit updates. Call this at every
    /// [`deadline`](Raft::deadline) and before every [`heartbeat`](Raft::heartbeat).
    pub fn tick(&mut self) {
        // If this process was stalled, a lack of messages does not mean that the other nodes have
        // failed.
        let was_stalled = self.now > self.last_tick + self.timeouts.lease;
        self.last_tick = self.now;
        match &mut self.leading {
            Some(leader) => {
                if was_stalled {
                    leader.listening_since = self.now;
                }
                self.tick_as_leader();
            }
            None if was_stalled => self.timer.postpone_election(self.now),
            None if self.now >= self.timer.campaign_at => self.campaign(),
            None => {}
        }
    }

    /// Returns the time at which the next timeout expires.
    pub fn deadline(&self) -> Time {
        self.leading.as_ref().map_or(self.timer.campaign_at, |leader| leader.transfer_deadline())
    }

    /// Starts an election, unless this node is the leader or is following one.
    pub fn campaign(&mut self) {
        // Campaigning means voting for ourselves, which could violate a lease that this node
        // granted before it restarted. If this node was itself the last leader, there is no risk,
        // because all earlier leases had ended by the time it was elected.
        let is_bound = self.timer.may_have_outstanding_lease(self.now) && !self.has_resigned();
        let is_led =
            self.leading.is_some() || self.timer.lease_holder(self.now).is_some() || is_bound;
        // If this node's vote has not been synced yet because the disk is slow, an election is
        // already in progress, so do not start another.
        if is_led || !self.may_campaign() || !self.outputs.is_vote_durable() {
            self.timer.postpone_election(self.now);
        } else {
            self.begin_election(ElectionKind::PreVote);
        }
    }

    pub(crate) fn may_campaign(&self) -> bool {
        !self.is_installing
            && self.members().is_voter(self.node())
            && self.library.last_durable() == self.log().last()
    }

    pub(crate) fn begin_election(&mut self, kind: ElectionKind) {
        self.timer.postpone_election(self.now);
        self.library.campaign(kind);
        self.advance();
    }

    /// Processes the response to a request that this node sent.
    pub fn handle_response(&mut self, ticket: RequestTicket, answer: Response) {
        let answer = match answer {
            Response::Outdated(term) if term.0 > MAX_TERM_OR_INDEX => Response::Refused,
            Response::VoteDenied { committed: Some(id) }
            | Response::Mismatch { retry_after: Some(id) }
                if !is_valid_entry_id(id) =>
            {
                Response::Refused
            }
            _ => answer,
        };
        if ticket.subject == RequestSummary::Vote(ElectionKind::PreVote) {
            self.open_pre_votes.remove(&ticket.to);
        }
        match (ticket.subject, answer) {
            _ if !self.members().addresses().contains_key(&ticket.to) => {}
            (_, Response::Outdated(term)) if term > self.vote.term => self.library.step_down(term),
            // Ignore a stale pre-vote response, which raft-rs would count towards the next
            // pre-vote.
            (RequestSummary::Vote(ElectionKind::PreVote), _) if ticket.term <= self.vote.term => {}
            (RequestSummary::Vote(_), _) => self.library.handle_response(ticket, answer),
            _ => self.handle_follower_response(ticket, answer),
        }
        self.advance();
        self.resume_leader_tasks();
    }

    /// Reports that all writes before the given [`Write::Sync`] are durable.
    pub fn mark_synced(&mut self, count: WriteCount) {
        let was_vote_durable = self.outputs.is_vote_durable();
        self.outputs.synced = self.outputs.synced.max(count);
        self.library.mark_synced(count);
        let has_voted = matches!(self.vote.choice, VoteChoice::Candidate(_));
        if has_voted && !was_vote_durable && self.outputs.is_vote_durable() {
            // Restart the timeout, because the election effectively begins only once the vote is
            // durable.
            self.timer.postpone_election(self.now);
            self.library.count_own_vote();
        }
        self.advance();
        self.resume_leader_tasks();
    }

    /// Reports that all entries up to `index` have been applied.
    pub fn mark_applied(&mut self, index: EntryIndex) {
        self.applied = self.applied.max(self.log().id_at(index));
        self.resume_leader_tasks();
    }

    /// Removes the applied entries up to `index`. Followers that need them are sent a snapshot.
    pub fn purge(&mut self, index: EntryIndex) {
        let up_to = self.applied.and_then(|applied| self.log().id_at(applied.index.min(index)));
        if let Some(up_to) = up_to.filter(|up_to| Some(*up_to) > self.log().last_purged()) {
            self.library.log_mut().purge(up_to);
            self.outputs.write(Write::Purge(up_to));
        }
    }

    pub fn node(&self) -> NodeId {
        self.library.node()
    }

    pub fn term(&self) -> Term {
        self.vote.term
    }

    pub fn role(&self) -> Role {
        self.library.role()
    }

    /// Returns the leader of the current term, if known. A remote leader may have stepped down
    /// since it was last heard from.
    pub fn leader(&self) -> Option<NodeId> {
        let VoteChoice::Leader(leader) = self.vote.choice else { return None };
        (leader != self.node() || self.leading.is_some()).then_some(leader)
    }

    /// Returns whether the [leader](Raft::leader) has been silent for three lease periods.
    pub fn is_leader_silent(&self) -> bool {
        self.timer.is_leader_silent(self.now)
    }

    /// Returns whether this voter was the leader of the current term and has stepped down. Other
    /// nodes may still consider it the leader.
    pub fn has_resigned(&self) -> bool {
        self.vote.choice == VoteChoice::Leader(self.node()) && self.role() == Role::Follower
    }

    pub fn log(&self) -> &Log {
        self.library.log()
    }

    /// Returns the active configuration, which is the newest one known to be committed.
    pub fn members(&self) -> &Arc<Membership> {
        self.log().members()
    }

    pub fn last_committed(&self) -> Option<EntryId> {
        self.log().committed()
    }

    /// Returns whether the log contains entry `id` and the entry is known to be committed.
    pub fn is_committed(&self, id: EntryId) -> bool {
        Some(id) <= self.last_committed() && self.log().id_at(id.index) == Some(id)
    }

    pub fn last_applied(&self) -> Option<EntryId> {
        self.applied
    }

    /// Returns the number of writes issued so far.
    pub fn write_count(&self) -> WriteCount {
        self.outputs.written
    }

    pub fn is_synced(&self, count: WriteCount) -> bool {
        count <= self.outputs.synced
    }
}
