//! Schedules automatic saves of the RDB file: at the configured save points, after `FLUSHALL`, and
//! at shutdown.
//!
//! A save that is due is never skipped. A shortage of memory is no reason to skip it, because it
//! reads one key at a time. If the volume is too small, it fails like any other save.

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth::Sequence;
use aryavarth_base::clock;
use aryavarth_base::heap::BulkJob;
use aryavarth_diagnostics::rdb_header::RdbOriginHeader;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_settings::{Config, ConfigSources, SavePoints, Switch};
use aryavarth_topology::Mode;

use super::append_only::AppendOnlyFiles;
use super::dump::Dump;
use super::outdated::outdated_rdb_path;
use super::save::{
    ShutdownBehavior, dump_path, rename_rdb_if_outdated, save, temporary_rdb_path, write_file,
};
use super::{instances, own_files};
use crate::rdb_files::state::{Checkpoints, SaveOnShutdown};
use crate::server::Server;

/// How often the save points are checked.
const TICK: Duration = Duration::from_millis(250);
/// The delay before retrying a failed save, as a multiple of the time that the failed save took.
/// This prevents a persistent failure from keeping the disk busy.
const RETRY_FACTOR: u32 = 10;
const MIN_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How often the list of known files is refreshed. If a data file was deleted or rewritten at least
/// this long before a crash, the next startup does not mistake that change for an operator's
/// request to restore data.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// Applies Redis's defaults for `save` and `appendonly` to a standalone server that was invoked as
/// Redis. The default for `save` also applies to any other server that has an RDB file, even one
/// that has been renamed as outdated.
pub(crate) fn apply_redis_defaults(config: &mut Config, sources: &ConfigSources) {
    let path = dump_path(config);
    let is_redis = sources.redis.is_some() && config.cluster == Switch::No;
    if is_redis && config.configured_appendonly().is_none() {
        config.appendonly = Switch::No;
    }
    if !path.is_file() && config.configured_save_points().is_some() {
        return;
    }
    if !path.is_file() && !is_redis && !outdated_rdb_path(config).is_file() {
        return;
    }
    match config.configured_save_points() {
        None => config.save = SavePoints::redis_default(),
        Some(points) if points.is_empty() => tracing::warn!(
            file = %path.display(),
            "the RDB file lacks later writes until the next SAVE, because `save` is empty"
        ),
        Some(_) => {}
    }
}

/// Enables the writing of RDB files. Must be called before clients are served.
pub(crate) fn enable_rdb_saves(server: &Server) {
    let config = server.config.snapshot();
    let path = dump_path(&config);
    let is_own = own_files::was_written_by_this_store(&config, &path);
    let saved = match RdbOriginHeader::from_file(&path).sequence.filter(|_| is_own) {
        Some(sequence) => sequence,
        None if path.exists() || !config.save.is_empty() => Sequence(0),
        None => server.data.last_sequence(),
    };
    server.checkpoints.mark_saved_up_to(saved, 0);
    // Use the file's modification time as the time of the last save. Otherwise a server that
    // restarts often would never reach a save point.
    let written = path.metadata().and_then(|file| file.modified()).ok();
    let written = written.filter(|_| is_own);
    if let Some(since) = written.and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok()) {
        server.checkpoints.last_save.fetch_min(since.as_secs(), Ordering::Relaxed);
    }
    if !server.transience.is_transient() {
        // Delete any temporary file left by a killed save, which may occupy much of the volume.
        let _ = fs::remove_file(temporary_rdb_path(server, &config));
    }
    let outdated = outdated_rdb_path(&config);
    if !config.save.is_empty() && !path.exists() && outdated.is_file() {
        let why = format!(
            "{} is missing, as the writes before this start were not saved",
            path.display()
        );
        server.checkpoints.restore_last_save_error(why);
        server.checkpoints.request_save();
    }
    server.checkpoints.writes_rdb_file.store(true, Ordering::Relaxed);
}

