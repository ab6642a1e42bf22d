//! The fourth stage of dispatch. It runs a request as one [unit of work](crate::run::unit), and
//! then decides whether to keep the result or to discard it and retry.

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_base::clock;
use aryavarth_connections::net::OutputBuffer;
use aryavarth_connections::session::Session;
use aryavarth_connections::session::waiting::RequiredLeadership;
use aryavarth_connections::stats::{CommandOutcome, TimedRequestKind};
use aryavarth_keyspace::error::{CommandError, LEADERSHIP_LOST, RestartReason};
use aryavarth_keyspace::handles::access::ReadSource;
use aryavarth_keyspace::handles::context::{CommandMode, DeferredWork};
use aryavarth_resp::{Args, Protocol, Reply};
use aryavarth_write_path::BatchId;

use super::confirm::LeadershipCheck;
use super::evaluate::HaltReason;
use super::lock::ExecutionPlan;
use super::route::RoutedRequest;
use super::wait::WaitCondition;
use crate::command::RegisteredCommand;
use crate::jobs::{Job, JobClass};
use crate::run::{Handler, RequestExecutor, ServerContext, corruption, timing, transaction};

/// The result of a request's final run on its worker, which is passed on to the reply stage.
pub(super) struct ExecutedRequest {
    pub place: ExecutionPlan,
    /// Offset in the connection's output at which the reply begins.
    pub start: usize,
    /// The batch that must be committed before the reply is sent.
    pub depends: Option<BatchId>,
    pub after: Option<DeferredWork<Job>>,
    pub outcome: CommandOutcome,
    pub kind: Option<TimedRequestKind>,
    /// The job class to use if the request is a transaction, or `None` for any other request.
    pub class: Option<JobClass>,
    /// Total size in bytes of the transaction's queued commands, or 0 if the request is not a
    /// transaction.
    pub queued_bytes: usize,
}

