//! A replica's log, now and after a power failure, and what the replica has promised.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_replication::simulation::SeenVote;
use aryavarth_replication::{EntryId, NodeId, ShardId, Term};

use super::Reporter;
use super::seen::{Seen, Voters};

/// A log: entries behind a base.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    /// All up to here is applied and gone from the log.
    pub(super) base: Option<EntryId>,
    /// By index.
    pub(super) entries: BTreeMap<u64, Seen>,
    pub(super) vote: Option<SeenVote>,
}

impl View {
    pub(super) fn base_index(&self) -> Option<u64> {
        self.base.map(|base| base.index.0)
    }

    pub(super) fn last(&self) -> Option<EntryId> {
        self.entries.last_key_value().map(|(_, seen)| seen.id).or(self.base)
    }

    pub(super) fn term_at(&self, index: u64) -> Option<Term> {
        let of_base = self.base.filter(|base| base.index.0 == index).map(|base| base.term);
        self.entries.get(&index).map(|seen| seen.id.term).or(of_base)
    }

    pub(super) fn has(&self, index: u64, chosen: Chosen) -> bool {
        let kept = self.entries.get(&index).is_some_and(|seen| chosen.is(seen));
        kept || self.base_index() >= Some(index)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Chosen {
    pub(super) term: Term,
    pub(super) contents: u64,
    /// No earlier than the term whose leader committed it.
    pub(super) committed_in: Option<Term>,
}

impl Chosen {
    pub(super) fn of(seen: &Seen, by: &Replica) -> Chosen {
        let committed_in = by.live.vote.map(|vote| vote.term);
        Chosen { term: seen.id.term, contents: seen.contents, committed_in }
    }

    pub(super) fn is(self, seen: &Seen) -> bool {
        seen.id.term == self.term && seen.contents == self.contents
    }
}

#[derive(Debug, Default)]
pub(super) struct Replica {
    pub(super) live: View,
    pub(super) durable: View,
    /// Since the last sync: the first index that changed, and all entries that were appended.
    pub(super) changed_from: Option<u64>,
    pub(super) unsynced: BTreeSet<(u64, Term)>,
    /// The configuration of the base.
    pub(super) base_voters: Option<Voters>,
    /// The previous configuration, and the last index at the time when its successor was committed.
    former_voters: Option<(Voters, u64)>,
    /// Up to before here it has acted on entries being committed.
    pub(super) acted: u64,
    /// Whom it voted for, by what is on its disk.
    pub(super) given: BTreeMap<Term, NodeId>,
    /// The entries in its log that split a shard off, and which.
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
        if let Some(SeenVote { term, node: Some(candidate), won: false }) = self.live.vote {
            self.given.entry(term).or_insert(candidate);
        }
        self.unsynced.clear();
    }

    pub(super) fn touch(&mut self, index: u64) {
        self.changed_from = Some(self.changed_from.unwrap_or(index).min(index));
    }

    /// The configurations that may govern the entry of this index.
    pub(super) fn governing(&self, index: u64) -> Vec<&Voters> {
        let of = |seen: &'_ Seen| seen.voters.is_some();
        let before = self.live.entries.range(..=index).rev().find(|(_, seen)| of(seen));
        let before =
            before.and_then(|(_, seen)| seen.voters.as_ref()).or(self.base_voters.as_ref());
        let after =
            self.live.entries.range(index + 1..).filter_map(|(_, seen)| seen.voters.as_ref());
        before.into_iter().chain(after).collect()
    }

    /// The configurations that may commit the entry at `index`. One counts once it is committed, and
    /// the entries after it may be committed together with it.
    pub(super) fn committing(&self, index: u64) -> Vec<&Voters> {
        let former = self.former_voters.iter().filter(|(_, last)| index <= *last);
        let current = self.governing(index.saturating_sub(1)).into_iter().take(1);
        current.chain(former.map(|(voters, _)| voters)).collect()
    }

    /// It treats the entry at `index` as committed.
    pub(super) fn note_commit(&mut self, index: u64) {
        self.acted = index + 1;
        if self.live.entries.get(&index).is_some_and(|seen| seen.voters.is_some()) {
            let former = self.committing(index).first().copied().cloned();
            self.former_voters = former.zip(self.live.last().map(|last| last.index.0));
        }
    }

    /// All that was on the disk must be there, and nothing that was taken back.
    pub(super) fn check_recovered(&self, found: &View, reporter: &Reporter<'_>) {
        if found.vote.map(|vote| vote.term) < self.durable.vote.map(|vote| vote.term) {
            let then = self.durable.vote;
            let now = found.vote;
            reporter.violation(format_args!("its vote was {then:?} on disk and is {now:?}"));
        }
        if found.base < self.durable.base {
            let then = self.durable.base;
            let now = found.base;
            reporter.violation(format_args!("it had purged up to {then:?} and has up to {now:?}"));
        }
        let first = found.base_index().map_or(0, |base| base + 1);
        let unchanged = self.changed_from.unwrap_or(u64::MAX);
        for (index, seen) in self.durable.entries.range(first..unchanged.max(first)) {
            if found.entries.get(index).is_none_or(|found| found.id != seen.id) {
                reporter.violation(format_args!("{} was on its disk and is gone", seen.id));
            }
        }
        for (index, seen) in &found.entries {
            let same = |view: &View| view.entries.get(index).is_some_and(|held| held.id == seen.id);
            let held = same(&self.durable) || same(&self.live);
            if !held && !self.unsynced.contains(&(*index, seen.id.term)) {
                reporter.violation(format_args!("{} was truncated and is back", seen.id));
            }
        }
    }
}
