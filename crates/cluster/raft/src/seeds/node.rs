//! A simulated node, consisting of a disk that loses unsynced writes, a drifting clock and a small
//! key-value state machine.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{EntryId, EntryIndex};
use aryavarth_testkit::linearizability::{ObservedReply, Request};
use aryavarth_topology::NodeId;

use crate::log::index_after;
use crate::{
    DeferredReply, IdleMember, Log, Membership, Payload, PersistedState, RequestTicket, Time,
    Timeouts, Vote, WriteCount,
};

pub const KEYS: usize = 4;

pub fn node_id_at(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

pub fn node_position(id: NodeId) -> usize {
    id.0 as usize - 1
}

/// A client operation, stored as the payload of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Command {
    /// The index of this operation in the history of client calls.
    pub call: usize,
    pub key: usize,
    pub request: Request,
}

pub type Entry = crate::RaftLogEntry<Command>;
pub type Raft = crate::Raft<Command>;
pub type Write = crate::Write<Command>;

/// The state machine after applying all entries up to `last`. It also serves as a snapshot.
#[derive(Clone, Debug, Default)]
pub struct AppliedState {
    pub last: Option<EntryId>,
    pub config: Option<(EntryId, Arc<Membership>)>,
    pub values: [Option<u64>; KEYS],
}

impl AppliedState {
    /// Applies the next entry. For a client operation, returns its call index and reply.
    pub fn apply(&mut self, entry: &Entry) -> Option<(usize, ObservedReply)> {
        self.last = Some(entry.id);
        match &entry.payload {
            Payload::NoOp => {}
            Payload::Members(members) => self.config = Some((entry.id, Arc::clone(members))),
            Payload::Data(Command { call, key, request }) => {
                let (answer, value) = request.apply(self.values[*key]);
                self.values[*key] = value;
                return Some((*call, answer));
            }
        }
        None
    }
}

#[derive(Clone, Default)]
pub struct Disk {
    pub vote: Vote,
    leader_lease: Duration,
    /// The position of the last `Write::Commit`. It survives a restart only after a `Write::Vote`
    /// has copied it to `saved_commit`.
    committed: Option<EntryId>,
    pub saved_commit: Option<EntryId>,
    /// The state produced by the entries that have been purged from the log.
    pub base: AppliedState,
    pub log: Vec<Entry>,
}

impl Disk {
    /// Returns the position in `log` of the entry at `index`.
    fn position_of(&self, index: EntryIndex) -> usize {
        (index.0 - index_after(self.base.last).0) as usize
    }

    /// Returns the entries starting at `index`, which must not have been purged.
    pub fn entries_from(&self, index: EntryIndex) -> &[Entry] {
        &self.log[self.position_of(index)..]
    }

    /// Returns whether the log contains the committed entry `id` or has already purged it.
    pub fn contains_entry(&self, id: EntryId) -> bool {
        id.index < index_after(self.base.last)
            || self.log.get(self.position_of(id.index)).is_some_and(|entry| entry.id == id)
    }

    fn write(&mut self, write: &Write) {
        match write {
            Write::Vote(vote, lease) => {
                (self.vote, self.leader_lease, self.saved_commit) = (*vote, *lease, self.committed)
            }
            Write::Append(entries) => {
                assert_eq!(
                    self.position_of(entries[0].id.index),
                    self.log.len(),
                    "a gap in the log"
                );
                self.log.extend_from_slice(entries);
            }
            Write::TruncateAfter(last) => self.log.truncate(self.position_of(index_after(*last))),
            Write::Purge(up_to) => {
                let count = self.position_of(up_to.index.next());
                self.log.drain(..count).for_each(|entry| _ = self.base.apply(&entry));
            }
            Write::Commit(up_to) => self.committed = self.committed.max(Some(*up_to)),
            Write::Sync(_) => {}
        }
    }
}

