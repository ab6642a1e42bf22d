//! The view of the log that raft-rs reads. Its entries have no payloads, so no call can block on
//! the disk or fail with an I/O error.

use aryavarth::EntryId;
use raft_rs::eraftpb::{Entry, HardState, Snapshot};
use raft_rs::{GetEntriesContext, RaftState, Result, StorageError};

use super::members;
use super::numbers::{from_raft_rs_index, raft_rs_entry_index, raft_rs_entry_term};
use crate::log::Log;

/// Maximum number of committed entries returned to raft-rs in one call.
const MAX_COMMITTED_PER_CALL: u64 = 1024;

pub(super) struct Storage {
    pub log: Log,
    pub initial: HardState,
    /// The number of entries that the caller has read for the append request being built, or `None`
    /// at other times.
    pub fetched: Option<u64>,
}

impl Storage {
    pub fn id_at(&self, index: u64) -> Option<EntryId> {
        self.log.id_at(from_raft_rs_index(index)?)
    }
}

pub(super) fn raft_rs_entry(id: Option<EntryId>) -> Entry {
    Entry { term: raft_rs_entry_term(id), index: raft_rs_entry_index(id), ..Entry::default() }
}

impl raft_rs::Storage for Storage {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(self.initial.clone(), members::to_conf_state(self.log.members())))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        _max_bytes: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let count = match context.can_async() {
            true => self.fetched.ok_or(StorageError::LogTemporarilyUnavailable)?,
            false => MAX_COMMITTED_PER_CALL,
        };
        Ok((low..high.min(low + count)).map(|index| raft_rs_entry(self.id_at(index))).collect())
    }

    fn term(&self, index: u64) -> Result<u64> {
        match self.id_at(index) {
            None if index > 0 => Err(StorageError::Unavailable.into()),
            id => Ok(raft_rs_entry_term(id)),
        }
    }

    fn first_index(&self) -> Result<u64> {
        Ok(raft_rs_entry_index(self.log.last_purged()) + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(raft_rs_entry_index(self.log.last()))
    }

    /// Returns the metadata of a snapshot at the last purged entry, which is the oldest one that
    /// lets a follower catch up. The snapshot actually sent contains the current applied state,
    /// which is at least as recent.
    fn snapshot(&self, _at_least: u64, _to: u64) -> Result<Snapshot> {
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = raft_rs_entry_index(self.log.last_purged());
        snapshot.mut_metadata().term = raft_rs_entry_term(self.log.last_purged());
        Ok(snapshot)
    }
}
