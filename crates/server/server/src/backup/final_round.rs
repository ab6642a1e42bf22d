//! Completes the backup of a single server at shutdown.
//!
//! An operator may discard the volume after a clean shutdown, so success must mean that every
//! acknowledged write can be restored. That requires a full backup, followed by a contiguous log
//! that extends past the last reply sent to a client. [`GRACE`](super::GRACE) limits each request,
//! but not the total time, so a backup that makes progress is never cut off.

use std::time::Duration;

use aryavarth_backup::{BackupSchedule, Error, Result, maintain_backups};
use aryavarth_topology::ShardId;

use super::led_shard::ShardBackupSource;
use super::shipping::LogUploadScheduler;
use super::state::ShardProgress;
use super::{BackupDestination, now};
use crate::rdb_files::ShutdownBehavior;
use crate::server::Server;

const ONLY_SHARD: ShardId = ShardId(1);
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);
/// The backup schedule used at shutdown. It takes a full backup only if one is missing, and defers
/// periodic backups and cleanup until the next startup.
const ONLY_IF_MISSING: BackupSchedule = BackupSchedule { every: FOREVER, keep: FOREVER };

/// Uploads the remaining changes. Also takes a full backup if one is needed to make those changes
/// restorable.
pub(super) fn finish_backup(
    destination: &BackupDestination,
    server: &Server,
    mut logs: LogUploadScheduler,
) -> Result<()> {
    if server.loading.is_active() {
        return Err(Error::Server("the replacement of the data is incomplete".to_owned()));
    }
    let mut progress = ship(destination, server, &mut logs)?;
    if progress.check_at.is_none() {
        // The first attempt only started a new backup history, so try again to upload the changes.
        progress = ship(destination, server, &mut logs)?;
    }
    if progress.has_full {
        return Ok(());
    }
    let history = progress.history.ok_or_else(not_started)?;
    let archive = destination.archive.scoped_to_history(&history);
    let shard = ShardBackupSource::for_leader_shards(server).pop().ok_or_else(not_started)?;
    let shard = ShardBackupSource { at_shutdown: ShutdownBehavior::Continue, ..shard };
    maintain_backups(&archive, &archive.load_catalog()?, &shard, ONLY_IF_MISSING, now())?;
    // Upload the change log again, because a full backup can be restored only once the uploaded log
    // extends to the backup's timestamp.
    ship(destination, server, &mut logs).map(drop)
}

/// Uploads the next part of the change log, and returns the resulting backup progress.
fn ship(
    destination: &BackupDestination,
    server: &Server,
    logs: &mut LogUploadScheduler,
) -> Result<ShardProgress> {
    // An upload excludes changes from the current millisecond, so wait for the clock to advance
    // past the last write.
    std::thread::sleep(Duration::from_millis(2));
    logs.schedule_upload_now(ONLY_SHARD);
    logs.upload_due_logs(destination, server);
    let progress = server.backups.shards.lock().get(&ONLY_SHARD).cloned();
    match progress.ok_or_else(not_started)? {
        ShardProgress { error: Some(error), .. } => Err(Error::Server(error)),
        progress => Ok(progress),
    }
}

fn not_started() -> Error {
    Error::Server("the backup has not started".to_owned())
}