pub struct Node {
    id: NodeId,
    pub timeouts: Timeouts,
    /// The speed of the node's clock, as a percentage of real time.
    rate: u32,
    /// The running Raft instance, or `None` while the node is down.
    pub raft: Option<Raft>,
    pub idle: Option<IdleMember>,
    /// Counts restarts, so that events scheduled before a crash can be ignored.
    pub run: u64,
    pub durable: Disk,
    /// The disk contents as seen by the process, including unsynced writes.
    pub cached: Disk,
    unsynced: VecDeque<Write>,
    pub applied: AppliedState,
    /// Replies that are waiting for a sync, each with the requesting node and its restart count.
    pub held: Vec<(DeferredReply, (usize, u64), RequestTicket)>,
    pub is_receiving_snapshot: bool,
}

impl Node {
    pub fn new(id: NodeId, timeouts: Timeouts, clock_rate: u32) -> Node {
        Node {
            id,
            timeouts,
            rate: clock_rate,
            raft: None,
            idle: None,
            run: 0,
            durable: Disk::default(),
            cached: Disk::default(),
            unsynced: VecDeque::new(),
            applied: AppliedState::default(),
            held: Vec::new(),
            is_receiving_snapshot: false,
        }
    }

    pub fn local_time(&self, milliseconds: u64) -> Time {
        Time(Duration::from_millis(milliseconds) * self.rate / 100)
    }

    pub fn start(&mut self, now: u64, seed: u64) {
        self.durable.committed = self.durable.saved_commit;
        let Disk { vote, leader_lease, base, log: entries, committed, .. } = &self.durable;
        let mut log = Log::new(base.last, base.config.clone());
        for entry in entries {
            log.extend_to(entry.id);
            if let Payload::Members(members) = &entry.payload {
                log.add_config(entry.id, Arc::clone(members));
            }
        }
        let stored = PersistedState {
            vote: *vote,
            leader_lease: *leader_lease,
            log,
            committed: *committed,
            applied: base.last,
        };
        self.applied = base.clone();
        self.raft =
            Some(Raft::new(self.id, self.timeouts.clone(), stored, self.local_time(now), seed));
    }

    /// Simulates a power failure in which a random prefix of the unsynced writes survives.
    pub fn crash(&mut self, random: &mut fastrand::Rng) {
        let kept = random.usize(..=self.unsynced.len());
        self.unsynced.iter().take(kept).for_each(|write| self.durable.write(write));
        let durable = std::mem::take(&mut self.durable);
        let empty = Node::new(self.id, self.timeouts.clone(), self.rate);
        *self = Node { run: self.run + 1, cached: durable.clone(), durable, ..empty };
    }

    pub fn write(&mut self, write: Write) {
        self.cached.write(&write);
        self.unsynced.push_back(write);
    }

    /// Makes the writes before this [`Write::Sync`] durable.
    pub fn sync(&mut self, count: WriteCount) {
        let is_end = |write: &Write| matches!(write, Write::Sync(it) if *it == count);
        let end = self.unsynced.iter().position(is_end).unwrap_or(0);
        self.unsynced.drain(..end).for_each(|write| self.durable.write(&write));
    }

    /// Durably replaces the log with a snapshot.
    pub fn install_snapshot(&mut self, snapshot: AppliedState) {
        self.unsynced.drain(..).for_each(|write| self.durable.write(&write));
        self.durable = Disk { base: snapshot.clone(), log: Vec::new(), ..self.durable };
        self.cached = self.durable.clone();
        self.applied = snapshot;
    }

    pub fn describe(&self) -> String {
        let Some(raft) = &self.raft else { return "down".to_owned() };
        let vote = self.cached.vote;
        let last = raft.log().last();
        let applied = self.applied.last;
        format!("{:?} {vote:?} {last:?} {applied:?} {:?}", raft.role(), raft.members())
    }

    /// Returns whether the node holds a lease that lets it serve reads locally.
    pub fn has_lease(&self, now_millis: u64) -> bool {
        let lease = self.raft.as_ref().filter(|raft| raft.is_ready()).and_then(Raft::lease_expiry);
        let lease = self.idle.as_ref().map_or(lease, IdleMember::lease_expiry);
        lease.is_some_and(|until| self.local_time(now_millis) < until)
    }
}
