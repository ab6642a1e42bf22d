//! Turns a panic in pure work on a client's input into an error. Any other panic ends the process.
//!
//! ```text
//!  command ─▶ contain ─▶ parser, query, index, Lua ─▶ uncontained ─▶ store, write path, Raft
//!  the process ends  │   `Err(Panicked)`                          │  the process ends
//! ```
//!
//! # Invariants
//! - Contained work changes only what its caller discards after an error.
//! - It reaches the store, the write path and the cluster only through [`uncontained`].

#[cfg(feature = "simulation")]
mod planted;
mod reports;

use std::cell::Cell;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

pub use self::reports::{Report, count};

/// Contained work has panicked. The log has the place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ERR internal error: the request met a bug, and was undone; see the server's log")]
pub struct Panicked;

/// What a panic on this thread means.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Fatal,
    Contained,
    /// The contained work has panicked already. A library may have caught that panic.
    Failed(Report),
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Fatal) };
}

/// Runs pure work. `subject` names it in the log.
///
/// # Errors
/// If it has panicked. The caller must discard all that it may have changed.
pub fn contain<R>(subject: impl Display, work: impl FnOnce() -> R) -> Result<R, Panicked> {
    let outer = STATE.replace(State::Contained);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let result = work();
        #[cfg(feature = "simulation")]
        planted::fire(&subject);
        result
    }));
    match (outcome, STATE.replace(outer)) {
        (Ok(result), State::Contained) => return Ok(result),
        (Ok(_), State::Fatal) => {
            STATE.set(State::Fatal);
            panic!("{subject} has caught a panic that is not contained");
        }
        // Only a program without the server's hook gets here.
        (Err(panic), State::Fatal) => {
            STATE.set(State::Fatal);
            resume_unwind(panic);
        }
        (_, State::Failed(Report::Skipped)) => {}
        _ => tracing::error!(work = %subject, "work failed after a panic"),
    }
    Err(Panicked)
}

/// Runs a call from contained work back into the server. A panic in it ends the process.
#[inline]
pub fn uncontained<R>(call: impl FnOnce() -> R) -> R {
    // A panic leaves this state, by which `contain` recognizes it.
    let outer = STATE.replace(State::Fatal);
    #[cfg(feature = "simulation")]
    if outer != State::Fatal {
        planted::fire(&"uncontained");
    }
    let result = call();
    STATE.set(outer);
    result
}

/// For the panic hook: notes a panic at a place in the code. `None` if the process must end.
pub fn note_panic(place: &str) -> Option<Report> {
    match STATE.get() {
        State::Fatal => None,
        State::Contained => {
            let report = reports::add(place);
            STATE.set(State::Failed(report));
            Some(report)
        }
        // A script can repeat its panic in a loop.
        State::Failed(_) => Some(Report::Skipped),
    }
}
