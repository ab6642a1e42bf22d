//! File system metadata that reveals when a file has been replaced by another with the same
//! content.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inode {
    number: u64,
    /// The creation time, needed because file systems reuse the numbers of deleted inodes.
    created: Option<SystemTime>,
}

impl Inode {
    pub fn new(metadata: &Metadata) -> Inode {
        let created = metadata.created().ok().filter(|time| *time >= SystemTime::UNIX_EPOCH);
        Inode { number: metadata.ino(), created }
    }

    pub fn from_path(path: &Path) -> Option<Inode> {
        fs::metadata(path).ok().as_ref().map(Inode::new)
    }
}

/// A file's inode and modification time. The stamp changes when the file is rewritten or replaced,
/// but not on a rename, a link or `chown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileStamp {
    inode: Inode,
    modified: (i64, i64),
}

impl FileStamp {
    pub fn from_path(path: &Path) -> Option<FileStamp> {
        let file = fs::metadata(path).ok()?;
        Some(FileStamp { inode: Inode::new(&file), modified: (file.mtime(), file.mtime_nsec()) })
    }
}
