//! The visible (live) and durable state of the simulated files and directory entries.
//!
//! # Invariants
//! - For every file and directory entry, the live state equals the durable state with all unsynced
//!   changes applied in order, unless a failed sync dropped some of them.
//! - The newest change to a directory entry wins. Changes are numbered, and an older one never
//!   replaces a newer one.
//! - A live write never extends past the end of its file.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::fault::storage_full_error;

/// Identifies a file independently of its paths, like an inode number.
pub(super) type FileId = u64;

/// Capacity of a new disk in bytes.
const DEFAULT_CAPACITY: u64 = 1 << 40;

#[derive(Clone, Debug)]
pub(super) struct DiskState {
    pub(super) capacity: u64,
    pub(super) files: BTreeMap<FileId, FileContents>,
    pub(super) names: BTreeMap<PathBuf, FileId>,
    pub(super) durable_names: BTreeMap<PathBuf, DurableDirEntry>,
    pub(super) directories: BTreeSet<PathBuf>,
    pub(super) unsynced: Vec<UnsyncedChange>,
    pub(super) locks: BTreeMap<PathBuf, LockHolders>,
    pub(super) next_file: FileId,
    next_order: u64,
}

/// Who holds a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockHolders {
    Writer,
    /// The lock is shared by the given number of readers.
    Readers(usize),
}

/// The content of a file.
#[derive(Clone, Debug, Default)]
pub(super) struct FileContents {
    /// The contents that reads currently see. Readers that borrow bytes share this buffer, so it is
    /// copy-on-write.
    pub(super) live: Arc<Vec<u8>>,
    pub(super) durable: Arc<Vec<u8>>,
    /// Ranges that the device cannot read.
    pub(super) broken: Vec<Range<u64>>,
    /// Number of open handles.
    pub(super) handles: usize,
}

/// The durable state of a directory entry. `file` is `None` if the entry was removed, and `order`
/// is the sequence number of the last change to the entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct DurableDirEntry {
    pub(super) file: Option<FileId>,
    order: u64,
}

/// A change that a power failure may undo.
#[derive(Clone, Debug)]
pub(super) struct UnsyncedChange {
    order: u64,
    pub(super) change: DiskChange,
    pub(super) fate: SyncStatus,
}

