//! Turns: writers wait while a transaction runs that has had several conflicts. So it does not starve.
//!
//! ```text
//!  transaction   run ✗   run ✗   run ✗   ├── turn: run, append ──┤ sync
//!  writers       ▪ ▪  ▪ ▪ ▪  ▪ ▪  ▪ ▪ ▪    wait                    ▪▪▪▪ ▪ ▪
//! ```
//!
//! # Invariants
//! - Serializability does not depend on turns. A write that was admitted earlier may be appended
//!   during one; the transaction then runs again in the same turn.
//! - A writer waits for at most one turn, and holds no lock of the log meanwhile.
//! - A thread that has waited for the time limit of a turn revokes it. So a transaction that waits
//!   for a writer does not deadlock.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::disk::Disk;
use crate::error::{Error, Result};

/// Writers wait for a turn for this time, plus [`RUNS_IN_TURN`] times the longest run.
const SHORTEST_TURN: Duration = Duration::from_secs(1);
const RUNS_IN_TURN: u32 = 3;
/// If so many ever longer turns are revoked, the closure waits for the writer that is in its way.
const MOST_REVOKED_TURNS: u32 = 3;

thread_local! {
    /// The stores for which this thread is in the closure of a transaction.
    static ENTERED: RefCell<Vec<*const Turns>> = const { RefCell::new(Vec::new()) };
}

/// Admits the writers of a store.
#[derive(Debug, Default)]
pub struct Turns {
    /// Set when the holder of a turn is awake, so that writers can pass between two turns.
    is_taken: AtomicBool,
    queue: Mutex<Queue>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    /// The number of the current turn, or of the next one.
    first: u64,
    /// The time limits of that turn and of those behind it.
    limits: VecDeque<Duration>,
}

/// Writers wait until this is dropped or revoked.
pub struct Turn<'a> {
    turns: &'a Turns,
    number: u64,
}

impl Turns {
    /// Called before each write. Waits for the end of the current turn.
    ///
    /// # Errors
    /// [`Error::InTransaction`].
    pub fn admit(&self) -> Result<()> {
        self.check_outside_transaction()?;
        if self.is_taken.load(Ordering::Relaxed) {
            drop(self.await_end(self.queue()));
        }
        Ok(())
    }

    pub fn check_outside_transaction(&self) -> Result<()> {
        match ENTERED.try_with(|entered| entered.borrow().contains(&ptr::from_ref(self))) {
            Ok(true) => Err(Error::InTransaction),
            // The destructor of another thread-local value may write.
            Ok(false) | Err(_) => Ok(()),
        }
    }

    /// Runs the closure of a transaction. No write of this thread is admitted meanwhile.
    pub fn refusing_writes<T>(&self, run: impl FnOnce() -> T) -> T {
        struct Entered;
        impl Drop for Entered {
            fn drop(&mut self) {
                let _ = ENTERED.try_with(|entered| entered.borrow_mut().pop());
            }
        }
        let _ = ENTERED.try_with(|entered| entered.borrow_mut().push(ptr::from_ref(self)));
        let _entered = Entered;
        run()
    }

    /// Waits for all earlier turns, and begins one for a closure that has run for up to `longest`.
    fn take(&self, longest: Duration) -> Turn<'_> {
        let mut queue = self.queue();
        let number = queue.first + queue.limits.len() as u64;
        queue.limits.push_back(SHORTEST_TURN + longest * RUNS_IN_TURN);
        while queue.first < number {
            queue = self.await_end(queue);
        }
        if queue.first == number {
            self.is_taken.store(true, Ordering::Relaxed);
        }
        Turn { turns: self, number }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[cold]
    fn await_end<'a>(&self, queue: MutexGuard<'a, Queue>) -> MutexGuard<'a, Queue> {
        let Some(&limit) = queue.limits.front() else { return queue };
        let number = queue.first;
        let waited = self.ended.wait_timeout_while(queue, limit, |queue| queue.first == number);
        let (mut queue, _) = waited.unwrap_or_else(PoisonError::into_inner);
        self.end(&mut queue, number);
        queue
    }

    fn end(&self, queue: &mut Queue, number: u64) {
        if queue.first == number {
            queue.first += 1;
            queue.limits.pop_front();
            self.is_taken.store(false, Ordering::Relaxed);
            self.ended.notify_all();
        }
    }
}

/// Runs the callback of another writer, to which a transaction of this thread does not apply. `run` must
/// not panic.
pub fn outside_transactions(run: impl FnOnce()) {
    let entered = ENTERED.try_with(RefCell::take).unwrap_or_default();
    run();
    let _ = ENTERED.try_with(|current| current.replace(entered));
}

impl Turn<'_> {
    fn is_revoked(&self) -> bool {
        self.turns.queue().first != self.number
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.turns.end(&mut self.turns.queue(), self.number);
    }
}

/// A closure that is repeated after conflicts. Its longest run sets the time limit of its turns.
pub struct Contender<'a> {
    turns: &'a Turns,
    clock: &'a dyn Disk,
    /// The owner drops it while the appender is locked for its write.
    pub turn: Option<Turn<'a>>,
    revoked_turns: u32,
    /// When the current run began, if it is timed.
    begun: Option<Duration>,
    longest: Duration,
}

impl<'a> Contender<'a> {
    pub fn new(turns: &'a Turns, clock: &'a dyn Disk) -> Contender<'a> {
        Contender {
            turns,
            clock,
            turn: None,
            revoked_turns: 0,
            begun: None,
            longest: Duration::ZERO,
        }
    }

    pub fn begin_run(&mut self) {
        self.begun = Some(self.clock.monotonic());
    }

    pub fn end_run(&mut self) {
        if let Some(begun) = self.begun.take() {
            self.longest = self.longest.max(self.clock.monotonic().saturating_sub(begun));
        }
    }

    /// Waits for a turn, unless it has one.
    ///
    /// # Errors
    /// [`Error::Conflict`] if too many turns were revoked.
    pub fn keep_turn(&mut self) -> Result<()> {
        if self.turn.as_ref().is_some_and(|turn| !turn.is_revoked()) {
            return Ok(());
        }
        self.revoked_turns += u32::from(self.turn.is_some());
        if self.revoked_turns == MOST_REVOKED_TURNS {
            return Err(Error::Conflict);
        }
        self.turn = Some(self.turns.take(self.longest));
        Ok(())
    }
}
