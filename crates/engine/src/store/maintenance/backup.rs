//! Backs up and restores a whole store.
//!
//! A backup seals all segments and hard-links them into another directory. Sealed files never
//! change, so a link is as good as a copy and takes the same time regardless of file size. Segments
//! that compaction later deletes from the store remain in the backup.
//!
//! The files are copied instead if they cannot be linked, for example across file systems. They are
//! also copied if the store is read-only, because its open segments cannot be sealed.
//!
//! ```text
//!  DIR/unfinished-copy/   segments, checkpoint, manifest ─▶ all synced ─▶ renamed to DIR/segments
//! ```
//!
//! # Invariants
//! - `DIR/segments` appears atomically, once it is complete and durable, so an interrupted copy is
//!   never mistaken for a store.
//! - A copy overwrites only the leftovers of an interrupted copy in the same directory.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::compaction::Progress;
use crate::disk::{Access, Disk, DiskLock, LockError};
use crate::error::{Error, Result};
use crate::log::Segment;
use crate::manifest::{Manifest, SegmentEntry, SegmentState};
use crate::names::{
    SEGMENTS, StorePaths, UNFINISHED_COPY, is_store_copy_file_name, is_store_folder,
};
use crate::options::{Create, Maintenance, Options, StoreAccess};
use crate::recovery::{self, reject_symlink};
use crate::store::KvStore;
use crate::store::core::StoreCore;

/// Number of bytes copied per read and write.
const CHUNK: u64 = 1 << 20;
/// Approximate size of the directories and the manifest in bytes.
const OVERHEAD: u64 = 16 << 10;

/// The size of a backup or of a restored store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupReport {
    /// Number of segments that were linked or copied.
    pub segments: u64,
    /// Total size of the segments in bytes.
    pub bytes: u64,
}

impl StoreCore {
    /// Copies the store to `directory`.
    pub(in crate::store) fn backup(&self, directory: &Path) -> Result<BackupReport> {
        self.maintenance.check_not_reentrant()?;
        refuse_other_owner(self, directory)?;
        if self.options.access == StoreAccess::ReadOnly {
            return copy_unchanging(self, directory, &mut |_| {});
        }
        write_copy(&*self.contents.segments.disk, directory, |copy| self.link_segments(copy))
    }

    /// Seals all segments, and links or copies them.
    fn link_segments(&self, copy: &mut StoreCopy<'_>) -> Result<(Manifest, BackupReport)> {
        let disk = &*self.contents.segments.disk;
        let mut survivors = self.maintenance.lock();
        survivors.seal(&self.contents.segments)?;
        // Persist the commit indexes, because a restored node has no leader to learn them from.
        self.save_replica_states()?;
        self.log_end.lock().retire_segment_if_nonempty();
        self.syncer.seal_full_segments()?;
        let mut manifest = {
            // Segments are sealed one at a time, so hold the appender lock to get a consistent view
            // of all of them.
            let _appender = self.log_end.lock();
            self.contents.segments.manifest()
        };
        // Leave out unsealed segments, which contain only writes made after the backup started.
        manifest.segments.retain(|segment| segment.state == SegmentState::Sealed);
        // Record the exact current time in the backup. A live store records a time slightly in the
        // future, so that keys that clients have seen expire stay expired after a restart. The
        // backup needs no such margin, because no client has read from it.
        manifest.clock = self.contents.segments.clock.current_state();
        let total: u64 = manifest.segments.iter().map(|segment| segment.synced).sum();
        let mut report = BackupReport::default();
        for segment in &manifest.segments {
            let from = self.contents.segments.names.segment_path(segment.id);
            let to = copy.names.segment_path(segment.id);
            if link(disk, &from, &to)? == Linked::No {
                copy.require(total - report.bytes)?;
                copy_file(disk, &from, &to, segment.synced)?;
            }
            report.segments += 1;
            report.bytes += segment.synced;
        }
        // Ignore errors, because the checkpoint is only a cache. In any case, it can be used only
        // if the backup has all of its segments.
        let _ = disk.hard_link(
            &self.contents.segments.names.checkpoint_path(),
            &copy.names.checkpoint_path(),
        );
        Ok((manifest, report))
    }
}

