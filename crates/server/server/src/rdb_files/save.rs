//! Writes `dump.rdb` while clients continue to write.
//!
//! The file is a snapshot from the start of the save, and replaces the old file once it is complete
//! and synced. If the volume has no room for both, the old file is deleted first, which is safe
//! because the store still holds the data. If the save fails, the old file is
//! [set aside](super::outdated).

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::fs;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use aryavarth::DiskFullness;
use aryavarth_base::clock;
use aryavarth_base::heap::BulkJob;
use aryavarth_diagnostics::rdb_header::ServerFamily;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_os::files::create_private;
use aryavarth_settings::{Config, RdbFormat};
use aryavarth_types::rdb::Format;

use super::dump::Dump;
use super::dump::{FeatureCounts, is_snapshot_limit_error};
use super::outdated::{PreviousRdbFile, is_placeholder, outdated_rdb_path};
use super::own_files;
use super::space::{self, BoundedFile};
use crate::server::Server;

/// The data to include in an RDB file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RdbContent {
    Everything,
    /// Include only the function libraries.
    Functions,
}

/// What happens to a running save if the server shuts down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShutdownBehavior {
    Abort,
    Continue,
}

/// An error that prevented a new RDB file from being written.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {}: {source}; {}{retry}", path.display(), remedy(source))]
struct SaveError {
    path: PathBuf,
    source: io::Error,
    retry: &'static str,
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "enlarge the volume, remove any folders `segments-before-redis-*` and `redis-originals`, \
             or set `keep-replaced-data no`"
        }
        _ => "correct that",
    }
}

/// Returns the end of the message for a failed save, which tells the operator how to repeat it.
fn retry_advice(server: &Server) -> &'static str {
    match server.data.shutdown_signal().is_requested() {
        false => ", and then send SAVE",
        // A transient store does not outlive the process, so there is nothing left to save.
        true if server.transience.is_transient() => "",
        true => ", and then start the server again and stop it with SHUTDOWN SAVE",
    }
}

/// Writes a checkpoint and the RDB file. The caller must have called
/// [`Checkpoints::begin`](crate::rdb_files::state::Checkpoints::begin).
///
/// # Errors
/// Fails if the RDB file cannot be written or, on a server that writes no RDB file, if the
/// checkpoint fails. The error also appears in the log and in `INFO`.
pub(crate) fn save(server: &Server, at_shutdown: ShutdownBehavior) -> CommandResult {
    server.checkpoints.clear_save_request();
    let outcome = match server.data.checkpoint() {
        // Write the RDB file even if the checkpoint failed. The file does not depend on the
        // checkpoint, and it may fit on the disk once the old RDB file has been removed.
        checkpoint if server.checkpoints.is_file_saving_enabled() => {
            if let Err(error) = checkpoint {
                tracing::warn!(%error, "checkpoint failed: the next startup will take longer");
            }
            replace_file(server, at_shutdown)
        }
        checkpoint => checkpoint.map_err(CommandError::from),
    };
    match outcome {
        Ok(()) => {
            server
                .checkpoints
                .last_save
                .store(clock::wall_clock_now().as_secs(), Ordering::Relaxed);
            server.checkpoints.end(Ok(()));
            Ok(())
        }
        Err(error) => {
            // After a failed save, the old RDB file is normally renamed as outdated. Skip that if a
            // shutdown aborted the save, because `SHUTDOWN NOSAVE` must leave the file alone.
            let is_aborted = at_shutdown == ShutdownBehavior::Abort
                && server.data.shutdown_signal().is_requested();
            let error = if is_aborted { error } else { after_failure(server, error) };
            tracing::warn!(%error, "save failed");
            server.checkpoints.end(Err(error.to_string()));
            Err(error)
        }
    }
}

/// Sets the stale RDB file aside and schedules another save. Returns `error` with a note appended
/// that says what happened to the file.
fn after_failure(server: &Server, error: CommandError) -> CommandError {
    let config = server.config.snapshot();
    if !config.save.is_empty() {
        server.checkpoints.request_save();
    }
    let outdated = outdated_rdb_path(&config);
    let fate = match rename_rdb_if_outdated(server) {
        Ok(()) if !outdated.is_file() || is_placeholder(&outdated) => return error,
        Ok(()) => format!("the previous file is now {}", outdated.display()),
        Err(why) => format!("the previous file is outdated, and cannot be renamed: {why}"),
    };
    CommandError::new(format!("{error}; {fate}"))
}

