//! The state protected by a replica's lock: the Raft core, and the proposals and responses that are
//! waiting on it.

use std::collections::VecDeque;
use std::time::Duration;

use aryavarth_raft::{DeferredReply, IdleMember, Membership, Output, Response, StepDownReason};
use aryavarth_topology::{ProposalChain, group_name};
use tokio::sync::watch;

use crate::entry_log::{EntryId, EntryIndex, ShardId};
use crate::error::{Error, Result};
use crate::raft::backlog::{Backlog, BacklogMeter};
use crate::raft::delays::ReplicationLag;
use crate::raft::disk_space::FollowerDiskReports;
use crate::raft::entry::{Outgoing, Raft, Write};
use crate::raft::group::key_watch::UnmodifiedWatchedKeys;
use crate::raft::needed;
use crate::raft::replica::Responder;
use crate::raft::status::{self, Leadership, Role};
use crate::raft::timing::{Timeout, Timing};
use crate::runtime::BootInstant;

/// A callback that receives the outcome of a proposal.
pub(crate) type ProposalCallback = Box<dyn FnOnce(Result<EntryIndex>) + Send>;

pub(crate) const STOPPED_EARLY: Error =
    Error::Unknown { cause: "the group stopped before the entry was applied" };
const DEPOSED: Error =
    Error::Unknown { cause: "leadership changed before the entry was known to be committed" };

/// How much longer than the other voters a stalled node waits before it campaigns. It must campaign
/// eventually, because it may be the only running node that has all committed entries.
const STALLED_CAMPAIGN_DELAY: Timeout = Timeout::from_secs(5);

pub(crate) struct ReplicaState {
    pub raft: Raft,
    /// The reason why the replica has stopped, if it has. The Raft core receives no further input
    /// once this is set.
    pub stopped: Option<Error>,
    /// Log writes that the writer task has not picked up yet.
    pub writes: Vec<Write>,
    /// The last committed entry that has been written to the log and can therefore be applied.
    pub to_apply: Option<EntryId>,
    /// The most recent proposal chain in which a proposal was rejected.
    pub broken_chain: Option<ProposalChain>,
    pub watched: Option<UnmodifiedWatchedKeys>,
    pub disk_space: FollowerDiskReports,
    pub backlog: BacklogMeter,
    pub delays: ReplicationLag,
    /// The time after which the writer task's current writes are considered stalled.
    pub write_deadline: Option<BootInstant>,
    /// Whether the [watchdog](crate::watchdog) reported a stall when the current step began.
    pub is_stalled: bool,
    /// Set when this node steps down because its entries did not reach a majority.
    pub could_not_commit: bool,
    /// Whether the replica is in the [table of idle groups](crate::raft::idle).
    pub is_idle: bool,
    /// If this is set while a Raft step is being processed, the replica moves into the table of
    /// idle groups at the end of that step.
    pub becomes_idle: Option<IdleMember>,
    /// The last entry and the oldest needed index, as announced in the previous heartbeat.
    announced: (Option<EntryId>, Option<u64>),
    watchers: Option<watch::Sender<Leadership>>,
    /// Responses that are held back until a sync completes.
    held: Vec<(DeferredReply, Responder)>,
    /// Proposals that are waiting for their outcome, in log order.
    pending: VecDeque<(EntryId, ProposalCallback)>,
    /// Finished proposals whose callbacks have not been invoked yet.
    outcomes: Vec<(ProposalCallback, Result<EntryIndex>)>,
}

/// The work to perform after the replica's lock has been released.
#[derive(Default)]
pub(crate) struct DeferredActions {
    pub requests: Vec<Outgoing>,
    pub answers: Vec<(Response, Responder)>,
    /// The backlog of unapplied log entries, to be reported in the responses.
    pub backlog: Option<Backlog>,
    pub stopping: bool,
    pub outcomes: Vec<(ProposalCallback, Result<EntryIndex>)>,
}

impl ReplicaState {
    pub fn new(raft: Raft) -> ReplicaState {
        ReplicaState {
            raft,
            stopped: None,
            writes: Vec::new(),
            to_apply: None,
            broken_chain: None,
            watched: None,
            disk_space: FollowerDiskReports::default(),
            backlog: BacklogMeter::default(),
            delays: ReplicationLag::default(),
            write_deadline: None,
            is_stalled: false,
            could_not_commit: false,
            is_idle: false,
            becomes_idle: None,
            announced: (None, None),
            watchers: None,
            held: Vec::new(),
            pending: VecDeque::new(),
            outcomes: Vec::new(),
        }
    }

    /// Calls `respond` once the writes that `reply` depends on are durable.
    pub fn respond_after_sync(&mut self, reply: DeferredReply, respond: Responder) {
        self.held.push((reply, respond));
    }

    /// Calls `done` once the proposed entry has been applied locally, or immediately if the
    /// proposal was rejected.
    pub fn register_proposal_callback(
        &mut self,
        proposed: Result<EntryId>,
        done: ProposalCallback,
    ) {
        match proposed {
            Ok(id) => {
                let is_newest = self.pending.back().is_none_or(|(last, _)| last.index < id.index);
                assert!(is_newest, "proposals wait in the order of their entries");
                self.pending.push_back((id, done));
            }
            Err(error) => self.outcomes.push((done, Err(error))),
        }
    }

