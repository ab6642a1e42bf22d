//! Turns a panic in pure work on a client's input into an error. Any other panic ends the process.
//!
//! ```text
//!  request ─▶ contain ─▶ command, query, index, Lua ─▶ uncontained ─▶ store, write path, Raft
//!  the process ends  │   `Err(Panicked)`                           │  the process ends
//! ```
//!
//! # Invariants
//! - Contained work changes only what its caller discards or undoes after an error.
//! - It reads records and changes the write path only through [`uncontained`].
//! - A panic in the code of the store is never contained, whatever has called it.

#[cfg(feature = "simulation")]
mod planted;
mod reports;

use std::any::Any;
use std::cell::Cell;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

pub use self::reports::{Report, count};

/// Contained work has panicked. The log has the place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ERR internal error: the request met a bug, and was undone; see the server's log")]
pub struct Panicked;

/// The source paths of the code whose state all clients share. Its simple getters need no
/// [`uncontained`].
const STORE: &[&str] = &[
    "crates/engine/",
    "crates/redis/write-path/",
    "crates/cluster/raft/",
    "crates/cluster/replication/",
    "crates/cluster/node/",
    "crates/base/src/blocking.rs",
    "crates/cluster/topology/src/backpressure.rs",
    "crates/cluster/topology/src/slot_owners.rs",
    "crates/server/server/src/cluster_adapters/",
];

/// What a panic on this thread means.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Fatal,
    Contained,
    /// The contained work has panicked already. A library may have caught that panic.
    Failed,
    /// The same, and the log has skipped the panic.
    FailedSilently,
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Fatal) };
}

/// Sets the state of this thread, and returns the earlier one. Unlike `replace`, `try_with` is inlined
/// without link-time optimisation.
#[inline(always)]
fn enter(state: State) -> State {
    STATE.try_with(|current| current.replace(state)).unwrap_or(State::Fatal)
}

/// Runs pure work. `subject` names it in the log.
///
/// # Errors
/// If it has panicked. The caller must discard all that it may have changed.
#[inline(always)]
pub fn contain<R>(subject: impl Display, work: impl FnOnce() -> R) -> Result<R, Panicked> {
    let outer = enter(State::Contained);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let result = work();
        #[cfg(feature = "simulation")]
        planted::fire(&subject);
        result
    }));
    match (outcome, enter(outer)) {
        (Ok(result), State::Contained) => Ok(result),
        (outcome, state) => Err(failure(&subject, outcome.err(), state)),
    }
}

#[cold]
fn failure(subject: &dyn Display, panic: Option<Box<dyn Any + Send>>, state: State) -> Panicked {
    match (panic, state) {
        (None, State::Fatal) => {
            enter(State::Fatal);
            panic!("{subject} has caught a panic that is not contained");
        }
        // Only a program without the server's hook gets here.
        (Some(panic), State::Fatal) => {
            enter(State::Fatal);
            resume_unwind(panic);
        }
        (_, State::FailedSilently) => {}
        _ => tracing::error!(work = %subject, "task failed because of a panic"),
    }
    Panicked
}

/// Runs a call from contained work back into the server. A panic in it ends the process.
#[inline(always)]
pub fn uncontained<R>(call: impl FnOnce() -> R) -> R {
    uncontained_read(|_| call())
}

/// As [`uncontained`], for a read that passes a record to a function of its caller.
#[inline(always)]
pub fn uncontained_read<R>(read: impl FnOnce(Caller) -> R) -> R {
    // A panic leaves this state, by which `contain` recognizes it.
    let outer = enter(State::Fatal);
    #[cfg(feature = "simulation")]
    if outer != State::Fatal {
        planted::fire(&"uncontained");
    }
    let result = read(Caller(outer));
    enter(outer);
    result
}

/// The work that has begun an [`uncontained_read`].
#[derive(Clone, Copy)]
pub struct Caller(State);

impl Caller {
    /// Runs a part of that work. A contained panic in it unwinds through the read.
    #[inline(always)]
    pub fn resume<R>(self, part: impl FnOnce() -> R) -> R {
        enter(self.0);
        let result = part();
        enter(State::Fatal);
        result
    }
}

/// For the panic hook: notes a panic at a place in the code. `None` if the process must end.
pub fn note_panic(place: &str) -> Option<Report> {
    match STATE.get() {
        State::Fatal => None,
        _ if STORE.iter().any(|directory| place.contains(directory)) => None,
        State::Contained => {
            let report = reports::add(place);
            enter(if report == Report::Skipped { State::FailedSilently } else { State::Failed });
            Some(report)
        }
        // A script can repeat its panic in a loop.
        State::Failed | State::FailedSilently => Some(Report::Skipped),
    }
}