/// Restores the backup or closed store in `from` to `to`, which must be empty or not exist. The
/// source is fully verified first, and the two stores share no files afterwards.
///
/// # Errors
/// - [`Error::NoStore`] if `from` contains no store.
/// - [`Error::UnfinishedCopy`] if the backup was interrupted.
/// - [`Error::NotEmpty`] if `to` is not empty.
/// - [`Error::Corrupt`] if the backup is damaged.
/// - [`Error::Locked`] if the source is open.
/// - [`Error::CopyTooLarge`] if the destination disk has too little space.
/// - [`Error::Io`] if disk access fails.
pub fn restore(
    from: impl AsRef<Path>,
    to: impl AsRef<Path>,
    options: &Options,
    mut progress: impl FnMut(Progress),
) -> Result<BackupReport> {
    let from = from.as_ref();
    let to = to.as_ref();
    let verified = crate::store::integrity::verify::verify_directory(from, options, |_| {})?;
    // Ignore corruption in the checkpoint, which is only a cache and is not copied.
    let names = recovery::find(&*options.disk, from)?;
    let checkpoint = names.map(|names| names.checkpoint_path());
    let matters = |error: &Error| match error {
        Error::Corrupt { path, .. } => Some(path) != checkpoint.as_ref(),
        _ => true,
    };
    if let Some(error) = verified.corruption.into_iter().find(matters) {
        return Err(error);
    }
    let source = open_source(from, options)?;
    let report = copy_unchanging(source.core(), to, &mut progress)?;
    source.close()?;
    Ok(report)
}

/// Opens the source store read-only, unless it is in the KVS1 format and must be converted first.
fn open_source(directory: &Path, options: &Options) -> Result<KvStore> {
    match KvStore::open_with(directory, options.clone().access(StoreAccess::ReadOnly)) {
        Err(Error::NotConverted { .. }) => {
            let options = options.clone().create(Create::Never).maintenance(Maintenance::Manual);
            KvStore::open_with(directory, options)
        }
        opened => opened,
    }
}

/// Copies a store that is not being written to. Unlike [`KvStore::backup`], this neither modifies
/// the source nor shares files with it. All segments in the copy are sealed.
fn copy_unchanging(
    core: &StoreCore,
    directory: &Path,
    progress: &mut dyn FnMut(Progress),
) -> Result<BackupReport> {
    let disk = &*core.contents.segments.disk;
    let mut segments = core.contents.segments.all();
    segments.retain(|segment| segment.total_record_bytes() > 0);
    let mut manifest = core.contents.segments.manifest();
    let entry = |segment: &Arc<Segment>| {
        let synced = segment.end_offset();
        let state = SegmentState::Sealed;
        SegmentEntry { synced, state, ..segment.manifest_entry() }
    };
    manifest.segments = segments.iter().map(entry).collect();
    let total: u64 = segments.iter().map(|segment| segment.end_offset()).sum();
    write_copy(disk, directory, |copy| {
        copy.require(total)?;
        let mut report = BackupReport::default();
        for segment in &segments {
            copy_file(
                disk,
                &segment.path,
                &copy.names.segment_path(segment.id),
                segment.end_offset(),
            )?;
            report.segments += 1;
            report.bytes += segment.end_offset();
            progress(Progress { done: report.bytes, total });
        }
        Ok((manifest, report))
    })
}

/// When running as root, rejects a backup directory that belongs to neither root nor the store's
/// owner. The directory's owner could otherwise read all the data.
fn refuse_other_owner(core: &StoreCore, directory: &Path) -> Result<()> {
    let disk = &*core.contents.segments.disk;
    match disk.other_owner(directory) {
        Some(user) if disk.other_owner(core.contents.segments.names.folder()) != Some(user) => {
            let why = format!(
                "user {user}, to whom the directory belongs, could read the backup: choose a \
                 directory of root, or of the owner of the store"
            );
            let error = io::Error::new(ErrorKind::PermissionDenied, why);
            Err(Error::io("use", directory, error))
        }
        _ => Ok(()),
    }
}