/// Starts the thread that saves whenever a save point is reached.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(crate) fn start(server: &Arc<Server>) -> io::Result<JoinHandle<()>> {
    let server = Arc::clone(server);
    std::thread::Builder::new().name("aryavarth-save".to_owned()).spawn(move || {
        let mut refreshed = clock::monotonic_now();
        let mut names = instances::configured_file_names(&server.config.snapshot());
        let mut retry_at = Duration::ZERO;
        while !server.data.shutdown_signal().wait_timeout(TICK) {
            let now = instances::configured_file_names(&server.config.snapshot());
            let has_new_names = std::mem::replace(&mut names, now) != names;
            if has_new_names || clock::monotonic_now() >= refreshed + REFRESH_INTERVAL {
                refreshed = clock::monotonic_now();
                refresh_known_files(&server);
            }
            let began = clock::monotonic_now();
            let may_begin = began >= retry_at || server.checkpoints.last_save_succeeded();
            if may_begin
                && is_due(&server)
                && server.checkpoints.begin().is_ok()
                && save(&server, ShutdownBehavior::Abort).is_err()
            {
                let ended = clock::monotonic_now();
                let delay = ended.saturating_sub(began) * RETRY_FACTOR;
                retry_at = ended + delay.max(MIN_RETRY_DELAY);
            }
        }
    })
}

/// Updates the list of known files, because the files or their configured names can change while
/// the server is running.
pub(crate) fn refresh_known_files(server: &Server) {
    if server.loading.is_active() || server.transience.is_transient() {
        return;
    }
    let config = server.config.snapshot();
    let refreshed = own_files::update_known_files(&config, |known| {
        known.set_runtime_file_names(instances::configured_file_names(&config));
        known.record_if_downloaded(&dump_path(&config))?;
        known.expire_rdb_transfer(
            clock::wall_clock_now().saturating_sub(REFRESH_INTERVAL).as_secs(),
        );
        known.refresh();
        Ok(())
    });
    if let Err(error) = refreshed {
        tracing::warn!(%error, "failed to update the list of known Redis files");
    }
}

/// Returns the approximate number of changes since the last save, or 0 if the server does not write
/// an RDB file.
pub(crate) fn unsaved_changes(data: &Data, checkpoints: &Checkpoints) -> u64 {
    match checkpoints.is_file_saving_enabled() {
        true => checkpoints.unsaved_changes(data),
        false => 0,
    }
}

/// Returns whether `FLUSHALL` and shutdown rewrite the RDB file.
///
/// If `save` is not configured, they rewrite the file only once a `SAVE` has been run. This is
/// needed to detect restores. A stale file could be identical to a backup that an operator copies
/// over it, and the server would then not notice the restore.
fn keeps_file_fresh(server: &Server, config: &Config) -> bool {
    let has_saved = || {
        !server.checkpoints.last_save_succeeded()
            || own_files::was_written_by_this_store(config, &dump_path(config))
    };
    !config.save.is_empty() || config.configured_save_points().is_none() && has_saved()
}

fn is_due(server: &Server) -> bool {
    let seconds = clock::wall_clock_now()
        .as_secs()
        .saturating_sub(server.checkpoints.last_save.load(Ordering::Relaxed));
    let config = server.config.snapshot();
    if server.checkpoints.is_save_requested() && !keeps_file_fresh(server, &config) {
        server.checkpoints.clear_save_request();
    }
    let reached = server.checkpoints.is_save_requested()
        || config.save.is_save_due(seconds, unsaved_changes(&server.data, &server.checkpoints));
    reached && !server.loading.is_active() && !server.is_starting()
}

/// Rewrites the RDB file after `FLUSHALL` so that, as in Redis, the deleted keys do not remain in
/// it.
pub(crate) fn save_after_flush(server: &Server) {
    let config = server.config.snapshot();
    if server.checkpoints.is_file_saving_enabled()
        && keeps_file_fresh(server, &config)
        && (config.configured_save_points().is_some() || dump_path(&config).exists())
        && !server.loading.is_active()
    {
        server.checkpoints.begin_blocking();
        // The flush succeeds even if the save fails. The failure appears in the log and in `INFO`.
        let _ = save(server, ShutdownBehavior::Abort);
    }
}

/// Returns whether this process has saved the RDB file and nothing has changed since.
fn is_file_current(server: &Server, config: &Config) -> bool {
    let dump = dump_path(config);
    server.checkpoints.save_count() > 0
        && unsaved_changes(&server.data, &server.checkpoints) == 0
        && own_files::was_written_by_this_store(config, &dump)
        && RdbOriginHeader::from_file(&dump).sequence == Some(server.checkpoints.saved_sequence())
}

