//! What an operator does to files, and how the test sees that they have changed.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// It has the id of the last process that has opened the store, and no data.
const LOCK: &str = "segments/lock";

/// Changes if a file is written or replaced.
#[derive(PartialEq)]
pub struct Stamp(u64, u64, SystemTime);

impl Stamp {
    /// `None` if the file is missing.
    pub fn of(path: &Path) -> Option<Stamp> {
        let file = fs::metadata(path).ok()?;
        Some(Stamp(file.ino(), file.len(), file.modified().ok()?))
    }
}

/// The names below a directory, each with a hash of its content.
#[derive(Default)]
pub struct Tree(BTreeMap<PathBuf, u64>);

impl Tree {
    pub fn read(dir: &Path) -> io::Result<Tree> {
        Tree::read_where(dir, |_| true)
    }

    /// Only RDB files and append-only files, as a running server may change its store at any time.
    pub fn read_files_of_redis(dir: &Path) -> io::Result<Tree> {
        Tree::read_where(dir, |name| name.ends_with(".rdb") || name.starts_with("appendonly"))
    }

    fn read_where(dir: &Path, is_wanted: fn(&str) -> bool) -> io::Result<Tree> {
        let mut tree = Tree::default();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if !is_wanted(&entry.file_name().to_string_lossy()) {
                continue;
            }
            let path = entry.path();
            let mut hasher = DefaultHasher::new();
            if path.is_dir() {
                tree.0.append(&mut Tree::read(&path)?.0);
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

    /// The files that were changed, removed or added.
    pub fn differences<'t>(&'t self, later: &'t Tree) -> Vec<&'t PathBuf> {
        let changed = self.0.keys().filter(|path| self.0.get(*path) != later.0.get(*path));
        changed.chain(later.0.keys().filter(|path| !self.0.contains_key(*path))).collect()
    }
}

/// As `cp`, it overwrites a file in place. A directory is replaced.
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

/// Whether both exist, and [`copy`] would change no data. A manifest has none.
pub fn are_equal(one: &Path, other: &Path) -> bool {
    let content = |path: &Path| -> Option<Vec<(Option<OsString>, u64)>> {
        let named = |(file, hash): (PathBuf, u64)| (file.file_name().map(Into::into), hash);
        Some(
            Tree::read_where(path, |name| !name.ends_with(".manifest"))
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

/// As `rm -rf`.
pub fn remove(path: &Path) -> io::Result<()> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

pub fn cut(path: &Path, bytes: u64) -> io::Result<()> {
    let file = fs::File::options().write(true).open(path)?;
    file.set_len(file.metadata()?.len().saturating_sub(bytes))
}

pub fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}
