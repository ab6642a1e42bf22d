//! Keeps entries out of a log whose disk has no room for them.
//!
//! An entry that the Raft core has accepted must be appended, or the replica stops. The append cannot
//! simply wait for space: compaction frees a segment only after its entries have been committed and
//! purged, and those writes are queued behind the append. Space is therefore checked before the core
//! sees an entry.
//!
//! - A leader proposes a batch only if a majority will have room for it after compaction, and waits
//!   until its own disk has that room. See [`Group::reserve_space`](crate::Group::reserve_space).
//! - A follower discards a request whose entries do not fit yet, answers that they are deferred, and
//!   asks compaction for the room. The leader sends them again after each heartbeat. In the meantime
//!   the follower continues to commit, purge and compact.
//!
//! If a follower still lacks the room after [`MAX_DEFERRAL`], it accepts the entries. The failed append
//! then stops the replica, which reports the full disk to the operator.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aryavarth::{Claim, WriteBatch};
use aryavarth_raft::Payload;
use parking_lot::Mutex;

use crate::raft::entry::Entry;
use crate::runtime::Moment;
use crate::store::NodeStore;

/// Maximum time for which a follower refuses entries while it waits for compaction.
const MAX_DEFERRAL: Duration = Duration::from_secs(10);
/// Approximate size of a record's header, deadline and padding, in bytes.
const RECORD_OVERHEAD: u64 = 40;
/// Approximate size of the record that begins an entry, in bytes.
const ENTRY_OVERHEAD: u64 = 64;
/// Bytes that an append needs in addition to its entries if it starts a new segment.
const SEGMENT_OVERHEAD: u64 = 8 << 10;

/// Estimates how many bytes the entry for `batch` takes in the log.
pub(crate) fn stored_size(batch: &WriteBatch) -> u64 {
    ENTRY_OVERHEAD + batch.bytes() + batch.len() as u64 * RECORD_OVERHEAD
}

/// Total size of the entries that the replicas of a node have admitted, and that measurements of
/// their shared disk may not include yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingBytes(Arc<AtomicU64>);

/// Disk space that is set aside for entries until they are stored. Dropping this releases it.
#[derive(Debug)]
pub struct SpaceReservation {
    pending: PendingBytes,
    bytes: u64,
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        self.pending.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The state with which one replica admits entries.
pub(crate) struct Admission {
    pending: PendingBytes,
    /// When this follower began to refuse entries for lack of room.
    deferring_since: Mutex<Option<Moment>>,
}

impl Admission {
    pub fn new(pending: &PendingBytes) -> Admission {
        Admission { pending: pending.clone(), deferring_since: Mutex::new(None) }
    }

    /// Reserves `bytes`, and also returns the total of all reservations on this node.
    pub fn reserve(&self, bytes: u64) -> (SpaceReservation, u64) {
        let total = self.pending.0.fetch_add(bytes, Ordering::Relaxed) + bytes;
        (SpaceReservation { pending: self.pending.clone(), bytes }, total)
    }

    /// Reserves space for entries from a leader, or returns `None` if the follower must refuse them.
    pub fn admit_entries(
        &self,
        store: &dyn NodeStore,
        entries: &[Entry],
    ) -> Option<SpaceReservation> {
        let size = |entry: &Entry| match &entry.payload {
            Payload::Data(batch) => stored_size(batch),
            Payload::NoOp | Payload::Members(_) => 0,
        };
        let (reservation, total) = self.reserve(entries.iter().map(size).sum());
        if reservation.bytes == 0 {
            return Some(reservation);
        }
        let needed = total + SEGMENT_OVERHEAD;
        if needed <= store.room().now(Claim::Remove) {
            *self.deferring_since.lock() = None;
            return Some(reservation);
        }
        store.request_room(Claim::Remove, needed);
        let now = Moment::now();
        let since = *self.deferring_since.lock().get_or_insert(now);
        (now >= since + MAX_DEFERRAL).then_some(reservation)
    }
}
