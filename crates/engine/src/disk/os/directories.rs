//! Keeps store directories open after their first sync. A directory sync is the last step of an
//! update and must not fail, but a process that has run out of file descriptors would be unable to
//! reopen the directory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Debug, Default)]
pub struct DirectoryCache(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// The root directories of stores. Other directories are not kept open, so that a backup volume
    /// can be unmounted.
    stores: Vec<PathBuf>,
    open: Vec<(PathBuf, Arc<File>)>,
}

impl DirectoryCache {
    /// Marks a directory and its subdirectories as belonging to a store.
    pub fn register_store_directory(&self, path: &Path) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !known.stores.iter().any(|store| store == path) {
            known.stores.push(path.to_owned());
        }
    }

    /// Syncs a directory, making changes to its entries durable.
    pub fn sync(&self, path: &Path) -> io::Result<()> {
        self.open(path)?.sync_all()
    }

    fn open(&self, path: &Path) -> io::Result<Arc<File>> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let place = known.open.iter().position(|(its, _)| its == path);
        if let Some(place) = place {
            let directory = Arc::clone(&known.open[place].1);
            if is_same_directory(&directory, path)? {
                return Ok(directory);
            }
            known.open.remove(place);
        }
        let directory = Arc::new(File::open(path)?);
        if known.stores.iter().any(|store| path.starts_with(store)) {
            known.open.push((path.to_owned(), Arc::clone(&directory)));
        }
        Ok(directory)
    }
}

/// Returns whether `path` still refers to the open `directory`.
fn is_same_directory(directory: &File, path: &Path) -> io::Result<bool> {
    let opened = directory.metadata()?;
    let named = fs::metadata(path)?;
    Ok((opened.dev(), opened.ino()) == (named.dev(), named.ino()))
}