#[derive(Clone, Debug)]
pub(super) enum DiskChange {
    Write {
        file: FileId,
        offset: u64,
        bytes: Arc<[u8]>,
    },
    Resize {
        file: FileId,
        length: u64,
    },
    /// An atomic change to one or more directory entries.
    Names {
        to: Vec<(PathBuf, Option<FileId>)>,
        /// Directories that must still be synced before the change is durable.
        awaits: BTreeSet<PathBuf>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncStatus {
    /// The next sync will make the change durable.
    Pending,
    /// A failed sync marked the change as clean, so no later sync will persist it.
    Abandoned,
}

impl DiskChange {
    fn is_of(&self, id: FileId) -> bool {
        matches!(self, DiskChange::Write { file, .. } | DiskChange::Resize { file, .. } if *file == id)
    }

    /// Applies a change to the content of a file. Ignores bytes past the end.
    pub(super) fn apply(&self, contents: &mut Vec<u8>) {
        match self {
            DiskChange::Write { offset, bytes, .. } => overwrite(contents, *offset, bytes),
            DiskChange::Resize { length, .. } => contents.resize(*length as usize, 0),
            DiskChange::Names { .. } => {}
        }
    }
}

impl UnsyncedChange {
    pub(super) fn apply_to_directory(&self, names: &mut BTreeMap<PathBuf, DurableDirEntry>) {
        let DiskChange::Names { to, .. } = &self.change else { return };
        for (path, file) in to {
            if names.get(path).is_none_or(|name| name.order < self.order) {
                names.insert(path.clone(), DurableDirEntry { file: *file, order: self.order });
            }
        }
    }
}

/// Copies `bytes` to `offset`, up to the end of `contents`.
pub(super) fn overwrite(contents: &mut [u8], offset: u64, bytes: &[u8]) {
    let start = (offset as usize).min(contents.len());
    let end = (start + bytes.len()).min(contents.len());
    contents[start..end].copy_from_slice(&bytes[..end - start]);
}

/// The result of [`DiskState::open`].
pub(super) struct OpenedFile {
    pub(super) file: FileId,
    pub(super) live: Arc<Vec<u8>>,
}

impl Default for DiskState {
    fn default() -> DiskState {
        DiskState {
            capacity: DEFAULT_CAPACITY,
            files: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            // The root and the working directory always exist.
            directories: BTreeSet::from([PathBuf::from("/"), PathBuf::new()]),
            unsynced: Vec::new(),
            locks: BTreeMap::new(),
            next_file: 1,
            next_order: 1,
        }
    }
}

/// Operations on file contents.
impl DiskState {
    pub(super) fn contents(&self, file: FileId) -> &FileContents {
        self.files.get(&file).expect("a file with a name or a handle exists")
    }

    pub(super) fn contents_mut(&mut self, file: FileId) -> &mut FileContents {
        self.files.get_mut(&file).expect("a file with a name or a handle exists")
    }

    pub(super) fn write(&mut self, file: FileId, offset: u64, bytes: &[u8]) {
        self.change_bytes(file, DiskChange::Write { file, offset, bytes: bytes.into() });
    }

    /// Extends the file. Fails if there is no space.
    pub(super) fn allocate(&mut self, file: FileId, length: u64) -> io::Result<()> {
        let current = self.contents(file).live.len() as u64;
        if length <= current {
            return Ok(());
        }
        if length - current > self.free_space() {
            return Err(storage_full_error());
        }
        self.change_bytes(file, DiskChange::Resize { file, length });
        Ok(())
    }

    pub(super) fn truncate(&mut self, file: FileId, length: u64) {
        self.change_bytes(file, DiskChange::Resize { file, length });
    }

    pub(super) fn sync(&mut self, file: FileId) {
        let (synced, rest) =
            self.unsynced.drain(..).partition(|unsynced| unsynced.change.is_of(file));
        self.unsynced = rest;
        let synced: Vec<UnsyncedChange> = synced;
        let durable = Arc::make_mut(&mut self.contents_mut(file).durable);
        for unsynced in synced.iter().filter(|unsynced| unsynced.fate == SyncStatus::Pending) {
            unsynced.change.apply(durable);
        }
    }

    /// Marks the pending changes of a file as clean after a failed sync, so that no later sync
    /// persists them.
    pub(super) fn abandon_file_changes(&mut self, file: FileId) {
        for unsynced in self.unsynced.iter_mut().filter(|unsynced| unsynced.change.is_of(file)) {
            unsynced.fate = SyncStatus::Abandoned;
        }
    }

    pub(super) fn free_space(&self) -> u64 {
        let named: BTreeSet<FileId> = self.names.values().copied().collect();
        let used = self.files.iter().filter(|(id, file)| file.handles > 0 || named.contains(id));
        let used: u64 = used.map(|(_, file)| file.live.len() as u64).sum();
        self.capacity.saturating_sub(used)
    }

    pub(super) fn unsynced_changes(&self) -> &[UnsyncedChange] {
        &self.unsynced
    }

    fn change_bytes(&mut self, file: FileId, change: DiskChange) {
        change.apply(Arc::make_mut(&mut self.contents_mut(file).live));
        self.record_unsynced_change(change);
    }

    pub(super) fn record_unsynced_change(&mut self, change: DiskChange) {
        self.unsynced.push(UnsyncedChange {
            order: self.next_order,
            change,
            fate: SyncStatus::Pending,
        });
        self.next_order += 1;
    }
}

/// State transitions caused by crashes.
impl DiskState {
    /// Returns the state after the process is killed, which releases its handles and locks.
    pub(super) fn after_process_kill(&self) -> DiskState {
        let mut state = self.clone();
        state.locks.clear();
        state.files.values_mut().for_each(|file| file.handles = 0);
        state.remove_unreachable_files();
        state
    }

    /// Returns the state of the disk after a power failure, given the directory entries (`names`)
    /// and file contents (`files`) that survived. The resulting state has no unsynced changes.
    pub(super) fn after_reboot(
        &self,
        names: BTreeMap<PathBuf, DurableDirEntry>,
        mut files: BTreeMap<FileId, FileContents>,
    ) -> DiskState {
        let live: BTreeMap<PathBuf, FileId> =
            names.iter().filter_map(|(path, name)| Some((path.clone(), name.file?))).collect();
        let reachable: BTreeSet<FileId> = live.values().copied().collect();
        files.retain(|file, _| reachable.contains(file));
        for contents in files.values_mut() {
            contents.live = contents.durable.clone();
            contents.handles = 0;
        }
        // The crash may have undone a directory rename, so recreate the parents of all surviving
        // files.
        let holding = live.keys().flat_map(|path| path.ancestors().skip(1)).map(Path::to_owned);
        let directories = self.directories.iter().cloned().chain(holding).collect();
        DiskState {
            files,
            names: live,
            durable_names: names,
            unsynced: Vec::new(),
            locks: BTreeMap::new(),
            directories,
            ..*self
        }
    }
}
