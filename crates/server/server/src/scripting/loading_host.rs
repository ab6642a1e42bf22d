//! Stops the compilation of a script or the loading of a library if it takes too long or is
//! cancelled.

use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_lua::{Host, LogLevel, ScriptControl, ScriptRng};
use aryavarth_os::process::thread_cpu_time;
use aryavarth_resp::{OwnedRequest, Reply};

/// Maximum size of a single allocation made while a library is loading, in bytes.
const LONGEST_BLOCK: usize = 16 << 20;

/// A callback that fails once the work is no longer wanted, and keeps failing from then on.
pub(crate) type CancellationCheck<'c> = &'c dyn Fn() -> CommandResult;

pub(crate) const NEVER_CANCELLED: CancellationCheck<'static> = &|| Ok(());

/// The script host used while code is compiled or a library is loading, which rejects all commands.
pub(super) struct LoadingHost<'c> {
    check_cancelled: CancellationCheck<'c>,
    /// The CPU time limit. Time spent waiting for a CPU does not count.
    limit: Duration,
    since: Duration,
    cpu_time_before: Duration,
    /// A fresh random generator, so that every thread that loads the library sees the same numbers.
    random: ScriptRng,
}

impl<'c> LoadingHost<'c> {
    pub fn new(limit: Duration, check_cancelled: CancellationCheck<'c>) -> LoadingHost<'c> {
        LoadingHost {
            check_cancelled,
            limit,
            since: clock::monotonic_now(),
            cpu_time_before: thread_cpu_time(),
            random: ScriptRng::default(),
        }
    }

    pub fn has_used(&self, cpu_time: Duration) -> bool {
        // Check the monotonic clock first, because it is cheaper to read than the CPU time.
        clock::monotonic_now().saturating_sub(self.since) >= cpu_time
            && thread_cpu_time().saturating_sub(self.cpu_time_before) >= cpu_time
    }
}

impl Host for LoadingHost<'_> {
    fn call(&mut self, _: &OwnedRequest, reply: &mut Reply<'_>) {
        reply.error("ERR This Redis command is not allowed from script");
    }

    fn may_run(&mut self, _: &OwnedRequest) -> Option<bool> {
        None
    }

    fn log(&mut self, _: LogLevel, message: &str) {
        tracing::info!(text = message, "function library");
    }

    fn check(&mut self) -> ScriptControl {
        let must_stop = self.has_used(self.limit) || (self.check_cancelled)().is_err();
        if must_stop { ScriptControl::Stop } else { ScriptControl::Continue }
    }

    fn check_time(&mut self) -> ScriptControl {
        self.check()
    }

    fn longest_block(&self) -> usize {
        LONGEST_BLOCK
    }

    fn random(&self) -> &ScriptRng {
        &self.random
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_keyspace::error::CommandError;

    use super::*;

    #[test]
    fn cancelled_work_stops_before_its_time_limit() {
        let cancelled = || -> CommandResult { Err(CommandError::text("ERR killed")) };
        assert_eq!(LoadingHost::new(Duration::MAX, &cancelled).check_time(), ScriptControl::Stop);
    }

    #[test]
    fn a_pause_of_the_thread_does_not_count_as_loading_time() {
        let mut host = LoadingHost::new(Duration::from_millis(500), NEVER_CANCELLED);
        host.since = host.since.saturating_sub(host.limit);
        assert_eq!(host.check(), ScriptControl::Continue);
    }
}