/// Creates a store in `directory` from the files that `fill` writes and the manifest that it
/// returns. Removes the partial copy on failure.
fn write_copy(
    disk: &dyn Disk,
    directory: &Path,
    fill: impl FnOnce(&mut StoreCopy<'_>) -> Result<(Manifest, BackupReport)>,
) -> Result<BackupReport> {
    let mut copy = StoreCopy::begin(disk, directory)?;
    let _lock = copy.lock()?;
    copy.clear()?;
    let written = fill(&mut copy).and_then(|(manifest, report)| {
        copy.publish(&manifest)?;
        Ok(report)
    });
    written.map_err(|error| copy.abandon(error))
}

/// An in-progress copy of a store, for a backup or restore.
struct StoreCopy<'a> {
    disk: &'a dyn Disk,
    directory: &'a Path,
    /// The temporary paths that the files use until the copy is complete.
    names: StorePaths,
    /// The directories to remove if the copy fails, innermost first.
    directories: Vec<PathBuf>,
    /// Space that the copy needs on the destination disk, in bytes.
    needed: u64,
}

impl<'a> StoreCopy<'a> {
    /// Creates the destination directories. The destination must be empty, apart from the leftovers
    /// of an interrupted copy.
    fn begin(disk: &'a dyn Disk, directory: &'a Path) -> Result<StoreCopy<'a>> {
        if directory.as_os_str().is_empty() {
            let error = io::Error::new(ErrorKind::InvalidInput, "no directory is named");
            return Err(Error::io("use", directory, error));
        }
        reject_symlink(disk, directory)?;
        let names = StorePaths::for_unfinished_copy(directory);
        let mut directories = vec![names.folder().to_owned()];
        match disk.list(directory) {
            Ok(files) if !files.iter().all(|file| is_replaceable(disk, directory, file)) => {
                return Err(Error::NotEmpty { path: directory.to_owned() });
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let is_missing = |path: &&Path| {
                    disk.list(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
                };
                let missing = directory.ancestors().take_while(is_missing);
                directories.extend(missing.map(Path::to_owned));
            }
            listed => _ = listed.map_err(|error| Error::io("list", directory, error))?,
        }
        let copy = StoreCopy { disk, directory, names, directories, needed: OVERHEAD };
        let files = copy.names.folder();
        if let Err(error) = disk.create_directory(files) {
            let error = Error::io("create", files, error);
            return Err(copy.remove_directories(error));
        }
        Ok(copy)
    }

    /// Locks the destination against concurrent copies. Returns `None` if the file system does not
    /// support locks.
    ///
    /// # Errors
    /// Returns [`Error::Locked`] if another copy is in progress.
    fn lock(&self) -> Result<Option<Box<dyn DiskLock>>> {
        match self.disk.lock_directory_of(&self.names.lock_path()) {
            Ok(lock) => Ok(Some(lock)),
            Err(LockError::Held(pid)) => {
                Err(Error::Locked { path: self.directory.to_owned(), pid })
            }
            Err(LockError::Io(_)) => Ok(None),
        }
    }

    /// Removes the files of an interrupted copy.
    fn clear(&self) -> Result<()> {
        let directory = self.names.folder();
        let files = self.disk.list(directory).map_err(|e| Error::io("list", directory, e))?;
        if !files.iter().all(|file| is_store_copy_file_name(file)) {
            return Err(Error::NotEmpty { path: directory.to_owned() });
        }
        for file in files {
            let path = directory.join(file);
            self.disk.remove(&path).map_err(|e| Error::io("remove", &path, e))?;
        }
        Ok(())
    }

    /// Checks that the destination disk has room for another `bytes` bytes.
    ///
    /// # Errors
    /// Returns [`Error::DiskFull`] if it does not.
    fn require(&mut self, bytes: u64) -> Result<()> {
        self.needed = self.needed.max(bytes + OVERHEAD);
        let free = self.disk.free_space(self.names.folder());
        if free.is_ok_and(|free| free < bytes) {
            return Err(Error::DiskFull { path: self.directory.to_owned() });
        }
        Ok(())
    }

