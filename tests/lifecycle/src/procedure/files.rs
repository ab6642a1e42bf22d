//! The file operations that a simulated operator performs, and helpers for detecting changes to
//! files.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The store's lock file. Its contents are ignored, because it only holds the ID of the last
/// process that opened the store.
const LOCK: &str = "segments/lock";

/// A file's inode, length and modification time, which together change whenever it is written or
/// replaced.
#[derive(PartialEq)]
pub struct FileStamp(u64, u64, SystemTime);

impl FileStamp {
    /// Reads the stamp of the file at `path`, or returns `None` if the file is missing.
    pub fn for_path(path: &Path) -> Option<FileStamp> {
        let file = fs::metadata(path).ok()?;
        Some(FileStamp(file.ino(), file.len(), file.modified().ok()?))
    }
}

/// A snapshot of a directory tree that maps each path to a hash of its contents.
#[derive(Default)]
pub struct DirectorySnapshot(BTreeMap<PathBuf, u64>);

impl DirectorySnapshot {
    pub fn read(dir: &Path) -> io::Result<DirectorySnapshot> {
        DirectorySnapshot::read_where(dir, |_| true)
    }

    /// Takes a snapshot of only the RDB and append-only files, because a running server may change
    /// its store at any time.
    pub fn read_redis_files(dir: &Path) -> io::Result<DirectorySnapshot> {
        DirectorySnapshot::read_where(dir, |name| {
            name.ends_with(".rdb") || name.starts_with("appendonly")
        })
    }

    fn read_where(dir: &Path, is_wanted: fn(&str) -> bool) -> io::Result<DirectorySnapshot> {
        let mut tree = DirectorySnapshot::default();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if !is_wanted(&entry.file_name().to_string_lossy()) {
                continue;
            }
            let path = entry.path();
            let mut hasher = DefaultHasher::new();
            if path.is_dir() {
                tree.0.append(&mut DirectorySnapshot::read(&path)?.0);
            } else if !path.ends_with(LOCK) {
                hasher.write(&fs::read(&path)?);
            }
            tree.0.insert(path, hasher.finish());
        }
        Ok(tree)
    }

    pub fn names(&self) -> impl Iterator<Item = String> {
        self.0.keys().filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()))
    }

    /// Returns the paths that were changed, removed or added between this snapshot and `later`.
    pub fn differences<'t>(&'t self, later: &'t DirectorySnapshot) -> Vec<&'t PathBuf> {
        let changed = self.0.keys().filter(|path| self.0.get(*path) != later.0.get(*path));
        changed.chain(later.0.keys().filter(|path| !self.0.contains_key(*path))).collect()
    }
}

/// Copies a file or directory. An existing file is overwritten in place, as with `cp`, whereas an
/// existing directory is replaced.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        create_parent(to)?;
        return fs::copy(from, to).map(drop);
    }
    remove(to)?;
    fs::create_dir_all(to)?;
    fs::read_dir(from)?.try_for_each(|entry| {
        let name = entry?.file_name();
        copy(&from.join(&name), &to.join(&name))
    })
}

/// Returns whether both paths exist and hold the same data, so that [`copy`] would change nothing.
/// Manifests are ignored, because they contain no data.
pub fn have_same_contents(one: &Path, other: &Path) -> bool {
    let content = |path: &Path| -> Option<Vec<(Option<OsString>, u64)>> {
        let named = |(file, hash): (PathBuf, u64)| (file.file_name().map(Into::into), hash);
        Some(
            DirectorySnapshot::read_where(path, |name| !name.ends_with(".manifest"))
                .ok()?
                .0
                .into_iter()
                .map(named)
                .collect(),
        )
    };
    match fs::read(one) {
        Ok(bytes) => fs::read(other).is_ok_and(|others| others == bytes),
        Err(_) => one.is_dir() && content(one) == content(other),
    }
}

pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    remove(to)?;
    create_parent(to)?;
    fs::rename(from, to)
}

/// Removes a file or directory if it exists, like `rm -rf`.
pub fn remove(path: &Path) -> io::Result<()> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

pub fn truncate_by(path: &Path, bytes: u64) -> io::Result<()> {
    let file = fs::File::options().write(true).open(path)?;
    file.set_len(file.metadata()?.len().saturating_sub(bytes))
}

pub fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}
