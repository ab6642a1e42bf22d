//! How far the backup of each shard that this server leads has come. Times are milliseconds since 1970.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_settings::Config;
use aryavarth_topology::ShardId;
use parking_lot::Mutex;

use super::Destination;

#[derive(Default)]
pub(crate) struct BackupProgress {
    pub shards: Mutex<BTreeMap<ShardId, ShardProgress>>,
    pub failures: AtomicU64,
    /// Set if the server writes backups.
    pub destination: OnceLock<Arc<Destination>>,
    /// Why the last check of the full backups has failed.
    pub full_error: Mutex<Option<String>>,
}

#[derive(Clone, Default)]
pub(crate) struct ShardProgress {
    /// The history that the other fields are about.
    pub history: Option<String>,
    /// Why the last part of the log was not written.
    pub error: Option<String>,
    /// The newest time that can be restored, or else the start of this leadership.
    pub safe_until: u64,
    /// Whether a full backup is known to be followed by a log without a gap.
    pub has_full: bool,
    /// When the full backups are checked next; `None` while the log is not written.
    pub check_at: Option<u64>,
    /// Changes whenever the log may have got a gap, so that a check from before does not count.
    pub round: u64,
}

impl ShardProgress {
    pub fn since(time: u64) -> ShardProgress {
        ShardProgress { safe_until: time, ..ShardProgress::default() }
    }
}

impl BackupProgress {
    /// Why the backup is failing, or older than `backup-lag` allows.
    pub fn problem(&self, config: &Config) -> Option<String> {
        let of_log = self.shards.lock().values().find_map(|shard| shard.error.clone());
        if let Some(error) = of_log.or_else(|| self.full_error.lock().clone()) {
            return Some(format!("backup failing: {}", error.replace(char::is_control, " ")));
        }
        let age = self.age();
        (age > config.backup_lag.0)
            .then(|| format!("backup stale: the last {} s cannot be restored", age.as_secs()))
    }

    /// The history that this server writes to, if it leads a shard.
    pub fn history(&self) -> Option<String> {
        self.shards.lock().values().find_map(|shard| shard.history.clone())
    }

    /// Zero if this server leads no shard.
    pub fn age(&self) -> Duration {
        let oldest = self.shards.lock().values().map(|shard| shard.safe_until).min();
        oldest.map_or(Duration::ZERO, |time| {
            clock::wall().saturating_sub(Duration::from_millis(time))
        })
    }
}
