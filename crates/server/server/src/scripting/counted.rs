//! Adds up the memory of all Lua interpreters for `INFO`.
//!
//! An interpreter belongs to one thread, so no other thread can ask it for its size. Instead, each
//! interpreter updates a shared total after it has been used. The total belongs to the process
//! rather than to a server, because the interpreters are stored in thread-local variables.

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};

use aryavarth_base::containment::contain_panic;
use aryavarth_keyspace::error::CommandError;
use aryavarth_lua::Interpreter;
use aryavarth_settings::LiveConfig;

use crate::memory_budget::script_memory_limit;

/// An interpreter's memory usage is rounded up to a multiple of this many bytes, so that most short
/// scripts do not need to update the shared total.
const GRANULARITY: usize = 1024;

static TOTAL: AtomicUsize = AtomicUsize::new(0);

/// Returns the total memory of all interpreters in bytes, each measured when its last script
/// finished.
pub(crate) fn interpreter_memory() -> usize {
    TOTAL.load(Ordering::Relaxed)
}

/// An interpreter whose memory is included in [`interpreter_memory`] until it is dropped.
pub(super) struct MemoryTrackedInterpreter {
    /// The interpreter is boxed because every script moves it out of its thread-local slot and
    /// back.
    interpreter: Box<Interpreter>,
    limit: usize,
    counted: usize,
}

impl MemoryTrackedInterpreter {
    pub fn new(config: &LiveConfig) -> Result<MemoryTrackedInterpreter, CommandError> {
        MemoryTrackedInterpreter::with_limit(script_memory_limit(config))
    }

    /// Creates an interpreter that uses at most `limit` bytes.
    pub fn with_limit(limit: usize) -> Result<MemoryTrackedInterpreter, CommandError> {
        let interpreter = Interpreter::new(limit).map_err(CommandError::from_reason)?;
        Ok(MemoryTrackedInterpreter { interpreter: Box::new(interpreter), limit, counted: 0 })
    }

    /// Returns whether the interpreter was created with the current `script-memory-limit`.
    pub fn has_current_limit(&self, config: &LiveConfig) -> bool {
        self.limit == script_memory_limit(config)
    }

    /// Calls `work` with the interpreter, and then updates the memory total.
    ///
    /// # Errors
    /// Fails if `work` panics, in which case the caller must drop the interpreter.
    pub fn run<R>(&mut self, work: impl FnOnce(&mut Interpreter) -> R) -> Result<R, CommandError> {
        let result = contain_panic("Lua", || work(&mut self.interpreter))?;
        self.count(self.interpreter.memory_usage().next_multiple_of(GRANULARITY));
        Ok(result)
    }

    fn count(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.counted, bytes);
        if bytes != before {
            // If the interpreter's memory has shrunk, the difference wraps around, so adding it
            // decreases the total.
            TOTAL.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }
}

impl Deref for MemoryTrackedInterpreter {
    type Target = Interpreter;

    fn deref(&self) -> &Interpreter {
        &self.interpreter
    }
}

impl Drop for MemoryTrackedInterpreter {
    fn drop(&mut self) {
        self.count(0);
    }
}
