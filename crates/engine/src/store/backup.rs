//! Backup and restore of a whole store.
//!
//! A backup seals all segments and gives each a second name (a hard link) in another directory.
//! Sealed files never change, so a link is as good as a copy, and takes the same time for any size.
//! Segments that compaction removes later remain in the backup.
//!
//! On another file system, where links are impossible, the bytes are copied. The same applies to a
//! store that was opened read-only, because its open segments cannot be sealed.
//!
//! ```text
//!  DIR/unfinished-copy/   segments, checkpoint, manifest ─▶ all synced ─▶ renamed to DIR/segments
//! ```
//!
//! # Invariants
//! - `DIR/segments` appears in one step, complete and durable. So an interrupted copy is never
//!   taken for a store.
//! - A copy replaces what an interrupted copy left in the same directory, and nothing else.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::compaction::Progress;
use crate::disk::{Access, Disk, DiskLock, LockError};
use crate::error::{Error, Result};
use crate::log::Segment;
use crate::manifest::{Manifest, SegmentEntry, State};
use crate::names::{Names, SEGMENTS, UNFINISHED_COPY, is_of_copy, is_store_folder};
use crate::options::{Create, Maintenance, Options, StoreAccess};
use crate::recovery::{self, refuse_link};
use crate::store::KvStore;
use crate::store::core::Core;

/// Bytes copied at once.
const CHUNK: u64 = 1 << 20;
/// Approximate size of the directories and the manifest in bytes.
const OVERHEAD: u64 = 16 << 10;

/// The size of a backup or of a restored store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupReport {
    /// Number of segments.
    pub segments: u64,
    /// Total size of the segments in bytes.
    pub bytes: u64,
}

impl Core {
    /// Copies the store to `directory`.
    pub(super) fn backup(&self, directory: &Path) -> Result<BackupReport> {
        self.maintenance.check_may_lock()?;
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
        // A restored node gets no commit index from a leader.
        self.save_states()?;
        self.log_end.lock().retire_active_if_used();
        self.syncer.seal_filled()?;
        let mut manifest = {
            // Segments are sealed one by one. The lock ensures that the manifest shows all of them
            // at the same moment.
            let _appender = self.log_end.lock();
            self.contents.segments.manifest()
        };
        // Segments created since then contain only later writes.
        manifest.segments.retain(|segment| segment.state == State::Sealed);
        // No client has seen a key of the backup expire yet, so its clock needs no lead.
        manifest.clock = self.contents.segments.clock.record();
        let total: u64 = manifest.segments.iter().map(|segment| segment.synced).sum();
        let mut report = BackupReport::default();
        for segment in &manifest.segments {
            let from = self.contents.segments.names.segment(segment.id);
            let to = copy.names.segment(segment.id);
            if link(disk, &from, &to)? == Linked::No {
                copy.require(total - report.bytes)?;
                copy_file(disk, &from, &to, segment.synced)?;
            }
            report.segments += 1;
            report.bytes += segment.synced;
        }
        // The checkpoint is only a cache, and valid only if no segment is missing. So errors are
        // ignored.
        let _ =
            disk.hard_link(&self.contents.segments.names.checkpoint(), &copy.names.checkpoint());
        Ok((manifest, report))
    }
}

