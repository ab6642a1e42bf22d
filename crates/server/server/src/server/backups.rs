//! Checks that this server has all the data that a backup is meant to contain. A standalone server
//! always does, whereas a cluster node may have no replica of some shards, or its replicas may lag
//! behind their leaders.

use std::path::Path;

use aryavarth::{BackupReport, Term};
use aryavarth_node::{IncompleteCopyError, ShardBackup, ShardBackupError};
use aryavarth_topology::{ShardId, Slot};
use aryavarth_types::dump::ALL_SLOTS;

use super::Server;

impl Server {
    /// Copies the store to `directory`, provided that it holds the complete dataset.
    ///
    /// # Errors
    /// Returns the outer error if this node lacks part of the cluster's data, and the inner error
    /// if the copy fails.
    pub(crate) fn copy_full_dataset(
        &self,
        directory: &Path,
    ) -> Result<aryavarth::Result<BackupReport>, IncompleteCopyError> {
        match &self.cluster {
            Some(cluster) => cluster.copy_complete_store(|| self.data.copy_store(directory)),
            None => Ok(self.data.copy_store(directory)),
        }
    }

    /// Begins a backup of the shard that owns `slot`, or of all shards that this node leads if
    /// `slot` is `None`.
    pub(crate) fn begin_backups(
        &self,
        slot: Option<Slot>,
    ) -> Result<Vec<ShardBackup>, ShardBackupError> {
        match (&self.cluster, slot) {
            (Some(cluster), Some(slot)) => Ok(vec![cluster.begin_backup(slot)?]),
            (Some(cluster), None) => cluster.begin_backups(),
            (None, _) => {
                Ok(vec![ShardBackup { shard: ShardId(1), slots: ALL_SLOTS, term: Term(0) }])
            }
        }
    }

    /// Checks that this node has led `shards` continuously since their backups began, and that none
    /// has been split.
    pub(crate) fn check_backups_still_valid(
        &self,
        shards: &[ShardBackup],
    ) -> Result<(), ShardBackupError> {
        let Some(cluster) = &self.cluster else { return Ok(()) };
        shards.iter().try_for_each(|shard| cluster.check_backup(shard))
    }
}
