//! The interface through which a script reaches the server.

use std::cell::Cell;
use std::ptr::NonNull;

use aryavarth_resp::{OwnedRequest, Reply};

use crate::random::ScriptRng;

/// Executes commands on behalf of a script, and decides how long the script may run.
pub trait Host {
    /// Runs a command and writes its reply or error. A [truncated](Reply::is_truncated) reply is
    /// never passed to the script.
    fn call(&mut self, words: &OwnedRequest, reply: &mut Reply<'_>);

    /// Returns whether the user is permitted to run a command, or `None` if the command does not
    /// exist.
    fn may_run(&mut self, words: &OwnedRequest) -> Option<bool>;

    /// Logs a message that the script passed to `redis.log`.
    fn log(&mut self, level: LogLevel, message: &str);

    /// Decides whether the script may continue. Called about every thousand instructions, so that
    /// long-running scripts can be stopped.
    fn check(&mut self) -> ScriptControl;

    /// Decides whether the script may continue. Called at shorter intervals than `check` when
    /// individual instructions may be slow.
    fn check_time(&mut self) -> ScriptControl;

    /// Returns the maximum size of a single Lua string or table, in bytes. A script that needs a
    /// larger one is stopped.
    fn longest_block(&self) -> usize;

    /// Returns the random number generator used by `math.random`.
    fn random(&self) -> &ScriptRng;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptControl {
    Continue,
    /// Aborts the script with [`RunError::Stopped`](crate::RunError::Stopped).
    Stop,
}

/// The log levels accepted by `redis.log`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    Debug,
    Verbose,
    Notice,
    Warning,
}

/// Makes the running script's host available to the functions that the script calls. Those
/// functions live as long as the interpreter, so they cannot borrow the host directly.
#[derive(Default)]
pub(crate) struct HostSlot(Cell<Option<NonNull<dyn Host>>>);

/// A guard that clears the host slot when dropped, even during a panic.
struct ClearSlotGuard<'s>(&'s HostSlot);

impl Drop for ClearSlotGuard<'_> {
    fn drop(&mut self) {
        self.0.0.set(None);
    }
}

impl HostSlot {
    /// Stores `host` in the slot for the duration of `run`.
    pub(crate) fn set_scoped<R>(&self, host: &mut dyn Host, run: impl FnOnce() -> R) -> R {
        let host = NonNull::from(host);
        // SAFETY: only the lifetime changes. `ClearSlotGuard` empties the slot before the borrow
        // ends.
        let host = unsafe {
            std::mem::transmute::<NonNull<dyn Host + '_>, NonNull<dyn Host + 'static>>(host)
        };
        let _end = ClearSlotGuard(self);
        self.0.set(Some(host));
        run()
    }

    /// Calls `use_host` with the current host. Returns `None` if no script is running or the host
    /// is already in use.
    pub(crate) fn with_host<R>(&self, use_host: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
        let mut host = self.0.take()?;
        // SAFETY: the slot was full, so `set_scoped` has not returned and still borrows the host. The
        // slot stays empty during the call, so this is the only reference.
        let result = use_host(unsafe { host.as_mut() });
        self.0.set(Some(host));
        Some(result)
    }
}
