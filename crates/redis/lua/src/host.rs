//! What a script needs of the server around it.

use std::cell::Cell;
use std::ptr::NonNull;

use aryavarth_resp::{OwnedRequest, Reply};

use crate::random::Random;

/// Runs the commands of a script.
pub trait Host {
    /// Runs a command, and writes its reply or its error. If the reply is [cut](Reply::is_cut), the
    /// script does not see it.
    fn call(&mut self, words: &OwnedRequest, reply: &mut Reply<'_>);

    /// Whether the user may run a command. `None` if there is no such command.
    fn may_run(&mut self, words: &OwnedRequest) -> Option<bool>;

    /// Logs a message of the script.
    fn log(&mut self, level: LogLevel, message: &str);

    /// Called after about a thousand instructions, to end scripts that run too long.
    fn check(&mut self) -> Verdict;

    /// Called after fewer instructions, if each of them may take long.
    fn check_time(&mut self) -> Verdict;

    /// Maximum length of a string or a table of the script, in bytes. The script is stopped if it
    /// needs a longer one.
    fn longest_block(&self) -> usize;

    /// The numbers of `math.random`.
    fn random(&self) -> &Random;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Continue,
    /// The script ends with [`RunError::Stopped`](crate::RunError::Stopped).
    Stop,
}

/// The levels of `redis.log`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    Debug,
    Verbose,
    Notice,
    Warning,
}

/// Lends the host of the running script to the functions that the script calls. These live as long
/// as the interpreter, and so cannot borrow the host themselves.
#[derive(Default)]
pub(crate) struct HostSlot(Cell<Option<NonNull<dyn Host>>>);

/// Empties the slot, even after a panic.
struct End<'s>(&'s HostSlot);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.0.set(None);
    }
}

impl HostSlot {
    /// Lends `host` while `run` lasts.
    pub(crate) fn lend<R>(&self, host: &mut dyn Host, run: impl FnOnce() -> R) -> R {
        let host = NonNull::from(host);
        // SAFETY: only the lifetime changes. `End` empties the slot before the borrow ends.
        let host = unsafe {
            std::mem::transmute::<NonNull<dyn Host + '_>, NonNull<dyn Host + 'static>>(host)
        };
        let _end = End(self);
        self.0.set(Some(host));
        run()
    }

    /// Calls `use_host` with the host. Returns `None` if no script runs, or the host is in use.
    pub(crate) fn with<R>(&self, use_host: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
        let mut host = self.0.take()?;
        // SAFETY: `lend` still borrows the host, as it empties the slot at its end. The slot is
        // empty during the call, so this is the only reference.
        let result = use_host(unsafe { host.as_mut() });
        self.0.set(Some(host));
        Some(result)
    }
}
