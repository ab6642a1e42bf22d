//! What the file system says of a file. It shows that a file with the same content was put back.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inode {
    number: u64,
    /// File systems use the number of a removed inode again.
    created: Option<SystemTime>,
}

impl Inode {
    pub fn new(file: &Metadata) -> Inode {
        let created = file.created().ok().filter(|time| *time >= SystemTime::UNIX_EPOCH);
        Inode { number: file.ino(), created }
    }

    pub fn of(path: &Path) -> Option<Inode> {
        fs::metadata(path).ok().as_ref().map(Inode::new)
    }
}

/// It changes if the file is written again or replaced, but not by a rename, a link or `chown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    inode: Inode,
    modified: (i64, i64),
}

impl Stamp {
    pub fn of(path: &Path) -> Option<Stamp> {
        let file = fs::metadata(path).ok()?;
        Some(Stamp { inode: Inode::new(&file), modified: (file.mtime(), file.mtime_nsec()) })
    }
}
