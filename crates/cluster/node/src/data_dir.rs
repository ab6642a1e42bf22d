//! Access to a node's data directory. The store manages its own files, and this module reads and
//! replaces the small metadata files next to them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aryavarth::Error;
use aryavarth::disk::{Disk, OsDisk, read_file, replace_file};

use crate::error::NodeError;

/// A directory on a real or simulated disk.
#[derive(Clone, Debug)]
pub struct DataDir {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
}

impl DataDir {
    pub fn new(directory: impl Into<PathBuf>) -> DataDir {
        DataDir::with_disk(Arc::new(OsDisk::new()), directory)
    }

    pub fn with_disk(disk: Arc<dyn Disk>, directory: impl Into<PathBuf>) -> DataDir {
        DataDir { disk, directory: directory.into() }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Returns the contents of a file, or `None` if it does not exist.
    pub(crate) fn read(&self, file: &str) -> Result<Option<Vec<u8>>, NodeError> {
        let path = self.directory.join(file);
        read_file(&*self.disk, &path).map_err(|error| unusable(path, &error))
    }

    /// Replaces a file atomically and durably.
    ///
    /// # Errors
    /// Returns [`NodeError::Store`] if the disk is full, and [`NodeError::IdentityFile`] for other
    /// failures. In either case, the old file is left in place.
    pub(crate) fn replace(&self, file: &str, bytes: &[u8]) -> Result<(), NodeError> {
        let path = self.directory.join(file);
        replace_file(&*self.disk, &path, bytes).map_err(|error| match error {
            Error::DiskFull { .. } => error.into(),
            _ => unusable(path, &error),
        })
    }

    /// Removes a file durably. It is not an error if the file does not exist.
    pub(crate) fn remove(&self, file: &str) -> Result<(), NodeError> {
        let path = self.directory.join(file);
        let removed = match self.disk.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            removed => removed,
        };
        let synced = removed.and_then(|()| self.disk.sync_directory(&self.directory));
        synced.map_err(|error| unusable(path, &error))
    }

    /// Returns a random nonzero number.
    pub(crate) fn random_nonzero(&self) -> u64 {
        self.disk.random().max(1)
    }
}

fn unusable(path: PathBuf, error: &dyn std::fmt::Display) -> NodeError {
    NodeError::IdentityFile { path, detail: error.to_string() }
}
