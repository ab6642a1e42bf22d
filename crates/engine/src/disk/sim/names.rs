//! Simulates directory entries, including when changes to them become durable.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::state::{
    DiskChange, DiskState, FileContents, FileId, LockHolders, OpenedFile, SyncStatus,
};
use crate::disk::Access;

impl DiskState {
    pub(super) fn open(&mut self, path: &Path, access: Access) -> io::Result<OpenedFile> {
        let file = match access {
            Access::ReadOnly | Access::ReadWrite { .. } => self.file_id_for_path(path)?,
            Access::CreateNew { .. } => {
                self.check_vacant(path)?;
                let file = self.new_file();
                self.change_names([(path, Some(file))]);
                file
            }
        };
        let contents = self.contents_mut(file);
        if let Access::ReadWrite { capacity } = access
            && contents.live.len() as u64 > capacity
        {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        contents.handles += 1;
        Ok(OpenedFile { file, live: contents.live.clone() })
    }

    pub(super) fn close(&mut self, file: FileId) {
        self.contents_mut(file).handles -= 1;
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if self.directories.contains(from) {
            return self.rename_directory(from, to);
        }
        let file = self.file_id_for_path(from)?;
        self.check_parent(to)?;
        if self.directories.contains(to) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        // POSIX specifies that renaming a file onto one of its own hard links does nothing.
        if self.names.get(to) != Some(&file) {
            self.change_names([(from, None), (to, Some(file))]);
        }
        Ok(())
    }

    /// Atomically renames a directory and everything below it. `to` must not contain any files. It
    /// may contain empty directories, because a crash that undoes an earlier rename leaves those
    /// behind.
    fn rename_directory(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.check_parent(to)?;
        if to.starts_with(from) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        if self.names.contains_key(to) {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        if self.names.keys().any(|path| path.starts_with(to)) {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        let moved = |path: &Path| path.strip_prefix(from).ok().map(|rest| below(to, rest));
        let names = self.names.iter().filter_map(|(path, file)| {
            moved(path).map(|there| [(path.clone(), None), (there, Some(*file))])
        });
        let names: Vec<_> = names.flatten().collect();
        let directories = std::mem::take(&mut self.directories).into_iter();
        self.directories = directories.map(|path| moved(&path).unwrap_or(path)).collect();
        self.record(names, [directory_of(from), directory_of(to)]);
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.file_id_for_path(path)?;
        self.change_names([(path, None)]);
        Ok(())
    }

    pub(super) fn hard_link(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let file = self.file_id_for_path(from)?;
        self.check_vacant(to)?;
        self.change_names([(to, Some(file))]);
        Ok(())
    }

    pub(super) fn link_count(&self, path: &Path) -> io::Result<u64> {
        let file = self.file_id_for_path(path)?;
        Ok(self.names.values().filter(|named| **named == file).count() as u64)
    }

    pub(super) fn create_directory(&mut self, path: &Path) -> io::Result<()> {
        if path.ancestors().any(|ancestor| self.names.contains_key(ancestor)) {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        self.directories.extend(path.ancestors().map(Path::to_owned));
        Ok(())
    }

    pub(super) fn remove_directory(&mut self, path: &Path) -> io::Result<()> {
        if !self.list(path)?.is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        self.directories.remove(path);
        Ok(())
    }

    pub(super) fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.check_directory(path)?;
        let children = self.names.keys().chain(&self.directories);
        let mut names: Vec<String> = children
            .filter(|child| child.parent() == Some(path))
            .filter_map(|child| child.file_name()?.to_str().map(str::to_owned))
            .collect();
        names.sort_unstable();
        Ok(names)
    }

    pub(super) fn sync_directory(&mut self, path: &Path) -> io::Result<()> {
        self.check_directory(path)?;
        for unsynced in &mut self.unsynced {
            let DiskChange::Names { awaits, .. } = &mut unsynced.change else { continue };
            awaits.remove(path);
            if awaits.is_empty() && unsynced.fate == SyncStatus::Pending {
                unsynced.apply_to_directory(&mut self.durable_names);
            }
        }
        self.unsynced.retain(|unsynced| match &unsynced.change {
            DiskChange::Names { awaits, .. } => !awaits.is_empty(),
            DiskChange::Write { .. } | DiskChange::Resize { .. } => true,
        });
        self.remove_unreachable_files();
        Ok(())
    }

    /// Marks the pending changes of a directory as clean after a failed sync, so that no later sync
    /// persists them.
    pub(super) fn abandon_directory_changes(&mut self, directory: &Path) {
        for unsynced in &mut self.unsynced {
            if let DiskChange::Names { awaits, .. } = &unsynced.change
                && awaits.contains(directory)
            {
                unsynced.fate = SyncStatus::Abandoned;
            }
        }
    }

    /// Takes the exclusive lock if it is free. The lock file is made durable immediately, because
    /// nothing depends on whether it survives.
    pub(super) fn lock(&mut self, path: &Path) -> io::Result<bool> {
        if self.locks.contains_key(path) {
            return Ok(false);
        }
        if !self.names.contains_key(path) {
            self.check_vacant(path)?;
            self.create_durable_file(path, format!("{}\n", super::PROCESS).into_bytes());
        }
        self.locks.insert(path.to_owned(), LockHolders::Writer);
        Ok(true)
    }

    /// Takes a shared lock, unless a writer holds the lock.
    pub(super) fn lock_shared(&mut self, path: &Path) -> io::Result<bool> {
        self.check_parent(path)?;
        let readers = match self.locks.get(path) {
            Some(LockHolders::Writer) => return Ok(false),
            Some(LockHolders::Readers(readers)) => *readers,
            None => 0,
        };
        self.locks.insert(path.to_owned(), LockHolders::Readers(readers + 1));
        Ok(true)
    }

    /// Takes the exclusive lock if it is free, without creating the lock file.
    pub(super) fn lock_without_creating_file(&mut self, path: &Path) -> io::Result<bool> {
        self.check_parent(path)?;
        let is_free = !self.locks.contains_key(path);
        if is_free {
            self.locks.insert(path.to_owned(), LockHolders::Writer);
        }
        Ok(is_free)
    }

    pub(super) fn unlock(&mut self, path: &Path) {
        match self.locks.get(path).copied() {
            Some(LockHolders::Readers(readers)) if readers > 1 => {
                self.locks.insert(path.to_owned(), LockHolders::Readers(readers - 1));
            }
            _ => _ = self.locks.remove(path),
        }
    }

    /// Creates a file with the given contents and makes it durable immediately.
    pub(super) fn create_durable_file(&mut self, path: &Path, bytes: Vec<u8>) {
        let file = self.new_file();
        let bytes = Arc::new(bytes);
        *self.contents_mut(file) =
            FileContents { live: bytes.clone(), durable: bytes, ..FileContents::default() };
        self.set_directory_entry(path, Some(file));
    }

    /// Points `path` at `file`, or removes it, and makes the change durable immediately.
    pub(super) fn set_directory_entry(&mut self, path: &Path, file: Option<FileId>) {
        self.change_names([(path, file)]);
        let change = self.unsynced.pop().expect("the change just made");
        change.apply_to_directory(&mut self.durable_names);
    }

    pub(super) fn file_id_for_path(&self, path: &Path) -> io::Result<FileId> {
        if self.directories.contains(path) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        self.names.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn new_file(&mut self) -> FileId {
        let file = self.next_file;
        self.next_file += 1;
        self.files.insert(file, FileContents::default());
        file
    }

    fn change_names<const N: usize>(&mut self, to: [(&Path, Option<FileId>); N]) {
        let awaits = to.map(|(path, _)| directory_of(path));
        self.record(to.map(|(path, file)| (path.to_owned(), file)).to_vec(), awaits);
    }

    /// Atomically changes directory entries. The change becomes durable once all directories in
    /// `awaits` have been synced.
    fn record<const N: usize>(&mut self, to: Vec<(PathBuf, Option<FileId>)>, awaits: [&Path; N]) {
        for (path, file) in &to {
            match file {
                Some(file) => self.names.insert(path.clone(), *file),
                None => self.names.remove(path),
            };
        }
        let awaits = awaits.map(Path::to_owned).into();
        self.record_unsynced_change(DiskChange::Names { to, awaits });
    }

    fn check_vacant(&self, path: &Path) -> io::Result<()> {
        if self.names.contains_key(path) || self.directories.contains(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.check_parent(path)
    }

    fn check_parent(&self, path: &Path) -> io::Result<()> {
        self.check_directory(directory_of(path))
    }

    fn check_directory(&self, path: &Path) -> io::Result<()> {
        if self.directories.contains(path) { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    /// Drops files that have no directory entry or open handle, and that no crash could bring back.
    pub(super) fn remove_unreachable_files(&mut self) {
        let mut reachable: BTreeSet<FileId> = self.names.values().copied().collect();
        reachable.extend(self.durable_names.values().filter_map(|name| name.file));
        for unsynced in &self.unsynced {
            if let DiskChange::Names { to, .. } = &unsynced.change {
                reachable.extend(to.iter().filter_map(|(_, file)| *file));
            }
        }
        self.files.retain(|file, contents| contents.handles > 0 || reachable.contains(file));
        let files = &self.files;
        self.unsynced.retain(|unsynced| match &unsynced.change {
            DiskChange::Write { file, .. } | DiskChange::Resize { file, .. } => {
                files.contains_key(file)
            }
            DiskChange::Names { .. } => true,
        });
    }
}

fn below(directory: &Path, rest: &Path) -> PathBuf {
    // Joining an empty path would add a slash.
    if rest == Path::new("") { directory.to_owned() } else { directory.join(rest) }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}
