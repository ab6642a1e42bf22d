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

use std::sync::Arc;

use aryavarth::Stats;
use aryavarth_keyspace::Data;
use aryavarth_settings::DisklessLoad;

use super::SourceState;
use super::follow::ReplicationFailure;
use crate::psync::position::ReplicationPosition;
use crate::replacement;
use crate::server::Server;

/// The estimated space that a snapshot occupies in the store.
#[derive(Clone, Copy, Debug)]
pub(super) struct SpaceEstimate {
    /// Disk space, in bytes.
    pub bytes: u64,
    /// Number of index entries.
    pub records: u64,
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
        // If the very first batches of a small snapshot were rejected, nothing has been stored, so
        // there is no basis for extrapolating.
        if stored_bytes == 0 {
            return SpaceEstimate { bytes: snapshot_bytes, records: 0 };
        }
        let now = data.store_stats();
        let factor = snapshot_bytes as f64 / stored_bytes as f64;
        let whole = |now: u64, before| (now.saturating_sub(before) as f64 * factor) as u64;
        SpaceEstimate {
            bytes: whole(now.live_bytes, self.before.live_bytes).max(snapshot_bytes),
            records: whole(now.keys, self.before.keys),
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
    SpaceEstimate { bytes: needed, records }: SpaceEstimate,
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
    let room = data.disk_space().map_or(0, |space| space.free) + data.store_stats().log_bytes;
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
