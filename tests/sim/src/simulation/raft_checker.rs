//! Checks Raft's guarantees from outside, at every step.
//!
//! ```text
//!  replica    live     its log now                      ─┐
//!             durable  its log after a power failure     │ reported by the watched store
//!             voice    the votes it gave                ─┘
//!  shard      known    (index, term) ─▶ contents and previous term: log matching
//!             chosen   index ─▶ (term, contents): committed for ever
//!             leaders  term ─▶ node
//! ```
//!
//! An entry is *chosen* when a replica first treats it as committed. At that moment a majority of
//! the voters must have it on their disks, by what was synced. After that no replica may treat
//! another entry at that index as committed, no replica may drop it, and the leader of every later
//! term must have it.
//!
//! | file | content |
//! |---|---|
//! | `raft_checker.rs` | what replicas do, as the watched store reports it |
//! | `raft_checker/shard.rs` | the guarantees |
//! | `raft_checker/replica.rs` | a replica's log and votes |
//! | `raft_checker/seen.rs` | an entry |

mod replica;
mod seen;
mod shard;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth_replication::entry_log::{LoggedEntry, NewEntry};
use aryavarth_replication::simulation::{read_vote, read_voters};
use aryavarth_replication::{EntryId, EntryIndex, NodeId, ShardId, Term};
use aryavarth_topology::ShardCount;
use parking_lot::{Mutex, MutexGuard};

use self::replica::{Chosen, View};
pub use self::seen::Seen;
use self::seen::config;
use self::shard::{Shard, place};
use super::trace::Trace;

/// Clones share it.
#[derive(Clone, Debug)]
pub struct RaftChecker {
    state: Arc<Mutex<BTreeMap<ShardId, Shard>>>,
    trace: Trace,
    most: ShardCount,
    has_ended: Arc<AtomicBool>,
}

/// Writes to the trace, for one node and shard.
struct Reporter<'a> {
    trace: &'a Trace,
    node: NodeId,
    shard: ShardId,
}

impl Reporter<'_> {
    fn note(&self, what: fmt::Arguments<'_>) {
        self.trace.note(format_args!("n{} s{} {what}", self.node, self.shard));
    }

    fn violation(&self, what: fmt::Arguments<'_>) {
        self.trace.violation(format_args!("node {} shard {}: {what}", self.node, self.shard));
    }
}

impl RaftChecker {
    /// An empty one, of a cluster that may have so many shards.
    pub fn new(trace: Trace, most: ShardCount) -> RaftChecker {
        RaftChecker { state: Arc::default(), trace, most, has_ended: Arc::default() }
    }

    /// Ends all checks, because a recovery breaks the guarantees on purpose.
    pub fn end(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
    }

