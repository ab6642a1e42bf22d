//! Implements the Raft log of one shard on top of the engine.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::{ReplicatedLog, Result, WriteBatch};

use super::EngineStore;
#[cfg(feature = "simulation")]
use super::planted;
use crate::entry_log::{EntryId, EntryIndex, EntryLog, LoggedEntry, NewEntry, ReplicatedState};
use crate::store::NodeStore;

#[derive(Debug)]
pub(super) struct EngineLog {
    pub store: EngineStore,
    pub log: ReplicatedLog,
    /// Whether the last attempt to apply entries has failed.
    pub is_stuck: AtomicBool,
}

impl EntryLog for EngineLog {
    /// Returns the state of the log, or an empty state if the replica has been removed.
    fn state(&self) -> ReplicatedState {
        self.log.state().unwrap_or_default()
    }

    fn append(&self, entries: &[NewEntry<'_>]) -> Result<()> {
        self.log.append(entries)
    }

    fn save_vote(&self, vote: &[u8]) -> Result<()> {
        self.log.save_vote(vote)
    }

    fn save_committed(&self, id: EntryId) -> Result<()> {
        self.log.save_commit_index(id)
    }

    fn truncate_after(&self, last: Option<EntryId>) -> Result<()> {
        self.log.truncate_after(last.map(|id| id.index))
    }

    /// Purges the entries up to the given one. They are known to be committed, so any that are
    /// still pending are applied first.
    fn purge(&self, up_to: EntryId) -> Result<()> {
        self.apply(up_to.index)?;
        let state = self.log.state()?;
        #[cfg(feature = "simulation")]
        let up_to = planted::effective_purge_target(up_to, &state);
        let is_beyond = state.last.is_none_or(|last| last.index < up_to.index);
        #[cfg(feature = "simulation")]
        let is_beyond = is_beyond || planted::triggers_early_purge_bug(up_to, &state);
        if is_beyond {
            let config = state.config.as_ref().map(|(id, bytes)| (*id, &bytes[..]));
            return self.log.reset(up_to, config);
        }
        self.log.purge(up_to)
    }

    fn id_at(&self, index: EntryIndex) -> Option<EntryId> {
        self.log.entry_id_at(index).ok()?
    }

    fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<LoggedEntry>> {
        self.log.read(EntryIndex(indexes.start)..EntryIndex(indexes.end), max_bytes)
    }

    fn apply(&self, up_to: EntryIndex) -> Result<()> {
        let applied = self.log.apply(up_to);
        let is_stuck = applied.is_err() && self.hides_keys();
        let was_stuck = self.is_stuck.swap(is_stuck, Ordering::Relaxed);
        if is_stuck && !was_stuck {
            self.store.raise_alarm();
        }
        applied?;
        self.store.remove_obsolete_snapshot_horizon(self.log.shard());
        self.store.check_for_splits(self.log.shard())
    }

    fn check(&self, effects: &WriteBatch) -> Result<()> {
        self.log.check_keys_readable(effects)
    }

    fn check_room(&self, effects: &WriteBatch) -> Result<()> {
        self.log.check_index_capacity(effects)
    }

    fn hides_keys(&self) -> bool {
        self.store.store.has_unreadable_keys()
    }

    fn exceeds_memory(&self) -> bool {
        self.store.store.exceeds_memory_budget()
    }

    fn reset(&self, base: EntryId, config: &[u8]) -> Result<()> {
        self.log.reset(base, Some((base, config)))
    }

    fn forget(&self) -> Result<()> {
        // Hold the lock so that a snapshot cannot write a chunk after the replica is removed.
        let _incoming = self.store.incoming();
        self.log.remove_replica()?;
        if let Some(splits) = &self.store.splits {
            // Forget the reported splits, because a future replica may receive a snapshot that
            // predates them.
            let mut notified = splits.notified.lock();
            notified.remove(&self.log.shard());
        }
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        self.store.sync()
    }
}
