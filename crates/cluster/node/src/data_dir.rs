//! The directory of a node. The store has its own part of it; the small files beside the store are
//! read and replaced here.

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
        DataDir::on(Arc::new(OsDisk::new()), directory)
    }

    pub fn on(disk: Arc<dyn Disk>, directory: impl Into<PathBuf>) -> DataDir {
        DataDir { disk, directory: directory.into() }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// The content of a file; `None` if there is no such file.
    pub(crate) fn read(&self, file: &str) -> Result<Option<Vec<u8>>, NodeError> {
        let path = self.directory.join(file);
        read_file(&*self.disk, &path).map_err(|error| unusable(path, &error))
    }

    /// Replaces a file atomically and durably.
    ///
    /// # Errors
    /// [`NodeError::Store`] if the disk is full, else [`NodeError::IdentityFile`]. The old file is
    /// then still there.
    pub(crate) fn replace(&self, file: &str, bytes: &[u8]) -> Result<(), NodeError> {
        let path = self.directory.join(file);
        replace_file(&*self.disk, &path, bytes).map_err(|error| match error {
            Error::DiskFull { .. } => error.into(),
            _ => unusable(path, &error),
        })
    }

    /// Removes a file durably. A file that does not exist is no error.
    pub(crate) fn remove(&self, file: &str) -> Result<(), NodeError> {
        let path = self.directory.join(file);
        let removed = match self.disk.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            removed => removed,
        };
        let synced = removed.and_then(|()| self.disk.sync_directory(&self.directory));
        synced.map_err(|error| unusable(path, &error))
    }

    /// A random number above 0.
    pub(crate) fn draw(&self) -> u64 {
        self.disk.random().max(1)
    }
}

fn unusable(path: PathBuf, error: &dyn std::fmt::Display) -> NodeError {
    NodeError::IdentityFile { path, detail: error.to_string() }
}
