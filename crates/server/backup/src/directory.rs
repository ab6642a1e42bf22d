//! Implements [`BackupStorage`] on a local directory. The files and subdirectories that it creates
//! are accessible only to their owner.
#![allow(clippy::disallowed_methods, reason = "a backup is no part of the store")]

use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::{BackupStorage, Error, Result};

/// The character that marks the name of a temporary file that is still being written.
const UNFINISHED: char = '#';

/// Backup storage in a local directory. The directory itself is never created, because it may be a
/// mount point whose volume is missing.
#[derive(Clone)]
pub struct LocalDirectoryStorage(pub PathBuf);

impl LocalDirectoryStorage {
    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut folder = self.0.clone();
        for part in Path::new(name).parent().into_iter().flatten() {
            match DirBuilder::new().mode(0o700).create(folder.join(part)) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                created => created.and_then(|()| File::open(&folder)?.sync_all())?,
            }
            folder.push(part);
        }
        let random = RandomState::new().hash_one(name);
        let unfinished = self.0.join(format!("{name}{UNFINISHED}{random}"));
        let mut file =
            File::options().write(true).create_new(true).mode(0o600).open(&unfinished)?;
        let written = file.write_all(bytes).and_then(|()| file.sync_all());
        let renamed = written.and_then(|()| fs::rename(&unfinished, self.0.join(name)));
        renamed.inspect_err(|_| _ = fs::remove_file(&unfinished))?;
        File::open(folder)?.sync_all()
    }

    fn collect(&self, folder: &Path, names: &mut Vec<String>) -> io::Result<()> {
        for entry in if_found(fs::read_dir(self.0.join(folder)))?.into_iter().flatten() {
            let entry = entry?;
            let name = folder.join(entry.file_name());
            match name.to_str() {
                // Skip `lost+found`, which only root can read, and names that are not valid UTF-8.
                Some("lost+found") | None => {}
                Some(_) if entry.path().is_dir() => self.collect(&name, names)?,
                Some(name) if name.contains(UNFINISHED) => {}
                Some(name) => names.push(name.to_owned()),
            }
        }
        Ok(())
    }

    fn failed(&self, verb: &str, name: &str, error: &io::Error) -> Error {
        let text = format!("cannot {verb} {}: {error}", self.0.join(name).display());
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Error::Full(text),
            _ => Error::Storage(text),
        }
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

impl BackupStorage for LocalDirectoryStorage {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        self.write(name, &bytes).map_err(|error| self.failed("write", name, &error))
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        if_found(fs::read(self.0.join(name))).map_err(|error| self.failed("read", name, &error))
    }

    fn remove(&self, name: &str) -> Result<()> {
        let removed = if_found(fs::remove_file(self.0.join(name)));
        removed.map(drop).map_err(|error| self.failed("remove", name, &error))
    }

    fn list(&self, folder: &str) -> Result<Vec<String>> {
        let mut names = Vec::new();
        let listed = self.collect(Path::new(folder), &mut names);
        listed.map(|()| names).map_err(|error| self.failed("list", folder, &error))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn only_the_owner_can_access_objects() {
        let root = tempfile::tempdir().unwrap();
        LocalDirectoryStorage(root.path().to_owned()).put("a/b/c", vec![1]).unwrap();
        let mode = |name| root.path().join(name).metadata().unwrap().mode() & 0o777;
        assert_eq!(["a", "a/b", "a/b/c"].map(mode), [0o700, 0o700, 0o600]);
        assert!(LocalDirectoryStorage(root.path().join("unmounted")).put("a/b", vec![1]).is_err());
    }
}
