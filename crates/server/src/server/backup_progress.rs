//! How far the backup of each shard that this server leads has come. Times are milliseconds since 1970.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use aryavarth_topology::ShardId;
use parking_lot::Mutex;

use crate::clock;

#[derive(Default)]
pub(crate) struct BackupProgress {
    pub shards: Mutex<BTreeMap<ShardId, ShardProgress>>,
    pub failures: AtomicU64,
}

pub(crate) struct ShardProgress {
    /// The newest time that can be restored, or else the start of this leadership.
    pub safe_until: u64,
    /// Whether a full backup is known to be followed by a log without a gap.
    pub has_full: bool,
    /// When the full backups are checked next; `None` while the log is not written.
    pub check_at: Option<u64>,
    /// Changes whenever the log may have got a gap, so that a check from before does not count.
    pub round: u64,
}

impl BackupProgress {
    /// Zero if this server leads no shard.
    pub fn age(&self) -> Duration {
        let oldest = self.shards.lock().values().map(|shard| shard.safe_until).min();
        oldest.map_or(Duration::ZERO, |time| {
            clock::wall().saturating_sub(Duration::from_millis(time))
        })
    }
}
