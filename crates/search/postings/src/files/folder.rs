//! Manages the directory that holds all segment files, and tracks which of them are in use.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use aryavarth::disk::Disk;
use parking_lot::Mutex;

use super::EXTENSIONS;

/// Free disk space, in bytes, that segments must leave for the key-value store, which takes
/// priority.
const LEFT_FREE: u64 = 64 << 20;

/// The name of a segment. Names are random, so that a file from another store, or from a diverged
/// copy of this one, is never mistaken for part of the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName(pub u64);

pub struct SegmentDirectory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    in_use: Mutex<BTreeSet<SegmentName>>,
    may_have_unused: AtomicBool,
}

impl SegmentDirectory {
    /// Creates a handle for the segment directory. The directory itself is created when the first
    /// segment is written.
    pub fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Arc<SegmentDirectory> {
        Arc::new(SegmentDirectory {
            disk,
            path,
            in_use: Mutex::default(),
            may_have_unused: true.into(),
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn reserve_segment(
        self: &Arc<SegmentDirectory>,
        name: SegmentName,
    ) -> SegmentFilesGuard {
        self.in_use.lock().insert(name);
        SegmentFilesGuard { folder: Arc::clone(self), name }
    }

    /// Reserves a name for a new segment, after checking that the disk has room for about `bytes`
    /// bytes.
    pub(crate) fn reserve_new_segment(
        self: &Arc<SegmentDirectory>,
        bytes: u64,
    ) -> io::Result<SegmentFilesGuard> {
        self.disk.create_directory(&self.path)?;
        self.check_free_space(&self.path, bytes)?;
        loop {
            let name = SegmentName(self.disk.random());
            if self.in_use.lock().insert(name) {
                return Ok(self.reserve_segment(name));
            }
        }
    }

    /// Checks that an index may write `bytes` to the existing `directory`.
    ///
    /// # Errors
    /// Fails if this would use the disk space that is reserved for the key-value store.
    pub fn check_free_space(&self, directory: &Path, bytes: u64) -> io::Result<()> {
        if self.disk.free_space(directory)?.saturating_sub(LEFT_FREE) <= bytes {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "disk full"));
        }
        Ok(())
    }

    /// Returns whether the volume is too full for a typical buffer flush.
    pub fn is_full(&self) -> bool {
        self.available_bytes() < LEFT_FREE
    }

    /// Returns the disk space available for new segments, in bytes.
    pub fn available_bytes(&self) -> u64 {
        self.disk.free_space(&self.path).map_or(0, |free| free.saturating_sub(LEFT_FREE))
    }

    /// Deletes the files of all segments that are not in use. Unrelated files are left alone.
    pub fn remove_unused_segments(&self) {
        if !self.may_have_unused.swap(false, Relaxed) {
            return;
        }
        for file in self.disk.list(&self.path).unwrap_or_default() {
            if segment_of(&file).is_some_and(|name| !self.in_use.lock().contains(&name)) {
                // Ignore a failure, because the deletion is retried after the next merge.
                let _ = self.disk.remove(&self.path.join(file));
            }
        }
    }
}

fn segment_of(file: &str) -> Option<SegmentName> {
    let (name, _) =
        file.split_once('.').filter(|it| it.0.len() == 16 && EXTENSIONS.contains(&it.1))?;
    u64::from_str_radix(name, 16).ok().map(SegmentName)
}

/// A guard that protects a segment's files from deletion while it exists.
pub(crate) struct SegmentFilesGuard {
    folder: Arc<SegmentDirectory>,
    pub name: SegmentName,
}

impl SegmentFilesGuard {
    pub fn disk(&self) -> &dyn Disk {
        &*self.folder.disk
    }

    pub fn path(&self, extension: &str) -> PathBuf {
        self.folder.path.join(format!("{:016x}.{extension}", self.name.0))
    }

    /// Syncs the segment directory and its parent, so that the files' directory entries are
    /// durable.
    pub fn sync(&self) -> io::Result<()> {
        self.folder.path.ancestors().take(2).try_for_each(|path| self.disk().sync_directory(path))
    }
}

impl Drop for SegmentFilesGuard {
    fn drop(&mut self) {
        self.folder.in_use.lock().remove(&self.name);
        self.folder.may_have_unused.store(true, Relaxed);
    }
}
