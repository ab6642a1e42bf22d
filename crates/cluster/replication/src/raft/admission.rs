//! Keeps entries out of a log whose disk has no room for them.
//!
//! An entry that the Raft core has accepted must be appended, or the replica stops. The append
//! cannot simply wait for space: compaction frees a segment only after its entries have been
//! committed and purged, and those writes are queued behind the append. Space is therefore checked
//! before the core sees an entry.
//!
//! - A leader proposes a batch only if its own disk has room for it, and a majority will have room
//!   after compaction. Until then, the batch stays with the caller of
//!   [`Group::reserve_space`](crate::Group::reserve_space).
//! - A follower discards a request whose entries do not fit yet, answers that they are deferred,
//!   and asks compaction for the room. The leader sends them again after each heartbeat. In the
//!   meantime the follower continues to commit, purge and compact, and the leader
//!   [reports](crate::MemberStatus::is_deferring) that it is not a current copy.
//!
//! If the room is still missing after [`MAX_DEFERRAL`], the follower accepts the entries. The
//! failed append then stops the replica, which reports the full disk to the operator.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aryavarth::{SpaceClaim, WriteBatch};
use aryavarth_raft::Payload;
use parking_lot::Mutex;

use crate::raft::entry::Entry;
use crate::runtime::BootInstant;
use crate::store::NodeStore;

/// Maximum time for which a follower refuses entries while it waits for compaction.
const MAX_DEFERRAL: Duration = Duration::from_secs(10);
/// Maximum total size, in bytes, of pending entries that count as small. They fit into even the
/// smallest disk space reserve, so the leader checks only its followers'
/// [`DiskFullness`](aryavarth::DiskFullness) and not their exact free space.
pub(crate) const SMALL_ENTRIES_MAX_BYTES: u64 = 32 << 10;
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

/// Returns the disk space that a leader requires before it accepts `bytes` of entries. It includes
/// a margin for a new segment and for errors in the followers' estimates of their free space.
pub(crate) fn required_space(bytes: u64) -> u64 {
    bytes + (bytes / 4).max(SEGMENT_OVERHEAD)
}

/// The total size of log entries that this node's replicas have accepted but may not have written
/// yet. Measurements of free disk space do not account for these bytes.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingBytes(Arc<AtomicU64>);

/// A leader's decision on whether the disks have room for a batch.
#[derive(Debug)]
pub enum SpaceDecision {
    /// The batch may be proposed. Keep the reservation until the proposal succeeds or fails.
    Reserved(SpaceReservation),
    /// The batch is expected to fit once compaction or the pending entries have finished, so the
    /// caller should ask again shortly.
    Deferred,
    /// The batch must be rejected.
    Rejected,
}

/// Disk space that is set aside for entries until they are stored. Dropping this releases it.
#[derive(Debug)]
pub struct SpaceReservation {
    pending: PendingBytes,
    bytes: u64,
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        self.pending.0.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

/// Decides whether a replica has enough disk space to accept new log entries.
pub(crate) struct DiskSpaceAdmission {
    pending: PendingBytes,
    /// When this follower first and most recently refused log entries during the current shortage
    /// of disk space.
    deferrals: Mutex<Option<(BootInstant, BootInstant)>>,
}

impl DiskSpaceAdmission {
    pub fn new(pending: &PendingBytes) -> DiskSpaceAdmission {
        DiskSpaceAdmission { pending: pending.clone(), deferrals: Mutex::new(None) }
    }

    /// Reserves `bytes` of disk space. Returns the reservation and the total number of pending
    /// bytes, some of which may already be on the disk.
    pub fn reserve(&self, bytes: u64) -> (SpaceReservation, u64) {
        let total = self.pending.0.fetch_add(bytes, Ordering::AcqRel) + bytes;
        (SpaceReservation { pending: self.pending.clone(), bytes }, total)
    }

    /// Reserves space for entries from a leader, or returns `None` if the follower must refuse
    /// them.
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
        if needed <= store.room().available_now(SpaceClaim::Remove) {
            *self.deferrals.lock() = None;
            return Some(reservation);
        }
        store.request_room(SpaceClaim::Remove, needed);
        (!self.defers_at(BootInstant::now())).then_some(reservation)
    }

    /// Records that the leader's entries do not fit on disk, and returns whether this follower may
    /// keep deferring them. The leader resends deferred entries promptly, so a long gap between
    /// calls means that the previous shortage is over.
    fn defers_at(&self, now: BootInstant) -> bool {
        let mut deferrals = self.deferrals.lock();
        let ongoing = deferrals.filter(|(_, latest)| now < *latest + MAX_DEFERRAL / 2);
        let first = ongoing.map_or(now, |(first, _)| first);
        *deferrals = (now < first + MAX_DEFERRAL).then_some((first, now));
        deferrals.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shortage_gets_the_full_time_for_compaction() {
        let admission = DiskSpaceAdmission::new(&PendingBytes::default());
        let start = BootInstant::now();
        let defers = |second| admission.defers_at(start + Duration::from_secs(second));
        assert!(defers(0));
        assert!((60..70).all(defers));
        assert!(!defers(70));
        assert!(defers(71));
    }
}
