//! Provides an interpreter that has loaded a library.
//!
//! Each thread loads a library into its own interpreter when it first needs it. But a library may run
//! for half a second while it is loaded, and a worker has other clients. So such a library stays in
//! spare interpreters: another thread loads it, and workers only borrow the result.

use std::collections::VecDeque;

use aryavarth_keyspace::error::{CommandError, CommandResult, Needs};
use aryavarth_keyspace::handles::work::Thread;
use aryavarth_lua::Interpreter;
use aryavarth_settings::LiveConfig;
use parking_lot::Mutex;

use super::counted::CountedInterpreter;
use super::functions::{Loaded, load_again};
use super::with_interpreter;

/// Maximum number of spare interpreters. Each can have many libraries.
const MAX_SPARE: usize = 8;

/// The spare interpreters, the least recently used one first.
#[derive(Default)]
pub(crate) struct LibraryInterpreters(Mutex<VecDeque<CountedInterpreter>>);

impl LibraryInterpreters {
    /// Calls `work` with an interpreter that has the library.
    ///
    /// # Errors
    /// If the library cannot be loaded. On a worker, also if that would take long.
    pub fn with<R>(
        &self,
        config: &LiveConfig,
        loaded: &Loaded,
        thread: Thread,
        work: impl FnOnce(&mut Interpreter) -> R,
    ) -> Result<R, CommandError> {
        let run =
            |interpreter: &mut Interpreter| load(interpreter, loaded).map(|()| work(interpreter));
        if !loaded.is_slow {
            return with_interpreter(config, run)?;
        }
        let mut interpreter =
            self.take(loaded, thread)?.map_or_else(|| CountedInterpreter::new(config), Ok)?;
        let outcome = interpreter.run(run)?;
        let mut spare = self.0.lock();
        if !interpreter.is_large() && spare.len() < MAX_SPARE {
            spare.push_back(interpreter);
        }
        // Before an interpreter is freed.
        drop(spare);
        outcome
    }

    /// `None` if the caller is to create an interpreter.
    fn take(
        &self,
        loaded: &Loaded,
        thread: Thread,
    ) -> Result<Option<CountedInterpreter>, CommandError> {
        let mut spare = self.0.lock();
        match spare.iter().rposition(|interpreter| interpreter.has(&loaded.library)) {
            Some(place) => Ok(spare.remove(place)),
            None if thread != Thread::Own => Err(Needs::OtherThread.into()),
            None if spare.len() == MAX_SPARE => Ok(spare.pop_front()),
            None => Ok(None),
        }
    }
}

fn load(interpreter: &mut Interpreter, loaded: &Loaded) -> CommandResult {
    // It was loaded before, so only a lack of memory or time can fail it.
    load_again(interpreter, &loaded.library).map_err(|why| CommandError::because(why).into_limit())
}
