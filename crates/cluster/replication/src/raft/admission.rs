//! Keeps entries out of a log whose disk has no room for them.
//!
//! An entry that the Raft core has accepted must be appended, or the replica stops. The append
//! cannot simply wait for space: compaction frees a segment only after its entries have been
//! committed and purged, and those writes are queued behind the append. Space is therefore checked
//! before the core sees an entry.
//!
//! - A leader proposes a batch only if a majority will have room for it after compaction, and waits
//!   until its own disk has that room. See [`Group::reserve_space`](crate::Group::reserve_space).
//! - A follower discards a request whose entries do not fit yet, answers that they are deferred,
//!   and asks compaction for the room. The leader sends them again after each heartbeat. In the
//!   meantime the follower continues to commit, purge and compact.
//!
//! If live data alone fills the disk, or the room is still missing after [`MAX_DEFERRAL`], the
//! follower accepts the entries. The failed
//! append then stops the replica, which reports the full disk to the operator.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{SpaceClaim, WriteBatch};
use aryavarth_raft::Payload;
use parking_lot::Mutex;

use crate::raft::entry::Entry;
use crate::runtime::BootInstant;
use crate::store::NodeStore;

/// Maximum time for which a follower refuses entries while it waits for compaction.
const MAX_DEFERRAL: Duration = Duration::from_secs(10);
/// If a leader waits this long for disk space without getting any, it rejects batches that do not
/// fit without waiting, for the same length of time.
const FUTILE_WAIT: Duration = Duration::from_millis(500);
/// The number of bytes of pending entries that fit into even the smallest disk space reserve. Up to
/// this total, writes are accepted or rejected based only on
/// [`DiskFullness`](aryavarth::DiskFullness).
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

/// Returns the extra disk space that a leader requires before it accepts `bytes` of entries. This
/// margin covers errors in the followers' estimated free space and any small entries that are
/// proposed next.
pub(crate) fn disk_space_margin(bytes: u64) -> u64 {
    bytes / 4
}

/// The total size of log entries that this node's replicas have accepted but may not have written
/// yet. Measurements of free disk space do not account for these bytes.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingBytes(Arc<Mutex<Totals>>);

#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    all: u64,
    /// The number of pending bytes that belong to proposals larger than [`SMALL_ENTRIES_MAX_BYTES`].
    large: u64,
}

/// Disk space that is set aside for entries until they are stored. Dropping this releases it.
#[derive(Debug)]
pub struct SpaceReservation {
    pending: PendingBytes,
    bytes: u64,
    large: u64,
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        let mut totals = self.pending.0.lock();
        totals.all -= self.bytes;
        totals.large -= self.large;
    }
}

/// Decides whether a replica has enough disk space to accept new log entries.
pub(crate) struct DiskSpaceAdmission {
    pending: PendingBytes,
    /// When this follower first and most recently deferred entries since it ran short of disk
    /// space.
    deferrals: Mutex<Option<(BootInstant, BootInstant)>>,
    /// The time until which this leader immediately rejects batches that do not fit on disk,
    /// instead of waiting for compaction.
    no_wait_until: Mutex<Option<BootInstant>>,
}

impl DiskSpaceAdmission {
    pub fn new(pending: &PendingBytes) -> DiskSpaceAdmission {
        DiskSpaceAdmission {
            pending: pending.clone(),
            deferrals: Mutex::new(None),
            no_wait_until: Mutex::new(None),
        }
    }

    fn reserve(&self, bytes: u64, large: u64) -> (SpaceReservation, Totals) {
        let mut totals = self.pending.0.lock();
        totals.all += bytes;
        totals.large += large;
        (SpaceReservation { pending: self.pending.clone(), bytes, large }, *totals)
    }

    /// Reserves `bytes` of disk space for a proposal. Returns the reservation and the total number
    /// of pending bytes that must fit on the disks.
    ///
    /// A pending entry that has already reached a disk is counted twice there. To keep this from
    /// rejecting small writes, large pending proposals are left out of the total as long as the
    /// small writes fit within the large ones' [`disk_space_margin`].
    pub fn reserve_proposal_space(&self, bytes: u64) -> (SpaceReservation, u64) {
        let is_large = bytes > SMALL_ENTRIES_MAX_BYTES;
        let (reservation, totals) = self.reserve(bytes, if is_large { bytes } else { 0 });
        let others = totals.all - totals.large;
        let fits_margin = !is_large && others <= disk_space_margin(totals.large);
        (reservation, if fits_margin { others } else { totals.all })
    }

    /// Blocks while compaction frees disk space for a proposal, and returns whether the proposal
    /// now fits.
    ///
    /// After a long unsuccessful wait, the next call does not wait. The caller may retry with a
    /// smaller batch, and two long waits in a row would be reported as a stall.
    pub fn wait_for_disk_space(
        &self,
        store: &dyn NodeStore,
        claim: SpaceClaim,
        bytes: u64,
    ) -> bool {
        let began = BootInstant::now();
        if self.no_wait_until.lock().is_some_and(|until| began < until) {
            return false;
        }
        let fits = store.await_room(claim, bytes);
        let ended = BootInstant::now();
        if !fits && ended >= began + FUTILE_WAIT {
            *self.no_wait_until.lock() = Some(ended + FUTILE_WAIT);
        }
        fits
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
        let (reservation, totals) = self.reserve(entries.iter().map(size).sum(), 0);
        if reservation.bytes == 0 {
            return Some(reservation);
        }
        let needed = totals.all + SEGMENT_OVERHEAD;
        let room = store.room();
        // If the disk will still be full after compaction, deferring would only hide that, and
        // placement would count this replica as a sound copy.
        let is_futile = room.available_after_compaction(SpaceClaim::Growth) == 0;
        if needed <= room.now(SpaceClaim::Remove) || is_futile {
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
    fn small_proposals_ignore_a_large_one_until_they_exceed_its_margin() {
        let admission = DiskSpaceAdmission::new(&PendingBytes::default());
        let large = admission.reserve_proposal_space(100_000);
        let small = admission.reserve_proposal_space(20_000);
        assert_eq!((large.1, small.1), (100_000, 20_000));
        assert_eq!(admission.reserve_proposal_space(10_000).1, 130_000);
        assert_eq!(admission.reserve_proposal_space(100_000).1, 220_000);
        drop((large, small));
        assert_eq!(admission.reserve_proposal_space(1).1, 1);
    }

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