    /// Converts a rejection from the Raft core into this crate's error type.
    pub fn convert_raft_error(&self, error: aryavarth_raft::Error) -> Error {
        match error {
            aryavarth_raft::Error::NotLeader => {
                let leader = status::leader(&self.raft);
                Error::NotLeader { leader: leader.filter(|it| it.node != self.raft.node()) }
            }
            aryavarth_raft::Error::QuorumLost => Error::QuorumLost,
            aryavarth_raft::Error::Change(cause) => Error::Change { cause: cause.to_owned() },
        }
    }

    /// Handles expired timeouts. A leader whose disk writes are stalled steps down, because it
    /// cannot send entries and its heartbeats would prevent an election.
    pub fn tick(&mut self, shard: ShardId, now: BootInstant, timing: Timing) {
        if self.write_deadline.is_some_and(|deadline| now > deadline)
            && self.role() == Role::Leader
            && !self.raft.members().is_only_voter(self.raft.node())
        {
            tracing::warn!("{}: disk stalled; this node steps down", group_name(shard));
            self.raft.resign();
        }
        if self.campaign_delay(timing).is_zero() {
            self.raft.tick();
        } else if now >= self.deadline(timing) {
            self.raft.campaign();
        }
    }

    /// Returns the time at which the next timeout expires.
    pub fn deadline(&self, timing: Timing) -> BootInstant {
        BootInstant::from(self.raft.deadline() + self.campaign_delay(timing))
    }

    fn campaign_delay(&self, timing: Timing) -> Duration {
        let yields = self.is_stalled
            && self.role() != Role::Leader
            && !self.raft.members().is_only_voter(self.raft.node());
        if yields { timing.scale(STALLED_CAMPAIGN_DELAY) } else { Duration::ZERO }
    }

    /// Sends the leader's heartbeats, or makes the group idle if they would carry no new
    /// information. A stalled leader stays awake, because it uses the responses to find a
    /// successor.
    pub fn heartbeat(&mut self) {
        let news = (self.raft.log().last(), needed::min_index_needed_by_followers(&self.raft));
        if std::mem::replace(&mut self.announced, news) == news
            && !self.delays.has_backlog()
            && !self.is_stalled
        {
            self.becomes_idle = self.raft.try_idle_as_leader();
        }
        if self.becomes_idle.is_none() {
            self.raft.heartbeat();
        }
    }

    /// Records that the entries up to `index` have been applied, and completes their proposals.
    pub fn mark_applied(&mut self, index: EntryIndex) {
        let committed = self.raft.last_committed().map(|id| id.index);
        assert!(Some(index) <= committed, "only committed entries are applied");
        self.raft.mark_applied(index);
        self.backlog.end_apply_step(index, BootInstant::now());
        let count = self.pending.partition_point(|(id, _)| id.index <= index);
        self.outcomes.extend(self.pending.drain(..count).map(|(id, done)| (done, Ok(id.index))));
    }

    /// Records that a snapshot has replaced the log, and fails all pending proposals.
    pub fn finish_snapshot_install(&mut self, base: EntryId, members: Membership) {
        self.raft.finish_snapshot_install(base, members);
        self.backlog = BacklogMeter::default();
        self.fail_pending_after(None, &DEPOSED);
    }

    /// Reports `error` to the proposals of all entries after `last`.
    pub fn fail_pending_after(&mut self, last: Option<EntryId>, error: &Error) {
        let last = last.map(|last| last.index);
        let kept = self.pending.partition_point(|(id, _)| Some(id.index) <= last);
        self.outcomes
            .extend(self.pending.drain(kept..).map(|(_, done)| (done, Err(error.clone()))));
    }

    pub fn leadership(&self) -> Leadership {
        let term = self.raft.term();
        let leader = status::leader(&self.raft);
        Leadership { term, role: self.role(), leader, ready: self.is_ready() }
    }

    /// Creates the channel on which leadership changes are published, replacing any previous one.
    pub fn watch_leadership(&mut self) -> watch::Receiver<Leadership> {
        let (sender, receiver) = watch::channel(self.leadership());
        self.watchers = Some(sender);
        receiver
    }

    /// Notifies the watchers if the leadership has changed, and closes their channel if the replica
    /// has stopped.
    pub fn publish_leadership(&mut self) {
        if let Some(watchers) =
            self.watchers.as_ref().filter(|it| !self.has_leadership(&it.borrow()))
        {
            let before = watchers.send_replace(self.leadership());
            assert!(before.term <= self.raft.term(), "the published term never falls");
        }
        self.watchers.take_if(|_| self.stopped.is_some());
    }

    /// Returns whether [`leadership`](ReplicaState::leadership) would return `known`, without
    /// allocating.
    fn has_leadership(&self, known: &Leadership) -> bool {
        let addresses = self.raft.members().addresses();
        let leader = self.raft.leader().map(|node| (node, addresses.get(&node)));
        (known.term, known.role, known.ready) == (self.raft.term(), self.role(), self.is_ready())
            && known.leader.as_ref().map(|known| (known.node, known.address.as_ref())) == leader
    }

