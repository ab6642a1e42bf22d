//! Time limits for scripts and transactions.
//!
//! | runs on | clock | when the limit is exceeded |
//! |---|---|---|
//! | a worker | elapsed time without preemptions, because other clients are waiting | the request restarts on its own thread |
//! | its own thread | user CPU time, so disk reads do not count | writers get `-BUSY`; a transaction is rolled back |

use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_keyspace::error::{CommandError, CommandResult, LEADERSHIP_LOST, RestartReason};
use aryavarth_keyspace::handles::access::ReadSource;
use aryavarth_os::process::thread_user_time;

use super::UnitOfWork;
use super::worker_stopwatch::WorkerStopwatch;
use crate::catalog::Catalog;
use crate::run::ServerContext;

const SCRIPT_ON_WORKER: Duration = Duration::from_millis(5);
/// How long a transaction of many short scripts or commands may run on a worker.
const TRANSACTION_ON_WORKER: Duration = Duration::from_millis(50);
/// How long a script in `MULTI` may run if `busy-reply-threshold` is off.
const SCRIPT_IN_TRANSACTION: Duration = Duration::from_secs(5);
/// Minimum interval between readings of the thread's CPU time, each of which costs a system call.
const READING_INTERVAL: Duration = Duration::from_millis(1);

const ENDING: CommandError =
    CommandError::retry("TRYAGAIN The server stops; the script has written nothing");
const TOO_LONG: CommandError =
    CommandError::limit("ERR In MULTI, a script may run no longer than busy-reply-threshold");
const AFTER_KILL: CommandError =
    CommandError::limit("ERR An earlier script of the transaction was killed by user");

/// The state of a request that has moved from its worker to a dedicated thread.
pub(super) struct DedicatedThreadState {
    /// The thread's CPU time when the request started.
    before: Duration,
    used: Duration,
    /// The monotonic time at which the request's CPU usage (`used`) was last measured.
    read_at: Duration,
    is_busy: bool,
    has_killed_script: bool,
    /// A working copy of the catalog, present if the request may change it.
    pub catalog: Option<Arc<Catalog>>,
}

impl DedicatedThreadState {
    pub fn begin() -> DedicatedThreadState {
        DedicatedThreadState {
            before: thread_user_time(),
            used: Duration::ZERO,
            read_at: clock::monotonic_now(),
            is_busy: false,
            has_killed_script: false,
            catalog: None,
        }
    }

    fn cpu_time(&mut self) -> Duration {
        let now = clock::monotonic_now();
        if now.saturating_sub(self.read_at) >= READING_INTERVAL {
            self.read_at = now;
            self.used = thread_user_time().saturating_sub(self.before);
        }
        self.used
    }
}

/// The time budget of a script or transaction. To save a clock read, timing does not start until
/// the first command runs or the budget is first checked.
pub(crate) struct ExecutionTimeBudget {
    user: User,
    stopwatch: Option<WorkerStopwatch>,
    /// On a dedicated thread, the CPU time that the request had used at the first check.
    since: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum User {
    Script,
    ScriptInTransaction,
    Transaction,
}

impl ExecutionTimeBudget {
    pub const SCRIPT: ExecutionTimeBudget =
        ExecutionTimeBudget { user: User::Script, stopwatch: None, since: None };
    pub const SCRIPT_IN_TRANSACTION: ExecutionTimeBudget =
        ExecutionTimeBudget { user: User::ScriptInTransaction, stopwatch: None, since: None };
    pub const TRANSACTION: ExecutionTimeBudget =
        ExecutionTimeBudget { user: User::Transaction, stopwatch: None, since: None };

    /// Starts timing at the monotonic time `now`, unless it has already started. Called before each
    /// command on a worker.
    #[inline]
    pub fn begin_at(&mut self, now: Duration) {
        self.stopwatch.get_or_insert_with(|| WorkerStopwatch::start(now));
    }

    fn used_at(&mut self, now: Duration) -> Duration {
        now.saturating_sub(*self.since.get_or_insert(now))
    }

    fn must_leave_worker(&mut self, now: Duration) -> bool {
        let limit =
            if self.user == User::Transaction { TRANSACTION_ON_WORKER } else { SCRIPT_ON_WORKER };
        self.stopwatch.get_or_insert_with(|| WorkerStopwatch::start(now)).has_exceeded(limit, now)
    }

    fn on_own_thread(&self, busy_reply_threshold: Option<Duration>) -> Duration {
        match self.user {
            User::ScriptInTransaction => busy_reply_threshold.unwrap_or(SCRIPT_IN_TRANSACTION),
            User::Script | User::Transaction => Duration::MAX,
        }
    }
}

impl UnitOfWork<'_> {
    /// Records that a script was killed, which prevents any further scripts from running in this
    /// transaction. A single `SCRIPT KILL` therefore stops a transaction even if it contains many
    /// endless scripts.
    pub fn record_killed_script(&mut self) {
        self.thread.iter_mut().for_each(|thread| thread.has_killed_script = true);
    }

    pub fn check_script_allowed(&self) -> CommandResult {
        match &self.thread {
            Some(thread) if thread.has_killed_script => Err(AFTER_KILL),
            _ => Ok(()),
        }
    }
}

impl ServerContext<'_, '_> {
    /// Checks whether the request may continue. A script calls this every thousand instructions. A
    /// transaction that contains scripts also calls it before each command.
    ///
    /// # Errors
    /// Returns the reason why the request must be rolled back.
    pub(crate) fn check_limits(&mut self, time_budget: &mut ExecutionTimeBudget) -> CommandResult {
        let server = self.server();
        self.data_context().work_budget().check_client_alive()?;
        let Some(thread) = &mut self.turn.unit.thread else {
            let is_over = time_budget.must_leave_worker(clock::monotonic_now());
            return if is_over { Err(RestartReason::OtherThread.into()) } else { Ok(()) };
        };
        let used = thread.cpu_time();
        let threshold = server.config.hot_settings().busy_reply_threshold();
        let queue_id = self.call.queue_id;
        // Briefly release the store reader at each check. Otherwise the store could not reclaim any
        // space until the request finished.
        self.turn.access.with_paused_reader(|| {
            if !thread.is_busy && threshold.is_some_and(|threshold| used >= threshold) {
                thread.is_busy = true;
                server.data.mark_queue_busy(queue_id);
            }
        });
        // The request writes nothing until it finishes, so a shutdown or leadership transfer can
        // simply abort it.
        if server.data.shutdown_signal().is_closing() {
            return Err(ENDING);
        }
        if let (ReadSource::Leader(term), Some(cluster)) =
            (self.turn.access.read_source(), &server.cluster)
            && cluster.shards.get(queue_id.shard()).has_lost_leadership(term)
        {
            return Err(LEADERSHIP_LOST);
        }
        if time_budget.used_at(used) > time_budget.on_own_thread(threshold) {
            Err(TOO_LONG)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_in_a_transaction_always_has_a_time_limit() {
        let allowance = ExecutionTimeBudget::SCRIPT_IN_TRANSACTION;
        let threshold = Duration::from_millis(20);
        assert_eq!(allowance.on_own_thread(Some(threshold)), threshold);
        assert_eq!(allowance.on_own_thread(None), Duration::from_secs(5));
    }
}
