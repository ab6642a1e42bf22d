//! Measures the execution time of commands and the latency that their clients see.
//!
//! ```text
//!  request read ─▶ executed ─▶ synced or replicated to a quorum ─▶ reply may be sent
//!                 └── (1) ──┘
//!  └──────────────────────────── (2) ─────────────────────────┘
//!
//!  (1) execution time: shown by INFO commandstats, and by SLOWLOG for commands that do not write
//!  (2) client latency: shown by /metrics, and by SLOWLOG for writes
//! ```

use std::time::Duration;

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{CommandSpec, SpecialCommand};
use aryavarth_base::clock;
use aryavarth_connections::net::OutputBuffer;
use aryavarth_connections::session::Session;
use aryavarth_connections::stats::diagnostics::new_slowlog_entry;
use aryavarth_connections::stats::latency::slowlog_arguments;
use aryavarth_connections::stats::{
    CommandOutcome, PendingCommandStats, TimedRequest, TimedRequestKind,
};
use aryavarth_keyspace::RequestOrigin;
use aryavarth_resp::Args;

use crate::run::RequestExecutor;

/// Classifies a command as a read or a write, or returns `None` if it is neither, such as `PING`.
pub(crate) fn classify_request(session: &Session, spec: &CommandSpec) -> Option<TimedRequestKind> {
    match session.may_write(spec) {
        true => Some(TimedRequestKind::Write),
        false if spec.special == SpecialCommand::Exec => Some(TimedRequestKind::Read),
        false => spec.flags.contains(Flags::READONLY).then_some(TimedRequestKind::Read),
    }
}

impl RequestExecutor<'_> {
    /// Starts timing a nested command. Returns the start time of the outer command, which the
    /// caller must restore to `began`.
    pub(crate) fn begin_nested_timing(&mut self) -> Duration {
        std::mem::replace(&mut self.began, clock::monotonic_now())
    }

    /// Returns the latency record for the current request, if a client connected to this node is
    /// waiting for its reply.
    pub(crate) fn current_request_timing(
        &self,
        session: &Session,
        kind: Option<TimedRequestKind>,
    ) -> Option<TimedRequest> {
        // A forwarded request is counted by the node that its client is connected to.
        let is_awaited = session.request_origin() == RequestOrigin::Client && session.wants_reply();
        kind.filter(|_| is_awaited).map(|kind| TimedRequest { kind, read_at: self.read_at })
    }

    /// Records how long a command took.
    pub(crate) fn record_command(
        &mut self,
        session: &Session,
        spec: &'static CommandSpec,
        args: Args<'_>,
        outcome: CommandOutcome,
    ) {
        let (_, took) = self.end_of_run();
        self.stats.record_call(spec.id, took, outcome);
        let may_be_slow = !spec.flags.contains(Flags::SKIP_SLOWLOG);
        let slow = || {
            may_be_slow.then(|| {
                new_slowlog_entry(
                    session.client(),
                    slowlog_arguments(spec, args, self.server.config.hot_settings()),
                )
            })
        };
        self.server.diagnostics.record_duration(took, slow);
    }

    /// Records and returns the execution time of a command that is about to block. The command is
    /// not added to `SLOWLOG` until it finishes.
    #[inline(always)]
    pub(crate) fn record_blocked_command(
        &mut self,
        spec: &'static CommandSpec,
        outcome: CommandOutcome,
    ) -> Duration {
        let (_, took) = self.end_of_run();
        self.stats.record_call(spec.id, took, outcome);
        self.server.diagnostics.record_duration(took, || None);
        took
    }

    /// Records the execution time of a blocked command that has now been served. The call itself
    /// was counted before it blocked.
    pub(crate) fn record_unblocked_command(
        &mut self,
        session: &Session,
        spec: &CommandSpec,
        args: Args<'_>,
    ) {
        let (_, took) = self.end_of_run();
        let server = self.server;
        server.diagnostics.record_duration(took, || {
            Some(new_slowlog_entry(
                session.client(),
                slowlog_arguments(spec, args, self.server.config.hot_settings()),
            ))
        });
    }

    /// Records the execution time of a write whose reply waits for the commit. Its `SLOWLOG` entry
    /// is deferred so that it includes that wait.
    pub(crate) fn record_write(
        &mut self,
        output: &mut OutputBuffer,
        spec: &'static CommandSpec,
        args: Args<'_>,
        outcome: CommandOutcome,
    ) {
        let took = self.record_blocked_command(spec, outcome);
        if let Some(slow_from) = self.server.config.hot_settings().slowlog_threshold() {
            output.add_slowlog_candidate(self.read_at, took >= slow_from, || {
                slowlog_arguments(spec, args, self.server.config.hot_settings())
            });
        }
    }

    /// Returns the statistics to record for a command once its job finishes.
    pub(crate) fn deferred_stats(
        &mut self,
        session: &Session,
        spec: &'static CommandSpec,
        args: Args<'_>,
        outcome: CommandOutcome,
        kind: Option<TimedRequestKind>,
    ) -> PendingCommandStats {
        let (began, _) = self.end_of_run();
        let may_be_slow = !spec.flags.contains(Flags::SKIP_SLOWLOG)
            && self.server.config.hot_settings().slowlog_threshold().is_some();
        let slow = may_be_slow.then(|| {
            new_slowlog_entry(
                session.client(),
                slowlog_arguments(spec, args, self.server.config.hot_settings()),
            )
        });
        let awaited = self.current_request_timing(session, kind);
        PendingCommandStats { command: spec.id, began, awaited, outcome, slow }
    }

    /// Ends the current measurement. Returns its start and its duration.
    #[inline(always)]
    fn end_of_run(&mut self) -> (Duration, Duration) {
        let now = clock::monotonic_now();
        let began = std::mem::replace(&mut self.began, now);
        let took = now.saturating_sub(began);
        self.cold_reads.record_duration(now, took, || self.access.data().is_larger_than_memory());
        (began, took)
    }
}
