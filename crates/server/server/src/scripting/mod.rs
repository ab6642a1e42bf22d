//! The server's state for scripts and functions, and the interpreters that run them. The commands
//! themselves are in `command::scripting`.
//!
//! | module | contents |
//! |---|---|
//! | `running` | long-running scripts, for `SCRIPT KILL` and `FUNCTION STATS` |
//! | `functions` | function libraries |
//! | `budget` | the memory budget that libraries share with index definitions |
//! | `loading_host` | the time limit and cancellation of compilation and loading |
//! | `slow_compilation` | a worker's extra allowance for scripts that are slow to compile |
//! | `interpreters` | the interpreters that have loaded the libraries |
//! | `cache` | the scripts that clients can run by their hash |
//! | `counted` | the total memory of all interpreters |

pub(crate) mod budget;
pub(crate) mod cache;
mod counted;
pub(crate) mod functions;
mod interpreters;
pub(crate) mod loading_host;
pub(crate) mod running;
pub(crate) mod slow_compilation;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_keyspace::error::{CommandError, CommandResult, RestartReason};
use aryavarth_lua::{Interpreter, MAX_CODE_LEN, RunError, Script, ScriptRng, sha1_hex};
use aryavarth_settings::LiveConfig;
use parking_lot::RwLock;

use self::cache::{ScriptCache, ScriptOrigin};
use self::counted::MemoryTrackedInterpreter;
pub(crate) use self::counted::interpreter_memory;
use self::interpreters::InterpreterPool;
use self::loading_host::{CancellationCheck, LoadingHost, NEVER_CANCELLED};
use self::running::RunningScripts;
use crate::memory_budget::script_memory_limit;

/// Stack size in bytes of the threads that run scripts. It is large because JSON may be nested 1000
/// levels deep.
pub(crate) const STACK_SIZE: usize = 8 << 20;

/// Maximum length of a script that is compiled on a worker, in bytes.
pub(crate) const MAX_COMPILED_ON_WORKER: usize = 64 << 10;
/// CPU time after which a worker leaves the compilation of a new script to another thread.
const COMPILE_TIME_ON_WORKER: Duration = Duration::from_millis(5);
/// CPU time limit for compiling the script of a `SCRIPT LOAD`.
const COMPILE_TIME: Duration = Duration::from_secs(5);

/// How much effort is spent on compiling a script before it is cached.
#[derive(Clone, Copy)]
pub(crate) enum Compilation<'c> {
    /// Gives up with [`RestartReason::OtherThread`] before a worker's other clients are delayed.
    Brief,
    /// Continues until [`COMPILE_TIME`] is used up or the callback fails.
    Full(CancellationCheck<'c>),
}

impl Compilation<'_> {
    fn run(self, config: &LiveConfig, script: &Script) -> CommandResult {
        let mut host = match self {
            Compilation::Brief if is_too_large_for_worker(script) => {
                return Err(RestartReason::OtherThread.into());
            }
            Compilation::Brief => LoadingHost::new(COMPILE_TIME_ON_WORKER, NEVER_CANCELLED),
            Compilation::Full(check_cancelled) => LoadingHost::new(COMPILE_TIME, check_cancelled),
        };
        let outcome = with_interpreter(config, |it| it.compile(script, &mut host))?;
        outcome.map_err(|error| match (error, self) {
            (RunError::Raised { text, .. } | RunError::OutOfMemory(text), _) => {
                CommandError::new(text)
            }
            (RunError::Stopped, Compilation::Brief) => RestartReason::OtherThread.into(),
            (RunError::Stopped, Compilation::Full(check_cancelled)) => {
                check_cancelled().err().unwrap_or(TOO_SLOW)
            }
        })
    }
}

thread_local! {
    /// This thread's Lua interpreter. A script is compiled once per thread, on first use.
    static INTERPRETER: Cell<Option<MemoryTrackedInterpreter>> = const { Cell::new(None) };
}

