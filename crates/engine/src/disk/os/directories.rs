//! Keeps the directories of stores open after their first sync. The sync of a directory is the last
//! step of a change and must not fail. A process that has reached its limit of open files could not
//! open the directory then.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Debug, Default)]
pub struct Directories(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// Directories of stores. Other directories are not kept open, so that the disk of a backup can
    /// be unmounted.
    stores: Vec<PathBuf>,
    open: Vec<(PathBuf, Arc<File>)>,
}

impl Directories {
    /// Marks this directory, and those in it, as belonging to a store.
    pub fn add_store(&self, path: &Path) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !known.stores.iter().any(|store| store == path) {
            known.stores.push(path.to_owned());
        }
    }

    /// Syncs the names in a directory.
    pub fn sync(&self, path: &Path) -> io::Result<()> {
        self.open(path)?.sync_all()
    }

    fn open(&self, path: &Path) -> io::Result<Arc<File>> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let place = known.open.iter().position(|(its, _)| its == path);
        if let Some(place) = place {
            let directory = Arc::clone(&known.open[place].1);
            if is_there(&directory, path)? {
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

/// Whether `path` still refers to this directory.
fn is_there(directory: &File, path: &Path) -> io::Result<bool> {
    let opened = directory.metadata()?;
    let named = fs::metadata(path)?;
    Ok((opened.dev(), opened.ino()) == (named.dev(), named.ino()))
}
