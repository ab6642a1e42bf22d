//! Finds the data files that Redis left in the server's directory.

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
use aryavarth_diagnostics::known_files::{LOAD_MARKER_FILE, OUTDATED_MANIFEST_LINE};
use aryavarth_settings::{Config, ConfigSources, Switch};
use aryavarth_types::append_only::manifest_file_names;
use rustix::fs::{FlockOperation, flock};

use super::load::LoadError;
use super::own_files::was_written_by_redis;
use super::{earlier_store, instances};

/// The content of the marker file, which explains it to anyone who finds it.
const EXPLANATION: &str = "A server is loading the data of a Redis from this directory, or was interrupted. The next \
                           start begins again with an empty store, and removes this file at the end.\n";

/// The kind of data files that the `appendonly` setting selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataFileChoice {
    Rdb,
    AppendOnly,
    /// `appendonly` is unset, so neither the RDB file nor the append-only files are preferred. A
    /// server invoked as `redis-server` never gets this value, because its `appendonly` defaults to
    /// `no`.
    Open,
}

impl DataFileChoice {
    pub fn from_config(config: &Config, sources: &ConfigSources) -> DataFileChoice {
        match config.configured_appendonly() {
            Some(Switch::Yes) => DataFileChoice::AppendOnly,
            None if sources.redis.is_none() => DataFileChoice::Open,
            _ => DataFileChoice::Rdb,
        }
    }
}

/// The Redis data files to load, in order, together with the marker file that indicates an
/// unfinished load.
pub(crate) struct RedisFilesToLoad {
    pub files: Vec<PathBuf>,
    pub mark: LoadMarker,
}

impl RedisFilesToLoad {
    /// Returns the total size of the files in bytes.
    pub fn total_bytes(&self) -> u64 {
        self.files.iter().filter_map(|path| fs::metadata(path).ok()).map(|file| file.len()).sum()
    }
}

/// The marker file of an unfinished load. It is locked so that a second server cannot restart the
/// load concurrently.
pub(crate) struct LoadMarker {
    path: PathBuf,
    /// The open marker file, which holds the lock.
    file: File,
}

impl LoadMarker {
    /// Creates the marker file, or takes over the one left by an interrupted load.
    pub(super) fn create(path: &Path) -> Result<LoadMarker, LoadError> {
        let failed = |source| LoadError::Io { path: path.to_owned(), source };
        let options =
            File::options().create(true).truncate(false).read(true).write(true).open(path);
        LoadMarker::lock(path, options.map_err(failed)?)
    }

    /// Locks the marker file left by an interrupted load, or returns `None` if there is no marker.
    /// Also returns `None` if another server has just completed the load, because the caller would
    /// otherwise delete that server's store.
    pub(super) fn lock_existing(path: &Path) -> Result<Option<LoadMarker>, LoadError> {
        let failed = |source| LoadError::Io { path: path.to_owned(), source };
        let mark = match File::options().read(true).write(true).open(path) {
            Err(_) if !path.exists() => return Ok(None),
            opened => LoadMarker::lock(path, opened.map_err(failed)?)?,
        };
        let has_name = mark.file.metadata().map_err(failed)?.nlink() > 0;
        Ok(has_name.then_some(mark))
    }

    fn lock(path: &Path, mut file: File) -> Result<LoadMarker, LoadError> {
        let failed = |source| LoadError::Io { path: path.to_owned(), source };
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            let path = path.parent().unwrap_or(path).to_owned();
            return Err(LoadError::Locked { path });
        }
        // Accept a marker whose text was truncated or zero-filled by a crash.
        let mut start = [0; 16];
        file.read_at(&mut start, 0).map_err(failed)?;
        if start.iter().zip(EXPLANATION.bytes()).any(|(found, own)| ![0, own].contains(found)) {
            return Err(LoadError::ForeignMark { path: path.to_owned() });
        }
        let written = file.write_all(EXPLANATION.as_bytes()).and_then(|()| file.sync_all());
        written.and_then(|()| sync_directory(path)).map_err(failed)?;
        Ok(LoadMarker { path: path.to_owned(), file })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Deletes the incomplete store after a failed load, restoring the directory to its previous
    /// state.
    ///
    /// # Errors
    /// Returns a [`LoadError`] if the cleanup fails. The next startup then tries again.
    pub fn roll_back_load(&self) -> Result<(), LoadError> {
        let path = self.path();
        let directory = path.parent().unwrap_or(path);
        remove_store(directory)?;
        let failed = |source| LoadError::Io { path: path.to_owned(), source };
        // Remove the marker of the unfinished load before moving the old store back, because a
        // server that finds the marker at startup deletes the store.
        self.clear().map_err(failed)?;
        earlier_store::restore_previous_store(directory).map_err(failed)
    }

    /// Deletes the marker file, after which the store is the authoritative copy of the data.
    pub fn clear(&self) -> io::Result<()> {
        fs::remove_file(&self.path)?;
        sync_directory(&self.path)
    }
}