/// Renames the RDB file to mark it as outdated if the data has changed since it was written. The
/// caller must have begun a save.
pub(super) fn rename_rdb_if_outdated(server: &Server) -> io::Result<()> {
    // Leave the file in place during a load or if the store is transient, because it may then be
    // the only complete copy of the data.
    let is_only_a_copy = !server.loading.is_active() && !server.transience.is_transient();
    let checkpoints = &server.checkpoints;
    if is_only_a_copy
        && checkpoints.is_file_saving_enabled()
        && checkpoints.unsaved_changes(&server.data) > 0
    {
        PreviousRdbFile::for_store(&server.config.snapshot(), server.data.store_id())
            .mark_outdated()?;
    }
    Ok(())
}

/// Returns the path of the RDB file.
pub(super) fn dump_path(config: &Config) -> PathBuf {
    config.dir.join(config.dbfilename.as_str())
}

/// Returns the temporary path at which a new RDB file is written.
pub(super) fn temporary_rdb_path(server: &Server, config: &Config) -> PathBuf {
    let mut unfinished = dump_path(config).into_os_string();
    if server.transience.is_transient() {
        // Make the name unique, because other transient servers may save in the same directory.
        unfinished.push(format!(".{}", server.instance.run_id));
    }
    unfinished.push(".tmp");
    unfinished.into()
}

fn replace_file(server: &Server, at_shutdown: ShutdownBehavior) -> CommandResult {
    let config = server.config.snapshot();
    let path = dump_path(&config);
    let unfinished = temporary_rdb_path(server, &config);
    let proceed = || match at_shutdown {
        ShutdownBehavior::Abort => check_running(&server.data),
        ShutdownBehavior::Continue => Ok(()),
    };
    let replace = || {
        let unlogged = server.checkpoints.unlogged_changes();
        let (dump, ()) = Dump::begin(server, BulkJob::Save, server.data.queue_ids(), || ())?;
        let sequence = dump.sequence;
        let file = NewFile::of(&config, dump, &proceed)?;
        let keys;
        if server.transience.is_transient() {
            keys = file.write(&unfinished, &proceed)?;
            super::transient::install_rdb(server, &unfinished, &path)?;
        } else {
            let previous = PreviousRdbFile::for_store(&config, server.data.store_id());
            make_room(server, &previous, || file.length(&proceed))?;
            keys = file.write(&unfinished, &proceed)?;
            own_files::install_rdb_file(&config, &unfinished, &path)?;
            if let Err(error) = previous.remove_outdated() {
                tracing::warn!(%error, "failed to remove the outdated RDB file");
            }
        }
        server.checkpoints.mark_saved_up_to(sequence, unlogged);
        tracing::info!(file = %path.display(), keys, "RDB file written");
        Ok(())
    };
    replace().map_err(|source: io::Error| {
        // Ignore errors, because the temporary file may never have been created.
        let _ = fs::remove_file(&unfinished);
        // A save that a shutdown has aborted leaves nothing for the operator to correct.
        if let Err(reason) = proceed() {
            return CommandError::from_reason(format!("the save was aborted because {reason}"));
        }
        // Report a full disk as the real cause, because the store invalidates snapshots when it
        // needs their space.
        let is_full = server.data.disk_space().is_ok_and(|it| it.fullness >= DiskFullness::Tight);
        let source = match is_full && is_snapshot_limit_error(&source) {
            true => io::Error::new(ErrorKind::StorageFull, "the disk is full"),
            false => source,
        };
        CommandError::from_reason(SaveError { path, source, retry: retry_advice(server) })
    })
}

/// Makes room on the volume for a new RDB file, removing the previous file if necessary. Fails if
/// the new file would not fit even then.
///
/// `length` returns the exact length of the new file. Computing it requires reading all data, so
/// `length` is called only if free space is tight.
fn make_room(
    server: &Server,
    previous: &PreviousRdbFile<'_>,
    length: impl FnOnce() -> io::Result<u64>,
) -> io::Result<()> {
    let directory = server.data.directory();
    let estimate = space::estimate_rdb_size(&server.data.store_stats(), previous.path());
    if space::free_space(directory) >= space::required_free_space(2 * estimate) {
        return Ok(());
    }
    let needed = space::required_free_space(length()?);
    let free = space::free_space(directory);
    if needed <= free {
        return Ok(());
    }
    if needed > free + previous.reclaimable_bytes() {
        return Err(space::insufficient_space_error(needed, free));
    }
    tracing::info!("the volume has no room for two RDB files: the previous one is removed first");
    previous.delete_to_free_space()
}

