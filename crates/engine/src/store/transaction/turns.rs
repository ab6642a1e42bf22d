//! Prevents optimistic transactions from starving.
//!
//! A transaction that has conflicted several times gets a *turn*: a period of exclusive write
//! access during which other writers wait.
//!
//! ```text
//!  transaction   run ✗   run ✗   run ✗   ├── turn: run, append ──┤ sync
//!  writers       ▪ ▪  ▪ ▪ ▪  ▪ ▪  ▪ ▪ ▪    wait                    ▪▪▪▪ ▪ ▪
//! ```
//!
//! # Invariants
//! - Serializability does not depend on turns. A write that was admitted earlier may still be
//!   appended during a turn, in which case the transaction retries within the same turn.
//! - A writer waits for at most one turn, and holds none of the log's locks while it waits.
//! - A thread that has waited for a turn's whole time limit revokes it, so a transaction that is
//!   itself waiting for a writer cannot deadlock.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::disk::Disk;
use crate::error::{Error, Result};

/// The base time limit for exclusive write access. The actual limit adds [`RUNS_IN_TURN`] times the
/// duration of the transaction's longest attempt.
const SHORTEST_TURN: Duration = Duration::from_secs(1);
const RUNS_IN_TURN: u32 = 3;
/// Number of times that a transaction's exclusive write access may time out before the transaction
/// fails. The time limit grows with each attempt. After this many timeouts, the transaction's
/// closure is assumed to be waiting for a conflicting writer.
const MAX_REVOKED_TURNS: u32 = 3;

thread_local! {
    /// The stores for which this thread is currently running a transaction's closure.
    static ENTERED: RefCell<Vec<*const WriteAdmission>> = const { RefCell::new(Vec::new()) };
}

/// Admission control for a store's writers, which holds them back while a transaction has exclusive
/// write access.
#[derive(Debug, Default)]
pub struct WriteAdmission {
    /// Whether a transaction currently has exclusive write access. The flag is set only after that
    /// transaction's thread wakes up, which lets ordinary writers run between two such
    /// transactions.
    is_taken: AtomicBool,
    queue: Mutex<Queue>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    /// Requests for exclusive write access are numbered consecutively. This is the number of the
    /// request at the head of the queue, or of the next request if the queue is empty.
    first: u64,
    /// The time limit of each request for exclusive write access, in queue order, starting with the
    /// current holder.
    limits: VecDeque<Duration>,
}

/// Exclusive write access for one transaction. Other writers wait until it is dropped or revoked.
pub struct ExclusiveWriteGuard<'a> {
    turns: &'a WriteAdmission,
    number: u64,
}

impl WriteAdmission {
    /// Waits until the transaction that currently has exclusive write access, if any, releases it.
    /// Called before every write.
    ///
    /// # Errors
    /// Returns [`Error::InTransaction`] if called from within a transaction on this store.
    pub fn wait_for_admission(&self) -> Result<()> {
        self.check_not_in_transaction()?;
        if self.is_taken.load(Ordering::Relaxed) {
            drop(self.await_end(self.queue()));
        }
        Ok(())
    }

    pub fn check_not_in_transaction(&self) -> Result<()> {
        match ENTERED.try_with(|entered| entered.borrow().contains(&ptr::from_ref(self))) {
            Ok(true) => Err(Error::InTransaction),
            // `ENTERED` may already have been destroyed if another thread-local's destructor is
            // writing.
            Ok(false) | Err(_) => Ok(()),
        }
    }

    /// Runs a transaction's closure, rejecting any direct writes that this thread makes to the
    /// store during the call.
    pub fn with_writes_rejected<T>(&self, run: impl FnOnce() -> T) -> T {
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

    /// Queues for exclusive write access and waits until it is granted. The access is granted for a
    /// limited time, which is derived from `longest`, the longest time that the transaction's
    /// closure has taken so far.
    fn take(&self, longest: Duration) -> ExclusiveWriteGuard<'_> {
        let mut queue = self.queue();
        let number = queue.first + queue.limits.len() as u64;
        queue.limits.push_back(SHORTEST_TURN + longest * RUNS_IN_TURN);
        while queue.first < number {
            queue = self.await_end(queue);
        }
        if queue.first == number {
            self.is_taken.store(true, Ordering::Relaxed);
        }
        ExclusiveWriteGuard { turns: self, number }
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

/// Runs another writer's callback as if this thread were not in any transaction. `run` must not
/// panic.
pub fn run_outside_transaction(run: impl FnOnce()) {
    let entered = ENTERED.try_with(RefCell::take).unwrap_or_default();
    run();
    let _ = ENTERED.try_with(|current| current.replace(entered));
}

impl ExclusiveWriteGuard<'_> {
    fn is_revoked(&self) -> bool {
        self.turns.queue().first != self.number
    }
}

impl Drop for ExclusiveWriteGuard<'_> {
    fn drop(&mut self) {
        self.turns.end(&mut self.turns.queue(), self.number);
    }
}

/// The retry state of a closure that may need exclusive write access. How long the closure may hold
/// that access depends on the duration of its longest attempt so far.
pub struct ExclusiveAccessRetryState<'a> {
    turns: &'a WriteAdmission,
    clock: &'a dyn Disk,
    /// The guard for exclusive write access, if it is currently held. The caller releases the guard
    /// after locking the appender to perform the write.
    pub turn: Option<ExclusiveWriteGuard<'a>>,
    revoked_turns: u32,
    /// The start time of the current attempt, if it is being timed.
    begun: Option<Duration>,
    longest: Duration,
}

impl<'a> ExclusiveAccessRetryState<'a> {
    pub fn new(
        admission: &'a WriteAdmission,
        clock: &'a dyn Disk,
    ) -> ExclusiveAccessRetryState<'a> {
        ExclusiveAccessRetryState {
            turns: admission,
            clock,
            turn: None,
            revoked_turns: 0,
            begun: None,
            longest: Duration::ZERO,
        }
    }

    pub fn begin_attempt(&mut self) {
        self.begun = Some(self.clock.monotonic());
    }

    pub fn end_attempt(&mut self) {
        if let Some(begun) = self.begun.take() {
            self.longest = self.longest.max(self.clock.monotonic().saturating_sub(begun));
        }
    }

    /// Acquires exclusive write access, unless it is already held.
    ///
    /// # Errors
    /// Returns [`Error::Conflict`] if that access has been revoked too many times.
    pub fn ensure_exclusive_access(&mut self) -> Result<()> {
        if self.turn.as_ref().is_some_and(|turn| !turn.is_revoked()) {
            return Ok(());
        }
        self.revoked_turns += u32::from(self.turn.is_some());
        if self.revoked_turns == MAX_REVOKED_TURNS {
            return Err(Error::Conflict);
        }
        self.turn = Some(self.turns.take(self.longest));
        Ok(())
    }
}
