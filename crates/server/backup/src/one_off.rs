//! One-off backups, as written by `aryavarth backup`. They consist of a full backup of each shard
//! and no log.
//!
//! A marker object called the *seal* is written last. It distinguishes a complete one-off backup
//! from a continuous backup whose log has been lost.

use std::hash::{BuildHasher, RandomState};

use crate::names::CompletionMarker;
use crate::{Archive, Catalog, Error, FullBackup, FullBackupWriter, Result, ShardSnapshotInfo};

/// A one-off backup in progress. Each one is stored as a separate history with a random id.
pub struct OneOffBackup {
    archive: Archive,
}

impl OneOffBackup {
    /// Starts a one-off backup in the empty archive `root`.
    ///
    /// # Errors
    /// Returns [`Error::NotEmpty`] if `root` already contains objects, because a second history
    /// would make every restore ambiguous.
    pub fn begin(root: &Archive) -> Result<OneOffBackup> {
        if !root.list("")?.is_empty() {
            return Err(Error::NotEmpty);
        }
        Ok(OneOffBackup {
            archive: root.scoped_to_history(&format!("{:016x}", RandomState::new().hash_one(0))),
        })
    }

    /// Returns the name of the folder that contains all objects of this backup.
    pub fn folder(&self) -> &str {
        self.archive.folder.trim_end_matches('/')
    }

    /// Starts an attempt to back up one shard. Call [`FullBackupWriter::complete`] to finish it.
    pub fn begin_shard(&self, shard: u16, started_at: u64) -> FullBackupWriter<'_> {
        FullBackupWriter::begin(&self.archive, shard, started_at)
    }

    /// Deletes the objects left by failed attempts and writes the completion marker, which makes
    /// the backup restorable. Returns the backup's timestamp.
    pub fn seal(&self) -> Result<u64> {
        let catalog = self.archive.load_catalog()?;
        catalog
            .unfinished_attempts()
            .try_for_each(|it| self.archive.remove_backup_parts(&catalog, it))?;
        let fulls = catalog.select_full_backups(u64::MAX)?;
        let seal = CompletionMarker {
            time: fulls.last().map_or(0, |it| it.time),
            fulls: fulls.len() as u64,
        };
        self.archive.put(&seal.name(), Vec::new()).map(|()| seal.time)
    }

    /// Abandons the backup and deletes every object written so far.
    pub fn discard(&self) -> Result<()> {
        self.archive.list("")?.iter().try_for_each(|name| self.archive.remove(name))
    }
}

impl FullBackupWriter<'_> {
    /// Completes the full backup by writing its last piece and then its manifest.
    pub fn complete(self, snapshot_info: ShardSnapshotInfo) -> Result<FullBackup> {
        let archive = self.archive;
        let ShardSnapshotInfo { position, time, slots, settings } = snapshot_info;
        let full = self.finish(position, time, slots)?;
        archive.put(&full.name(), settings.into_bytes()).map(|()| full)
    }
}

impl Catalog {
    /// Returns whether the history has no log, which identifies it as a one-off backup, possibly an
    /// incomplete one.
    pub fn is_one_off(&self) -> bool {
        self.logs.is_empty()
    }

    /// Returns the timestamp and the per-shard full backups of a one-off backup. Fails if the
    /// completion marker or any full backup is missing.
    pub(crate) fn sealed_backups(&self) -> Result<(u64, Vec<FullBackup>)> {
        let seal = self.seal.ok_or(Error::Incomplete("it is running, or was interrupted"))?;
        let fulls =
            self.select_full_backups(u64::MAX).ok().filter(|it| it.len() as u64 == seal.fulls);
        Ok((seal.time, fulls.ok_or(Error::Incomplete("an object is missing"))?))
    }
}
