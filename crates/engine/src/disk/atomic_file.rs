//! Reads and atomically replaces small files.

use std::io;
use std::path::Path;

use super::{Access, Disk};
use crate::error::{Error, Result};
use crate::names::temporary_path_for;

/// Reads a whole file, or returns `None` if it does not exist.
///
/// # Errors
/// Returns [`Error::Io`] if the file cannot be opened or read.
pub fn read_file(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>> {
    let file = match disk.open(path, Access::ReadOnly) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Error::io("open", path, error)),
    };
    let bytes = file.read_copy(0, file.length() as usize);
    bytes.map(Some).map_err(|error| Error::io("read", path, error))
}

/// An error from updating a file, classified by the state that it left on disk.
#[derive(Debug)]
pub(crate) enum UpdateFailure {
    /// The update never started and nothing has changed, for example because the process had too
    /// many open files.
    Unchanged(Error),
    /// It is unknown whether the old or the new state is on disk.
    InDoubt(Error),
}

impl UpdateFailure {
    /// Classifies the failure of a step that has no partial effects. A full disk leaves the state
    /// unchanged, whereas any other error may mean that the whole device is failing.
    pub fn from_atomic_step_error(error: Error) -> UpdateFailure {
        match error {
            Error::DiskFull { .. } => UpdateFailure::Unchanged(error),
            error => UpdateFailure::InDoubt(error),
        }
    }

    pub fn into_error(self) -> Error {
        match self {
            UpdateFailure::Unchanged(error) | UpdateFailure::InDoubt(error) => error,
        }
    }
}

/// Atomically and durably replaces the contents of `path` by writing a temporary file, syncing and
/// renaming it, and syncing the directory.
///
/// # Errors
/// Returns [`Error::Io`] if a step fails, in which case either the old or the new contents may be
/// on disk.
pub fn replace_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<()> {
    try_replace_file(disk, path, bytes).map_err(UpdateFailure::into_error)
}

/// Replaces a file like [`replace_file`], but also reports whether a failure may have changed it.
pub(crate) fn try_replace_file(
    disk: &dyn Disk,
    path: &Path,
    bytes: &[u8],
) -> std::result::Result<(), UpdateFailure> {
    let temporary = temporary_path_for(path);
    write_new(disk, &temporary, bytes)?;
    let renamed = disk.rename(&temporary, path);
    renamed.map_err(|error| {
        UpdateFailure::from_atomic_step_error(Error::io("rename", &temporary, error))
    })?;
    let directory = path.parent().unwrap_or(Path::new(""));
    // If this sync fails, the outcome is in doubt, because the rename may have reached the disk
    // anyway.
    let synced = disk.sync_directory(directory);
    synced.map_err(|error| UpdateFailure::InDoubt(Error::io("sync", directory, error)))
}

/// Writes a new temporary file, replacing an old one.
fn write_new(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> std::result::Result<(), UpdateFailure> {
    let unchanged = |what, error| UpdateFailure::Unchanged(Error::io(what, path, error));
    match disk.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(unchanged("remove", error));
        }
        _ => {}
    }
    let length = bytes.len() as u64;
    let file = disk
        .open(path, Access::CreateNew { capacity: length })
        .map_err(|error| unchanged("create", error))?;
    file.allocate(length).map_err(|error| unchanged("extend", error))?;
    file.write_at(0, bytes).map_err(|error| unchanged("write", error))?;
    // Treat a failed sync as more serious than the errors above, because a device that cannot sync
    // this file may have lost other data too.
    file.sync()
        .map_err(|error| UpdateFailure::from_atomic_step_error(Error::io("sync", path, error)))
}
