//! Finds the data that a Redis left in the directory of the server.

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use aryavarth::disk::OsDisk;
use aryavarth::{KvStore, SEGMENTS};
use aryavarth_diagnostics::known_files::OUTDATED;
use aryavarth_settings::{Config, Sources, Switch};
use aryavarth_types::append_only::files_of_manifest;
use rustix::fs::{FlockOperation, flock};

use super::load::LoadError;
use super::own_files::is_of_redis;
use super::{earlier_store, instances};

/// Its presence means that a load has begun and not ended.
pub(super) const MARK: &str = "loading-redis-data";
/// The content of the mark, for people who find it.
const EXPLANATION: &str = "A server is loading the data of a Redis from this directory, or was interrupted. The next \
                           start begins again with an empty store, and removes this file at the end.\n";

/// The kind of files that `appendonly` chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    Rdb,
    AppendOnly,
    /// It is not set, and the server was not started as a Redis, whose default is `no`.
    Open,
}

impl Choice {
    pub fn of(config: &Config, sources: &Sources) -> Choice {
        match config.given_appendonly() {
            Some(Switch::Yes) => Choice::AppendOnly,
            None if sources.redis.is_none() => Choice::Open,
            _ => Choice::Rdb,
        }
    }
}

/// Files to load, in this order.
pub(crate) struct Found {
    pub files: Vec<PathBuf>,
    pub mark: Mark,
}

impl Found {
    /// The length of all files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().filter_map(|path| fs::metadata(path).ok()).map(|file| file.len()).sum()
    }
}

/// The mark of a load that has not ended. Locked, so that a second server does not begin again meanwhile.
pub(crate) struct Mark {
    path: PathBuf,
    /// Has the lock.
    file: File,
}

impl Mark {
    /// Creates the mark on the disk, or takes over that of an interrupted load.
    pub(super) fn set(path: &Path) -> Result<Mark, LoadError> {
        let failed = |source| LoadError::Io { path: path.to_owned(), source };
        let options =
            File::options().create(true).truncate(false).read(true).write(true).open(path);
        Mark::lock(path, options.map_err(failed)?)
    }

    /// Takes over the mark of an interrupted load. `None` if there is none, also if another server has
    /// just completed its load: its store must not be removed.
    pub(super) fn left_at(path: &Path) -> Result<Option<Mark>, LoadError> {
        let failed = |source| LoadError::Io { path: path.to_owned(), source };
        let mark = match File::options().read(true).write(true).open(path) {
            Err(_) if !path.exists() => return Ok(None),
            opened => Mark::lock(path, opened.map_err(failed)?)?,
        };
        let has_name = mark.file.metadata().map_err(failed)?.nlink() > 0;
        Ok(has_name.then_some(mark))
    }

    fn lock(path: &Path, mut file: File) -> Result<Mark, LoadError> {
        let failed = |source| LoadError::Io { path: path.to_owned(), source };
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            let path = path.parent().unwrap_or(path).to_owned();
            return Err(LoadError::Locked { path });
        }
        // A crash may have left a part of the text, or zeros.
        let mut start = [0; 16];
        file.read_at(&mut start, 0).map_err(failed)?;
        if start.iter().zip(EXPLANATION.bytes()).any(|(found, own)| ![0, own].contains(found)) {
            return Err(LoadError::ForeignMark { path: path.to_owned() });
        }
        let written = file.write_all(EXPLANATION.as_bytes()).and_then(|()| file.sync_all());
        written.and_then(|()| sync_directory(path)).map_err(failed)?;
        Ok(Mark { path: path.to_owned(), file })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Removes the incomplete store after a failed load, so that the directory is as it was before.
    ///
    /// # Errors
    /// [`LoadError`]. The next start tries again.
    pub fn abandon(&self) -> Result<(), LoadError> {
        let path = self.path();
        let directory = path.parent().unwrap_or(path);
        remove_store(directory)?;
        let failed = |source| LoadError::Io { path: path.to_owned(), source };
        // First, as a start that finds the mark removes the store.
        self.clear().map_err(failed)?;
        earlier_store::move_back(directory).map_err(failed)
    }

    /// Removes the mark from the disk. From then on, the store is the data.
    pub fn clear(&self) -> io::Result<()> {
        fs::remove_file(&self.path)?;
        sync_directory(&self.path)
    }
}

