//! An adapter that exposes raft-rs through this crate's types.
//!
//! raft-rs is never ticked. Instead, [`Raft`](crate::Raft) keeps track of time and starts
//! elections, so the randomized timeouts of raft-rs have no effect and a seed determines each run.
//! The lease reads of raft-rs are not used either, because they count ticks, which would let a
//! stalled leader serve a stale read.
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | [`RaftRsAdapter`]: initialization, state, proposals and syncs |
//! | `messages.rs` | converts requests and responses to raft-rs messages |
//! | `storage.rs` | presents the log to raft-rs |
//! | `members.rs` | converts configurations to raft-rs configuration changes |
//! | `numbers.rs` | converts terms and indexes to the numbering of raft-rs |

mod members;
mod messages;
mod numbers;
mod storage;

use std::collections::VecDeque;
use std::sync::Arc;

use aryavarth::{EntryId, Term};
use aryavarth_topology::NodeId;
use raft_rs::eraftpb::{HardState, MessageType};
use raft_rs::{Config, INVALID_ID, NO_LIMIT, RawNode, StateRole};

pub(crate) use self::messages::ReplicationMode;
pub(crate) use self::numbers::MAX_TERM_OR_INDEX;
use self::numbers::{entry_id_from_raft_rs, from_raft_rs_term, raft_rs_entry_index};
use self::storage::Storage;
use crate::Error;
use crate::log::Log;
use crate::membership::Membership;
use crate::protocol::{ElectionKind, Vote, VoteChoice, WriteCount};
use crate::raft::Role;

pub(crate) struct RaftRsAdapter {
    raw: RawNode<Storage>,
    /// The configuration that raft-rs uses.
    members: Arc<Membership>,
    /// The raft-rs `Ready` batches whose entries are not yet durable, each paired with the write
    /// that stores them.
    unsynced: VecDeque<(ReadyNumber, WriteCount)>,
}

#[derive(Clone, Copy)]
pub(crate) struct ReadyNumber(u64);