/// A server's script cache, running scripts and library interpreters.
#[derive(Default)]
pub struct Scripting {
    scripts: RwLock<ScriptCache>,
    pub(crate) running: RunningScripts,
    pub(crate) libraries: InterpreterPool,
    /// The random number generator behind Lua's `math.random`.
    pub(crate) random: ScriptRng,
}

impl Scripting {
    /// Looks up a cached script by its SHA-1 digest, ignoring case.
    pub fn find(&self, sha: &[u8]) -> Option<Arc<Script>> {
        let digits: &[u8; 40] = sha.try_into().ok()?;
        let cache = self.scripts.read();
        // Try an exact match first, because nearly all clients send the digest in lowercase.
        cache.find(digits).or_else(|| cache.find(digits.to_ascii_lowercase())).cloned()
    }

    /// Adds a script to the cache if it is not already there, and returns it.
    ///
    /// # Errors
    /// Fails if the script does not compile, or if the loaded scripts would use too much memory.
    pub(crate) fn add(
        &self,
        config: &LiveConfig,
        body: &[u8],
        reason: ScriptOrigin,
        compilation: Compilation<'_>,
    ) -> Result<Arc<Script>, CommandError> {
        if body.len() >= MAX_CODE_LEN {
            return Err(TOO_LONG);
        }
        let sha = sha1_hex(body);
        let cache = self.scripts.read();
        if cache.is_retained(&sha, reason)
            && let Some(script) = cache.find(&sha)
        {
            return Ok(Arc::clone(script));
        }
        drop(cache);
        let script = Arc::new(Script::new(body).map_err(CommandError::from_reason)?);
        match compilation.run(config, &script) {
            // An `EVAL` script that is slow to compile is compiled later, as part of its execution.
            Err(CommandError::Again(_)) if reason == ScriptOrigin::Evaluated => {}
            outcome => outcome?,
        }
        let limit = script_memory_limit(config);
        self.scripts.write().add(&script, reason, limit).map_err(|_| FULL)?;
        Ok(script)
    }

    /// Removes all scripts from the cache.
    pub fn flush(&self) {
        *self.scripts.write() = ScriptCache::default();
    }

    /// Returns the number of cached scripts and their memory use in bytes.
    pub fn cache_count_and_bytes(&self) -> (usize, usize) {
        let cache = self.scripts.read();
        (cache.len(), cache.memory_usage())
    }
}

/// Returns whether a script is too large to compile on a worker without delaying its clients.
pub(crate) fn is_too_large_for_worker(script: &Script) -> bool {
    script.body().len() > MAX_COMPILED_ON_WORKER
}

const TOO_LONG: CommandError = CommandError::limit("ERR A script has less than 16 MiB");
const TOO_SLOW: CommandError =
    CommandError::limit("ERR The script takes more than 5 seconds to compile");
const FULL: CommandError = CommandError::limit(
    "ERR The scripts of SCRIPT LOAD take a quarter of script-memory-limit; SCRIPT FLUSH removes them",
);

/// Calls `work` with this thread's interpreter.
///
/// # Errors
/// Fails if the interpreter cannot be created or `work` panics. The next call then gets a new
/// interpreter.
pub(crate) fn with_interpreter<R>(
    config: &LiveConfig,
    work: impl FnOnce(&mut Interpreter) -> R,
) -> Result<R, CommandError> {
    // Take the interpreter out of its slot, so that it is dropped if `work` panics.
    let mut current = INTERPRETER
        .take()
        .filter(|it| it.has_current_limit(config))
        .map_or_else(|| MemoryTrackedInterpreter::new(config), Ok)?;
    let result = current.run(work)?;
    // Drop an interpreter that has grown large, because creating a new one is cheaper than running
    // scripts in one that has little free memory.
    if !current.is_oversized() {
        INTERPRETER.set(Some(current));
    }
    Ok(result)
}