/// Finds the files to load on the first startup or after an interrupted load. Deletes any
/// incomplete store, and sets the load marker if there is something to load.
///
/// # Errors
/// Returns a [`LoadError`] if the files or the marker cannot be used.
pub(crate) fn find_redis_files(
    config: &Config,
    sources: &ConfigSources,
    directory: &Path,
) -> Result<Option<RedisFilesToLoad>, LoadError> {
    let mark_path = directory.join(LOAD_MARKER_FILE);
    let failed = |path: &Path, source| LoadError::Io { path: path.to_owned(), source };
    let mark = LoadMarker::lock_existing(&mark_path)?;
    if mark.is_some() {
        tracing::warn!("an earlier load of Redis data was interrupted: starting over");
        remove_store(directory)?;
    } else if !matches!(KvStore::find_store_folder(&OsDisk::new(), directory), Ok(None)) {
        // If the directory is unreadable, the error is reported when the store is opened.
        return Ok(None);
    }
    let files = files_to_load(config, sources, directory)?;
    match (files.is_empty(), mark) {
        (true, Some(mark)) => {
            mark.clear().map(|()| None).map_err(|source| failed(&mark_path, source))
        }
        (true, None) => Ok(None),
        (false, Some(mark)) => Ok(Some(RedisFilesToLoad { files, mark })),
        (false, None) => {
            Ok(Some(RedisFilesToLoad { files, mark: LoadMarker::create(&mark_path)? }))
        }
    }
}

/// Returns the files to load. If both RDB and append-only files exist, `appendonly` chooses between
/// them, as in Redis.
pub(super) fn files_to_load(
    config: &Config,
    sources: &ConfigSources,
    directory: &Path,
) -> Result<Vec<PathBuf>, LoadError> {
    let rdb_file = directory.join(config.dbfilename.as_str());
    let choice = DataFileChoice::from_config(config, sources);
    if choice == DataFileChoice::Rdb && rdb_file.is_file() {
        return Ok(vec![rdb_file]);
    }
    // Unlike Redis, which would start empty, fall back to the other kind of data file if the
    // configured kind is missing. Do not fall back if other servers share the directory, because
    // one of them may have written the append-only files with `BGREWRITEAOF`.
    if choice == DataFileChoice::Rdb && instances::has_inactive_stores(&config.dir) {
        return Ok(Vec::new());
    }
    let append_only = append_only(config, directory)?;
    let is_taken =
        choice == DataFileChoice::AppendOnly && instances::is_rdb_used_by_other_server(config);
    // Prefer the RDB file if Redis has run without `appendonly` since this server shut down.
    let is_newer = choice == DataFileChoice::Open
        && was_written_by_redis(&rdb_file)
        && !append_only.iter().any(|file| was_written_by_redis(file));
    let loads_rdb_file = rdb_file.is_file() && !is_taken && (append_only.is_empty() || is_newer);
    Ok(if loads_rdb_file { vec![rdb_file] } else { append_only })
}

/// Deletes the store created by an interrupted load, leaving other programs' files alone.
fn remove_store(directory: &Path) -> Result<(), LoadError> {
    let failed = |source| LoadError::Io { path: directory.join(SEGMENTS), source };
    match KvStore::find_store_folder(&OsDisk::new(), directory) {
        // A load always creates its store in `segments`, whereas an older store may be in another
        // folder.
        Ok(Some(folder)) if folder.ends_with(SEGMENTS) => {
            fs::remove_dir_all(folder).map_err(failed)
        }
        Ok(_) => Ok(()),
        Err(error) => Err(failed(io::Error::other(error))),
    }
}

/// Returns the append-only files in load order, or an empty list if there are none.
fn append_only(config: &Config, directory: &Path) -> Result<Vec<PathBuf>, LoadError> {
    let folder = directory.join(config.appenddirname.as_str());
    let name = config.appendfilename.as_str();
    let manifest = folder.join(format!("{name}.manifest"));
    match fs::read_to_string(&manifest) {
        Ok(text) if text.starts_with(OUTDATED_MANIFEST_LINE) => {
            Err(LoadError::Outdated { path: manifest })
        }
        Ok(text) => {
            let names = manifest_file_names(&text);
            let names = names.ok_or_else(|| LoadError::Manifest { path: manifest.clone() })?;
            // Ignore the files if they are all empty, as they are if the server never wrote
            // anything.
            let files: Vec<PathBuf> = names.iter().map(|name| folder.join(name)).collect();
            let is_empty = |path: &PathBuf| fs::metadata(path).is_ok_and(|file| file.len() == 0);
            Ok(if files.iter().all(is_empty) { Vec::new() } else { files })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // Redis versions before 7.0 use a single file without a manifest.
            let file = directory.join(name);
            let has_data = fs::metadata(&file).is_ok_and(|file| file.is_file() && file.len() > 0);
            Ok(if has_data { vec![file] } else { Vec::new() })
        }
        Err(source) => Err(LoadError::Io { path: manifest, source }),
    }
}

/// Syncs the directory that contains `file`, making its entries durable.
pub(super) fn sync_directory(file: &Path) -> io::Result<()> {
    File::open(file.parent().unwrap_or(Path::new(".")))?.sync_all()
}