    fn role(&self) -> Role {
        if self.stopped.is_some() { Role::Stopped } else { self.raft.role().into() }
    }

    /// Returns whether this node is the leader and has applied all entries from earlier terms.
    pub fn is_ready(&self) -> bool {
        #[cfg(feature = "simulation")]
        if aryavarth::planted::is_planted(aryavarth::planted::PlantedBug::ReadBeforeReady) {
            return self.role() == Role::Leader;
        }
        self.stopped.is_none() && self.raft.is_ready()
    }

    /// Drains the outputs of the Raft core. Log writes are queued for the writer task, and the
    /// other actions are returned.
    pub fn take_actions(&mut self, shard: ShardId) -> DeferredActions {
        assert!(self.stopped.is_none(), "the core gets no input after a stop");
        let mut requests = Vec::new();
        for output in self.raft.drain_outputs() {
            match output {
                Output::Write(write) => {
                    match &write {
                        Write::Append(entries) => self.backlog.push(entries, BootInstant::now()),
                        Write::TruncateAfter(last) => {
                            self.backlog.truncate_after(last.map(|id| id.index));
                        }
                        _ => {}
                    }
                    self.writes.push(write);
                }
                Output::SteppedDown(obstacle) => {
                    tracing::warn!("{}: {obstacle}; this node steps down", group_name(shard));
                    self.could_not_commit |= obstacle == StepDownReason::EntriesLost;
                }
                Output::Send(request) => requests.push(request),
                // Log this as an error, because a follower that has lost acknowledged entries may
                // also have forgotten a vote, and it may have held the only remaining copy of those
                // entries.
                Output::Lost { follower, entry } => tracing::error!(
                    "node {follower} lost acknowledged log entries ({}, entry {}): its disk was probably \
                     restored from an older copy, and writes may be lost. Never restore a node's directory: move it away \
                     and let the node join again",
                    group_name(shard),
                    entry.index.0
                ),
            }
        }
        // Fail uncommitted proposals with an unknown outcome. The next leader may still commit
        // them, but this node might never find out.
        if self.role() != Role::Leader {
            let kept = self.pending.iter().rfind(|(id, _)| self.raft.is_committed(*id));
            self.fail_pending_after(kept.map(|(id, _)| *id), &DEPOSED);
        }
        let durable = self.held.extract_if(.., |(reply, _)| self.raft.is_synced(reply.after));
        let answers: Vec<_> = durable.map(|(reply, respond)| (reply.answer, respond)).collect();
        let backlog = answers.first().and_then(|_| self.backlog.estimate(BootInstant::now()));
        let stopping = self.delays.is_shutting_down();
        DeferredActions {
            requests,
            answers,
            backlog,
            stopping,
            outcomes: std::mem::take(&mut self.outcomes),
        }
    }

    /// Stops the replica permanently, failing all pending proposals and held responses.
    pub fn stop(&mut self, cause: Error) -> DeferredActions {
        self.stopped.get_or_insert(cause);
        self.fail_pending_after(None, &STOPPED_EARLY);
        let answers =
            self.held.drain(..).map(|(_, respond)| (Response::Refused, respond)).collect();
        DeferredActions {
            answers,
            outcomes: std::mem::take(&mut self.outcomes),
            ..DeferredActions::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_raft::{Log, PersistedState, Vote};

    use super::*;
    use crate::security::identity::NodeId;

    const SHARD: ShardId = ShardId(1);

    /// Returns node 1 as the elected leader of a group with the given number of voters.
    fn leader(voters: u64, now: BootInstant) -> ReplicaState {
        let log = Log::new(None, None);
        let stored = PersistedState {
            vote: Vote::default(),
            leader_lease: Duration::ZERO,
            log,
            committed: None,
            applied: None,
        };
        let raft =
            Raft::new(NodeId(1), Timing::for_local_tests().timeouts(), stored, now.into(), 0);
        let mut state = ReplicaState::new(raft);
        let voters: Vec<_> = (1..=voters).map(|node| (NodeId(node), String::new())).collect();
        state.raft.initialize(Membership::from_voters(&voters).unwrap()).unwrap();
        while state.role() != Role::Leader {
            state.raft.mark_synced(state.raft.write_count());
            for request in state.take_actions(SHARD).requests {
                state.raft.handle_response(request.ticket, Response::Accepted);
            }
        }
        state
    }

    #[test]
    fn a_leader_with_stalled_writes_resigns_unless_it_is_the_only_voter() {
        let now = BootInstant::now();
        for (voters, role) in [(3, Role::Follower), (1, Role::Leader)] {
            let mut state = leader(voters, now);
            state.write_deadline = Some(now);
            state.tick(SHARD, now, Timing::for_local_tests());
            assert_eq!(state.role(), Role::Leader);
            state.tick(SHARD, now + Duration::from_millis(1), Timing::for_local_tests());
            assert_eq!(state.role(), role);
        }
    }
}
