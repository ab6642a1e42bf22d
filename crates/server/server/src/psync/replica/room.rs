//! Makes room for a snapshot that would fit on the disk and in the index on its own, but not
//! alongside the old data.
//!
//! ```text
//!  disk full ─▶ read the rest of the snapshot to measure it ─▶ would it fit without the old data?
//!                  ├─ no ──▶ keep the old data
//!                  └─ yes ─▶ delete the old data and retry; clients get -LOADING
//! ```
//!
//! The old data is therefore deleted only after the source has sent one complete snapshot. With
//! `repl-diskless-load swapdb`, it is never deleted.

use std::collections::VecDeque;
use std::sync::Arc;

use aryavarth::Stats;
use aryavarth_keyspace::Data;
use aryavarth_settings::DisklessLoad;

use super::SourceState;
use super::follow::ReplicationFailure;
use crate::psync::position::ReplicationPosition;
use crate::rdb_files::RejectedCommand;
use crate::replacement;
use crate::server::Server;

/// The estimated space that a snapshot occupies in the store.
#[derive(Clone, Copy, Debug)]
pub(super) struct SpaceEstimate {
    /// Disk space, in bytes.
    pub bytes: u64,
    /// Number of index entries.
    pub records: u64,
    /// The disk space available to the log before the staged keys were discarded, or 0 if unknown.
    pub room: u64,
}

/// Counts the bytes of a snapshot that the store has accepted. They are not simply a prefix,
/// because commands that follow a rejected one succeed if some space has become free.
#[derive(Default)]
pub(super) struct AcceptedBytes {
    end: u64,
    rejected: u64,
    /// The end offset and length of each item that may still be rejected.
    pending: VecDeque<(u64, u64)>,
}

impl AcceptedBytes {
    /// Records the next item, which ends at `offset`.
    pub fn record_item(&mut self, offset: u64) {
        if offset > self.end {
            self.pending.push_back((offset, offset - self.end));
            self.end = offset;
        }
    }

    pub fn record_rejections(&mut self, commands: &[RejectedCommand]) {
        for command in commands {
            if let Ok(index) = self.pending.binary_search_by_key(&command.offset, |item| item.0) {
                self.rejected += std::mem::take(&mut self.pending[index].1);
            }
        }
    }

    /// Forgets the items up to `offset`, whose replies have all been read.
    pub fn settle(&mut self, offset: u64) {
        self.pending.retain(|(end, _)| *end > offset);
    }

    pub fn total(&self) -> u64 {
        self.end - self.rejected
    }
}

/// Returns the bytes of disk space that are free or hold records.
fn room_for_log(data: &Data) -> u64 {
    data.disk_space().map_or(0, |space| space.free) + data.store_stats().log_bytes
}

/// Estimates the total space that an incoming snapshot needs, by extrapolating from the part that
/// has been stored so far.
pub(super) struct SpaceEstimator {
    before: Stats,
}

impl SpaceEstimator {
    pub fn begin(data: &Data) -> SpaceEstimator {
        SpaceEstimator { before: data.store_stats() }
    }

    /// Estimates the space needed for a snapshot of `snapshot_bytes` bytes, by extrapolating from
    /// the roughly `stored_bytes` bytes that have been loaded so far.
    pub fn estimate(&self, data: &Data, stored_bytes: u64, snapshot_bytes: u64) -> SpaceEstimate {
        let room = room_for_log(data);
        // If the very first batches of a small snapshot were rejected, nothing has been stored, so
        // there is no basis for extrapolating.
        if stored_bytes == 0 {
            return SpaceEstimate { bytes: snapshot_bytes, records: 0, room };
        }
        let now = data.store_stats();
        let factor = snapshot_bytes as f64 / stored_bytes as f64;
        let whole = |now: u64, before| (now.saturating_sub(before) as f64 * factor) as u64;
        SpaceEstimate {
            bytes: whole(now.live_bytes, self.before.live_bytes).max(snapshot_bytes),
            records: whole(now.keys, self.before.keys),
            room,
        }
    }
}

/// Deletes all data, provided that a snapshot of the given size would then fit.
///
/// # Errors
/// Returns why the data was kept, and what the operator can do about it.
pub(super) fn clear_data_to_fit_snapshot(
    server: &Arc<Server>,
    following: &SourceState,
    SpaceEstimate { bytes: needed, records, room }: SpaceEstimate,
) -> Result<(), ReplicationFailure> {
    let data = &server.data;
    let refused =
        |why: &str| ReplicationFailure::Differs(format!("disk or index full: its snapshot {why}"));
    if records > data.index_hard_limit() {
        return Err(refused(&format!("has about {records} keys and elements: add memory")));
    }
    // The change stream stores a second copy of the data, and compaction needs some working space.
    let needed = needed.saturating_mul(if data.change_stream().is_some() { 2 } else { 1 });
    let needed = needed.saturating_add(needed / 8);
    // The staged keys are being discarded, and a removed segment counts neither as part of the log
    // nor as free space until its file is closed. The current measurement can therefore be too low.
    let room = room.max(room_for_log(data));
    if needed > room {
        let missing = needed - room;
        return Err(refused(&format!("needs about {missing} more bytes: enlarge the volume")));
    }
    if server.config.snapshot().repl_diskless_load == DisklessLoad::Swapdb {
        return Err(refused(
            "does not fit beside the old data: enlarge the volume or the memory, or set `repl-diskless-load flushdb`",
        ));
    }
    tracing::warn!(
        needed,
        room,
        "not enough disk space for both the snapshot and the old data: removing the old data"
    );
    let staging = replacement::new_staged_dataset();
    let emptied = replacement::begin(server, &staging, || !following.end.is_stop_requested())
        .and_then(|()| {
            replacement::suspend_serving_dataset(server);
            server
                .replica
                .offset_tracker
                .set_pending_snapshot_position(data, ReplicationPosition::for_empty_dataset());
            replacement::commit(server, &staging, || ()).map_err(Into::into)
        });
    server.replica.offset_tracker.clear_pending_positions();
    following.masters.lock().iter().for_each(|master| master.status.lock().offset = None);
    emptied.map_err(|error| refused(&format!("has no room, and the old data stays: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_after_a_rejected_one_count_as_accepted() {
        let mut accepted = AcceptedBytes::default();
        for offset in [10, 30, 30, 70, 150] {
            accepted.record_item(offset);
        }
        accepted.settle(10);
        let rejected = |offset| RejectedCommand::unsupported(offset, String::new());
        accepted.record_rejections(&[30, 30, 150].map(rejected));
        assert_eq!(accepted.total(), 50);
    }
}