/// Finds the data to load: at the first start, or if an earlier load was interrupted. Then the store is removed,
/// and the mark is set.
///
/// # Errors
/// [`LoadError`].
pub(crate) fn find(
    config: &Config,
    sources: &Sources,
    directory: &Path,
) -> Result<Option<Found>, LoadError> {
    let mark_path = directory.join(MARK);
    let failed = |path: &Path, source| LoadError::Io { path: path.to_owned(), source };
    let mark = Mark::left_at(&mark_path)?;
    if mark.is_some() {
        tracing::warn!("an earlier load of Redis data was interrupted: starting over");
        remove_store(directory)?;
    } else if !matches!(KvStore::folder(&OsDisk::new(), directory), Ok(None)) {
        // If the directory cannot be read, opening the store says why.
        return Ok(None);
    }
    let files = files_to_load(config, sources, directory)?;
    match (files.is_empty(), mark) {
        (true, Some(mark)) => {
            mark.clear().map(|()| None).map_err(|source| failed(&mark_path, source))
        }
        (true, None) => Ok(None),
        (false, Some(mark)) => Ok(Some(Found { files, mark })),
        (false, None) => Ok(Some(Found { files, mark: Mark::set(&mark_path)? })),
    }
}

/// If there are an RDB file and an append-only file, `appendonly` chooses between them, as in Redis.
pub(super) fn files_to_load(
    config: &Config,
    sources: &Sources,
    directory: &Path,
) -> Result<Vec<PathBuf>, LoadError> {
    let rdb_file = directory.join(config.dbfilename.as_str());
    let choice = Choice::of(config, sources);
    if choice == Choice::Rdb && rdb_file.is_file() {
        return Ok(vec![rdb_file]);
    }
    // Without its own kind, a Redis starts empty. This server takes the other kind, unless another
    // server may have written it, as `BGREWRITEAOF` does without `appendonly`.
    if choice == Choice::Rdb && instances::is_any_waiting(&config.dir) {
        return Ok(Vec::new());
    }
    let append_only = append_only(config, directory)?;
    let is_taken = choice == Choice::AppendOnly && instances::is_rdb_file_taken(config);
    // A Redis without `appendonly` has continued after a shutdown of this server.
    let is_newer = choice == Choice::Open
        && is_of_redis(&rdb_file)
        && !append_only.iter().any(|file| is_of_redis(file));
    let loads_rdb_file = rdb_file.is_file() && !is_taken && (append_only.is_empty() || is_newer);
    Ok(if loads_rdb_file { vec![rdb_file] } else { append_only })
}

/// Removes the store that an interrupted load has created, but no files of another program.
fn remove_store(directory: &Path) -> Result<(), LoadError> {
    let failed = |source| LoadError::Io { path: directory.join(SEGMENTS), source };
    match KvStore::folder(&OsDisk::new(), directory) {
        // A load creates its store there. An older store may have another folder.
        Ok(Some(folder)) if folder.ends_with(SEGMENTS) => {
            fs::remove_dir_all(folder).map_err(failed)
        }
        Ok(_) => Ok(()),
        Err(error) => Err(failed(io::Error::other(error))),
    }
}

/// The files of the append-only log; empty if there is none.
fn append_only(config: &Config, directory: &Path) -> Result<Vec<PathBuf>, LoadError> {
    let folder = directory.join(config.appenddirname.as_str());
    let name = config.appendfilename.as_str();
    let manifest = folder.join(format!("{name}.manifest"));
    match fs::read_to_string(&manifest) {
        Ok(text) if text.starts_with(OUTDATED) => Err(LoadError::Outdated { path: manifest }),
        Ok(text) => {
            let names = files_of_manifest(&text);
            let names = names.ok_or_else(|| LoadError::Manifest { path: manifest.clone() })?;
            // A server that never wrote anything has empty files.
            let files: Vec<PathBuf> = names.iter().map(|name| folder.join(name)).collect();
            let is_empty = |path: &PathBuf| fs::metadata(path).is_ok_and(|file| file.len() == 0);
            Ok(if files.iter().all(is_empty) { Vec::new() } else { files })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // Releases before 7.0.
            let file = directory.join(name);
            let has_data = fs::metadata(&file).is_ok_and(|file| file.is_file() && file.len() > 0);
            Ok(if has_data { vec![file] } else { Vec::new() })
        }
        Err(source) => Err(LoadError::Io { path: manifest, source }),
    }
}

/// Makes the names in the directory of `file` durable.
pub(super) fn sync_directory(file: &Path) -> io::Result<()> {
    File::open(file.parent().unwrap_or(Path::new(".")))?.sync_all()
}
