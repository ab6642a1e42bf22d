//! Loads Redis data files by running commands. The keys of an RDB file become `RESTORE` commands,
//! and an append-only file is replayed as is.

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_base::clock;
use aryavarth_base::heap::BulkJob;
use aryavarth_diagnostics::known_files::{StoreOrigin, digest_cancellable};
use aryavarth_os::process::usable_memory;
use aryavarth_resp::{ErrorKind, cmd};
use aryavarth_settings::{Config, Switch};
use aryavarth_types::append_only::{AofCommandReader, AofReadError};
use aryavarth_types::catalog::{self, CatalogEntry};
use aryavarth_types::rdb::{RdbError, RdbItem, RdbReader, catalog_entry_from_library, is_rdb_file};

use super::applier::{CommandApplier, RejectedCommand, rdb_item_to_commands, spool_file_factory};
use super::found::RedisFilesToLoad;
use super::indexes::{IndexFlushDetector, drop_indexes_except};
use super::recent_keys::RecentKeys;
use super::save::{check_running, dump_path};
use super::{own_files, space};
use crate::server::Server;

/// Loads and restores add libraries in batches of this many bytes, because every change copies and
/// stores the whole catalog.
pub(crate) const LIBRARY_BATCH_BYTES: usize = 4 << 20;
/// Maximum number of command batches in flight during a load.
const BATCHES_IN_FLIGHT: usize = 2;
/// Interval between progress messages in the log, in seconds.
const REPORT_INTERVAL: u64 = 5;

/// An error that prevents Redis data files from being loaded. Each message tells the operator what
/// to do.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot load {}: {error}; {}", path.display(), ways_out(error))]
    Rdb { path: PathBuf, error: RdbError },
    #[error("cannot load {}: {error}; to start without all later writes, keep a copy of the \
             file and truncate it at that offset", path.display())]
    Commands { path: PathBuf, error: AofReadError },
    #[error("cannot load {}: not a manifest of append-only files; to start without them, move \
             their directory elsewhere", path.display())]
    Manifest { path: PathBuf },
    #[error("cannot load {}: the files lack later writes of their store, as they were copied without \
             BGREWRITEAOF, or after a crash; use the folder `segments` of that server, or remove \
             the first line to lose these writes", path.display())]
    Outdated { path: PathBuf },
    #[error("cannot load {} at offset {offset}: {detail}; {}", path.display(), after_refusal(*kind))]
    Refused { path: PathBuf, offset: u64, kind: ErrorKind, detail: String },
    #[error("another server loads the data of Redis in {}: wait for it, or stop it", path.display())]
    Locked { path: PathBuf },
    #[error("{} has a reserved name, but other content: move it elsewhere", path.display())]
    ForeignMark { path: PathBuf },
    #[error("cannot use {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// The advice shown to the operator after a load error. If old data is present, the server never
/// starts with an empty dataset unless the operator explicitly chooses that.
const WAYS_OUT: &str = "to load what can be read, start once with the variable ARYAVARTH_SKIP_UNREADABLE=yes; to start \
                        without this file, move it to another directory";
/// Maximum number of skipped items that are logged individually.
const MOST_REPORTED: u64 = 100;

/// Returns advice on how the user can recover from an RDB error. For most errors, the advice does
/// not suggest skipping the rest of the file, because the number of keys that would be lost is
/// unknown.
fn ways_out(error: &RdbError) -> &'static str {
    match error {
        RdbError::Checksum { .. } => WAYS_OUT,
        _ => {
            "the number of keys in the rest is unknown: to start without this file, move it to \
             another directory; `aryavarth --dir NEW import FILE` then copies the keys before \
             that place"
        }
    }
}

/// Returns advice for a rejected command. Skipping is not suggested if the store is out of space,
/// because it would not help.
fn after_refusal(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::DiskFull => {
            "enlarge the volume, or remove what earlier loads have kept: the folders \
             `segments-before-redis-*` and `redis-originals`. If the files replace a store that you no \
             longer need, start once with the variable ARYAVARTH_KEEP_REPLACED_DATA=no, which removes \
             that store before the load"
        }
        ErrorKind::OutOfMemory => "give the server more memory",
        _ => WAYS_OUT,
    }
}