impl RaftRsAdapter {
    /// Creates a raft-rs node from the stored vote and log. The node starts as a follower.
    pub fn new(node: NodeId, vote: Vote, log: Log) -> RaftRsAdapter {
        let voted_for = match vote.choice {
            VoteChoice::Candidate(node) | VoteChoice::Leader(node) if !planted!(VoteForgotten) => {
                node.0
            }
            _ => INVALID_ID,
        };
        let term = numbers::to_raft_rs_term(vote.term);
        let commit = raft_rs_entry_index(log.committed());
        let initial = HardState { term, vote: voted_for, commit, ..HardState::default() };
        let config = Config {
            applied: commit,
            pre_vote: true,
            skip_bcast_commit: true,
            // Disable the size limit of raft-rs. The caller limits the size of each request
            // instead, because only the caller knows how large the entries are.
            max_size_per_msg: NO_LIMIT,
            ..Config::new(node.0)
        };
        let members = Arc::clone(log.members());
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config, Storage { log, initial, fetched: None }, &logger);
        RaftRsAdapter {
            raw: raw.expect("each `Membership` is valid"),
            members,
            unsynced: VecDeque::new(),
        }
    }

    pub fn node(&self) -> NodeId {
        NodeId(self.raw.raft.id)
    }

    pub fn log(&self) -> &Log {
        &self.raw.store().log
    }

    pub fn log_mut(&mut self) -> &mut Log {
        &mut self.raw.mut_store().log
    }

    pub fn role(&self) -> Role {
        match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate => Role::Candidate,
            _ if self.raw.raft.promotable() => Role::Follower,
            _ => Role::Learner,
        }
    }

    pub fn vote(&self) -> Vote {
        let choice = match (self.raw.raft.leader_id, self.raw.raft.vote) {
            (INVALID_ID, INVALID_ID) => VoteChoice::Open,
            (INVALID_ID, candidate) => VoteChoice::Candidate(NodeId(candidate)),
            (leader, _) => VoteChoice::Leader(NodeId(leader)),
        };
        Vote { term: from_raft_rs_term(self.raw.raft.term), choice }
    }

    pub fn committed(&self) -> Option<EntryId> {
        self.raw.store().id_at(self.raw.raft.raft_log.committed)
    }

    /// Returns the last entry that is durable on this node.
    pub fn last_durable(&self) -> Option<EntryId> {
        self.raw.store().id_at(self.raw.raft.raft_log.persisted)
    }

    /// Advances the commit position to an entry that is known to be committed, provided that the
    /// log contains it.
    pub fn advance_commit(&mut self, id: Option<EntryId>) {
        self.raw
            .raft
            .raft_log
            .maybe_commit(raft_rs_entry_index(id), numbers::raft_rs_entry_term(id));
    }

    /// Starts an election. This node must be a voter, and all of its entries must be durable.
    pub fn campaign(&mut self, election_kind: ElectionKind) {
        if self.members.is_only_voter(self.node()) {
            // raft-rs would make a sole voter the leader before its new term is durable, so the
            // term could be reused after a crash.
            self.raw.raft.become_candidate();
        } else if election_kind == ElectionKind::Transfer {
            self.step_down(self.vote().term);
            self.step_local_message(MessageType::MsgTimeoutNow);
        } else {
            self.step_local_message(MessageType::MsgHup);
        }
    }

    /// Counts the candidate's vote for itself. Call this once the vote is durable.
    pub fn count_own_vote(&mut self) {
        self.step_local_message(MessageType::MsgRequestVoteResponse);
    }

    /// Becomes a follower without a leader, in the current term or a later one.
    pub fn step_down(&mut self, term: Term) {
        self.raw.raft.become_follower(numbers::to_raft_rs_term(term), INVALID_ID);
    }

    /// Asks a fully caught-up follower to take over leadership, even if it has been asked before.
    pub fn transfer_leadership(&mut self, to: NodeId) {
        self.raw.raft.abort_leader_transfer();
        self.raw.transfer_leader(to.0);
    }

    pub fn propose(&mut self) -> Result<(), Error> {
        self.raw.propose(Vec::new(), Vec::new()).map_err(|_| Error::NotLeader)
    }

    pub fn propose_membership(&mut self, members: &Membership) -> Result<(), Error> {
        if self.raw.raft.has_pending_conf() && !planted!(ChangesOverlap) {
            return Err(Error::Change("the previous change is not committed yet"));
        }
        let change = members::conf_change_between(&self.members, members);
        self.raw.propose_conf_change(Vec::new(), change).map_err(|_| Error::NotLeader)
    }

    /// Passes the committed configuration of the log to raft-rs, if it is new.
    pub fn apply_committed_config(&mut self) {
        if Arc::ptr_eq(&self.members, self.log().members()) {
            return;
        }
        let members = Arc::clone(self.log().members());
        // Step down if this node is campaigning, because that election was started with the old set
        // of voters. A leader that has been removed must also step down, or raft-rs would panic.
        let campaigns = !matches!(self.raw.raft.state, StateRole::Leader | StateRole::Follower);
        if campaigns || !members.is_voter(self.node()) {
            self.step_down(self.vote().term);
        }
        let applied =
            self.raw.apply_conf_change(&members::conf_change_between(&self.members, &members));
        if applied.is_ok_and(|state| members::conf_state_matches(state, &members)) {
            self.members = members;
        } else {
            // The initial configuration, or one forced by an operator, cannot be expressed as an
            // incremental change, so recreate the raft-rs node.
            let committed = self.committed();
            *self = RaftRsAdapter::new(self.node(), self.vote(), self.log().clone());
            self.advance_commit(committed);
        }
    }

    /// Drains the pending output of raft-rs and returns the id of the first new entry, if any. The
    /// caller must then add the new entries to the log and call
    /// [`register_pending_sync`](RaftRsAdapter::register_pending_sync).
    pub fn take_new_entries(&mut self) -> Option<(EntryId, ReadyNumber)> {
        while self.raw.has_ready() {
            let ready = self.raw.ready();
            let number = ready.number();
            let first = ready
                .entries()
                .first()
                .and_then(|first| entry_id_from_raft_rs(first.term, first.index));
            self.raw.advance_append_async(ready);
            match first {
                Some(first) => return Some((first, ReadyNumber(number))),
                None if self.unsynced.is_empty() => self.raw.on_persist_ready(number),
                None => {}
            }
        }
        // Tell raft-rs that all committed entries have been applied. This is safe because raft-rs
        // only needs to know when configuration entries are applied, and we apply those as soon as
        // they commit.
        let log = &self.raw.raft.raft_log;
        self.raw.advance_apply_to(log.committed.min(log.persisted));
        None
    }

    pub fn register_pending_sync(&mut self, ready: ReadyNumber, write: WriteCount) {
        self.unsynced.push_back((ready, write));
    }

    pub fn mark_synced(&mut self, count: WriteCount) {
        let is_durable = |write| write <= count || planted!(UnsyncedEntriesCounted);
        let durable = self.unsynced.partition_point(|(_, write)| is_durable(*write));
        if let Some((ReadyNumber(number), _)) = self.unsynced.drain(..durable).next_back() {
            self.raw.on_persist_ready(number);
        }
    }
}
