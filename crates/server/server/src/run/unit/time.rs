//! The time that a unit with scripts may use.
//!
//! | place | clock | when the time is over |
//! |---|---|---|
//! | a worker | monotonic, because other clients wait | the unit runs again on its own thread |
//! | its own thread | user CPU time, so reads from the disk are free | writers get `-BUSY`; a transaction is undone |

use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_keyspace::error::{CommandError, CommandResult, LOST, Needs};
use aryavarth_keyspace::handles::access::Source;
use aryavarth_os::process::thread_user_time;

use super::Unit;
use crate::catalog::Catalog;
use crate::run::ServerContext;

const SCRIPT_ON_WORKER: Duration = Duration::from_millis(5);
/// For a transaction of many short scripts or commands.
const TRANSACTION_ON_WORKER: Duration = Duration::from_millis(50);
/// How long a script in `MULTI` may run if `busy-reply-threshold` is off.
const SCRIPT_IN_TRANSACTION: Duration = Duration::from_secs(5);
/// Minimum interval between two readings of the CPU time. Each is a system call.
const READING_INTERVAL: Duration = Duration::from_millis(1);

const ENDING: CommandError =
    CommandError::retry("TRYAGAIN The server stops; the script has written nothing");
const TOO_LONG: CommandError =
    CommandError::limit("ERR In MULTI, a script may run no longer than busy-reply-threshold");
const AFTER_KILL: CommandError =
    CommandError::limit("ERR An earlier script of the transaction was killed by user");

/// The state of a unit that has left its worker.
pub(super) struct OwnThread {
    /// The CPU time of the thread before the unit.
    before: Duration,
    used: Duration,
    /// When `used` was read, by the monotonic clock.
    read_at: Duration,
    is_busy: bool,
    has_killed_script: bool,
    /// The copy of the catalog, if the unit may change it.
    pub catalog: Option<Arc<Catalog>>,
}

impl OwnThread {
    pub fn begin() -> OwnThread {
        OwnThread {
            before: thread_user_time(),
            used: Duration::ZERO,
            read_at: clock::monotonic(),
            is_busy: false,
            has_killed_script: false,
            catalog: None,
        }
    }

    fn cpu_time(&mut self) -> Duration {
        let now = clock::monotonic();
        if now.saturating_sub(self.read_at) >= READING_INTERVAL {
            self.read_at = now;
            self.used = thread_user_time().saturating_sub(self.before);
        }
        self.used
    }
}

/// The time of a script or a transaction. It begins with the first command or check, which saves a clock read.
pub(crate) struct Allowance {
    user: User,
    since: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum User {
    Script,
    ScriptInTransaction,
    Transaction,
}

impl Allowance {
    pub const SCRIPT: Allowance = Allowance { user: User::Script, since: None };
    pub const SCRIPT_IN_TRANSACTION: Allowance =
        Allowance { user: User::ScriptInTransaction, since: None };
    pub const TRANSACTION: Allowance = Allowance { user: User::Transaction, since: None };

    /// Called before each command on a worker, with the monotonic time.
    #[inline]
    pub fn begin_at(&mut self, now: Duration) {
        self.since.get_or_insert(now);
    }

    fn used_at(&mut self, now: Duration) -> Duration {
        now.saturating_sub(*self.since.get_or_insert(now))
    }

    fn on_worker(&self) -> Duration {
        if self.user == User::Transaction { TRANSACTION_ON_WORKER } else { SCRIPT_ON_WORKER }
    }

    fn on_own_thread(&self, busy_reply_threshold: Option<Duration>) -> Duration {
        match self.user {
            User::ScriptInTransaction => busy_reply_threshold.unwrap_or(SCRIPT_IN_TRANSACTION),
            User::Script | User::Transaction => Duration::MAX,
        }
    }
}

impl Unit<'_> {
    /// Allows no further script, so that one `SCRIPT KILL` ends a transaction of many endless ones.
    pub fn note_killed_script(&mut self) {
        self.thread.iter_mut().for_each(|thread| thread.has_killed_script = true);
    }

    pub fn admit_script(&self) -> CommandResult {
        match &self.thread {
            Some(thread) if thread.has_killed_script => Err(AFTER_KILL),
            _ => Ok(()),
        }
    }
}

impl ServerContext<'_, '_> {
    /// Decides whether the unit may continue. Scripts call it every thousand instructions, and their
    /// transactions before each command.
    ///
    /// # Errors
    /// Why the unit is undone.
    pub(crate) fn check_limits(&mut self, allowance: &mut Allowance) -> CommandResult {
        let server = self.server();
        self.data().work().check_client()?;
        let Some(thread) = &mut self.turn.unit.thread else {
            let is_over = allowance.used_at(clock::monotonic()) > allowance.on_worker();
            return if is_over { Err(Needs::OtherThread.into()) } else { Ok(()) };
        };
        let used = thread.cpu_time();
        let threshold = server.config.hot().busy_reply_threshold();
        let queue_id = self.call.queue_id;
        // The reader pauses at each check. Otherwise the store could free no space until the end.
        self.turn.access.with_paused_reader(|| {
            if !thread.is_busy && threshold.is_some_and(|threshold| used >= threshold) {
                thread.is_busy = true;
                server.data.declare_busy(queue_id);
            }
        });
        // Nothing is written before the end, so a shutdown or a handover need not wait for it.
        if server.data.shutdown().is_closing() {
            return Err(ENDING);
        }
        if let (Source::Leader(term), Some(cluster)) = (self.turn.access.source(), &server.cluster)
            && cluster.shards.of(queue_id.shard()).has_lost(term)
        {
            return Err(LOST);
        }
        if allowance.used_at(used) > allowance.on_own_thread(threshold) {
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
        let allowance = Allowance::SCRIPT_IN_TRANSACTION;
        let threshold = Duration::from_millis(20);
        assert_eq!(allowance.on_own_thread(Some(threshold)), threshold);
        assert_eq!(allowance.on_own_thread(None), Duration::from_secs(5));
    }
}