/// Loads all files, makes the data durable, and then lets clients in.
///
/// # Errors
/// Returns a [`LoadError`] if loading fails, after which the server must shut down.
pub(crate) fn load(server: &Arc<Server>, found: &RedisFilesToLoad) -> Result<(), LoadError> {
    // Ignore errors here, because the load itself reports an unreadable file.
    let content = digest_cancellable(&found.files, || check_running(&server.data)).ok();
    read_files(server, &found.files)?;
    server.data.sync().map_err(|error| wrong(found.mark.path(), io::Error::other(error)))?;
    let config = server.config.snapshot();
    let sequence = server.data.last_sequence();
    super::divergence::record_known_files(&config, server.config.sources(), &found.files);
    // Record which files the store was loaded from. Errors can be ignored, because without this
    // record the next load preserves the store, which is always safe.
    let _ = own_files::update_known_files(&config, |known| {
        known.set_origin(content.map(|digest| StoreOrigin { digest, sequence: sequence.0 }));
        Ok(())
    });
    if found.files == [dump_path(&config)] {
        server.checkpoints.mark_saved_up_to(sequence, 0);
    }
    // Remove the marker before clients can write. Otherwise the next startup would discard their
    // writes.
    found.mark.clear().map_err(|source| wrong(found.mark.path(), source))?;
    if let Err(error) = super::earlier_store::archive_previous_store(&config.dir) {
        tracing::warn!(%error, "failed to rename the earlier store: the next startup will retry");
    }
    own_files::take_ownership_of_files(&config, server.config.sources());
    space::warn_if_volume_too_small(&config, &server.data.store_stats());
    server.loading.end();
    Ok(())
}

/// Verifies that the RDB parts of these files can be read to the end, without storing anything.
/// This prevents a store from being deleted in favor of a truncated or corrupt file.
pub(super) fn check_readable(config: &Config, files: &[PathBuf]) -> Result<(), LoadError> {
    for path in files {
        let file = File::open(path).map_err(|source| wrong(path, source))?;
        let mut file = BufReader::with_capacity(1 << 20, file);
        let is_rdb = is_rdb_file(file.fill_buf().map_err(|source| wrong(path, source))?);
        if !is_rdb && *path != dump_path(config) {
            continue;
        }
        let failed = |error| LoadError::Rdb { path: path.clone(), error };
        let mut reader = RdbReader::open_aof_base(file, MAX_VALUE_LENGTH)
            .map_err(failed)?
            .with_memory_limit(input_memory_limit())
            .with_chunked_reading(spool_file_factory(config.dir.clone()));
        loop {
            let _step = BulkJob::Load.begin_step();
            match reader.read_item() {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(RdbError::Checksum { .. }) if config.skip_unreadable == Switch::Yes => break,
                Err(error) => return Err(failed(error)),
            }
        }
    }
    Ok(())
}

/// Writes the keys of the files to the store. Returns the number of skipped items.
pub(super) fn read_files(server: &Arc<Server>, files: &[PathBuf]) -> Result<u64, LoadError> {
    // Nothing expires during the load: a later command may extend a lifetime, or depend on the key.
    server.data.expiry_clock().stop();
    let directory = server.spool_directory();
    let applier =
        CommandApplier::open(&server.workers).map_err(|source| wrong(&directory, source))?;
    let mut loader = Loader {
        directory,
        server,
        flushes: IndexFlushDetector { has_search: false },
        applier,
        keys: RecentKeys::default(),
        path: PathBuf::new(),
        before: 0,
        reported: clock::monotonic_now().as_secs(),
        skips: server.config.snapshot().skip_unreadable == Switch::Yes,
        skipped: 0,
        must_be_rdb: false,
        may_be_truncated: false,
    };
    for (number, path) in files.iter().enumerate() {
        tracing::info!(file = %path.display(), "loading Redis data");
        path.clone_into(&mut loader.path);
        let config = server.config.snapshot();
        loader.must_be_rdb = path.ends_with(config.dbfilename.as_str());
        loader.may_be_truncated =
            number + 1 == files.len() && config.aof_load_truncated == Switch::Yes;
        loader.file()?;
    }
    server.data.expiry_clock().correct_and_start(0);
    let seconds = server.loading.elapsed_seconds();
    let skipped = loader.skipped;
    tracing::info!(
        keys = server.data.databases().key_count(),
        skipped,
        seconds,
        "Redis data loaded"
    );
    Ok(skipped)
}

fn wrong(path: &Path, source: io::Error) -> LoadError {
    LoadError::Io { path: path.to_owned(), source }
}

/// Counts how many of the remaining items in the RDB file also cannot be loaded, and appends that
/// count to `reason`.
fn with_others(reason: String, mut reader: RdbReader<impl BufRead>) -> String {
    let items = std::iter::from_fn(|| reader.read_item().ok().flatten());
    match items.map(rdb_item_to_commands).filter(Result::is_err).count() {
        0 => reason,
        others => format!("{reason}; further keys or data that cannot be kept: {others}"),
    }
}

