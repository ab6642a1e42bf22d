//! The list of RDB and append-only files that a store has written or loaded. Both programs add to
//! it, and the server does not continue with the store beside any other file.
//!
//! The list is in the folder of the store, so it moves and ends with the store. It identifies a file
//! by name and content. Unlike the time of a file, these survive a copy of the volume.
#![allow(clippy::disallowed_methods, reason = "the engine does not know these files")]

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use aryavarth::KvStore;
use aryavarth::disk::OsDisk;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// A file beside the store. It exists while the files for a Redis have all data of the store: from a
/// shutdown until the next start, or the next write of the command line.
pub const HANDOVER: &str = "handed-over-to-redis";
const LIST: &str = "known-files";
/// Number of bytes at each end of a file in its fingerprint. An RDB file ends with a checksum.
const SAMPLE: u64 = 4096;

/// How a store knows a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Relation {
    /// The file is an earlier state of the store, so it may be overwritten.
    Written,
    /// The store has taken its place. The file may have data that the load has skipped.
    Superseded,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    /// Relative to the directory of the store.
    name: PathBuf,
    fingerprint: String,
    relation: Relation,
}

pub struct KnownFiles {
    directory: PathBuf,
    folder: PathBuf,
    entries: Vec<Entry>,
    on_disk: Vec<Entry>,
}

impl KnownFiles {
    /// Reads the list of the store in `directory`. A missing or corrupt list knows no file.
    pub fn read(directory: &Path) -> io::Result<KnownFiles> {
        let folder = KvStore::folder(&OsDisk::new(), directory).map_err(io::Error::other)?;
        let folder = folder.ok_or(ErrorKind::NotFound)?;
        let entries: Vec<Entry> = match fs::read(folder.join(LIST)) {
            Ok(text) => serde_json::from_slice(&text).unwrap_or_default(),
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(error),
        };
        Ok(KnownFiles {
            directory: directory.to_owned(),
            folder,
            on_disk: entries.clone(),
            entries,
        })
    }

    /// `None` if the file is unknown, or cannot be read.
    pub fn relation(&self, file: &Path) -> Option<Relation> {
        let name = file.strip_prefix(&self.directory).ok()?;
        let found = fingerprint(file).ok()?;
        let entry = self.entries.iter().find(|it| it.name == name && it.fingerprint == found)?;
        Some(entry.relation)
    }

    /// Whether the store has written a file with this [`fingerprint`].
    pub fn has_written(&self, fingerprint: &str) -> bool {
        self.entries
            .iter()
            .any(|it| it.relation == Relation::Written && it.fingerprint == fingerprint)
    }

    /// Adds a file as [superseded](Relation::Superseded), unless it is known.
    pub fn supersede(&mut self, file: &Path) -> io::Result<()> {
        match self.relation(file) {
            Some(_) => Ok(()),
            None => self.add(file, fingerprint(file)?, Relation::Superseded),
        }
    }

    /// Renames a file that the store has written. After a crash at any point, the list knows the
    /// file that has the name `target`, if it knew the old one.
    pub fn rename(&mut self, written: &Path, target: &Path) -> io::Result<()> {
        self.add(target, fingerprint(written)?, Relation::Written)?;
        self.write()?;
        fs::rename(written, target)?;
        File::open(target.parent().unwrap_or(&self.directory))?.sync_all()?;
        self.forget_missing();
        self.write()
    }

    fn add(&mut self, file: &Path, fingerprint: String, relation: Relation) -> io::Result<()> {
        let name = file.strip_prefix(&self.directory).map_err(io::Error::other)?.to_owned();
        self.entries.retain(|it| it.name != name || it.fingerprint != fingerprint);
        self.entries.push(Entry { name, fingerprint, relation });
        Ok(())
    }

    /// Forgets the files that were removed or replaced. If one returns, an operator has put it back.
    pub fn forget_missing(&mut self) {
        self.entries.retain(|entry| match fingerprint(&self.directory.join(&entry.name)) {
            Ok(found) => found == entry.fingerprint,
            Err(error) => error.kind() != ErrorKind::NotFound,
        });
    }

    pub fn forget_all_but(&mut self, files: &[PathBuf]) {
        self.entries.retain(|entry| files.contains(&self.directory.join(&entry.name)));
        self.forget_missing();
    }

    /// Makes the changes durable. Needs no space if there are none.
    pub fn write(&mut self) -> io::Result<()> {
        if self.entries == self.on_disk {
            return Ok(());
        }
        let path = self.folder.join(LIST);
        let unfinished = path.with_extension("new");
        // A crash may have left it. Otherwise the next call reports the error.
        let _ = fs::remove_file(&unfinished);
        let mut file =
            File::options().write(true).create_new(true).mode(0o600).open(&unfinished)?;
        file.write_all(&serde_json::to_vec(&self.entries)?)?;
        file.sync_all()?;
        fs::rename(&unfinished, &path)?;
        File::open(&self.folder)?.sync_all()?;
        self.on_disk.clone_from(&self.entries);
        Ok(())
    }
}

/// Called before a write to the store in `directory`. The files for a Redis then lack data, so a
/// server must not prefer them to the store.
pub fn end_handover(directory: &Path) -> io::Result<()> {
    let note = directory.join(HANDOVER);
    if !note.exists() {
        return Ok(());
    }
    fs::remove_file(note)?;
    File::open(directory)?.sync_all()
}

/// A hash of both ends of a file, and its length.
pub fn fingerprint(path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    let sample = length.min(SAMPLE);
    let mut ends = vec![0; 2 * sample as usize];
    let (first, last) = ends.split_at_mut(sample as usize);
    file.read_exact_at(first, 0)?;
    file.read_exact_at(last, length - sample)?;
    Ok(format!("{:016x} {length}", xxh3_64(&ends)))
}
