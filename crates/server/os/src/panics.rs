//! Terminates the process when a thread panics outside [contained](aryavarth_base::containment)
//! work.
//!
//! A server that has lost a thread looks alive but does not work: connections hang, shards have no
//! leader, or writes are never synced. Acknowledged writes are already on disk, so restarting is
//! the fastest way to recover.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::thread;
use std::time::Duration;

use aryavarth_base::containment::{PanicReport, record_panic};

/// Time limit for logging a fatal panic, in case the panicking thread holds a lock that logging
/// needs.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of characters logged from a panic message, which may quote client input.
const LONGEST_MESSAGE: usize = 2000;

/// Installs a panic hook that logs panics on any thread and, unless they are contained, exits with
/// `exit_code`.
///
/// Only binaries should call this, because a library must not terminate its host process.
pub fn exit_on_panic(exit_code: i32) {
    std::panic::set_hook(Box::new(move |panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        match record_panic(&place) {
            Some(PanicReport::Logged { times }) => return log(panic, &place, Some(times)),
            Some(PanicReport::Skipped) => return,
            None => {}
        }
        let _ = thread::Builder::new().spawn(move || {
            thread::sleep(TIMEOUT);
            std::process::exit(exit_code);
        });
        // Flush the log queue before logging the panic. If the queue were full, the only message
        // that explains the exit would be dropped.
        crate::logging::flush();
        log(panic, &place, None);
        crate::logging::flush();
        std::process::exit(exit_code);
    }));
}

/// Logs a panic. If the process survives the panic, `times` is the number of panics caught at this
/// source location so far. It is `None` for a fatal panic.
fn log(panic: &PanicHookInfo<'_>, place: &str, times: Option<u64>) {
    let thread = thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    let payload = panic.payload();
    let text = payload.downcast_ref::<String>().map(String::as_str);
    let panic = text.or_else(|| payload.downcast_ref().copied()).unwrap_or("unknown");
    let panic = panic.char_indices().nth(LONGEST_MESSAGE).map_or(panic, |(end, _)| &panic[..end]);
    let effect = if times.is_some() { "its work fails" } else { "process ends" };
    tracing::error!(
        thread,
        place,
        panic,
        times,
        "thread panicked, {effect}: this is a bug, please report it"
    );
    // Capturing a backtrace can be slow, and happens only if `RUST_BACKTRACE` enables it.
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        tracing::error!(%backtrace, "thread panicked");
    }
}
