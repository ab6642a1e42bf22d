//! Takes a full backup of a shard when one is needed, and removes the objects that have fallen out
//! of the retention period.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use aryavarth_topology::ChangeStreamPosition;

use crate::names::{BackupAttempt, FUNCTION_BACKUP_SHARD, functions_object_name};
use crate::{
    Archive, BackupEntry, BackupSlotRange, BackupSource, Catalog, Error, FullBackup, Result,
};

#[derive(Clone, Copy, Debug)]
pub struct BackupSchedule {
    /// The interval between full backups.
    pub every: Duration,
    /// The retention period. The data can be restored to any point in time that is at most this far
    /// in the past.
    pub keep: Duration,
}

/// Metadata of the shard snapshot that was written to a full backup.
pub struct ShardSnapshotInfo {
    /// The change stream position of the last change included in the snapshot.
    pub position: ChangeStreamPosition,
    pub time: u64,
    pub slots: BackupSlotRange,
    /// The server settings that a restore needs in order to accept all keys.
    pub settings: String,
}

/// Buffers the commands of a full backup and writes them to the archive as numbered pieces.
pub struct FullBackupWriter<'a> {
    pub(crate) archive: &'a Archive,
    attempt: BackupAttempt,
    written: u64,
    bytes: Vec<u8>,
}

impl<'a> FullBackupWriter<'a> {
    pub(crate) fn begin(archive: &'a Archive, shard: u16, started_at: u64) -> FullBackupWriter<'a> {
        let attempt = BackupAttempt {
            shard,
            began: started_at,
            random: RandomState::new().hash_one(started_at),
        };
        FullBackupWriter { archive, attempt, written: 0, bytes: Vec::new() }
    }

    /// Starts the full backup over as a new attempt. The pieces written so far are cleaned up
    /// later, like those of an interrupted backup.
    pub fn restart(&mut self) {
        *self = FullBackupWriter::begin(self.archive, self.attempt.shard, self.attempt.began);
    }

    /// Writes the last piece and returns the description of the full backup. The caller must still
    /// write the manifest.
    pub(crate) fn finish(
        mut self,
        position: ChangeStreamPosition,
        time: u64,
        slots: BackupSlotRange,
    ) -> Result<FullBackup> {
        self.flush()?;
        let attempt = self.attempt;
        let time = time.max(position.time);
        Ok(FullBackup { attempt, time, position, slots, pieces: self.written })
    }

    pub fn add(&mut self, database: u16, command: Vec<u8>) -> Result<()> {
        BackupEntry { position: ChangeStreamPosition::ZERO, batch_end: 0, database, command }
            .append_to(&mut self.bytes);
        if self.bytes.len() >= self.archive.object_size { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        if !self.bytes.is_empty() {
            self.archive.put(
                &self.attempt.chunk_object_name(self.written),
                std::mem::take(&mut self.bytes),
            )?;
            self.written += 1;
        }
        Ok(())
    }
}

/// Removes a shard's obsolete backup objects, and takes a new full backup if one is due or if a log
/// gap or shard split has occurred since the last one. Returns the newest full backup.
///
/// The shard's log must have been [shipped](crate::LogShipper::upload_changes) before `catalog` was
/// read.
pub fn maintain_backups(
    archive: &Archive,
    catalog: &Catalog,
    shard: &dyn BackupSource,
    schedule: BackupSchedule,
    now: u64,
) -> Result<FullBackup> {
    let number = shard.number();
    // Remove old objects first, because that frees space in a full bucket. If the removal fails,
    // the backup is still taken and the error is returned afterwards.
    let removed =
        remove_old(archive, catalog, number, now.saturating_sub(schedule.keep.as_millis() as u64));
    let newest = catalog.fulls.iter().rfind(|full| full.attempt.shard == number);
    let is_good = |full: &&FullBackup| {
        let has_gap = matches!(
            catalog.contiguous_log_parts(number, full.position, u64::MAX),
            Err(Error::Gap { .. })
        );
        // A shard split requires a new full backup. A backup from before the split covers the slots
        // of both resulting shards. As long as restores use that backup, the other shard cannot
        // recover from a gap in its log by taking a full backup of its own.
        let was_split = catalog.log_parts(number).last().is_some_and(|it| it.slots != full.slots);
        !has_gap && !was_split && now < full.time + schedule.every.as_millis() as u64
    };
    let full =
        newest.filter(is_good).map_or_else(|| write(archive, shard, now), |full| Ok(*full))?;
    removed.map(|()| full)
}

fn write(archive: &Archive, shard: &dyn BackupSource, began: u64) -> Result<FullBackup> {
    let mut pieces = FullBackupWriter::begin(archive, shard.number(), began);
    let copied = shard.copy(&mut pieces)?;
    pieces.complete(copied)
}

/// Removes the backup objects that a shard no longer needs. `oldest` is the earliest timestamp that
/// must remain restorable.
fn remove_old(archive: &Archive, catalog: &Catalog, shard: u16, oldest: u64) -> Result<()> {
    let remove_pieces = |attempt| archive.remove_backup_parts(catalog, attempt);
    catalog
        .unfinished_attempts()
        .filter(|attempt| attempt.shard == shard)
        .try_for_each(remove_pieces)?;
    let cover = catalog.select_full_backups(oldest).unwrap_or_default();
    let Some(needed) = cover.iter().find(|full| full.attempt.shard == shard) else { return Ok(()) };
    let fulls = catalog.fulls.iter().chain(&catalog.broken);
    for full in fulls.filter(|full| full.attempt.shard == shard && full.time < needed.time) {
        archive.remove(&full.name())?;
        remove_pieces(full.attempt)?;
    }
    if shard == FUNCTION_BACKUP_SHARD {
        let mut outdated = catalog.functions.range(..needed.time);
        outdated.try_for_each(|time| archive.remove(&functions_object_name(*time)))?;
    }
    let mut parts = catalog.log_parts(shard).iter().filter(|part| part.last < needed.position);
    parts.try_for_each(|part| archive.remove(&part.name()))
}