    /// Writes the manifest and atomically renames the folder, which turns the copy into a store.
    fn publish(&self, manifest: &Manifest) -> Result<()> {
        // Saving the manifest syncs the directory, which also makes the other files' directory
        // entries durable.
        manifest.save(self.disk, &self.names)?;
        let unfinished = self.names.folder();
        let finished = self.directory.join(SEGMENTS);
        let renamed = self.disk.rename(unfinished, &finished);
        renamed.map_err(|error| Error::io("rename", unfinished, error))?;
        let synced = self.disk.sync_directory(self.directory);
        synced.map_err(|error| {
            // Undo the rename, so that the copy is cleaned up like any other failed one.
            let _ = self.disk.rename(&finished, unfinished);
            Error::io("sync", self.directory, error)
        })
    }

    /// Deletes the partial copy after `error`, and returns the error to report.
    fn abandon(&self, error: Error) -> Error {
        let directory = self.names.folder();
        // Cleanup errors are ignored, because the next copy replaces any leftovers.
        for file in self.disk.list(directory).unwrap_or_default() {
            let _ = self.disk.remove(&directory.join(file));
        }
        self.remove_directories(error)
    }

    /// Removes the created directories if they are empty. Returns the error to report.
    fn remove_directories(&self, error: Error) -> Error {
        for directory in &self.directories {
            let _ = self.disk.remove_directory(directory);
        }
        match error {
            // Check the path to distinguish a full destination disk from a full source disk.
            Error::DiskFull { path } if path.starts_with(self.directory) => Error::CopyTooLarge {
                path: self.directory.to_owned(),
                needed: self.needed,
                free: self.free_space(),
            },
            error => error,
        }
    }

    /// Returns the free space on the destination disk in bytes, even if the directory does not
    /// exist.
    fn free_space(&self) -> u64 {
        let existing = self.directory.ancestors().find_map(|path| {
            let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
            self.disk.free_space(path).ok()
        });
        existing.unwrap_or(0)
    }
}

/// Returns whether a destination directory that contains `file` can still be treated as empty.
fn is_replaceable(disk: &dyn Disk, directory: &Path, file: &str) -> bool {
    match file {
        // `lost+found` exists in every new ext4 file system.
        "lost+found" | UNFINISHED_COPY => true,
        // These directories hold caches that the server rebuilds.
        "search" | "search-graphs" => true,
        _ if is_store_folder(Path::new(file)) => {
            disk.list(&directory.join(file)).is_ok_and(|files| files.is_empty())
        }
        _ => false,
    }
}

/// Whether a hard link was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Linked {
    Yes,
    /// The file system cannot create the link, so the file must be copied.
    No,
}

fn link(disk: &dyn Disk, from: &Path, to: &Path) -> Result<Linked> {
    match disk.hard_link(from, to) {
        Ok(()) => Ok(Linked::Yes),
        // File systems use several different errors to report that hard links are unsupported or
        // that the file has too many.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::CrossesDevices
                    | ErrorKind::Unsupported
                    | ErrorKind::PermissionDenied
                    | ErrorKind::TooManyLinks
            ) =>
        {
            Ok(Linked::No)
        }
        Err(error) => Err(Error::io("link", to, error)),
    }
}

fn copy_file(disk: &dyn Disk, from: &Path, to: &Path, length: u64) -> Result<()> {
    let source = disk.open(from, Access::ReadOnly).map_err(|e| Error::io("open", from, e))?;
    let access = Access::CreateNew { capacity: length };
    let target = disk.open(to, access).map_err(|e| Error::io("create", to, e))?;
    target.allocate(length).map_err(|e| Error::io("extend", to, e))?;
    let mut offset = 0;
    while offset < length {
        let size = CHUNK.min(length - offset) as usize;
        let bytes = source.read_copy(offset, size).map_err(|e| Error::io("read", from, e))?;
        target.write_at(offset, &bytes).map_err(|e| Error::io("write", to, e))?;
        offset += size as u64;
    }
    target.sync().map_err(|e| Error::io("sync", to, e))
}
