//! Tracks the progress of a replica's unfinished snapshot transfers.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::entry_log::EntryIndex;
use crate::security::identity::NodeId;
use crate::snapshot::incoming::IncomingSnapshotHandle;
use crate::snapshot::sender::OutgoingSnapshot;

#[derive(Default)]
pub(crate) struct SnapshotTransfers {
    /// The snapshots currently being sent, keyed by recipient.
    active: Mutex<HashMap<NodeId, Arc<Transfer>>>,
    /// Interrupted snapshots that Raft is no longer waiting for but may request again, keyed by
    /// recipient.
    pub(super) suspended: Mutex<HashMap<NodeId, OutgoingSnapshot>>,
    /// The snapshot that this replica most recently started to receive.
    pub(super) incoming: Mutex<Option<IncomingSnapshotHandle>>,
}

#[derive(Debug)]
struct Transfer {
    base: EntryIndex,
    bytes: AtomicU64,
}

/// The progress of a snapshot that is being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// The last entry in the snapshot. The receiver needs the entries after it.
    pub base: EntryIndex,
    /// Bytes that the receiver has confirmed so far.
    pub bytes: u64,
}

impl SnapshotTransfers {
    /// Registers a snapshot transfer to the given node. The transfer stays registered until the
    /// returned guard is dropped.
    pub fn begin(&self, to: NodeId, base_index: EntryIndex) -> ActiveTransfer<'_> {
        let transfer = Arc::new(Transfer { base: base_index, bytes: AtomicU64::new(0) });
        let mut transfers = self.active.lock();
        transfers.insert(to, Arc::clone(&transfer));
        ActiveTransfer { transfers: self, to, transfer }
    }

    pub fn progress_by_node(&self) -> Vec<(NodeId, SnapshotProgress)> {
        let transfers = self.active.lock();
        let sending = |it: &Transfer| SnapshotProgress {
            base: it.base,
            bytes: it.bytes.load(Ordering::Relaxed),
        };
        transfers.iter().map(|(to, transfer)| (*to, sending(transfer))).collect()
    }
}

/// A snapshot that is being sent.
pub(crate) struct ActiveTransfer<'a> {
    transfers: &'a SnapshotTransfers,
    to: NodeId,
    transfer: Arc<Transfer>,
}

impl ActiveTransfer<'_> {
    pub fn set_bytes_sent(&self, bytes: u64) {
        self.transfer.bytes.store(bytes, Ordering::Relaxed);
    }
}

impl Drop for ActiveTransfer<'_> {
    fn drop(&mut self) {
        let mut transfers = self.transfers.active.lock();
        // A newer transfer to the same node may have replaced this one.
        if transfers.get(&self.to).is_some_and(|newest| Arc::ptr_eq(newest, &self.transfer)) {
            transfers.remove(&self.to);
        }
    }
}
