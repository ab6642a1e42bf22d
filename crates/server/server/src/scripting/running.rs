//! Tracks long-running scripts, so that they can be inspected and killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_keyspace::error::CommandError;
use aryavarth_resp::OwnedRequest;
use parking_lot::Mutex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScriptKind {
    Script,
    Function,
}

/// A running script.
#[derive(Debug)]
pub(crate) struct RunningScript {
    pub kind: ScriptKind,
    /// The hash of the script, or the name of the function.
    pub name: String,
    /// The request that started the script.
    pub request: OwnedRequest,
    /// When the script started, on the monotonic clock.
    pub since: Duration,
    is_killed: AtomicBool,
    has_written: AtomicBool,
}

impl RunningScript {
    pub fn new(kind: ScriptKind, name: &str, request: OwnedRequest) -> RunningScript {
        RunningScript {
            kind,
            name: name.to_owned(),
            request,
            since: clock::monotonic_now(),
            is_killed: AtomicBool::new(false),
            has_written: AtomicBool::new(false),
        }
    }

    /// Returns the script's error reply if it has been killed.
    pub fn kill_error(&self) -> Option<String> {
        let text =
            || format!("ERR Script killed by user with SCRIPT KILL... script: {}", self.name);
        self.is_killed.load(Ordering::Relaxed).then(text)
    }

    pub fn record_write(&self) {
        self.has_written.store(true, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub(crate) struct RunningScripts(Mutex<Vec<Arc<RunningScript>>>);

/// A guard that unregisters a running script on drop.
pub(crate) struct RunningScriptGuard<'r> {
    list: &'r RunningScripts,
    running: Arc<RunningScript>,
}

impl Drop for RunningScriptGuard<'_> {
    fn drop(&mut self) {
        self.list.0.lock().retain(|other| !Arc::ptr_eq(other, &self.running));
    }
}

const NOT_BUSY: CommandError = CommandError::text("NOTBUSY No scripts in execution right now.");
const UNKILLABLE: CommandError = CommandError::text(
    "UNKILLABLE Sorry the script already executed write commands against the dataset. You can \
     either wait the script termination or kill the server in a hard way using the SHUTDOWN \
     NOSAVE command.",
);

impl RunningScripts {
    pub(crate) fn add(&self, running: &Arc<RunningScript>) -> RunningScriptGuard<'_> {
        self.0.lock().push(Arc::clone(running));
        RunningScriptGuard { list: self, running: Arc::clone(running) }
    }

    /// Returns the script that has been running the longest.
    pub fn longest_running(&self) -> Option<Arc<RunningScript>> {
        self.0.lock().first().cloned()
    }

    /// Kills the oldest running script or function that has not written anything.
    ///
    /// # Errors
    /// Fails if nothing of the given kind can be killed.
    pub fn kill(&self, kind: ScriptKind) -> Result<(), CommandError> {
        let running = self.0.lock();
        if running.is_empty() {
            return Err(NOT_BUSY);
        }
        let mut candidates = running.iter().filter(|script| script.kind == kind).peekable();
        if candidates.peek().is_none() {
            return Err(busy_error(running[0].kind));
        }
        let has_written = |script: &RunningScript| script.has_written.load(Ordering::Relaxed);
        let script = candidates.find(|script| !has_written(script)).ok_or(UNKILLABLE)?;
        script.is_killed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Returns the `BUSY` error for commands whose keys are locked by a long-running script.
pub(crate) fn busy_error(kind: ScriptKind) -> CommandError {
    CommandError::text(match kind {
        ScriptKind::Script => {
            "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
        }
        ScriptKind::Function => {
            "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN \
             NOSAVE."
        }
    })
}
