//! Models a replica's current log, the log that would survive a power failure, and the votes that
//! it has cast.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_replication::simulation::DecodedVote;
use aryavarth_replication::{EntryId, NodeId, ShardId, Term};

use super::Reporter;
use super::seen::{EntrySummary, Voters};

/// The state of a replica's Raft log: the last purged entry, the entries after it, and the vote.
#[derive(Clone, Debug, Default)]
pub(super) struct LogView {
    /// The last entry that has been applied and purged from the log. All earlier entries have been
    /// purged too.
    pub(super) base: Option<EntryId>,
    /// The retained entries, keyed by log index.
    pub(super) entries: BTreeMap<u64, EntrySummary>,
    pub(super) vote: Option<DecodedVote>,
}

impl LogView {
    pub(super) fn base_index(&self) -> Option<u64> {
        self.base.map(|base| base.index.0)
    }

    pub(super) fn last_entry_id(&self) -> Option<EntryId> {
        self.entries.last_key_value().map(|(_, seen)| seen.id).or(self.base)
    }

    pub(super) fn term_at(&self, index: u64) -> Option<Term> {
        let of_base = self.base.filter(|base| base.index.0 == index).map(|base| base.term);
        self.entries.get(&index).map(|seen| seen.id.term).or(of_base)
    }

    pub(super) fn contains_committed(&self, index: u64, committed: CommittedEntry) -> bool {
        let kept = self.entries.get(&index).is_some_and(|seen| committed.matches_entry(seen));
        kept || self.base_index() >= Some(index)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CommittedEntry {
    pub(super) term: Term,
    pub(super) contents: u64,
    /// An upper bound on the term in which the entry was committed.
    pub(super) committed_in: Option<Term>,
}

impl CommittedEntry {
    pub(super) fn from_entry(entry: &EntrySummary, replica: &Replica) -> CommittedEntry {
        let committed_in = replica.live.vote.map(|vote| vote.term);
        CommittedEntry { term: entry.id.term, contents: entry.contents, committed_in }
    }

    pub(super) fn matches_entry(self, entry: &EntrySummary) -> bool {
        entry.id.term == self.term && entry.contents == self.contents
    }
}

#[derive(Debug, Default)]
pub(super) struct Replica {
    pub(super) live: LogView,
    pub(super) durable: LogView,
    /// The lowest log index changed since the last sync. `unsynced` lists the entries appended
    /// since then.
    pub(super) changed_from: Option<u64>,
    pub(super) unsynced: BTreeSet<(u64, Term)>,
    /// The voter configuration in effect at the last purged entry.
    pub(super) base_voters: Option<Voters>,
    /// The previous voter configuration, paired with the index of the end of the log at the time
    /// when its replacement was committed.
    former_voters: Option<(Voters, u64)>,
    /// The first log index that the replica has not yet treated as committed.
    pub(super) acted: u64,
    /// The candidate that the replica voted for in each term, counting only votes synced to disk.
    pub(super) given: BTreeMap<Term, NodeId>,
    /// Maps the index of each split entry in the log to the shard that it creates.
    pub(super) splits: BTreeMap<u64, ShardId>,
}

impl Replica {
    pub(super) fn sync(&mut self) {
        if let Some(from) = self.changed_from.take() {
            self.durable.entries.split_off(&from);
            let changed = self.live.entries.range(from..);
            self.durable.entries.extend(changed.map(|(index, seen)| (*index, seen.clone())));
        }
        if self.durable.base != self.live.base {
            self.durable.base = self.live.base;
            if let Some(base) = self.live.base_index() {
                self.durable.entries = self.durable.entries.split_off(&(base + 1));
            }
        }
        self.durable.vote = self.live.vote;
        if let Some(DecodedVote { term, node: Some(candidate), won: false }) = self.live.vote {
            self.given.entry(term).or_insert(candidate);
        }
        self.unsynced.clear();
    }

    pub(super) fn mark_changed(&mut self, index: u64) {
        self.changed_from = Some(self.changed_from.unwrap_or(index).min(index));
    }

    /// Returns the voter configurations that may apply to the entry at `index`: the one in effect
    /// there, and all later ones.
    pub(super) fn applicable_voter_configs(&self, index: u64) -> Vec<&Voters> {
        let of = |seen: &'_ EntrySummary| seen.voters.is_some();
        let before = self.live.entries.range(..=index).rev().find(|(_, seen)| of(seen));
        let before =
            before.and_then(|(_, seen)| seen.voters.as_ref()).or(self.base_voters.as_ref());
        let after =
            self.live.entries.range(index + 1..).filter_map(|(_, seen)| seen.voters.as_ref());
        before.into_iter().chain(after).collect()
    }

    /// Returns the voter configurations whose quorum may commit the entry at `index`. A new
    /// configuration takes effect only once it is committed, and the entries after it may be
    /// committed together with it.
    pub(super) fn commit_quorum_configs(&self, index: u64) -> Vec<&Voters> {
        let former = self.former_voters.iter().filter(|(_, last)| index <= *last);
        let current = self.applicable_voter_configs(index.saturating_sub(1)).into_iter().take(1);
        current.chain(former.map(|(voters, _)| voters)).collect()
    }

    /// Records that the replica treats the entry at `index` as committed.
    pub(super) fn record_commit(&mut self, index: u64) {
        self.acted = index + 1;
        if self.live.entries.get(&index).is_some_and(|seen| seen.voters.is_some()) {
            let former = self.commit_quorum_configs(index).first().copied().cloned();
            self.former_voters = former.zip(self.live.last_entry_id().map(|last| last.index.0));
        }
    }

    /// Checks that a recovered log contains everything that was durable, and that no truncated
    /// entry has reappeared.
    pub(super) fn check_recovered_log(&self, recovered: &LogView, reporter: &Reporter<'_>) {
        if recovered.vote.map(|vote| vote.term) < self.durable.vote.map(|vote| vote.term) {
            let then = self.durable.vote;
            let now = recovered.vote;
            reporter.violation(format_args!("its vote was {then:?} on disk and is {now:?}"));
        }
        if recovered.base < self.durable.base {
            let then = self.durable.base;
            let now = recovered.base;
            reporter.violation(format_args!("it had purged up to {then:?} and has up to {now:?}"));
        }
        let first = recovered.base_index().map_or(0, |base| base + 1);
        let unchanged = self.changed_from.unwrap_or(u64::MAX);
        for (index, seen) in self.durable.entries.range(first..unchanged.max(first)) {
            if recovered.entries.get(index).is_none_or(|entry| entry.id != seen.id) {
                reporter.violation(format_args!("{} was on its disk and is gone", seen.id));
            }
        }
        for (index, seen) in &recovered.entries {
            let same =
                |view: &LogView| view.entries.get(index).is_some_and(|held| held.id == seen.id);
            let held = same(&self.durable) || same(&self.live);
            if !held && !self.unsynced.contains(&(*index, seen.id.term)) {
                reporter.violation(format_args!("{} was truncated and is back", seen.id));
            }
        }
    }
}
