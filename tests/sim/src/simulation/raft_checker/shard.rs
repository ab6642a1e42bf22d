//! Tracks the history of all replicas of a shard and checks each new event against Raft's safety
//! guarantees.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_replication::simulation::{DecodedVote, read_vote};
use aryavarth_replication::{EntryId, EntryIndex, NodeId, ShardId, Term};
use aryavarth_topology::ShardCount;

use super::replica::{CommittedEntry, LogView, Replica};
use super::seen::{EntrySummary, Voters};
use super::{Durability, RecoveredLog, Reporter};

#[derive(Debug, Default)]
pub(super) struct ShardModel {
    known: BTreeMap<(u64, Term), (u64, Option<Term>)>,
    /// The terms in which any replica has appended an entry.
    terms: BTreeSet<Term>,
    pub(super) chosen: Vec<CommittedEntry>,
    pub(super) leaders: BTreeMap<Term, NodeId>,
    pub(super) replicas: BTreeMap<NodeId, Replica>,
}

impl ShardModel {
    pub(super) fn append(&mut self, node: NodeId, entry: &EntrySummary, reporter: &Reporter<'_>) {
        let EntrySummary { id, contents, .. } = *entry;
        let replica = self.replicas.entry(node).or_default();
        let index = id.index.0;
        let before = index.checked_sub(1).and_then(|before| replica.live.term_at(before));
        if before > Some(id.term) {
            reporter.violation(format_args!("{id} follows an entry of a later term"));
        }
        replica.live.entries.split_off(&index);
        replica.live.entries.insert(index, entry.clone());
        replica.mark_changed(index);
        replica.unsynced.insert((index, id.term));
        match self.known.get(&(index, id.term)) {
            None => {
                let is_new = self.terms.insert(id.term);
                self.known.insert((index, id.term), (contents, before));
                if is_new && id.term > Term(0) {
                    self.lead(node, id.term, reporter);
                }
            }
            Some((known, _)) if *known != contents => {
                reporter.violation(format_args!("{id} is not the {id} that others have"));
            }
            Some((_, Some(known))) if before.is_some_and(|before| before != *known) => {
                reporter.violation(format_args!("another entry is before {id} than elsewhere"));
            }
            Some(_) => {}
        }
    }

    /// Checks that no entry after a split writes to the hash slots that moved to the new shard.
    pub(super) fn check_no_writes_to_moved_slots(
        &mut self,
        node: NodeId,
        seen: &EntrySummary,
        max_shards: ShardCount,
        reporter: &Reporter<'_>,
    ) {
        let replica = self.replicas.entry(node).or_default();
        let index = seen.id.index.0;
        replica.splits.split_off(&index);
        let end = |shard: &ShardId| max_shards.slots_in_range(*shard).map(|slots| *slots.start());
        let first = replica.splits.values().filter_map(end).min();
        if let (Some(slot), Some(first)) = (seen.last_slot, first)
            && slot >= first
        {
            reporter.violation(format_args!("{} writes what was split off before", seen.id));
        }
        replica.splits.extend(seen.splits_off.map(|into| (index, into)));
    }

    /// Records `node` as the leader of `term`, and checks that it has all entries committed in
    /// earlier terms. Called when a node appends the first entry of a term.
    fn lead(&mut self, node: NodeId, term: Term, reporter: &Reporter<'_>) {
        self.won(node, term, reporter);
        let Some(replica) = self.replicas.get(&node) else { return };
        for (index, chosen) in self.chosen.iter().enumerate() {
            if chosen.committed_in < Some(term)
                && !replica.live.contains_committed(index as u64, *chosen)
            {
                let id = EntryId { term: chosen.term, index: EntryIndex(index as u64) };
                return reporter
                    .violation(format_args!("it leads {term:?} without the committed {id}"));
            }
        }
    }

    fn won(&mut self, node: NodeId, term: Term, reporter: &Reporter<'_>) {
        let leader = *self.leaders.entry(term).or_insert(node);
        if leader != node {
            reporter.violation(format_args!("two nodes lead {term:?}: {leader} and {node}"));
        }
    }

    pub(super) fn vote(&mut self, node: NodeId, vote: DecodedVote, reporter: &Reporter<'_>) {
        let replica = self.replicas.entry(node).or_default();
        if let Some(old) = replica.live.vote {
            // A vote may change within a term if a candidate that voted for itself learns that
            // another node has won.
            let same = match old.node == vote.node {
                true => old.won <= vote.won,
                false => old.node.is_none() || (!old.won && vote.won),
            };
            if vote.term < old.term || (vote.term == old.term && !same) {
                reporter.violation(format_args!("its vote went from {old:?} to {vote:?}"));
            }
        }
        replica.live.vote = Some(vote);
        let Some(candidate) = vote.node else { return };
        if vote.won {
            return self.won(candidate, vote.term, reporter);
        }
        if let Some(given) = replica.given.get(&vote.term).filter(|given| **given != candidate) {
            reporter.violation(format_args!("it voted for node {given} and now gives {vote:?}"));
        }
    }

