//! The folder with the files of all segments. It knows which of them are in use.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use aryavarth::disk::Disk;
use parking_lot::Mutex;

use super::EXTENSIONS;

/// Bytes of the volume that no segment may take, as the store needs them more.
const LEFT_FREE: u64 = 64 << 20;

/// A random number. So the files of another store, or of another history, never have a wanted name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName(pub u64);

pub struct Folder {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    in_use: Mutex<BTreeSet<SegmentName>>,
    may_have_unused: AtomicBool,
}

impl Folder {
    /// The first segment creates the folder.
    pub fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Arc<Folder> {
        Arc::new(Folder { disk, path, in_use: Mutex::default(), may_have_unused: true.into() })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn claim(self: &Arc<Folder>, name: SegmentName) -> Claim {
        self.in_use.lock().insert(name);
        Claim { folder: Arc::clone(self), name }
    }

    /// Names a new segment of about so many bytes.
    pub(crate) fn claim_new(self: &Arc<Folder>, bytes: u64) -> io::Result<Claim> {
        self.disk.create_directory(&self.path)?;
        if self.room() <= bytes {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "disk full"));
        }
        loop {
            let name = SegmentName(self.disk.random());
            if self.in_use.lock().insert(name) {
                return Ok(self.claim(name));
            }
        }
    }

    /// Whether the volume has no room for a usual flush.
    pub fn is_full(&self) -> bool {
        self.room() < LEFT_FREE
    }

    /// Number of bytes that new segments may take.
    pub fn room(&self) -> u64 {
        self.disk.free_space(&self.path).map_or(0, |free| free.saturating_sub(LEFT_FREE))
    }

    /// Removes the files of all segments that are not open. Other files stay.
    pub fn remove_unused(&self) {
        if !self.may_have_unused.swap(false, Relaxed) {
            return;
        }
        for file in self.disk.list(&self.path).unwrap_or_default() {
            if segment_of(&file).is_some_and(|name| !self.in_use.lock().contains(&name)) {
                // The next merge leads to another attempt.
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

/// Keeps the files of a segment.
pub(crate) struct Claim {
    folder: Arc<Folder>,
    pub name: SegmentName,
}

impl Claim {
    pub fn disk(&self) -> &dyn Disk {
        &*self.folder.disk
    }

    pub fn path(&self, extension: &str) -> PathBuf {
        self.folder.path.join(format!("{:016x}.{extension}", self.name.0))
    }

    /// Makes the names of the files durable.
    pub fn sync(&self) -> io::Result<()> {
        self.folder.path.ancestors().take(2).try_for_each(|path| self.disk().sync_directory(path))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.folder.in_use.lock().remove(&self.name);
        self.folder.may_have_unused.store(true, Relaxed);
    }
}