/// Writes the final data files from which Redis can take over. Clients must have stopped writing.
///
/// # Errors
/// Fails if the files could not be brought up to date. The store still contains all data.
pub(crate) fn save_at_shutdown(server: &Server) -> CommandResult {
    if !server.checkpoints.is_file_saving_enabled() || server.loading.is_active() {
        return Ok(());
    }
    if server.transience.is_transient() {
        let is_wanted = server.checkpoints.shutdown_save_mode() == SaveOnShutdown::Always
            && unsaved_changes(&server.data, &server.checkpoints) > 0;
        if !is_wanted {
            return Ok(());
        }
        server.checkpoints.begin_blocking();
        return save(server, ShutdownBehavior::Continue);
    }
    let config = server.config.snapshot();
    let final_save = server.checkpoints.shutdown_save_mode();
    let dump = dump_path(&config);
    let keeps_append_only = own_files::is_aof_maintained(&config);
    let noted = own_files::update_known_files(&config, |known| {
        known.set_runtime_file_names(instances::configured_file_names(&config));
        known.record_if_downloaded(&dump)?;
        known.clear_rdb_transfer();
        Ok(())
    });
    if let Err(error) = noted {
        tracing::warn!(%error, "failed to update the list of known Redis files");
    }
    let is_wanted = match final_save {
        SaveOnShutdown::Always => true,
        SaveOnShutdown::Never => false,
        SaveOnShutdown::IfConfigured => {
            keeps_file_fresh(server, &config)
                || keeps_append_only && config.configured_save_points().is_none()
        }
    };
    let mut is_current = is_file_current(server, &config);
    let mut outcome = Ok(());
    if is_wanted && !is_current {
        server.checkpoints.begin_blocking();
        // Rename the stale file before saving, because a service manager may kill the process
        // during a long save.
        if let Err(error) = rename_rdb_if_outdated(server) {
            tracing::warn!(%error, "failed to rename the outdated RDB file");
        }
        outcome = save(server, ShutdownBehavior::Continue);
        is_current = outcome.is_ok();
    }
    // In Redis, `SHUTDOWN NOSAVE` skips only the RDB file and does not affect the append-only
    // files.
    let is_on = config.configured_appendonly() == Some(Switch::Yes);
    let mut saved = is_current.then_some(dump);
    if keeps_append_only && (is_on || final_save != SaveOnShutdown::Never) {
        let renewed = renew_append_only(server, &config, saved);
        // If both the RDB save and the append-only rewrite failed, report the RDB error, whose
        // advice is more useful.
        outcome.clone()?;
        let failed = |error| CommandError::from_reason(format!("append-only files: {error}"));
        saved = Some(renewed.map_err(failed)?);
    } else if keeps_append_only {
        return outcome;
    }
    outcome?;
    match saved {
        // On a replicated server, do not mark the saved file as containing all data. The other
        // nodes may have accepted further writes.
        Some(file) if config.mode() != Mode::Replicated => {
            own_files::write_saved_marker(&config, &file).map_err(CommandError::from_reason)
        }
        _ => Ok(()),
    }
}

/// Replaces the append-only files with a single base file that contains all data, and returns its
/// path. If `current` is given, the base file is copied from that RDB file.
fn renew_append_only(
    server: &Server,
    config: &Config,
    current: Option<PathBuf>,
) -> io::Result<PathBuf> {
    let (renewal, _) = AppendOnlyFiles::from_config(config).begin_rewrite()?;
    match current {
        // Prefer a copy, and fall back to a hard link only if there is no room for one. With a hard
        // link, copying a backup over the RDB file would also overwrite the append-only base file.
        Some(file) => own_files::copy(&file, renewal.base_file_path())
            .or_else(|error| fs::hard_link(&file, renewal.base_file_path()).or(Err(error)))?,
        None => {
            let (dump, ()) =
                Dump::begin(server, BulkJob::AofRewrite, server.data.queue_ids(), || ())?;
            write_file(config, dump, renewal.base_file_path(), || Ok(()))?;
        }
    }
    Ok(renewal.finish()?.0)
}
