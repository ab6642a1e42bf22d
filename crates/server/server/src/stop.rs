//! The steps between a request to stop, by `SHUTDOWN` or a signal, and the graceful shutdown.
//!
//! ```text
//!  wait for replicas, unless `now` ─▶ write the RDB file, if `save` ─▶ stop
//!        └ SHUTDOWN ABORT                   └ it fails, without `force`: the server goes on
//! ```

use std::sync::Arc;

use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_settings::{ShutdownFlag, ShutdownFlags};

use crate::psync::primary::farewell::{self, Paused};
use crate::rdb_files::state::FinalSave;
use crate::rdb_files::{self, AtShutdown};
use crate::server::Server;

/// Whether the server waits for replicas before it stops.
pub(crate) fn waits(server: &Server, flags: &ShutdownFlags) -> bool {
    !flags.has(ShutdownFlag::Now) && farewell::is_needed(server)
}

/// Takes all steps. Blocks if the server [waits] or saves.
///
/// # Errors
/// Why the server goes on.
pub(crate) fn run(server: &Server, flags: &ShutdownFlags) -> CommandResult {
    let paused = waits(server, flags).then(|| farewell::wait(server)).transpose()?;
    conclude(server, flags, paused)
}

/// Takes the steps after the wait. Blocks only if the server has waited, or saves.
///
/// # Errors
/// Why the server goes on.
pub(crate) fn conclude(
    server: &Server,
    flags: &ShutdownFlags,
    paused: Option<Paused>,
) -> CommandResult {
    let final_save = final_save(server, flags).inspect_err(|_| _ = farewell::abort(server))?;
    paused.map_or(Ok(()), |paused| paused.conclude(server))?;
    final_save.into_iter().for_each(|choice| server.checkpoints.set_final_save(choice));
    match flags.has(ShutdownFlag::Now) {
        true => server.shutdown(),
        false => server.shutdown_when_safe(),
    }
    Ok(())
}

/// As [`run`], but leaves the calling thread free for a second signal.
pub(crate) fn after_signal(server: &Arc<Server>, flags: ShutdownFlags) {
    let own = Arc::clone(server);
    let started = std::thread::Builder::new().name("aryavarth-stop".to_owned()).spawn(move || {
        if let Err(error) = run(&own, &flags) {
            tracing::warn!(%error, "received a signal to stop, but cannot shut down");
        }
    });
    if started.is_err() {
        server.shutdown_when_safe();
    }
}

/// Tries the save that the flags ask for. Returns what they decide on the RDB file.
fn final_save(server: &Server, flags: &ShutdownFlags) -> Result<Option<FinalSave>, CommandError> {
    if !flags.has(ShutdownFlag::Save) {
        return Ok(flags.has(ShutdownFlag::NoSave).then_some(FinalSave::Never));
    }
    // Incomplete data must not replace the file, nor keep the server from stopping.
    if server.loading.is_active() {
        tracing::warn!("RDB file not written: the data is being loaded");
        return Ok(Some(FinalSave::Never));
    }
    server.checkpoints.begin_next();
    match rdb_files::save(server, AtShutdown::Abort) {
        Ok(()) => Ok(Some(FinalSave::Always)),
        // The shutdown tries again, so that the exit code reports a lasting failure.
        Err(_) if flags.has(ShutdownFlag::Force) => Ok(Some(FinalSave::Always)),
        Err(error) => Err(error),
    }
}
