//! Tracks long-running scripts, so that they can be inspected and killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_keyspace::error::CommandError;
use aryavarth_resp::OwnedRequest;
use parking_lot::Mutex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Script,
    Function,
}

/// A running script.
#[derive(Debug)]
pub(crate) struct Running {
    pub kind: Kind,
    /// The hash of the script, or the name of the function.
    pub name: String,
    /// The request that started the script.
    pub request: OwnedRequest,
    /// When the script started, on the monotonic clock.
    pub since: Duration,
    is_killed: AtomicBool,
    has_written: AtomicBool,
}

impl Running {
    pub fn new(kind: Kind, name: &str, request: OwnedRequest) -> Running {
        Running {
            kind,
            name: name.to_owned(),
            request,
            since: clock::monotonic(),
            is_killed: AtomicBool::new(false),
            has_written: AtomicBool::new(false),
        }
    }

    /// Returns the script's error reply if it has been killed.
    pub fn killed(&self) -> Option<String> {
        let text =
            || format!("ERR Script killed by user with SCRIPT KILL... script: {}", self.name);
        self.is_killed.load(Ordering::Relaxed).then(text)
    }

    pub fn note_write(&self) {
        self.has_written.store(true, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub(crate) struct RunningScripts(Mutex<Vec<Arc<Running>>>);

/// A guard that unregisters a running script on drop.
pub(crate) struct Listed<'r> {
    list: &'r RunningScripts,
    running: Arc<Running>,
}

impl Drop for Listed<'_> {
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
    pub(crate) fn add(&self, running: &Arc<Running>) -> Listed<'_> {
        self.0.lock().push(Arc::clone(running));
        Listed { list: self, running: Arc::clone(running) }
    }

    /// Returns the script that has been running the longest.
    pub fn oldest(&self) -> Option<Arc<Running>> {
        self.0.lock().first().cloned()
    }

    /// Kills the oldest running script or function that has not written anything.
    ///
    /// # Errors
    /// Fails if nothing of the given kind can be killed.
    pub fn kill(&self, kind: Kind) -> Result<(), CommandError> {
        let running = self.0.lock();
        if running.is_empty() {
            return Err(NOT_BUSY);
        }
        let mut candidates = running.iter().filter(|script| script.kind == kind).peekable();
        if candidates.peek().is_none() {
            return Err(busy(running[0].kind));
        }
        let has_written = |script: &Running| script.has_written.load(Ordering::Relaxed);
        let script = candidates.find(|script| !has_written(script)).ok_or(UNKILLABLE)?;
        script.is_killed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Returns the `BUSY` error for commands whose keys are locked by a long-running script.
pub(crate) fn busy(kind: Kind) -> CommandError {
    CommandError::text(match kind {
        Kind::Script => {
            "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
        }
        Kind::Function => {
            "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN \
             NOSAVE."
        }
    })
}
