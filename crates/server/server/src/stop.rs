//! The steps that precede a graceful shutdown, once `SHUTDOWN` or a signal has asked the server to
//! stop.
//!
//! ```text
//!  1. Wait for replicas, unless NOW is given. SHUTDOWN ABORT can cancel the shutdown here.
//!  2. Write the RDB file if SAVE is given. A failure cancels the shutdown unless FORCE is given.
//!  3. Stop the server.
//! ```

use std::sync::Arc;

use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_settings::{ShutdownFlag, ShutdownFlags};

use crate::psync::primary::shutdown_wait::{self, ShutdownPauseToken};
use crate::rdb_files::state::SaveOnShutdown;
use crate::rdb_files::{self, ShutdownBehavior};
use crate::server::Server;

/// Returns whether this shutdown must wait for replicas.
pub(crate) fn must_wait_for_replicas(server: &Server, flags: &ShutdownFlags) -> bool {
    !flags.contains(ShutdownFlag::Now) && shutdown_wait::must_wait_for_replicas(server)
}

/// Performs all steps that precede a shutdown. Blocks if the server has to wait for replicas or
/// save the RDB file.
///
/// # Errors
/// Returns the reason if the shutdown was cancelled.
pub(crate) fn run(server: &Server, flags: &ShutdownFlags) -> CommandResult {
    let paused = must_wait_for_replicas(server, flags)
        .then(|| shutdown_wait::wait_for_replicas(server))
        .transpose()?;
    finish_shutdown(server, flags, paused)
}

/// Performs the shutdown steps that come after waiting for replicas. This blocks only if the
/// shutdown did wait for replicas or has to save the dataset.
///
/// # Errors
/// Returns the reason if the shutdown was cancelled.
pub(crate) fn finish_shutdown(
    server: &Server,
    flags: &ShutdownFlags,
    paused: Option<ShutdownPauseToken>,
) -> CommandResult {
    let final_save = final_save(server, flags).inspect_err(|_| _ = shutdown_wait::abort(server))?;
    paused.map_or(Ok(()), |paused| paused.close_feed(server))?;
    final_save.into_iter().for_each(|choice| server.checkpoints.set_shutdown_save_mode(choice));
    match flags.contains(ShutdownFlag::Now) {
        true => server.shutdown(),
        false => server.shutdown_after_peers_catch_up(),
    }
    Ok(())
}

/// Like [`run`], but uses a new thread so that the caller can handle a second signal.
pub(crate) fn spawn_signal_shutdown(server: &Arc<Server>, flags: ShutdownFlags) {
    let own = Arc::clone(server);
    let started = std::thread::Builder::new().name("aryavarth-stop".to_owned()).spawn(move || {
        if let Err(error) = run(&own, &flags) {
            tracing::warn!(%error, "received a signal to stop, but cannot shut down");
        }
    });
    if started.is_err() {
        server.shutdown_after_peers_catch_up();
    }
}

/// Saves an RDB file now if the `SHUTDOWN` flags ask for one. Returns whether an RDB file is to be
/// written when the server stops, or `None` if the flags do not specify this.
fn final_save(
    server: &Server,
    flags: &ShutdownFlags,
) -> Result<Option<SaveOnShutdown>, CommandError> {
    if !flags.contains(ShutdownFlag::Save) {
        return Ok(flags.contains(ShutdownFlag::NoSave).then_some(SaveOnShutdown::Never));
    }
    // Skip the save while loading, because incomplete data must neither replace the file nor
    // prevent the shutdown.
    if server.loading.is_active() {
        tracing::warn!("RDB file not written: the data is being loaded");
        return Ok(Some(SaveOnShutdown::Never));
    }
    server.checkpoints.begin_blocking();
    match rdb_files::save(server, ShutdownBehavior::Abort) {
        Ok(()) => Ok(Some(SaveOnShutdown::Always)),
        // With `FORCE`, shut down even though the save failed. The save is retried during shutdown,
        // and if it fails again, the exit code reports that.
        Err(_) if flags.contains(ShutdownFlag::Force) => Ok(Some(SaveOnShutdown::Always)),
        Err(error) => Err(error),
    }
}