impl RequestExecutor<'_> {
    /// Runs a request, and writes its result or its error to `output`.
    #[inline(always)]
    pub(super) fn run(
        &mut self,
        session: &mut Session,
        output: &mut OutputBuffer,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
        place: ExecutionPlan,
    ) -> Result<ExecutedRequest, HaltReason> {
        if self.has_outdated_view(session, spec) {
            return Err(WaitCondition::Until(clock::monotonic_now()).into());
        }
        let data = self.access.data();
        let start = output.end_offset();
        let protocol = session.protocol();
        let sender = session.request_origin();
        let kind = timing::classify_request(session, spec);
        let (class, queued_bytes) = match session.transaction() {
            Some(it) if spec.special == SpecialCommand::Exec => {
                (Some(transaction::job_class(it)), it.memory_usage())
            }
            _ => (None, 0),
        };
        self.begin_run(session, spec, place);
        let how = (CommandMode::Single, place.visibility);
        let mut context =
            ServerContext::new(self, session, spec.as_resolved(), place.queue_id, how);
        let most = start.saturating_add(data.max_reply_len(sender));
        let mut reply = data.new_reply(output.buffer(), protocol, sender).with_max_length(most);
        let mut result = context.run(args, &mut reply);
        let is_cut = reply.is_truncated();
        data.client_memory().release_reply_charge(&reply);
        let depends = context.call.depends;
        let after = match context.after {
            // A dataset replacement waits for every job that has pinned a view of the keys. An
            // administrative transaction may itself wait for the replacement, so pinning its view
            // could deadlock.
            Some(DeferredWork::Job(job)) if !matches!(class, Some(JobClass::Administration)) => {
                Some(DeferredWork::Job(self.pin_view(session, spec, job)))
            }
            after => after,
        };
        self.end_run(session, place);
        if let Err(CommandError::Again(needs)) = result {
            self.discard_run(session, output, start);
            return Err(prepare_retry(needs, session).into());
        }
        // A dataset replacement may have moved the keys while the command ran. Only reads need to
        // check for this, because a write holds the lock on its write queue, which keeps the
        // replacement from advancing.
        if !place.is_writer
            && !matches!(after, Some(DeferredWork::Task))
            && self.has_outdated_view(session, spec)
        {
            self.discard_run(session, output, start);
            return Err(WaitCondition::Until(clock::monotonic_now()).into());
        }
        if is_cut && result.is_ok() {
            output.truncate(start);
            result = session.handle_oversized_reply();
        }
        if place.needed != RequiredLeadership::None {
            match RoutedRequest::new(self, session, spec, args).check_leadership_after_run(
                place,
                depends,
                after.as_ref(),
            ) {
                LeadershipCheck::Yes => {}
                LeadershipCheck::Later(wait) => {
                    self.discard_run(session, output, start);
                    return Err(wait.into());
                }
                LeadershipCheck::No => {
                    self.unit.discard();
                    result = Err(LEADERSHIP_LOST);
                }
            }
        }
        let outcome = CommandOutcome::from(&result);
        if let Err(error) = result {
            let may_have_written = place.is_writer && depends.is_some() && !spec.is_script();
            if !may_have_written && self.awaits_repair(session, spec, &error) {
                self.discard_run(session, output, start);
                return Err(WaitCondition::Job.into());
            }
            output.truncate(start);
            self.server.record_error(sender, &error);
            self.write_error(output, protocol, &error);
        }
        Ok(ExecutedRequest { place, start, depends, after, outcome, kind, class, queued_bytes })
    }

    #[inline(always)]
    fn begin_run(&mut self, session: &Session, spec: &RegisteredCommand, place: ExecutionPlan) {
        if let RequiredLeadership::Of(leading) = place.needed {
            self.access.set_read_source(ReadSource::Leader(leading.term));
        }
        self.serve_waiters();
        // Read the current time and resolve the database only after locking the queue, because
        // other writes or a `SWAPDB` may have run while this command waited for the lock.
        self.access.begin_execution(session.database(), session.wait_state().saved_stats());
        session.client().record_command(spec.id);
        if place.is_attempt {
            self.access.begin_non_blocking_attempt();
        }
    }

    #[inline(always)]
    fn end_run(&mut self, session: &mut Session, place: ExecutionPlan) {
        if place.is_attempt {
            if !self.access.non_blocking_attempt().had_cache_miss() {
                self.cold_reads.record_hit();
            }
            self.access.end_non_blocking_attempt();
        }
        if self.access.take_large_collection_flag() {
            session.set_large_collection_hint();
        }
    }

    /// Starts a repair if the request failed on a corrupt record that can be repaired. Returns
    /// `true` if the request will be retried after the repair.
    #[cold]
    fn awaits_repair(
        &self,
        session: &mut Session,
        spec: &'static RegisteredCommand,
        error: &CommandError,
    ) -> bool {
        if let Some(cluster) = &self.server.cluster
            && (spec.is_script() || matches!(spec.as_resolved().1, Handler::Data(_)))
            && let Some(repair) = corruption::wait_for_repair(
                self.server,
                error,
                session.wait_state_mut().record_repair_wait(),
            )
        {
            self.server.jobs.retry_after_task(&cluster.runtime, self.worker(), session, repair);
            return true;
        }
        false
    }

    /// Discards the reply and side effects of a request that will be retried. Its writes have
    /// already been rolled back.
    #[cold]
    fn discard_run(&mut self, session: &mut Session, output: &mut OutputBuffer, start: usize) {
        output.truncate(start);
        self.unit.discard();
        session.wait_state_mut().save_stats_for_retry(self.access.event_deduplicator());
    }

    #[cold]
    fn write_error(&self, output: &mut OutputBuffer, protocol: Protocol, error: &CommandError) {
        if error.is_retryable() {
            output.mark_retryable();
        }
        let text = error.to_string();
        self.stats.record_error(&text);
        Reply::new(output.buffer(), protocol).error(&text);
    }
}

/// Prepares the session for retrying a request, and returns what the retry must wait for.
#[cold]
fn prepare_retry(needs: RestartReason, session: &mut Session) -> WaitCondition {
    match needs {
        RestartReason::Records => return WaitCondition::Disk,
        // The request has used up its attempts to run without blocking. Allow it to block, which
        // moves it from the worker to another thread if possible.
        RestartReason::BlockingReads | RestartReason::OtherThread => {
            session.wait_state_mut().allow_blocking_reads()
        }
        RestartReason::RecordsLock => session.wait_state_mut().require_replica_lock(),
        RestartReason::NextTurn => {}
        RestartReason::Catalog => return WaitCondition::Catalog,
    }
    WaitCondition::Until(clock::monotonic_now())
}