/// Copies the backup, or closed store, in `from` to `to`, which must be empty or missing. First
/// reads and checks all of it. The two stores share no files.
///
/// # Errors
/// [`Error::NoStore`], [`Error::UnfinishedCopy`] if the backup was interrupted,
/// [`Error::NotEmpty`], [`Error::Corrupt`] if the backup is not intact, [`Error::Locked`] if it is
/// open, [`Error::CopyTooLarge`] if the disk of `to` is too small, [`Error::Io`].
pub fn restore(
    from: impl AsRef<Path>,
    to: impl AsRef<Path>,
    options: &Options,
    mut progress: impl FnMut(Progress),
) -> Result<BackupReport> {
    let from = from.as_ref();
    let to = to.as_ref();
    let verified = crate::store::verify::verify_directory(from, options, |_| {})?;
    // The checkpoint is only a cache and is not copied.
    let names = recovery::find(&*options.disk, from)?;
    let checkpoint = names.map(|names| names.checkpoint());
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

/// Opens the store to copy read-only. A store of the old format is converted first.
fn open_source(directory: &Path, options: &Options) -> Result<KvStore> {
    match KvStore::open_with(directory, options.clone().access(StoreAccess::ReadOnly)) {
        Err(Error::NotConverted { .. }) => {
            let options = options.clone().create(Create::Never).maintenance(Maintenance::Manual);
            KvStore::open_with(directory, options)
        }
        opened => opened,
    }
}

/// Copies a store to which nothing is written. Unlike [`KvStore::backup`], this changes nothing in
/// the store and shares no files with it. All segments of the copy are sealed.
fn copy_unchanging(
    core: &Core,
    directory: &Path,
    progress: &mut dyn FnMut(Progress),
) -> Result<BackupReport> {
    let disk = &*core.contents.segments.disk;
    let mut segments = core.contents.segments.all();
    segments.retain(|segment| segment.records_length() > 0);
    let mut manifest = core.contents.segments.manifest();
    let entry = |segment: &Arc<Segment>| {
        let synced = segment.end();
        let state = State::Sealed;
        SegmentEntry { synced, state, ..segment.entry() }
    };
    manifest.segments = segments.iter().map(entry).collect();
    let total: u64 = segments.iter().map(|segment| segment.end()).sum();
    write_copy(disk, directory, |copy| {
        copy.require(total)?;
        let mut report = BackupReport::default();
        for segment in &segments {
            copy_file(disk, &segment.path, &copy.names.segment(segment.id), segment.end())?;
            report.segments += 1;
            report.bytes += segment.end();
            progress(Progress { done: report.bytes, total });
        }
        Ok((manifest, report))
    })
}

/// Refuses a backup by root that would belong to another user than the store does: that user could
/// read all data.
fn refuse_other_owner(core: &Core, directory: &Path) -> Result<()> {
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

/// Creates a store in `directory` with the files that `fill` writes and the manifest that it
/// returns. After an error, removes all of it.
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

/// A copy that is being written.
struct StoreCopy<'a> {
    disk: &'a dyn Disk,
    directory: &'a Path,
    /// The names of its files until it is complete.
    names: Names,
    /// Directories to remove if the copy fails, inner ones first.
    directories: Vec<PathBuf>,
    /// Bytes that the copy needs on the disk of `directory`.
    needed: u64,
}

impl<'a> StoreCopy<'a> {
    /// Creates the directories. The target may only contain an interrupted copy.
    fn begin(disk: &'a dyn Disk, directory: &'a Path) -> Result<StoreCopy<'a>> {
        if directory.as_os_str().is_empty() {
            let error = io::Error::new(ErrorKind::InvalidInput, "no directory is named");
            return Err(Error::io("use", directory, error));
        }
        refuse_link(disk, directory)?;
        let names = Names::of_unfinished_copy(directory);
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

    /// Excludes other copies to the same directory. `None` if the file system has no locks.
    ///
    /// # Errors
    /// [`Error::Locked`].
    fn lock(&self) -> Result<Option<Box<dyn DiskLock>>> {
        match self.disk.lock_directory_of(&self.names.lock()) {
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
        if !files.iter().all(|file| is_of_copy(file)) {
            return Err(Error::NotEmpty { path: directory.to_owned() });
        }
        for file in files {
            let path = directory.join(file);
            self.disk.remove(&path).map_err(|e| Error::io("remove", &path, e))?;
        }
        Ok(())
    }

    /// Checks that the disk has space for `bytes` more before they are copied.
    ///
    /// # Errors
    /// [`Error::DiskFull`].
    fn require(&mut self, bytes: u64) -> Result<()> {
        self.needed = self.needed.max(bytes + OVERHEAD);
        let free = self.disk.free_space(self.names.folder());
        if free.is_ok_and(|free| free < bytes) {
            return Err(Error::DiskFull { path: self.directory.to_owned() });
        }
        Ok(())
    }

    /// Writes the manifest and renames the copy to the name of a store.
    fn publish(&self, manifest: &Manifest) -> Result<()> {
        // This also makes the names of all other files durable.
        manifest.save(self.disk, &self.names)?;
        let unfinished = self.names.folder();
        let finished = self.directory.join(SEGMENTS);
        let renamed = self.disk.rename(unfinished, &finished);
        renamed.map_err(|error| Error::io("rename", unfinished, error))?;
        let synced = self.disk.sync_directory(self.directory);
        synced.map_err(|error| {
            // Renamed back so that it is removed like any other failed copy.
            let _ = self.disk.rename(&finished, unfinished);
            Error::io("sync", self.directory, error)
        })
    }

    /// Removes the copy after `error`. Returns the error to report.
    fn abandon(&self, error: Error) -> Error {
        let directory = self.names.folder();
        // Errors are ignored: the next copy replaces what is left.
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
            // The path excludes errors of the disk of the source.
            Error::DiskFull { path } if path.starts_with(self.directory) => Error::CopyTooLarge {
                path: self.directory.to_owned(),
                needed: self.needed,
                free: self.free_space(),
            },
            error => error,
        }
    }

    /// Free bytes on the disk of the directory, even if the directory does not exist.
    fn free_space(&self) -> u64 {
        let existing = self.directory.ancestors().find_map(|path| {
            let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
            self.disk.free_space(path).ok()
        });
        existing.unwrap_or(0)
    }
}

/// Whether a target with this file counts as empty.
fn is_replaceable(disk: &dyn Disk, directory: &Path, file: &str) -> bool {
    match file {
        // `lost+found` exists in every new ext4 file system.
        "lost+found" | UNFINISHED_COPY => true,
        // The caches of a server, which it rebuilds.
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
    /// The file system cannot do that, so the file must be copied.
    No,
}

fn link(disk: &dyn Disk, from: &Path, to: &Path) -> Result<Linked> {
    match disk.hard_link(from, to) {
        Ok(()) => Ok(Linked::Yes),
        // File systems without hard links, or with too many links to this file, return different
        // errors.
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
