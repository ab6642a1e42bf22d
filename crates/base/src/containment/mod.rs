//! Converts a panic into an error if it occurs while a client's input is being processed. Any other
//! panic terminates the process.
//!
//! A panic may leave shared state inconsistent, so exiting is normally the only safe response.
//! However, a bug in a single command or query would then let one request take down the server.
//! Work whose effects can be discarded therefore runs inside `contain_panic`, which catches the
//! panic. For example, if a command panics halfway through, its writes are rolled back and only its
//! client receives an error. When such work calls back into the store, panics are fatal again for
//! the duration of the call.
//!
//! ```text
//!  running code                                         effect of a panic
//!  request handling                                     the process exits
//!    └▶ contain_panic: command, query, index, Lua       returns `Err(Panicked)`
//!         └▶ without_panic_containment: store, Raft     the process exits
//! ```
//!
//! # Invariants
//! - Contained work modifies only state that its caller discards or rolls back after an error.
//! - Contained work reads records and modifies the write path only through [`without_panic_containment`].
//! - A panic in the store's own code is never contained, regardless of the caller.

#[cfg(feature = "simulation")]
mod planted;
mod reports;

use std::any::Any;
use std::cell::Cell;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

pub use self::reports::{PanicReport, contained_panic_count};

/// The error returned when contained work panics. The source location of the panic is in the server
/// log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ERR internal error: the request met a bug, and was undone; see the server's log")]
pub struct Panicked;

/// Source paths of the code whose state is shared by all clients. A panic in this code is always
/// fatal, so calls to its simple getters do not need to be wrapped in
/// [`without_panic_containment`].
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

/// Determines how a panic on the current thread is handled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Fatal,
    Contained,
    /// The contained work has already panicked, although a library may have caught the panic.
    Failed,
    /// The contained work has already panicked, and rate limiting kept the panic out of the log.
    FailedSilently,
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Fatal) };
}

/// Sets this thread's containment state and returns the previous one. Uses `try_with` because,
/// unlike `replace`, it is inlined without link-time optimisation.
#[inline(always)]
fn enter(state: State) -> State {
    STATE.try_with(|current| current.replace(state)).unwrap_or(State::Fatal)
}

/// Runs `work`, converting a panic into an error. `subject` identifies the work in the log.
///
/// # Errors
/// Fails if `work` panicked. The caller must then discard everything that `work` may have modified.
#[inline(always)]
pub fn contain_panic<R>(subject: impl Display, work: impl FnOnce() -> R) -> Result<R, Panicked> {
    let outer = enter(State::Contained);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let result = work();
        #[cfg(feature = "simulation")]
        planted::maybe_inject_panic(&subject);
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
        // This is reachable only in a program that has not installed the server's panic hook.
        (Some(panic), State::Fatal) => {
            enter(State::Fatal);
            resume_unwind(panic);
        }
        (_, State::FailedSilently) => {}
        _ => tracing::error!(work = %subject, "task failed because of a panic"),
    }
    Panicked
}

/// Runs `call` with panic containment disabled, so that a panic terminates the process. Code
/// running under `contain_panic` uses this when it calls back into the server.
#[inline(always)]
pub fn without_panic_containment<R>(call: impl FnOnce() -> R) -> R {
    read_without_containment(|_| call())
}

/// Runs `read` with panic containment disabled, like [`without_panic_containment`]. If `read`
/// passes a record to a callback, it can use its `SavedContainmentState` argument to enable
/// containment again for that callback.
#[inline(always)]
pub fn read_without_containment<R>(read: impl FnOnce(SavedContainmentState) -> R) -> R {
    // If the read panics, the state stays `Fatal`, which tells `contain_panic` not to swallow the
    // panic.
    let outer = enter(State::Fatal);
    #[cfg(feature = "simulation")]
    if outer != State::Fatal {
        planted::maybe_inject_panic(&"uncontained");
    }
    let result = read(SavedContainmentState(outer));
    enter(outer);
    result
}

/// The saved containment state of the code that called [`read_without_containment`].
#[derive(Clone, Copy)]
pub struct SavedContainmentState(State);

impl SavedContainmentState {
    /// Runs `work` in the saved containment state. A contained panic in `work` unwinds through the
    /// enclosing read.
    #[inline(always)]
    pub fn run_with_saved_state<R>(self, work: impl FnOnce() -> R) -> R {
        enter(self.0);
        let result = work();
        enter(State::Fatal);
        result
    }
}

/// Records a panic at `source_location`, on behalf of the panic hook. Returns whether to
/// log it, or `None` if the panic is not contained and the process must exit.
pub fn record_panic(source_location: &str) -> Option<PanicReport> {
    match STATE.get() {
        State::Fatal => None,
        _ if STORE.iter().any(|directory| source_location.contains(directory)) => None,
        State::Contained => {
            let report = reports::count_panic_at(source_location);
            enter(if report == PanicReport::Skipped {
                State::FailedSilently
            } else {
                State::Failed
            });
            Some(report)
        }
        // Report only the first panic, because a script can trigger it repeatedly in a loop.
        State::Failed | State::FailedSilently => Some(PanicReport::Skipped),
    }
}
