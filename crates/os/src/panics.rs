//! Ends the process when a thread panics.
//!
//! A server that lacks a thread looks alive and is not: connections hang, shards have no leader, or
//! writes are never synced. Acknowledged writes are on disk, so a restart is the fastest recovery.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::thread;
use std::time::Duration;

/// Maximum time for logging the panic: the thread may hold a lock that logging needs.
const TIMEOUT: Duration = Duration::from_secs(2);

/// From now on, a panic in any thread is logged, and ends the process with this exit code.
///
/// Only binaries call this: a library must not end its host.
pub fn end_process_on_panic(exit_code: i32) {
    std::panic::set_hook(Box::new(move |panic| {
        let _ = thread::Builder::new().spawn(move || {
            thread::sleep(TIMEOUT);
            std::process::exit(exit_code);
        });
        log(panic);
        std::process::exit(exit_code);
    }));
}

fn log(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    let place = panic.location().map(ToString::to_string).unwrap_or_default();
    let payload = panic.payload();
    let text = payload.downcast_ref::<String>().map(String::as_str);
    let panic = text.or_else(|| payload.downcast_ref().copied()).unwrap_or("unknown");
    tracing::error!(
        thread,
        place,
        panic,
        "thread panicked, process ends: this is a bug, please report it"
    );
    // RUST_BACKTRACE asks for it. It may take long.
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        tracing::error!(%backtrace, "thread panicked");
    }
}
