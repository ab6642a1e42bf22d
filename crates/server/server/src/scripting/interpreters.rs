//! Provides an interpreter in which a given library is loaded.
//!
//! Normally each thread loads a library into its own interpreter on first use. Loading can take up
//! to half a second, however, which would stall a worker's other clients. Slow libraries are
//! therefore loaded by another thread into a pool of spare interpreters, which workers only borrow.

use std::collections::VecDeque;

use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult, RestartReason};
use aryavarth_keyspace::handles::work::ExecutionThread;
use aryavarth_lua::Interpreter;
use aryavarth_settings::LiveConfig;
use parking_lot::Mutex;

use super::budget::CatalogBudget;
use super::counted::MemoryTrackedInterpreter;
use super::functions::{LoadedLibrary, ensure_loaded};
use super::with_interpreter;

/// Maximum number of spare interpreters. Each interpreter can have many function libraries loaded.
const MAX_SPARE: usize = 8;

/// A pool of spare interpreters for function libraries that are slow to load. The interpreters are
/// ordered from least to most recently used, and together retain no more than the catalog's budget
/// unless there is only one.
#[derive(Default)]
pub(crate) struct InterpreterPool(Mutex<VecDeque<MemoryTrackedInterpreter>>);

impl InterpreterPool {
    /// Calls `work` with an interpreter in which the library is loaded.
    ///
    /// # Errors
    /// Fails if the library cannot be loaded or, on a worker, if loading it would take too long.
    pub fn with_library<R>(
        &self,
        data: &Data,
        loaded: &LoadedLibrary,
        thread: ExecutionThread,
        work: impl FnOnce(&mut Interpreter) -> R,
    ) -> Result<R, CommandError> {
        let config = data.config();
        let run =
            |interpreter: &mut Interpreter| load(interpreter, loaded).map(|()| work(interpreter));
        if !loaded.is_slow {
            return with_interpreter(config, run)?;
        }
        let mut interpreter = self
            .take(config, loaded, thread)?
            .map_or_else(|| MemoryTrackedInterpreter::new(config), Ok)?;
        let outcome = interpreter.run(run)?;
        let mut spare = self.0.lock();
        if !interpreter.is_oversized() && spare.len() < MAX_SPARE {
            spare.push_back(interpreter);
        }
        let budget = CatalogBudget::for_stored(data).bytes();
        let mut discarded = Vec::new();
        while spare.len() > 1 && spare.iter().map(|it| it.memory_usage()).sum::<usize>() > budget {
            discarded.extend(spare.pop_front());
        }
        // Release the lock before any discarded interpreter is freed.
        drop(spare);
        drop(discarded);
        outcome
    }

    /// Takes a spare interpreter for the library, or returns `None` if the caller should create a
    /// new one.
    fn take(
        &self,
        config: &LiveConfig,
        loaded: &LoadedLibrary,
        thread: ExecutionThread,
    ) -> Result<Option<MemoryTrackedInterpreter>, CommandError> {
        let mut spare = self.0.lock();
        spare.retain(|interpreter| interpreter.has_current_limit(config));
        match spare.iter().rposition(|interpreter| interpreter.has_library(&loaded.library)) {
            Some(place) => Ok(spare.remove(place)),
            None if thread != ExecutionThread::Own => Err(RestartReason::OtherThread.into()),
            None if spare.len() == MAX_SPARE => Ok(spare.pop_front()),
            None => Ok(None),
        }
    }
}

fn load(interpreter: &mut Interpreter, loaded: &LoadedLibrary) -> CommandResult {
    // The library has loaded successfully before, so a failure can only be due to a memory or time
    // limit.
    ensure_loaded(interpreter, &loaded.library)
        .map_err(|why| CommandError::from_reason(why).into_limit_error())
}
