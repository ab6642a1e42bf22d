//! Scripts and functions: what the server keeps of them, and the interpreters that run them. The
//! commands are in `command::scripts` and `command::functions`.
//!
//! | module | contents |
//! |---|---|
//! | `running` | the scripts that run for long, for `SCRIPT KILL` and `FUNCTION STATS` |
//! | `functions` | the libraries of functions |
//! | `interpreters` | the interpreters that have loaded these libraries |
//! | `cache` | the scripts that clients can run by their hash |
//! | `counted` | the total memory of all interpreters |

pub(crate) mod cache;
mod counted;
pub(crate) mod functions;
mod interpreters;
pub(crate) mod running;

use std::cell::Cell;
use std::sync::Arc;

use aryavarth_keyspace::error::CommandError;
use aryavarth_lua::{Interpreter, MAX_CODE, Random, Script, sha1_hex};
use aryavarth_settings::LiveConfig;
use parking_lot::RwLock;

use self::cache::{Reason, ScriptCache};
use self::counted::CountedInterpreter;
pub(crate) use self::counted::interpreter_memory;
use self::interpreters::LibraryInterpreters;
use self::running::RunningScripts;

/// Stack size of threads that run scripts: JSON may be nested 1000 levels deep.
pub(crate) const STACK_SIZE: usize = 8 << 20;

/// Maximum length of a script that is compiled on a worker, in bytes.
pub(crate) const COMPILED_ON_WORKER: usize = 64 << 10;

thread_local! {
    /// Scripts are compiled once for each thread that runs them.
    static INTERPRETER: Cell<Option<CountedInterpreter>> = const { Cell::new(None) };
}

/// The scripts of a server.
#[derive(Default)]
pub struct Scripting {
    scripts: RwLock<ScriptCache>,
    pub(crate) running: RunningScripts,
    pub(crate) libraries: LibraryInterpreters,
    /// The numbers of `math.random`.
    pub(crate) random: Random,
}

impl Scripting {
    /// The script with this hash, in any case.
    pub fn find(&self, sha: &[u8]) -> Option<Arc<Script>> {
        let digits: &[u8; 40] = sha.try_into().ok()?;
        let cache = self.scripts.read();
        // Nearly all clients send lower case.
        cache.find(digits).or_else(|| cache.find(digits.to_ascii_lowercase())).cloned()
    }

    /// Adds a script, unless it is known.
    ///
    /// # Errors
    /// If it cannot be compiled, or if loaded scripts take too much memory.
    pub fn add(
        &self,
        config: &LiveConfig,
        body: &[u8],
        reason: Reason,
    ) -> Result<Arc<Script>, CommandError> {
        if body.len() >= MAX_CODE {
            return Err(TOO_LONG);
        }
        let sha = sha1_hex(body);
        let cache = self.scripts.read();
        if cache.keeps(&sha, reason)
            && let Some(script) = cache.find(&sha)
        {
            return Ok(Arc::clone(script));
        }
        drop(cache);
        let script = Arc::new(Script::new(body).map_err(CommandError::because)?);
        // Long scripts are compiled where others do not wait for that: on the thread that runs them.
        if reason == Reason::Loaded || !is_long(&script) {
            let compiled = with_interpreter(config, |interpreter| interpreter.compile(&script))?;
            compiled.map_err(CommandError::because)?;
        }
        let limit = config.hot().script_memory_limit();
        self.scripts.write().add(&script, reason, limit).map_err(|_| FULL)?;
        Ok(script)
    }

    /// Forgets all scripts.
    pub fn flush(&self) {
        *self.scripts.write() = ScriptCache::default();
    }

    /// The number of scripts, and the bytes of memory that they take.
    pub fn size(&self) -> (usize, usize) {
        let cache = self.scripts.read();
        (cache.len(), cache.memory())
    }
}

/// Whether compiling a script would keep a worker from its clients.
pub(crate) fn is_long(script: &Script) -> bool {
    script.body().len() > COMPILED_ON_WORKER
}

const TOO_LONG: CommandError = CommandError::limit("ERR A script has less than 16 MiB");
const FULL: CommandError = CommandError::limit(
    "ERR The scripts of SCRIPT LOAD take a quarter of script-memory-limit; SCRIPT FLUSH removes them",
);

/// Calls `work` with the interpreter of this thread.
///
/// # Errors
/// If the interpreter cannot be created, or `work` panics. The next call gets a new interpreter then.
pub(crate) fn with_interpreter<R>(
    config: &LiveConfig,
    work: impl FnOnce(&mut Interpreter) -> R,
) -> Result<R, CommandError> {
    // It is taken out, as a command of a script may load a library, which needs another interpreter.
    let mut current = INTERPRETER.take().map_or_else(|| CountedInterpreter::new(config), Ok)?;
    let result = current.run(work)?;
    // A new one is cheaper than one without free memory.
    if !current.is_large() {
        INTERPRETER.set(Some(current));
    }
    Ok(result)
}
