//! Checks Raft's safety guarantees at every step by observing the replicas from outside.
//!
//! A safety bug may never become visible to a client, so each node's store reports every append,
//! vote, commit and sync to this checker. From those reports it maintains the following model:
//!
//! ```text
//!  per replica  live     the current log
//!               durable  the log that would survive a power failure
//!               given    term ─▶ the candidate that the replica voted for
//!  per shard    known    (index, term) ─▶ contents and previous term, to check log matching
//!               chosen   index ─▶ term and contents of the committed entry
//!               leaders  term ─▶ the node that was elected
//! ```
//!
//! An entry is *chosen* when any replica first treats it as committed. At that point, a majority of
//! the voters must have synced it to disk. From then on, no replica may commit a different entry at
//! that index, no replica may drop the entry, and the leader of every later term must have it.
//!
//! | file | content |
//! |---|---|
//! | `raft_checker.rs` | the replica events that the stores report |
//! | `raft_checker/shard.rs` | the checks of the guarantees |
//! | `raft_checker/replica.rs` | the model of a replica's log and votes |
//! | `raft_checker/seen.rs` | the summary of a log entry |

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

use self::replica::{CommittedEntry, LogView};
pub use self::seen::EntrySummary;
use self::seen::hash_config;
use self::shard::{ShardModel, index_to_usize};
use super::trace::Trace;

/// Verifies Raft's safety guarantees for all shards of a cluster. Clones share the same state.
#[derive(Clone, Debug)]
pub struct RaftChecker {
    state: Arc<Mutex<BTreeMap<ShardId, ShardModel>>>,
    trace: Trace,
    most: ShardCount,
    has_ended: Arc<AtomicBool>,
}

/// Writes events and violations to the trace, prefixed with a node and shard.
struct Reporter<'a> {
    trace: &'a Trace,
    node: NodeId,
    shard: ShardId,
}

impl Reporter<'_> {
    fn note(&self, what: fmt::Arguments<'_>) {
        self.trace.record(format_args!("n{} s{} {what}", self.node, self.shard));
    }

    fn violation(&self, what: fmt::Arguments<'_>) {
        self.trace
            .record_violation(format_args!("node {} shard {}: {what}", self.node, self.shard));
    }
}

impl RaftChecker {
    /// Creates a checker for a cluster that can grow to `max_shards` shards.
    pub fn new(trace: Trace, max_shards: ShardCount) -> RaftChecker {
        RaftChecker { state: Arc::default(), trace, most: max_shards, has_ended: Arc::default() }
    }

    /// Disables all further checks, because a forced recovery violates Raft's guarantees on
    /// purpose.
    pub fn disable(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
    }