/// Returns an error if the server is shutting down.
pub(crate) fn check_running(data: &Data) -> io::Result<()> {
    match data.shutdown_signal().is_requested() {
        true => Err(io::Error::other("the server is shutting down")),
        false => Ok(()),
    }
}

/// Writes and syncs an RDB file, and returns the number of keys. `proceed` is called regularly and
/// can cancel the write.
pub(crate) fn write_file(
    config: &Config,
    dump: Dump,
    path: &Path,
    proceed: impl Fn() -> io::Result<()>,
) -> io::Result<u64> {
    NewFile::of(config, dump, &proceed)?.write(path, &proceed)
}

/// A snapshot of the data that is about to be written as an RDB file. Its methods regularly call a
/// `proceed` callback, and stop if it returns an error.
struct NewFile {
    dump: Dump,
    format: Format,
    /// The file's creation time, in seconds since the Unix epoch.
    created: String,
}

impl NewFile {
    fn of(
        config: &Config,
        mut dump: Dump,
        proceed: &impl Fn() -> io::Result<()>,
    ) -> io::Result<NewFile> {
        dump.header.lineage = own_files::detect_server_family(config);
        let format = choose_rdb_format(config, &dump, proceed)?;
        Ok(NewFile { dump, format, created: clock::wall_clock_now().as_secs().to_string() })
    }

    /// Computes the length that the RDB file will have, in bytes, without writing it.
    fn length(&self, proceed: &impl Fn() -> io::Result<()>) -> io::Result<u64> {
        let mut sink = Guarded { to: io::sink(), proceed, length: 0 };
        self.dump.write_rdb(&mut sink, self.format, &[("ctime", &self.created)])?;
        Ok(sink.length)
    }

    /// Writes and syncs the file. Returns the number of keys.
    fn write(self, path: &Path, proceed: &impl Fn() -> io::Result<()>) -> io::Result<u64> {
        let to = BufWriter::with_capacity(1 << 20, BoundedFile::new(create_private(path)?));
        let mut file = Guarded { to, proceed, length: 0 };
        let written = self.dump.write_rdb(&mut file, self.format, &[("ctime", &self.created)])?;
        file.flush()?;
        file.to.get_ref().sync()?;
        if written.lost_field_deadlines > 0 {
            let fields = written.lost_field_deadlines;
            tracing::warn!(
                fields,
                "the RDB file omits the expiry times of hash fields because of `rdb-format \
                 redis-7`"
            );
        }
        if written.lost_producers > 0 {
            let streams = written.lost_producers;
            tracing::warn!(streams, "the RDB file omits idempotent producers: see `rdb-format`");
        }
        Ok(written.keys)
    }
}

/// Returns the oldest RDB format that preserves all data, or the format that the operator has
/// configured.
pub(super) fn choose_rdb_format(
    config: &Config,
    dump: &Dump,
    proceed: impl FnMut() -> io::Result<()>,
) -> io::Result<Format> {
    Ok(match config.rdb_format {
        RdbFormat::Redis7 => Format::Redis7,
        RdbFormat::Redis7_4 => Format::Redis7_4,
        RdbFormat::Valkey9 => Format::Valkey9,
        RdbFormat::Auto => match dump.count_features(proceed)? {
            FeatureCounts { producers: streams @ 1.., .. } => {
                tracing::info!(
                    streams,
                    "streams have idempotent producers, so the RDB file needs Redis 8.6 or later: see `rdb-format`"
                );
                Format::Redis8_6
            }
            FeatureCounts { field_deadlines: 0, .. } => Format::Redis7,
            FeatureCounts { field_deadlines: fields, .. } => {
                let (format, reader) = match own_files::detect_server_family(config) {
                    ServerFamily::Redis => (Format::Redis7_4, "Redis 7.4"),
                    ServerFamily::Valkey => (Format::Valkey9, "Valkey 9"),
                };
                tracing::info!(
                    fields,
                    "hash fields have expiry times, so the RDB file needs {reader} or later: see \
                     `rdb-format`"
                );
                format
            }
        },
    })
}

/// A writer that counts the bytes written. It calls `proceed` before each write, and fails if that
/// call returns an error.
struct Guarded<W, P> {
    to: W,
    proceed: P,
    length: u64,
}

impl<W: Write, P: Fn() -> io::Result<()>> Write for Guarded<W, P> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.proceed)()?;
        let written = self.to.write(bytes)?;
        self.length += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}
