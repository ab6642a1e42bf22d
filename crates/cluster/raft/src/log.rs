//! The in-memory summary of a member's log: the index at which each term begins, and the newest
//! configurations.
//!
//! ```text
//!            purged                                    last
//!  … gone ─────┤├── term 3 ──┤├── term 5 ──┤├── term 6 ──┤      the first index is 0
//! ```
//!
//! # Invariants
//! These invariants are asserted on every change, before it reaches the disk.
//! - Indexes are consecutive, and terms never decrease.
//! - Only entries in the log can be committed, and the commit position never moves backwards.
//! - Committed entries are never truncated, and only committed entries are purged.

use std::sync::Arc;

use aryavarth::{EntryId, EntryIndex};

use crate::membership::Membership;

/// Returns the index that follows `id`, or 0 if `id` is `None`.
pub(crate) fn index_after(id: Option<EntryId>) -> EntryIndex {
    id.map_or(EntryIndex(0), |id| id.index.next())
}

/// Returns the index that precedes `index`, or `None` at the beginning of the log.
pub(crate) fn index_before(index: EntryIndex) -> Option<EntryIndex> {
    index.0.checked_sub(1).map(EntryIndex)
}

#[derive(Clone, Debug)]
pub struct Log {
    purged: Option<EntryId>,
    committed: Option<EntryId>,
    last: Option<EntryId>,
    /// The id of the first entry in each term. The oldest of these entries may already be purged.
    terms: Vec<EntryId>,
    /// The newest configuration that is known to be committed, with the id of its log entry.
    committed_config: (Option<EntryId>, Arc<Membership>),
    /// Configurations in the log that are not yet known to be committed, oldest first.
    configs: Vec<(EntryId, Arc<Membership>)>,
}

impl Log {
    /// Creates an empty log that starts after `purged`. `config` is the most recently applied
    /// configuration.
    pub fn new(purged: Option<EntryId>, config: Option<(EntryId, Arc<Membership>)>) -> Log {
        let (id, members) = config.unzip();
        Log {
            purged,
            committed: purged,
            last: purged,
            terms: purged.into_iter().collect(),
            committed_config: (id, members.unwrap_or_default()),
            configs: Vec::new(),
        }
    }

    /// Extends the log up to and including `last`. All added entries have the same term as `last`.
    pub fn extend_to(&mut self, last: EntryId) {
        let follows = last.index >= self.next_index() && Some(last) > self.last;
        assert!(follows, "entry {last} cannot follow {:?}", self.last);
        if self.last.is_none_or(|before| before.term != last.term) {
            self.terms.push(EntryId { term: last.term, index: self.next_index() });
        }
        self.last = Some(last);
    }

    /// Records the configuration stored in entry `id`, which must come after all configurations
    /// recorded so far.
    pub fn add_config(&mut self, id: EntryId, members: Arc<Membership>) {
        if id == EntryId::new(0, 0) {
            // The initial configuration takes effect immediately, because all members start with
            // the same first entry.
            self.committed_config = (Some(id), members);
        } else {
            self.configs.push((id, members));
        }
    }

    pub fn last_purged(&self) -> Option<EntryId> {
        self.purged
    }

    /// Returns the id of the newest entry, or of the last purged entry if the log is empty.
    pub fn last(&self) -> Option<EntryId> {
        self.last
    }

    /// Returns the index that the next appended entry will get.
    pub(crate) fn next_index(&self) -> EntryIndex {
        index_after(self.last)
    }

    /// Returns the index of the oldest entry that has not been purged.
    pub(crate) fn first_index(&self) -> EntryIndex {
        index_after(self.purged)
    }

    /// Returns the id of the entry at `index`, if that entry is in the log or is the last one
    /// purged.
    pub(crate) fn id_at(&self, index: EntryIndex) -> Option<EntryId> {
        let is_known = index < self.next_index() && self.purged.is_none_or(|it| it.index <= index);
        let term = self.terms.iter().rfind(|first| first.index <= index).filter(|_| is_known)?.term;
        Some(EntryId { term, index })
    }

    /// Returns whether the log contains the leader's entry `id` or has already purged its index.
    pub(crate) fn is_present_or_purged(&self, id: EntryId) -> bool {
        id.index < self.first_index() || self.id_at(id.index) == Some(id)
    }

