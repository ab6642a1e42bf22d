//! The backup progress of each shard that this server leads. Times are in milliseconds since the
//! Unix epoch.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_settings::Config;
use aryavarth_topology::ShardId;
use parking_lot::Mutex;

use super::BackupDestination;

#[derive(Default)]
pub(crate) struct BackupProgress {
    pub shards: Mutex<BTreeMap<ShardId, ShardProgress>>,
    pub failures: AtomicU64,
    /// The backup destination, which is only set if backups are enabled.
    pub destination: OnceLock<Arc<BackupDestination>>,
    /// The error from the last check of the full backups, if it failed.
    pub full_error: Mutex<Option<String>>,
}

#[derive(Clone, Default)]
pub(crate) struct ShardProgress {
    /// The ID of the backup history to which this progress refers.
    pub history: Option<String>,
    /// The error from the last log upload, if it failed.
    pub error: Option<String>,
    /// The latest point in time to which the shard can be restored. If there is no such point yet,
    /// this is the time at which this node became leader.
    pub safe_until: u64,
    /// Whether the shard is known to have a full backup from which the uploaded log continues
    /// without a gap.
    pub has_full: bool,
    /// Whether a full backup has just started a new restorable period, which the uploaded log has
    /// yet to reach.
    pub needs_upload: bool,
    /// When the full backups should next be checked, or `None` while the log is not being shipped.
    pub check_at: Option<u64>,
    /// A counter that changes whenever a gap may have appeared in the uploaded log. If it changes
    /// while the full backups are being checked, the result of that check is invalid.
    pub round: u64,
}

impl ShardProgress {
    pub fn starting_at(time: u64) -> ShardProgress {
        ShardProgress { safe_until: time, ..ShardProgress::default() }
    }
}

impl BackupProgress {
    /// Returns and clears the shard's [`ShardProgress::needs_upload`] flag.
    pub fn take_upload_request(&self, shard: ShardId) -> bool {
        self.shards.lock().get_mut(&shard).is_some_and(|it| std::mem::take(&mut it.needs_upload))
    }

    /// Returns a description of the problem if the backup is failing or is older than `backup-lag`
    /// allows.
    pub fn health_warning(&self, config: &Config) -> Option<String> {
        let of_log = self.shards.lock().values().find_map(|shard| shard.error.clone());
        if let Some(error) = of_log.or_else(|| self.full_error.lock().clone()) {
            return Some(format!("backup failing: {}", error.replace(char::is_control, " ")));
        }
        let age = self.backup_lag();
        (age > config.backup_lag.0)
            .then(|| format!("backup stale: the last {} s cannot be restored", age.as_secs()))
    }

    /// Returns the ID of the backup history that this server writes to, if it leads any shard.
    pub fn history_id(&self) -> Option<String> {
        self.shards.lock().values().find_map(|shard| shard.history.clone())
    }

    /// Returns the age of the latest restorable point for the shard that lags most, or zero if this
    /// server leads no shard.
    pub fn backup_lag(&self) -> Duration {
        let oldest = self.shards.lock().values().map(|shard| shard.safe_until).min();
        oldest.map_or(Duration::ZERO, |time| {
            clock::wall_clock_now().saturating_sub(Duration::from_millis(time))
        })
    }
}
