//! Ends the process when a thread panics, unless that happens in [contained](aryavarth_base::containment) work.
//!
//! A server that lacks a thread looks alive and is not: connections hang, shards have no leader, or
//! writes are never synced. Acknowledged writes are on disk, so a restart is the fastest recovery.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::thread;
use std::time::Duration;

use aryavarth_base::containment::{Report, note_panic};

/// Maximum time for logging the panic: the thread may hold a lock that logging needs.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum characters of the message of a panic in the log. It may quote a client's input.
const LONGEST_MESSAGE: usize = 2000;

/// From now on, a panic in any thread is logged. Unless it is contained, it ends the process with
/// this exit code.
///
/// Only binaries call this: a library must not end its host.
pub fn end_process_on_panic(exit_code: i32) {
    std::panic::set_hook(Box::new(move |panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        match note_panic(&place) {
            Some(Report::Logged { times }) => return log(panic, &place, Some(times)),
            Some(Report::Skipped) => return,
            None => {}
        }
        let _ = thread::Builder::new().spawn(move || {
            thread::sleep(TIMEOUT);
            std::process::exit(exit_code);
        });
        // A full queue would drop the one line that explains the exit.
        crate::logging::flush();
        log(panic, &place, None);
        crate::logging::flush();
        std::process::exit(exit_code);
    }));
}

/// `times` counts the contained panics at this place. It is `None` if the process ends.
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
    // RUST_BACKTRACE asks for it. It may take long.
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        tracing::error!(%backtrace, "thread panicked");
    }
}
