//! What a member keeps of its log in memory: where each term begins, and the newest configurations.
//!
//! ```text
//!            purged                                    last
//!  … gone ─────┤├── term 3 ──┤├── term 5 ──┤├── term 6 ──┤      the first index is 0
//! ```
//!
//! # Invariants
//! Each change asserts them, before it reaches the disk.
//! - Indexes rise without gaps, and terms never fall.
//! - Only an entry of the log is committed, and the commit position never goes back.
//! - No committed entry is truncated, and only committed entries are purged.

use std::sync::Arc;

use aryavarth::{EntryId, EntryIndex};

use crate::membership::Membership;

/// The index after `id`; 0 for the beginning of the log.
pub(crate) fn after(id: Option<EntryId>) -> EntryIndex {
    id.map_or(EntryIndex(0), |id| id.index.next())
}

/// The index before `index`; `None` for the beginning of the log.
pub(crate) fn before(index: EntryIndex) -> Option<EntryIndex> {
    index.0.checked_sub(1).map(EntryIndex)
}

#[derive(Clone, Debug)]
pub struct Log {
    purged: Option<EntryId>,
    committed: Option<EntryId>,
    last: Option<EntryId>,
    /// The first entry of each term. The first of them may be purged.
    terms: Vec<EntryId>,
    /// The newest configuration that is known to be committed, and its entry.
    committed_config: (Option<EntryId>, Arc<Membership>),
    /// All later configurations.
    configs: Vec<(EntryId, Arc<Membership>)>,
}

impl Log {
    /// An empty log after `purged`. `config` is the newest applied configuration.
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

    /// Adds the entries up to `last`, which all have its term.
    pub fn extend_to(&mut self, last: EntryId) {
        let follows = last.index >= self.end() && Some(last) > self.last;
        assert!(follows, "entry {last} cannot follow {:?}", self.last);
        if self.last.is_none_or(|before| before.term != last.term) {
            self.terms.push(EntryId { term: last.term, index: self.end() });
        }
        self.last = Some(last);
    }

    /// Adds the configuration of an entry after all entries with known configurations.
    pub fn add_config(&mut self, id: EntryId, members: Arc<Membership>) {
        if id == EntryId::new(0, 0) {
            // All members begin with the same entry.
            self.committed_config = (Some(id), members);
        } else {
            self.configs.push((id, members));
        }
    }

    pub fn purged(&self) -> Option<EntryId> {
        self.purged
    }

    /// The newest entry; the purged one if there are no others.
    pub fn last(&self) -> Option<EntryId> {
        self.last
    }

    /// The index of the next entry.
    pub(crate) fn end(&self) -> EntryIndex {
        after(self.last)
    }

    /// The index of the oldest entry that is not purged.
    pub(crate) fn start(&self) -> EntryIndex {
        after(self.purged)
    }

    /// The id of an entry in the log, or of the newest purged one.
    pub(crate) fn id_at(&self, index: EntryIndex) -> Option<EntryId> {
        let is_known = index < self.end() && self.purged.is_none_or(|it| it.index <= index);
        let term = self.terms.iter().rfind(|first| first.index <= index).filter(|_| is_known)?.term;
        Some(EntryId { term, index })
    }

    /// Whether the log has this entry of a leader, or has purged it.
    pub(crate) fn has(&self, id: EntryId) -> bool {
        id.index < self.start() || self.id_at(id.index) == Some(id)
    }

    /// The committed entry that differs from this entry of a leader.
    pub(crate) fn contradicted_by(&self, theirs: EntryId) -> Option<EntryId> {
        self.committed.filter(|committed| theirs.index <= committed.index)?;
        match self.id_at(theirs.index) {
            Some(own) => (own != theirs).then_some(own),
            None => self.purged.filter(|purged| purged.term < theirs.term),
        }
    }

    pub(crate) fn committed(&self) -> Option<EntryId> {
        self.committed
    }

    /// The newest configuration that is known to be committed.
    pub fn members(&self) -> &Arc<Membership> {
        &self.committed_config.1
    }

    /// The entry of the newest configuration that is known to be committed.
    pub fn committed_config(&self) -> Option<EntryId> {
        self.committed_config.0
    }

    /// The entry of the configuration that counts next.
    pub(crate) fn next_config(&self) -> Option<EntryId> {
        self.configs.first().map(|(id, _)| *id)
    }

    /// The entry of the second newest configuration. It is committed, or no leader would have
    /// appended the newest one.
    pub(crate) fn proven_committed(&self) -> Option<EntryId> {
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

    /// Removes the entries from `index` on.
    pub(crate) fn truncate(&mut self, index: EntryIndex) {
        assert!(index >= after(self.committed), "the committed entry {} is truncated", index.0);
        self.last = before(index).and_then(|last| self.id_at(last));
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

    /// The terms at the indexes from 0 to 7; 0 if there is no id.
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
        assert_eq!(log.last(), log.purged());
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
