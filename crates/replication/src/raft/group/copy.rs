//! A consistent copy of a shard, as of one log entry, made while writes go on. Backups use it.
//!
//! ```text
//!  records, in the order of the log   ██ ██ ██ ██ ██ │ the scan ends: entry 57 is applied, the time is T
//!  entries applied meanwhile             41 42   43  │ 44 … 57
//!  parts of the copy                 ██ 41 ██ 42 ██ 43 ██ 44 … 57 │ end: 57, T
//! ```
//!
//! The scan returns each record as it is when it is visited, so the records alone are not a
//! consistent state. But effects are absolute, and every key that changes during the scan is in a
//! log entry. Writing all parts in order gives exactly the state after the last of these entries.
//! Removed keys are removed. A transaction is one entry, so it is copied as a whole.
//!
//! Writers never wait for a copy. It needs the log entries since its beginning, which the log keeps
//! for followers anyway, and memory for one part.
//!
//! # Invariants
//! - A part of the scan is never older than an entry that was returned before it.
//! - The last entry is at or after all changes that the scan has seen.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth::{UnixMillis, WriteBatch};
use parking_lot::{Mutex, MutexGuard};

use crate::engine::EngineStore;
use crate::entry_log::{EntryId, EntryIndex, EntryLog, LoggedPayload, ShardId};
use crate::raft::apply_gate::Gate;
use crate::snapshot::throttle::Throttle;
use crate::store::{Chunks, ShardData};

/// Approximate bytes of log entries in one part.
const ENTRY_BYTES: u64 = 2 << 20;

/// Why a copy was aborted. It can be retried.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CopyError {
    /// Some keys belong to another shard now.
    #[error("the shard was split")]
    Split,
    #[error("the replica on this node was replaced or removed")]
    Replaced,
    #[error("writes were faster than the copy: the log no longer has entries that it needs")]
    Purged,
    #[error(transparent)]
    Store(#[from] aryavarth::Error),
}

/// The state that a copy contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopiedAt {
    /// The last log entry in the copy.
    pub entry: EntryId,
    /// Keys that expired before this time are missing.
    pub time: UnixMillis,
}

#[derive(Debug)]
pub enum CopyPart {
    /// Write it after the previous parts. May be empty.
    Effects(WriteBatch),
    /// The copy is complete.
    End(CopiedAt),
}

/// The running copies of a shard, each with the first log entry that it still needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Copies(Arc<Mutex<BTreeMap<u64, EntryIndex>>>);

impl Copies {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, EntryIndex>> {
        self.0.lock()
    }

    pub fn oldest(&self) -> Option<EntryIndex> {
        self.lock().values().min().copied()
    }

    fn begin(&self, next: EntryIndex) -> Needed {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        self.lock().insert(number, next);
        Needed { copies: self.clone(), number, next }
    }
}

/// Keeps the log entries that a copy needs, until it is dropped.
struct Needed {
    copies: Copies,
    number: u64,
    next: EntryIndex,
}

impl Needed {
    fn advance(&mut self, next: EntryIndex) {
        self.next = next;
        self.copies.lock().insert(self.number, next);
    }
}

impl Drop for Needed {
    fn drop(&mut self) {
        self.copies.lock().remove(&self.number);
    }
}

/// A running copy.
pub struct ShardCopy {
    shard: ShardId,
    store: EngineStore,
    log: Arc<dyn EntryLog>,
    gate: Arc<Gate>,
    /// Snapshots received when the copy began.
    snapshots: u64,
    split_off: BTreeSet<ShardId>,
    /// `None` after the scan.
    records: Option<Chunks>,
    needed: Needed,
    /// Set after the scan.
    end: Option<CopiedAt>,
}

impl fmt::Debug for ShardCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardCopy").field("shard", &self.shard).finish_non_exhaustive()
    }
}

impl ShardCopy {
    pub(super) fn begin(
        shard: ShardId,
        store: &EngineStore,
        (log, gate): (Arc<dyn EntryLog>, Arc<Gate>),
        copies: &Copies,
    ) -> Result<ShardCopy, CopyError> {
        let snapshots = gate.snapshots().ok_or(CopyError::Replaced)?;
        let split_off = store.split_off(shard)?;
        // Read before the scan begins, which sees the effects of this entry and all before it.
        let applied = log.state().applied.ok_or(CopyError::Replaced)?;
        let needed = copies.begin(applied.index.next());
        let records = Some(store.export(shard)?);
        let store = store.clone();
        Ok(ShardCopy { shard, store, log, gate, snapshots, split_off, records, needed, end: None })
    }

    pub fn split_off(&self) -> &BTreeSet<ShardId> {
        &self.split_off
    }

    /// The next part. Blocks, and pauses to leave the processor and the disk to clients.
    ///
    /// # Errors
    /// [`CopyError`]. The parts returned so far are useless then.
    pub fn next_part(&mut self) -> Result<CopyPart, CopyError> {
        let mut throttle = Throttle::begin();
        let mut effects = WriteBatch::new();
        if let Some(records) = &mut self.records {
            match records.next() {
                Some(chunk) => effects = chunk?,
                None => {
                    self.end = Some(self.moment()?);
                    self.records = None;
                }
            }
        }
        let until = match self.end {
            Some(end) => end.entry.index,
            None => self.log.state().applied.ok_or(CopyError::Replaced)?.index,
        };
        self.add_entries(until, &mut effects)?;
        if let Some(end) = self.end
            && effects.is_empty()
            && self.needed.next > end.entry.index
        {
            return Ok(CopyPart::End(end));
        }
        throttle.rest();
        Ok(CopyPart::Effects(effects))
    }

    /// The state that the copy contains, after the scan.
    fn moment(&self) -> Result<CopiedAt, CopyError> {
        self.check()?;
        // The scan may have seen part of an entry that is being applied: wait until it is applied.
        let _lock = self.gate.wait_to_lock_records();
        let entry = self.log.state().applied.ok_or(CopyError::Replaced)?;
        let moment = CopiedAt { entry, time: self.store.now() };
        // Checked again: the records may have been replaced before the lock was taken.
        self.check().map(|()| moment)
    }

    /// Checks that the scan has seen all records of the shard.
    fn check(&self) -> Result<(), CopyError> {
        if self.gate.is_sealed() || self.gate.snapshots() != Some(self.snapshots) {
            return Err(CopyError::Replaced);
        }
        match self.store.split_off(self.shard)? == self.split_off {
            true => Ok(()),
            false => Err(CopyError::Split),
        }
    }

    fn add_entries(
        &mut self,
        until: EntryIndex,
        effects: &mut WriteBatch,
    ) -> Result<(), CopyError> {
        let next = self.needed.next;
        if next > until {
            return Ok(());
        }
        let entries = self.log.read(next.0..until.0 + 1, ENTRY_BYTES)?;
        if entries.first().is_none_or(|entry| entry.id.index != next) {
            return Err(CopyError::Purged);
        }
        for entry in entries {
            if let LoggedPayload::Effects(batch) = &entry.payload {
                for operation in batch.operations() {
                    effects.in_keyspace(operation.keyspace).push(operation.key, operation.effect);
                }
            }
            self.needed.advance(entry.id.index.next());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