/// Consecutive libraries of an RDB file, which are loaded by one command.
#[derive(Default)]
struct LibraryBatch {
    entries: Vec<CatalogEntry>,
    bytes: usize,
    /// The offset of the first library in the file, or `None` if the batch is empty.
    offset: Option<u64>,
}

impl LibraryBatch {
    fn push(&mut self, entry: CatalogEntry, offset: u64) {
        self.offset.get_or_insert(offset);
        self.bytes += entry.max_encoded_length();
        self.entries.push(entry);
    }

    fn send(&mut self, applier: &mut CommandApplier<'_>) {
        let Some(offset) = self.offset else { return };
        let payload = catalog::encode(&std::mem::take(self).entries);
        applier.add(&cmd("FUNCTION").arg("RESTORE").arg(payload).arg("REPLACE"), offset);
    }
}

struct Loader<'s> {
    server: &'s Server,
    flushes: IndexFlushDetector,
    applier: CommandApplier<'static>,
    keys: RecentKeys,
    /// The store's directory, in which temporary spool files are created.
    directory: PathBuf,
    /// Path of the file that is being loaded.
    path: PathBuf,
    /// Total size of the files already loaded, in bytes.
    before: u64,
    /// When progress was last logged, in seconds on the monotonic clock.
    reported: u64,
    /// Whether to skip unreadable data. Otherwise the first error aborts the load.
    skips: bool,
    /// Number of keys, commands and other data that were skipped.
    skipped: u64,
    /// Whether the current file must be parsed as RDB because of its name. An empty RDB file would
    /// otherwise pass as a valid append-only file.
    must_be_rdb: bool,
    /// Whether the last command of the current file may be incomplete.
    may_be_truncated: bool,
}

