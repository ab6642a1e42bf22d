//! Delays writers until compaction has reclaimed the space of evicted and overwritten keys. This
//! applies to a cache whose disk is nearly full, and to a store whose in-memory files have nearly
//! exhausted the memory.

use std::time::Duration;

use aryavarth::DiskFullness;

use crate::Data;

/// Maximum time that a write waits for free disk space. After that, the write is attempted anyway,
/// and fails if the disk is full. The timeout is long because Raft logs keep their segments from
/// being compacted for several seconds.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The monotonic time at which the current shortage of disk space began, or `None` if there is no
/// shortage.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskSpaceShortage(Option<Duration>);

impl DiskSpaceShortage {
    /// Checks the free disk space, and returns whether writers must wait for compaction.
    pub fn should_delay_writes(&mut self, data: &Data, now: Duration) -> bool {
        self.0 = is_short(data).then(|| self.0.unwrap_or(now));
        let must_wait = self.0.is_some_and(|since| now < since + TIMEOUT);
        if must_wait {
            data.store.wake_compaction();
        }
        must_wait
    }

    pub fn is_active(self) -> bool {
        self.0.is_some()
    }
}

/// Returns whether this node's disk is about to reject writes. The check is cheap while there is
/// ample space.
pub fn is_local_disk_space_low(data: &Data) -> bool {
    // A cluster uses a lower threshold, because a shard's leader starts rejecting writes before the
    // disk is actually full.
    data.store.disk_fullness()
        >= if data.cluster.is_some() { DiskFullness::Nearly } else { DiskFullness::Tight }
}

/// Returns whether disk space is low. In a cluster, space counts as low if a shard that this node
/// leads lacks a quorum of replicas with enough free space.
fn is_short(data: &Data) -> bool {
    let Some(cluster) = &data.cluster else { return is_local_disk_space_low(data) };
    data.write_queues
        .active_queue_ids()
        .into_iter()
        .any(|queue_id| cluster.is_short_of_space(queue_id.shard()))
}