    /// Returns the locally committed entry that conflicts with the leader's entry `leader_entry`,
    /// if there is one.
    pub(crate) fn conflicting_committed_entry(&self, leader_entry: EntryId) -> Option<EntryId> {
        self.committed.filter(|committed| leader_entry.index <= committed.index)?;
        match self.id_at(leader_entry.index) {
            Some(own) => (own != leader_entry).then_some(own),
            None => self.purged.filter(|purged| purged.term < leader_entry.term),
        }
    }

    pub(crate) fn committed(&self) -> Option<EntryId> {
        self.committed
    }

    /// Returns the newest configuration that is known to be committed.
    pub fn members(&self) -> &Arc<Membership> {
        &self.committed_config.1
    }

    /// Returns the entry id of the newest configuration that is known to be committed.
    pub fn committed_config(&self) -> Option<EntryId> {
        self.committed_config.0
    }

    /// Returns the entry id of the next configuration to take effect.
    pub(crate) fn next_config_entry_id(&self) -> Option<EntryId> {
        self.configs.first().map(|(id, _)| *id)
    }

    /// Returns the entry id of the second-newest configuration. That entry must be committed,
    /// because otherwise no leader would have appended the newest one.
    pub(crate) fn implicitly_committed_config(&self) -> Option<EntryId> {
        self.configs.iter().nth_back(1).map(|(id, _)| *id)
    }

    pub(crate) fn commit(&mut self, up_to: EntryId) {
        assert_eq!(self.id_at(up_to.index), Some(up_to), "the log lacks a committed entry");
        assert!(Some(up_to) >= self.committed, "the commit position goes back to {up_to}");
        self.committed = Some(up_to);
        let count = self.configs.partition_point(|(id, _)| *id <= up_to);
        if let Some((id, members)) = self.configs.drain(..count).next_back() {
            self.committed_config = (Some(id), members);
        }
    }

    /// Removes all entries at or after `index`.
    pub(crate) fn truncate(&mut self, index: EntryIndex) {
        assert!(
            index >= index_after(self.committed),
            "the committed entry {} is truncated",
            index.0
        );
        self.last = index_before(index).and_then(|last| self.id_at(last));
        self.terms.retain(|first| first.index < index);
        self.configs.retain(|(id, _)| id.index < index);
    }

    pub(crate) fn purge(&mut self, up_to: EntryId) {
        assert!(Some(up_to) <= self.committed, "the uncommitted entry {up_to} is purged");
        self.purged = Some(up_to);
        self.terms.retain(|first| first.term >= up_to.term);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the terms at indexes 0 to 7, with 0 for an unknown entry.
    fn terms(log: &Log) -> [u64; 8] {
        std::array::from_fn(|index| log.id_at(EntryIndex(index as u64)).map_or(0, |id| id.term.0))
    }

    #[test]
    fn ids_follow_appends_truncations_and_purges() {
        let mut log = Log::new(Some(EntryId::new(1, 1)), None);
        log.extend_to(EntryId::new(1, 2));
        log.extend_to(EntryId::new(3, 5));
        log.extend_to(EntryId::new(4, 6));
        assert_eq!(terms(&log), [0, 1, 1, 3, 3, 3, 4, 0]);
        log.truncate(EntryIndex(5));
        log.extend_to(EntryId::new(5, 7));
        assert_eq!(terms(&log), [0, 1, 1, 3, 3, 5, 5, 5]);
        log.commit(EntryId::new(3, 4));
        log.purge(EntryId::new(3, 4));
        assert_eq!(terms(&log), [0, 0, 0, 0, 3, 5, 5, 5]);
        log.truncate(EntryIndex(5));
        assert_eq!(log.last(), log.last_purged());
    }

    #[test]
    fn a_change_that_breaks_an_invariant_panics() {
        let changes: [fn(&mut Log); 6] = [
            |log| log.extend_to(EntryId::new(1, 6)),
            |log| log.extend_to(EntryId::new(3, 5)),
            |log| log.commit(EntryId::new(3, 4)),
            |log| log.commit(EntryId::new(2, 2)),
            |log| log.truncate(EntryIndex(3)),
            |log| log.purge(EntryId::new(2, 4)),
        ];
        for change in changes {
            let mut log = Log::new(None, None);
            log.extend_to(EntryId::new(2, 5));
            log.commit(EntryId::new(2, 3));
            assert!(std::panic::catch_unwind(move || change(&mut log)).is_err());
        }
    }
}