    fn state(&self) -> MutexGuard<'_, BTreeMap<ShardId, ShardModel>> {
        self.state.lock()
    }

    fn with(&self, node: NodeId, shard: ShardId, act: impl FnOnce(&mut ShardModel, &Reporter<'_>)) {
        if self.has_ended.load(Ordering::SeqCst) {
            return;
        }
        let mut state = self.state();
        act(state.entry(shard).or_default(), &Reporter { trace: &self.trace, node, shard });
    }

    /// Returns the number of committed entries in `shard`.
    pub fn committed_count(&self, shard: ShardId) -> u64 {
        self.state().get(&shard).map_or(0, |shard| shard.chosen.len() as u64)
    }

    /// Returns the number of terms in which a leader was elected, summed over all shards.
    pub fn election_count(&self) -> u64 {
        self.state().values().map(|shard| shard.leaders.len() as u64).sum()
    }

    /// Records that `node` appended an entry to its log.
    pub fn on_appended(&self, node: NodeId, shard: ShardId, entry: &EntrySummary) {
        self.with(node, shard, |shard, reporter| {
            reporter.note(format_args!("append {} {:016x}", entry.id, entry.contents));
            shard.append(node, entry, reporter);
            shard.check_no_writes_to_moved_slots(node, entry, self.most, reporter);
        });
    }

    /// Records that `node` is about to append `entries`, which may therefore be in its log after a
    /// crash.
    pub fn before_append(&self, node: NodeId, shard: ShardId, entries: &[NewEntry<'_>]) {
        self.with(node, shard, |shard, _| {
            let ids = entries.iter().map(|entry| (entry.id.index.0, entry.id.term));
            shard.replicas.entry(node).or_default().unsynced.extend(ids);
        });
    }

    /// Records that `node` saved the vote encoded in `bytes`.
    pub fn on_voted(&self, node: NodeId, shard: ShardId, bytes: &[u8]) {
        self.with(node, shard, |shard, reporter| match read_vote(bytes) {
            Some(vote) => {
                reporter.note(format_args!("vote {vote:?}"));
                shard.vote(node, vote, reporter);
            }
            None => reporter.violation(format_args!("its vote cannot be read")),
        });
    }

    /// Records that `node` treats all entries up to `index` as committed.
    pub fn on_committed(&self, node: NodeId, shard: ShardId, index: EntryIndex) {
        self.with(node, shard, |shard, reporter| {
            let acted = shard.replicas.entry(node).or_default().acted;
            if index.0 >= acted {
                reporter.note(format_args!("committed {}", index.0));
                shard.commit(node, index.0, reporter);
            }
        });
    }

    /// Records that `node` dropped all log entries after `last`.
    pub fn on_truncated(&self, node: NodeId, shard: ShardId, last: Option<EntryId>) {
        self.with(node, shard, |shard, reporter| {
            reporter.note(format_args!("truncated to {last:?}"));
            shard.truncate(node, last.map_or(0, |last| last.index.0 + 1), reporter);
        });
    }

    /// Records that `node` purged all log entries up to `up_to`.
    pub fn on_purged(&self, node: NodeId, shard: ShardId, up_to: EntryId) {
        self.with(node, shard, |shard, reporter| {
            reporter.note(format_args!("purged {up_to}"));
            let held = shard.replicas.entry(node).or_default().live.last_entry_id();
            if held.is_some_and(|last| last.index >= up_to.index) {
                shard.commit(node, up_to.index.0, reporter);
            }
            shard.set_log_base(node, up_to, reporter);
        });
    }

    /// Records that `node` replaced its log with a snapshot taken at `base`.
    pub fn on_log_reset(&self, node: NodeId, shard: ShardId, base: EntryId, config: &[u8]) {
        self.with(node, shard, |shard, reporter| {
            reporter.note(format_args!("reset to {base}"));
            let replica = shard.replicas.entry(node).or_default();
            let first = replica.live.base_index().map_or(0, |base| base + 1);
            replica.changed_from = Some(replica.changed_from.unwrap_or(first).min(first));
            // The replica loses any unapplied entries that the snapshot does not cover.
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
                if shard
                    .chosen
                    .get(index_to_usize(index))
                    .is_some_and(|chosen| chosen.matches_entry(&seen))
                {
                    reporter
                        .violation(format_args!("a snapshot dropped the committed {}", seen.id));
                }
            }
            shard.set_log_base(node, base, reporter);
        });
    }

    /// Records that a split created a replica on `node`, and checks that all replicas of the new
    /// shard start with the same configuration.
    pub fn on_replica_created_by_split(&self, node: NodeId, shard: ShardId, encoded_config: &[u8]) {
        self.with(node, shard, |shard, reporter| {
            let first = CommittedEntry {
                term: Term(0),
                contents: hash_config(encoded_config).value(),
                committed_in: None,
            };
            match shard.chosen.first() {
                None => shard.chosen.push(first),
                Some(chosen) if *chosen == first => {}
                Some(_) => reporter.violation(format_args!("it did not begin as elsewhere")),
            }
            let replica = shard.replicas.entry(node).or_default();
            if replica.live.base.is_none() {
                reporter.note(format_args!("born {:016x}", first.contents));
                replica.live.base = Some(EntryId { term: Term(0), index: EntryIndex(0) });
                replica.base_voters = read_voters(encoded_config);
                replica.acted = 1;
                replica.mark_changed(0);
            }
        });
    }

    /// Records that `node` removed its replica of `shard`.
    pub fn on_replica_removed(&self, node: NodeId, shard: ShardId) {
        self.with(node, shard, |shard, reporter| {
            reporter.note(format_args!("forgot"));
            // Discard the replica's log, because other replicas must hold its entries by now. Keep
            // the votes that the replica cast, because they remain binding.
            let replica = shard.replicas.entry(node).or_default();
            replica.live = LogView::default();
            replica.base_voters = None;
            replica.splits.clear();
            replica.acted = 0;
            replica.mark_changed(0);
        });
    }

    /// Records that all of the node's writes so far are durable.
    pub fn on_synced(&self, node: NodeId) {
        self.trace.record(format_args!("n{node} synced"));
        for shard in self.state().values_mut() {
            if let Some(replica) = shard.replicas.get_mut(&node) {
                replica.sync();
            }
        }
    }

    /// Checks the log that `node` recovered for `shard` after a restart.
    pub fn on_recovered(&self, node: NodeId, shard: ShardId, found: &RecoveredLog) {
        self.with(node, shard, |shard, reporter| {
            reporter.note(format_args!("recovered {:?} {:?}", found.base, found.last()));
            shard.recover(node, found, reporter);
        });
    }
}

/// The state of a shard's Raft log as recovered after a restart.
#[derive(Debug)]
pub struct RecoveredLog {
    /// The newest entry that has been purged from the log.
    pub base: Option<EntryId>,
    /// The entries retained in the log, which all follow `base`.
    pub entries: Vec<LoggedEntry>,
    /// The replica's saved vote, in encoded form.
    pub vote: Option<Vec<u8>>,
    /// The newest entry known to be committed.
    pub committed: Option<EntryId>,
    /// The newest entry that has been applied.
    pub applied: Option<EntryId>,
    /// Whether the whole recovered log would survive a power failure.
    pub durability: Durability,
}

/// Whether a recovered log has been fully synced to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The whole log is on disk and would survive a power failure.
    OnDisk,
    /// Part of the log may exist only in the operating system's page cache.
    InMemory,
}

impl RecoveredLog {
    fn last(&self) -> Option<EntryId> {
        self.entries.last().map(|entry| entry.id).or(self.base)
    }
}
