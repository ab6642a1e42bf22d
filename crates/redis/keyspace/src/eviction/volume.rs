//! Backpressure for a cache on a nearly full volume, and for a store whose files nearly fill the
//! memory: writers wait until compaction has freed the space of evicted and overwritten keys.

use std::time::Duration;

use aryavarth::Fullness;

use crate::Data;

/// Maximum wait. Then commands run, and fail if the disk is full. Raft logs keep their entries, and
/// so their segments, for some seconds.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Since when space is short, by the monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shortage(Option<Duration>);

impl Shortage {
    /// Checks the disks. Returns whether writers must wait.
    pub fn delays_writers(&mut self, data: &Data, now: Duration) -> bool {
        self.0 = is_short(data).then(|| self.0.unwrap_or(now));
        let must_wait = self.0.is_some_and(|since| now < since + TIMEOUT);
        if must_wait {
            data.store.hurry_compaction();
        }
        must_wait
    }

    pub fn has_begun(self) -> bool {
        self.0.is_some()
    }
}

/// Whether the disk of this node is about to refuse writes. Cheap while it has ample space.
pub fn is_short_here(data: &Data) -> bool {
    // The leader of a shard refuses writes earlier than a disk does.
    data.store.fullness() >= if data.cluster.is_some() { Fullness::Nearly } else { Fullness::Tight }
}

/// In a cluster, only the majority of each shard that this node leads matters.
fn is_short(data: &Data) -> bool {
    let Some(cluster) = &data.cluster else { return is_short_here(data) };
    data.write_queues
        .in_use()
        .into_iter()
        .any(|queue_id| cluster.is_short_of_space(queue_id.shard()))
}
