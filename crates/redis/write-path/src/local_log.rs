//! The log of a standalone server. The durability policy determines when a batch counts as
//! committed.
//!
//! ```text
//!  os, interval:  propose ─▶ append + apply ─▶ committed
//!  always:        propose ─▶ append ─▶ SyncQueue ─▶ committer: sync, apply ─▶ committed
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aryavarth::{DiskFullness, Durability, KvStore};

use super::committer::{SyncQueue, SyncQueueEntry};
use super::{BatchError, BatchNumber, Log, ProposalStatus, ProposedBatch};

/// The current durability setting, which determines the failures that an acknowledged write
/// survives. It can be changed at runtime.
#[derive(Debug)]
pub struct DurabilityPolicy(AtomicU64);

/// The encoding of `Durability::Always`. 0 encodes `Os`, and any other value is a sync interval in
/// milliseconds.
const ALWAYS: u64 = u64::MAX;

impl DurabilityPolicy {
    pub fn new(durability: Durability) -> DurabilityPolicy {
        DurabilityPolicy(AtomicU64::new(encode(durability)))
    }

    pub fn get(&self) -> Durability {
        match self.0.load(Ordering::Relaxed) {
            ALWAYS => Durability::Always,
            0 => Durability::Os,
            millis => Durability::Interval(Duration::from_millis(millis)),
        }
    }

    /// Changes the durability policy. The change takes effect with the next batch.
    pub fn set(&self, durability: Durability) {
        self.0.store(encode(durability), Ordering::Relaxed);
    }
}

fn encode(durability: Durability) -> u64 {
    match durability {
        Durability::Always => ALWAYS,
        Durability::Os => 0,
        Durability::Interval(interval) => u64::try_from(interval.as_millis()).unwrap_or(1).max(1),
    }
}

/// The log of a standalone server, which writes batches directly to the local store.
pub struct LocalLog {
    store: KvStore,
    policy: Arc<DurabilityPolicy>,
    queue: Arc<SyncQueue>,
}

impl LocalLog {
    pub fn new(store: KvStore, policy: Arc<DurabilityPolicy>, queue: Arc<SyncQueue>) -> LocalLog {
        LocalLog { store, policy, queue }
    }
}

impl Log for LocalLog {
    fn propose(&self, proposed: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError> {
        self.queue.metrics().record_batch(&proposed.batch);
        // Commit immediately only if nothing is in flight, because batches queued under an earlier
        // policy must be applied first.
        if self.policy.get() != Durability::Always && self.queue.is_idle() {
            let written = self.store.write_unsynced(&proposed.batch);
            // If the outcome is unknown, the log may contain the batch, so it still needs a sync.
            if written.as_ref().err().is_none_or(aryavarth::Error::is_outcome_unknown) {
                self.queue.record_bytes_written(proposed.batch.bytes());
                self.queue.mark_unsynced();
            }
            written?;
            return Ok(ProposalStatus::Committed);
        }
        let appended = self.store.append(&proposed.batch)?;
        self.queue.record_bytes_written(proposed.batch.bytes());
        self.queue.push(SyncQueueEntry::Appended(Arc::clone(proposed), appended));
        Ok(ProposalStatus::InFlight)
    }

    fn complete_after(&self, number: BatchNumber) {
        self.queue.push(SyncQueueEntry::Refused(number));
    }

    fn fullness(&self) -> DiskFullness {
        let fullness = self.store.disk_fullness();
        if fullness == DiskFullness::Backlogged {
            self.store.wake_compaction();
        }
        fullness
    }
}
