//! Measures the execution time of commands and the latency that their clients see.
//!
//! ```text
//!  request read ─▶ evaluated ─▶ synced, or on a majority ─▶ reply may be sent
//!                 └─ usec ──┘   of INFO commandstats, and of SLOWLOG for all but writes
//!  └──────────────────────── wait ──────────────────────┘   of /metrics, and of SLOWLOG for writes
//! ```

use std::time::Duration;

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{Spec, Special};
use aryavarth_base::clock;
use aryavarth_connections::net::Output;
use aryavarth_connections::session::Session;
use aryavarth_connections::stats::diagnostics::slow_command;
use aryavarth_connections::stats::latency::slow_words;
use aryavarth_connections::stats::{Awaited, Kind, Outcome, Unfinished};
use aryavarth_keyspace::Sender;
use aryavarth_resp::Args;

use crate::run::Turn;

/// Classifies a command as a read or a write, or returns `None` if it is neither, such as `PING`.
pub(crate) fn kind_of(session: &Session, spec: &Spec) -> Option<Kind> {
    match session.may_write(spec) {
        true => Some(Kind::Write),
        false if spec.special == Special::Exec => Some(Kind::Read),
        false => spec.flags.contains(Flags::READONLY).then_some(Kind::Read),
    }
}

impl Turn<'_> {
    /// Starts timing a nested command. Returns the start time of the outer command, which the
    /// caller must restore to `began`.
    pub(crate) fn begin_part(&mut self) -> Duration {
        std::mem::replace(&mut self.began, clock::monotonic())
    }

    /// Returns the latency record for the current request, if a client connected to this node is
    /// waiting for its reply.
    pub(crate) fn awaited(&self, session: &Session, kind: Option<Kind>) -> Option<Awaited> {
        // A forwarded request is counted by the node that its client is connected to.
        let is_awaited = session.sender() == Sender::Client && session.wants_reply();
        kind.filter(|_| is_awaited).map(|kind| Awaited { kind, read_at: self.read_at })
    }

    /// Records how long a command took.
    pub(crate) fn note(
        &mut self,
        session: &Session,
        spec: &'static Spec,
        args: Args<'_>,
        outcome: Outcome,
    ) {
        let (_, took) = self.end_of_run();
        self.stats.ran(spec.id, took, outcome);
        let may_be_slow = !spec.flags.contains(Flags::SKIP_SLOWLOG);
        let slow = || {
            may_be_slow.then(|| {
                slow_command(session.client(), slow_words(spec, args, self.server.config.hot()))
            })
        };
        self.server.diagnostics.note_time(took, slow);
    }

    /// Records and returns the execution time of a command that is about to block. It is added to
    /// `SLOWLOG` only when it finishes.
    #[inline(always)]
    pub(crate) fn note_waiting(&mut self, spec: &'static Spec, outcome: Outcome) -> Duration {
        let (_, took) = self.end_of_run();
        self.stats.ran(spec.id, took, outcome);
        self.server.diagnostics.note_time(took, || None);
        took
    }

    /// Records the execution time of a blocked command that has now been served. The call itself
    /// was counted before it blocked.
    pub(crate) fn note_served(&mut self, session: &Session, spec: &Spec, args: Args<'_>) {
        let (_, took) = self.end_of_run();
        let server = self.server;
        server.diagnostics.note_time(took, || {
            Some(slow_command(session.client(), slow_words(spec, args, self.server.config.hot())))
        });
    }

    /// Records the execution time of a write whose reply waits for the commit. Its `SLOWLOG` entry
    /// is deferred so that it includes that wait.
    pub(crate) fn note_write(
        &mut self,
        output: &mut Output,
        spec: &'static Spec,
        args: Args<'_>,
        outcome: Outcome,
    ) {
        let took = self.note_waiting(spec, outcome);
        if let Some(slow_from) = self.server.config.hot().slow_from() {
            output.keep_write(self.read_at, took >= slow_from, || {
                slow_words(spec, args, self.server.config.hot())
            });
        }
    }

    /// Returns the statistics to record for a command once its job finishes.
    pub(crate) fn unfinished(
        &mut self,
        session: &Session,
        spec: &'static Spec,
        args: Args<'_>,
        outcome: Outcome,
        kind: Option<Kind>,
    ) -> Unfinished {
        let (began, _) = self.end_of_run();
        let may_be_slow = !spec.flags.contains(Flags::SKIP_SLOWLOG)
            && self.server.config.hot().slow_from().is_some();
        let slow = may_be_slow.then(|| {
            slow_command(session.client(), slow_words(spec, args, self.server.config.hot()))
        });
        let awaited = self.awaited(session, kind);
        Unfinished { command: spec.id, began, awaited, outcome, slow }
    }

    /// Ends the current measurement. Returns its start and its duration.
    #[inline(always)]
    fn end_of_run(&mut self) -> (Duration, Duration) {
        let now = clock::monotonic();
        let began = std::mem::replace(&mut self.began, now);
        let took = now.saturating_sub(began);
        self.cold_reads.note(now, took, || self.access.data().exceeds_memory());
        (began, took)
    }
}
