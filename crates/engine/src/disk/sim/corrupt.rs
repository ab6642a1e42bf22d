//! Silently corrupts the files of a simulated disk. All changes are immediately durable. They are
//! intended for an idle disk, but are also visible through open handles.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::state::{FileId, overwrite};
use super::{Machine, SimDisk, normalize};

const MISSING: &str = "the file to corrupt exists";

/// These methods panic if a file or range does not exist.
impl SimDisk {
    /// Returns the path and length in bytes of every file.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        let machine = self.lock_machine();
        let state = &machine.state;
        let length = |file: &FileId| state.contents(*file).live.len() as u64;
        state.names.iter().map(|(path, file)| (path.clone(), length(file))).collect()
    }

    /// Returns the current contents of a file.
    pub fn contents(&self, path: &Path) -> Vec<u8> {
        let machine = self.lock_machine();
        let file = machine.file(path);
        machine.state.contents(file).live.to_vec()
    }

    /// Returns whether both disks contain the same paths with the same contents. This is fast when
    /// comparing a disk with its own crash image.
    pub fn has_same_files(&self, other: &SimDisk) -> bool {
        let files = |disk: &SimDisk| -> Vec<_> {
            let state = &disk.lock_machine().state;
            state
                .names
                .iter()
                .map(|(path, file)| (path.clone(), state.contents(*file).live.clone()))
                .collect()
        };
        files(self) == files(other)
    }

    /// Creates or replaces a file, and creates its parent directories.
    pub fn put_file(&self, path: &Path, bytes: &[u8]) {
        let path = normalize(path);
        let mut machine = self.lock_machine();
        let directory = path.parent().expect("a file is in a directory");
        machine.state.create_directory(directory).expect("no file is in the way");
        machine.state.create_durable_file(&path, bytes.to_vec());
    }

    /// Flips bit `bit` (0 is the lowest) of the byte at `offset`.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) {
        assert!(bit < 8, "a byte has bits 0 to 7");
        let flipped = self.contents(path)[offset as usize] ^ (1 << bit);
        self.overwrite(path, offset, &[flipped]);
    }

    /// Overwrites the bytes at `offset`.
    pub fn overwrite(&self, path: &Path, offset: u64, bytes: &[u8]) {
        let end = offset + bytes.len() as u64;
        let mut machine = self.lock_machine();
        machine.change(path, |contents| {
            assert!(end <= contents.len() as u64, "the range is past the end of the file");
            overwrite(contents, offset, bytes);
        });
    }

    /// Swaps two ranges of `length` bytes, each given by a file and an offset.
    pub fn swap_blocks(
        &self,
        (path_a, offset_a): (&Path, u64),
        (path_b, offset_b): (&Path, u64),
        length: usize,
    ) {
        let a = self.contents(path_a)[offset_a as usize..][..length].to_vec();
        let b = self.contents(path_b)[offset_b as usize..][..length].to_vec();
        self.overwrite(path_a, offset_a, &b);
        self.overwrite(path_b, offset_b, &a);
    }

    /// Swaps the names of two files.
    pub fn swap_files(&self, path_a: &Path, path_b: &Path) {
        let mut machine = self.lock_machine();
        let a = machine.file(path_a);
        let b = machine.file(path_b);
        machine.state.set_directory_entry(&normalize(path_a), Some(b));
        machine.state.set_directory_entry(&normalize(path_b), Some(a));
    }

    /// Truncates a file, or extends it with zeros.
    pub fn truncate_file(&self, path: &Path, length: u64) {
        self.lock_machine().change(path, |contents| contents.resize(length as usize, 0));
    }

    /// Removes a file.
    pub fn delete(&self, path: &Path) {
        let mut machine = self.lock_machine();
        machine.file(path);
        machine.state.set_directory_entry(&normalize(path), None);
    }

    /// Makes `length` bytes at `offset` unreadable. Reading these bytes through a memory mapping
    /// returns zeros and marks the file as faulted. Any other attempt to read or write them returns
    /// a device error.
    pub fn make_unreadable(&self, path: &Path, offset: u64, length: u64) {
        let mut machine = self.lock_machine();
        let file = machine.file(path);
        machine.state.contents_mut(file).broken.push(offset..offset + length);
    }
}

impl Machine {
    fn file(&self, path: &Path) -> FileId {
        self.state.file_id_for_path(&normalize(path)).expect(MISSING)
    }

    /// Applies `change` to both the visible and the durable contents of a file.
    fn change(&mut self, path: &Path, change: impl Fn(&mut Vec<u8>)) {
        let file = self.file(path);
        self.state.sync(file);
        let contents = self.state.contents_mut(file);
        change(Arc::make_mut(&mut contents.live));
        contents.durable = contents.live.clone();
    }
}