    pub(super) fn commit(&mut self, node: NodeId, up_to: u64, reporter: &Reporter<'_>) {
        let from = self.replicas.entry(node).or_default().acted;
        for index in from..=up_to {
            let Some(replica) = self.replicas.get(&node) else { return };
            let Some(seen) = replica.live.entries.get(&index) else {
                if replica.live.base_index() < Some(index) {
                    // Stop at the end of the replica's log, because the engine cannot apply entries
                    // that it has not stored.
                    return;
                }
                continue;
            };
            match self.chosen.get(index_to_usize(index)) {
                Some(chosen) if chosen.matches_entry(seen) => {}
                Some(chosen) => {
                    let id = seen.id;
                    let term = chosen.term;
                    reporter.violation(format_args!(
                        "{id} is acted on, but that of {term:?} is committed"
                    ));
                }
                None if self.chosen.len() as u64 == index => {
                    self.check_durable_on_quorum(replica, seen, reporter);
                    let chosen = CommittedEntry::from_entry(seen, replica);
                    self.chosen.push(chosen);
                }
                None => reporter
                    .violation(format_args!("{} is acted on before what precedes it", seen.id)),
            }
            self.replicas.entry(node).or_default().record_commit(index);
        }
    }

    /// Checks that an entry being committed for the first time is durable on a quorum.
    fn check_durable_on_quorum(
        &self,
        replica: &Replica,
        seen: &EntrySummary,
        reporter: &Reporter<'_>,
    ) {
        let index = seen.id.index.0;
        let holders = self.holders(index, CommittedEntry::from_entry(seen, replica));
        if !is_quorum(&replica.commit_quorum_configs(index), &holders) {
            reporter.violation(format_args!(
                "{} is marked as committed, but only {holders:?} have synced it to disk",
                seen.id
            ));
        }
    }

    /// Returns the nodes that have synced the given entry to disk.
    fn holders(&self, index: u64, chosen: CommittedEntry) -> BTreeSet<NodeId> {
        let has =
            |(_, replica): &(&NodeId, &Replica)| replica.durable.contains_committed(index, chosen);
        self.replicas.iter().filter(has).map(|(node, _)| *node).collect()
    }

    pub(super) fn truncate(&mut self, node: NodeId, first_index: u64, reporter: &Reporter<'_>) {
        let replica = self.replicas.entry(node).or_default();
        let voters: Vec<Voters> =
            replica.applicable_voter_configs(first_index).into_iter().cloned().collect();
        let acted = replica.acted;
        let dropped = replica.live.entries.split_off(&first_index);
        replica.mark_changed(first_index);
        for (index, seen) in dropped {
            let Some(chosen) =
                self.chosen.get(index_to_usize(index)).filter(|chosen| chosen.matches_entry(&seen))
            else {
                continue;
            };
            // Before a snapshot replaces a conflicting log, the node drops every entry that it does
            // not know to be committed. That is safe as long as a quorum of other nodes has the
            // entry.
            let mut holders = self.holders(index, *chosen);
            holders.remove(&node);
            if index < acted || !is_quorum(&voters.iter().collect::<Vec<_>>(), &holders) {
                reporter.violation(format_args!("the committed {} was truncated", seen.id));
            }
        }
    }

    pub(super) fn set_log_base(&mut self, node: NodeId, base: EntryId, reporter: &Reporter<'_>) {
        match self.chosen.get(index_to_usize(base.index.0)) {
            Some(chosen) if chosen.term == base.term => {}
            _ => reporter.violation(format_args!("{base} is purged and was not committed")),
        }
        let replica = self.replicas.entry(node).or_default();
        let governing =
            replica.applicable_voter_configs(base.index.0).first().map(|voters| (*voters).clone());
        replica.base_voters = governing.or(replica.base_voters.take());
        replica.live.base = Some(base);
        replica.live.entries = replica.live.entries.split_off(&(base.index.0 + 1));
        replica.acted = replica.acted.max(base.index.0 + 1);
    }

    pub(super) fn recover(
        &mut self,
        node: NodeId,
        recovered_log: &RecoveredLog,
        reporter: &Reporter<'_>,
    ) {
        let entries = recovered_log
            .entries
            .iter()
            .map(|entry| (entry.id.index.0, EntrySummary::from_log_entry(entry)));
        let vote = recovered_log.vote.as_deref().and_then(read_vote);
        let live = LogView { base: recovered_log.base, entries: entries.collect(), vote };
        let committed = recovered_log.committed.max(recovered_log.applied);
        if let Some(id) = committed {
            match self.chosen.get(index_to_usize(id.index.0)) {
                Some(chosen) if chosen.term == id.term => {}
                _ => {
                    reporter.violation(format_args!("{id} was found applied and was not committed"))
                }
            }
        }
        let replica = self.replicas.entry(node).or_default();
        replica.check_recovered_log(&live, reporter);
        replica.live = live;
        replica.acted = committed.map_or(0, |id| id.index.0 + 1);
        match recovered_log.durability {
            Durability::OnDisk => {
                replica.changed_from = Some(0);
                replica.sync();
            }
            Durability::InMemory => {
                replica.mark_changed(0);
                let ids = replica.live.entries.values().map(|seen| (seen.id.index.0, seen.id.term));
                replica.unsynced.extend(ids);
            }
        }
    }
}

/// Returns whether `holders` form a quorum in at least one of the configurations.
fn is_quorum(configurations: &[&Voters], holders: &BTreeSet<NodeId>) -> bool {
    let quorum =
        |voters: &BTreeSet<NodeId>| 2 * voters.intersection(holders).count() > voters.len();
    configurations.iter().any(|sets| sets.iter().all(quorum))
}

pub(super) fn index_to_usize(index: u64) -> usize {
    usize::try_from(index).unwrap_or(usize::MAX)
}