    fn state(&self) -> MutexGuard<'_, BTreeMap<ShardId, Shard>> {
        self.state.lock()
    }

    fn with(&self, node: NodeId, shard: ShardId, act: impl FnOnce(&mut Shard, &Reporter<'_>)) {
        if self.has_ended.load(Ordering::SeqCst) {
            return;
        }
        let mut state = self.state();
        act(state.entry(shard).or_default(), &Reporter { trace: &self.trace, node, shard });
    }

    /// The number of committed entries of a shard.
    pub fn chosen(&self, shard: ShardId) -> u64 {
        self.state().get(&shard).map_or(0, |shard| shard.chosen.len() as u64)
    }

    /// The number of terms with a leader, over all shards.
    pub fn leaders(&self) -> u64 {
        self.state().values().map(|shard| shard.leaders.len() as u64).sum()
    }

    /// A node appended an entry.
    pub fn appended(&self, node: NodeId, shard: ShardId, seen: &Seen) {
        self.with(node, shard, |shard, reporter| {
            reporter.note(format_args!("append {} {:016x}", seen.id, seen.contents));
            shard.append(node, seen, reporter);
            shard.check_slots(node, seen, self.most, reporter);
        });
    }

    /// A node is about to append entries.
    pub fn appending(&self, node: NodeId, shard: ShardId, entries: &[NewEntry<'_>]) {
        self.with(node, shard, |shard, _| {
            let ids = entries.iter().map(|entry| (entry.id.index.0, entry.id.term));
            shard.replicas.entry(node).or_default().unsynced.extend(ids);
        });
    }

    /// A node saved a vote.
    pub fn voted(&self, node: NodeId, shard: ShardId, bytes: &[u8]) {
        self.with(node, shard, |shard, reporter| match read_vote(bytes) {
            Some(vote) => {
                reporter.note(format_args!("vote {vote:?}"));
                shard.vote(node, vote, reporter);
            }
            None => reporter.violation(format_args!("its vote cannot be read")),
        });
    }

    /// A node treats all entries up to `index` as committed.
    pub fn committed(&self, node: NodeId, shard: ShardId, index: EntryIndex) {
        self.with(node, shard, |shard, reporter| {
            let acted = shard.replicas.entry(node).or_default().acted;
            if index.0 >= acted {
                reporter.note(format_args!("committed {}", index.0));
                shard.commit(node, index.0, reporter);
            }
        });
    }

    /// A node dropped all entries after `last`.
    pub fn truncated(&self, node: NodeId, shard: ShardId, last: Option<EntryId>) {
        self.with(node, shard, |shard, reporter| {
            reporter.note(format_args!("truncated to {last:?}"));
            shard.truncate(node, last.map_or(0, |last| last.index.0 + 1), reporter);
        });
    }

    /// A node purged all entries up to `up_to`.
    pub fn purged(&self, node: NodeId, shard: ShardId, up_to: EntryId) {
        self.with(node, shard, |shard, reporter| {
            reporter.note(format_args!("purged {up_to}"));
            let held = shard.replicas.entry(node).or_default().live.last();
            if held.is_some_and(|last| last.index >= up_to.index) {
                shard.commit(node, up_to.index.0, reporter);
            }
            shard.rebase(node, up_to, reporter);
        });
    }

    /// A node replaced its log by a snapshot at `base`.
    pub fn reset(&self, node: NodeId, shard: ShardId, base: EntryId, config: &[u8]) {
        self.with(node, shard, |shard, reporter| {
            reporter.note(format_args!("reset to {base}"));
            let replica = shard.replicas.entry(node).or_default();
            let first = replica.live.base_index().map_or(0, |base| base + 1);
            replica.changed_from = Some(replica.changed_from.unwrap_or(first).min(first));
            // What it had and did not apply is gone, as far as the snapshot does not have it.
            let held_base =
                replica.live.entries.get(&base.index.0).is_some_and(|seen| seen.id == base);
            let dropped = replica.live.entries.split_off(&(base.index.0 + 1));
            if held_base && let Some(seen) = dropped.values().next() {
                reporter
                    .violation(format_args!("a snapshot dropped {}, which follows it", seen.id));
            }
            replica.live.entries.clear();
            replica.base_voters = read_voters(config);
            for (index, seen) in dropped {
                if shard.chosen.get(place(index)).is_some_and(|chosen| chosen.is(&seen)) {
                    reporter
                        .violation(format_args!("a snapshot dropped the committed {}", seen.id));
                }
            }
            shard.rebase(node, base, reporter);
        });
    }

    /// A split has created a replica on a node. All of them must begin alike.
    pub fn born(&self, node: NodeId, shard: ShardId, bytes: &[u8]) {
        self.with(node, shard, |shard, reporter| {
            let first =
                Chosen { term: Term(0), contents: config(bytes).value(), committed_in: None };
            match shard.chosen.first() {
                None => shard.chosen.push(first),
                Some(chosen) if *chosen == first => {}
                Some(_) => reporter.violation(format_args!("it did not begin as elsewhere")),
            }
            let replica = shard.replicas.entry(node).or_default();
            if replica.live.base.is_none() {
                reporter.note(format_args!("born {:016x}", first.contents));
                replica.live.base = Some(EntryId { term: Term(0), index: EntryIndex(0) });
                replica.base_voters = read_voters(bytes);
                replica.acted = 1;
                replica.touch(0);
            }
        });
    }

    /// A node has removed its replica.
    pub fn forgot(&self, node: NodeId, shard: ShardId) {
        self.with(node, shard, |shard, reporter| {
            reporter.note(format_args!("forgot"));
            // What it had, others must have by now; what it said, it has said.
            let replica = shard.replicas.entry(node).or_default();
            replica.live = View::default();
            replica.base_voters = None;
            replica.splits.clear();
            replica.acted = 0;
            replica.touch(0);
        });
    }

    /// All writes of a node are on its disk.
    pub fn synced(&self, node: NodeId) {
        self.trace.note(format_args!("n{node} synced"));
        for shard in self.state().values_mut() {
            if let Some(replica) = shard.replicas.get_mut(&node) {
                replica.sync();
            }
        }
    }

    /// A shard's log after a restart.
    pub fn recovered(&self, node: NodeId, shard: ShardId, found: &Found) {
        self.with(node, shard, |shard, reporter| {
            reporter.note(format_args!("recovered {:?} {:?}", found.base, found.last()));
            shard.recover(node, found, reporter);
        });
    }
}

/// A shard's log after a restart.
#[derive(Debug)]
pub struct Found {
    /// The newest entry that is no longer kept.
    pub base: Option<EntryId>,
    /// All others.
    pub entries: Vec<LoggedEntry>,
    /// The vote, as bytes.
    pub vote: Option<Vec<u8>>,
    /// What is known to be committed.
    pub committed: Option<EntryId>,
    /// What is applied.
    pub applied: Option<EntryId>,
    /// Whether a power cut could take nothing of it.
    pub durability: Durability,
}

/// Whether a log is completely on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// It is.
    OnDisk,
    /// Some of it may be in the memory of the machine only.
    InMemory,
}

impl Found {
    fn last(&self) -> Option<EntryId> {
        self.entries.last().map(|entry| entry.id).or(self.base)
    }
}