impl Loader<'_> {
    fn file(&mut self) -> Result<(), LoadError> {
        let path = self.path.clone();
        let failed = |source| wrong(&path, source);
        let file = File::open(&path).map_err(failed)?;
        let length = file.metadata().map_err(failed)?.len();
        let mut file = BufReader::with_capacity(1 << 20, file);
        if self.must_be_rdb {
            // Ignore any bytes after the end of the RDB data, as Redis does.
            self.rdb_file(file)?;
        } else if is_rdb_file(file.fill_buf().map_err(failed)?) {
            let (rest, offset) = self.rdb_file(file)?;
            self.commands(rest, offset)?;
        } else {
            self.commands(file, 0)?;
        }
        self.flush(0)?;
        self.before += length;
        Ok(())
    }

    /// Loads RDB data, and returns the rest of the input together with its offset.
    fn rdb_file<R: BufRead>(&mut self, file: R) -> Result<(R, u64), LoadError> {
        let path = self.path.clone();
        let failed = |error| LoadError::Rdb { path: path.clone(), error };
        let mut reader = RdbReader::open_aof_base(file, MAX_VALUE_LENGTH)
            .map_err(failed)?
            .with_memory_limit(input_memory_limit())
            .with_chunked_reading(spool_file_factory(self.directory.clone()));
        let mut offset = reader.offset();
        let mut libraries = LibraryBatch::default();
        loop {
            let _step = BulkJob::Load.begin_step();
            let before = reader.offset();
            let read = reader.read_item();
            // Only update the offset if the reader has consumed input. An item that was already
            // buffered would otherwise be given the next key's offset.
            if reader.offset() > before {
                offset = before;
            }
            self.flushes.has_search |=
                matches!(read, Ok(Some(RdbItem::Index(_) | RdbItem::Dictionary(_))));
            if let Ok(Some(item)) = &read {
                self.keys.record_item(offset, item);
            }
            let is_library = matches!(read, Ok(Some(RdbItem::Library(_))));
            if !is_library || libraries.bytes >= LIBRARY_BATCH_BYTES {
                libraries.send(&mut self.applier);
            }
            match read {
                Ok(None) => break,
                // A batch fails as a whole, so libraries that may be skipped are sent individually.
                Ok(Some(RdbItem::Library(code))) if !self.skips => {
                    libraries.push(catalog_entry_from_library(code), offset);
                }
                Ok(Some(item)) => match rdb_item_to_commands(item) {
                    Ok(commands) => commands.iter().for_each(|it| self.applier.add(it, offset)),
                    Err(detail) if self.skips => self.skip(self.refused(offset, detail))?,
                    Err(detail) => return Err(self.refused(offset, with_others(detail, reader))),
                },
                Err(error @ RdbError::Checksum { .. }) => {
                    self.skip(failed(error))?;
                    break;
                }
                Err(error) => return Err(failed(error)),
            }
            self.send_if_full(offset)?;
        }
        self.flush(0)?;
        let offset = reader.offset();
        for removal in std::mem::take(&mut self.keys).into_delete_commands() {
            self.applier.add(&removal, offset);
        }
        // The next file begins with database 0.
        self.select_first(offset)?;
        Ok((reader.into_inner(), offset))
    }

    fn select_first(&mut self, offset: u64) -> Result<(), LoadError> {
        self.applier.add(&cmd("SELECT").number_arg(0), offset);
        self.send_if_full(offset)
    }

    /// Logs `error` and continues if `skip-unreadable` is set. Otherwise returns the error.
    fn skip(&mut self, error: LoadError) -> Result<(), LoadError> {
        if !self.skips {
            return Err(error);
        }
        self.skipped += 1;
        if self.skipped <= MOST_REPORTED {
            let text = error.to_string();
            let what = text.strip_suffix(WAYS_OUT).unwrap_or(&text).trim_end_matches("; ");
            tracing::warn!("skipped: {what}");
        }
        Ok(())
    }

    fn refused(&self, offset: u64, detail: String) -> LoadError {
        self.rejection_error(RejectedCommand::unsupported(offset, detail))
    }

    fn rejection_error(&self, command: RejectedCommand) -> LoadError {
        let RejectedCommand { offset, kind, error } = command;
        LoadError::Refused { path: self.path.clone(), offset, kind, detail: error }
    }

    /// Runs the commands of an append-only file. The last one may be truncated, as after a power
    /// cut.
    fn commands(&mut self, file: impl BufRead, from: u64) -> Result<(), LoadError> {
        let mut commands =
            AofCommandReader::new(file, from).with_memory_limit(input_memory_limit());
        loop {
            let _step = BulkJob::Load.begin_step();
            let offset = commands.offset();
            let mut kept_indexes = None;
            let added = self.applier.add_encoded_commands(offset, |batch| {
                let start = batch.len();
                let count = commands.read_next_command(batch);
                count.inspect(|_| kept_indexes = self.flushes.detect_flush(&batch[start..]))
            });
            if let Some(kept) = kept_indexes {
                self.flush(0)?;
                drop_indexes_except(self.server, &kept)
                    .map_err(|error| wrong(&self.path, io::Error::other(error.to_string())))?;
            }
            match added {
                Ok(0) => break,
                Ok(_) => self.send_if_full(offset)?,
                Err(AofReadError::Truncated { offset }) if self.may_be_truncated => {
                    let file = self.path.display();
                    tracing::warn!(%file, offset, "the last command is truncated: ignored");
                    break;
                }
                Err(error) => {
                    // Flush first, so that the rejection of an earlier command is reported before
                    // this error.
                    self.flush(0)?;
                    // This error cannot be skipped, because the start of the next command is
                    // unknown.
                    return Err(LoadError::Commands { path: self.path.clone(), error });
                }
            }
        }
        if commands.offset() > from {
            self.select_first(commands.offset())?;
        }
        Ok(())
    }

    fn send_if_full(&mut self, offset: u64) -> Result<(), LoadError> {
        if !self.applier.is_full() {
            return Ok(());
        }
        self.flush(BATCHES_IN_FLIGHT - 1)?;
        self.report(offset);
        Ok(())
    }

    fn flush(&mut self, in_flight: usize) -> Result<(), LoadError> {
        let refused = self.applier.flush(in_flight).map_err(|source| wrong(&self.path, source))?;
        for command in self.keys.annotate_rejections(refused, in_flight) {
            let is_lasting = command.is_permanent();
            let error = self.rejection_error(command);
            if is_lasting { self.skip(error)? } else { return Err(error) }
        }
        Ok(())
    }

    fn report(&mut self, offset: u64) {
        let loading = &self.server.loading;
        loading.loaded_bytes.store(self.before + offset, Ordering::Relaxed);
        let now = clock::monotonic_now().as_secs();
        if now >= self.reported + REPORT_INTERVAL {
            self.reported = now;
            let percent = (loading.loaded_fraction() * 100.0) as u64;
            tracing::info!(percent, file = %self.path.display(), "loading Redis data");
        }
    }
}

/// Returns the maximum memory in bytes for one value, command or transaction read from a file or a
/// replication source.
pub(crate) fn input_memory_limit() -> u64 {
    aryavarth_keyspace::memory::input_memory_limit(usable_memory())
}
