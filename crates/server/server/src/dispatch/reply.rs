//! The last stage of dispatch: commits the request's effects, holds its reply until its batch is in
//! the log, and starts any deferred work.

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_connections::net::OutputBuffer;
use aryavarth_connections::session::Session;
use aryavarth_connections::stats::{CommandOutcome, TimedRequestKind};
use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::handles::context::DeferredWork;
use aryavarth_resp::Args;
use aryavarth_write_path::BatchId;

use super::confirm::with_leadership_check;
use super::evaluate::ConnectionAction;
use super::execute::ExecutedRequest;
use super::wait::WaitCondition;
use crate::command::RegisteredCommand;
use crate::command::server::debug;
use crate::jobs::{JobClass, JobDescription};
use crate::run::RequestExecutor;

/// Returns the job class of a command, which selects the thread pool that runs it.
fn class_of(spec: &RegisteredCommand) -> JobClass {
    // `INFO` uses the administration pool so that monitoring keeps working when the other pools are
    // saturated.
    if spec.flags.contains(Flags::ADMIN) || spec.special == SpecialCommand::Info {
        JobClass::Administration
    } else if spec.is_script() {
        JobClass::Script
    } else if spec.uses_search_indexes() {
        JobClass::Search
    } else {
        JobClass::Long
    }
}

fn may_publish(spec: &RegisteredCommand) -> bool {
    spec.flags.contains(Flags::PUBSUB) || spec.is_script() || spec.special == SpecialCommand::Exec
}

impl RequestExecutor<'_> {
    #[inline(always)]
    pub(super) fn reply(
        &mut self,
        session: &mut Session,
        output: &mut OutputBuffer,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
        ran: ExecutedRequest,
    ) -> ConnectionAction {
        let ExecutedRequest { start, depends, outcome, kind, .. } = ran;
        if !session.wants_reply() && !spec.subscribes {
            output.truncate(start);
        }
        if session.request_origin() == RequestOrigin::Server
            && ran.place.is_writer
            && ran.after.is_none()
            // A transaction that fails as a whole has no effects.
            && !(outcome == CommandOutcome::Failed && spec.special == SpecialCommand::Exec)
        {
            self.server
                .replica
                .offset_tracker
                .record_executed_command(self.access.lock_queue(ran.place.queue_id));
        }
        self.hold_reply(output, start, depends);
        self.unit.commit(self.server, output, depends);
        match &ran.after {
            Some(DeferredWork::Job(_)) => {}
            Some(DeferredWork::Keys(_)) if outcome != CommandOutcome::Failed => {
                self.record_blocked_command(spec, outcome);
            }
            _ if depends.is_some() && kind == Some(TimedRequestKind::Write) => {
                self.record_write(output, spec, args, outcome);
            }
            _ => self.record_command(session, spec, args, outcome),
        }
        if ran.after.is_none()
            && let Some(request) = self.current_request_timing(session, kind)
        {
            output.track_latency(request);
        }
        self.serve_waiters();
        if self.access.propose_batch_if_large() {
            self.unit.memory_charge().release_all();
        }
        self.continue_after(session, output, spec, args, ran)
    }

    /// Holds back the reply that begins at offset `start` until the batch it depends on has
    /// completed.
    fn hold_reply(&self, output: &mut OutputBuffer, start: usize, depends: Option<BatchId>) {
        if let Some(batch) = depends {
            self.touched.add(batch.queue_id);
        }
        if output.end_offset() > start {
            output.finish_reply(start, depends);
        } else if let Some(batch) = depends {
            output.add_batch_dependency(batch);
        }
    }

    /// Starts the work that a request has deferred, such as a background job or a blocking wait for
    /// keys.
    #[inline(always)]
    fn continue_after(
        &mut self,
        session: &mut Session,
        output: &OutputBuffer,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
        ExecutedRequest { place, after, outcome, kind, class, queued_bytes, .. }: ExecutedRequest,
    ) -> ConnectionAction {
        match after {
            None => ConnectionAction::Next,
            // The client has already received an error reply, so it must not block.
            Some(DeferredWork::Keys(_)) if outcome == CommandOutcome::Failed => {
                ConnectionAction::Next
            }
            Some(DeferredWork::Keys(awaited)) => {
                let until =
                    self.begin_key_wait(session, args, (place.queue_id, place.needed), *awaited);
                ConnectionAction::Blocked(WaitCondition::Keys(until))
            }
            Some(DeferredWork::Task) => ConnectionAction::Blocked(WaitCondition::Job),
            Some(DeferredWork::Job(job)) => {
                let unfinished = self.deferred_stats(session, spec, args, outcome, kind);
                let may_write = class == Some(JobClass::Script)
                    || kind == Some(TimedRequestKind::Write)
                    || debug::writes_keys(spec, args);
                let job = if may_write { job } else { with_leadership_check(place.needed, job) };
                let class = class.unwrap_or_else(|| class_of(spec));
                let purpose = JobDescription { command: spec, class, may_write };
                let server = self.server;
                let job = (job, args.total_bytes() + queued_bytes);
                let client = (self.worker, &*session);
                let job = server.jobs.prepare(&server.data, client, purpose, job, unfinished);
                // Messages published by the job must not overtake the client's earlier writes and
                // messages.
                if may_publish(spec) && output.has_held_output() {
                    self.postponed_job = Some(Box::new(job));
                } else {
                    server.jobs.submit(job);
                }
                ConnectionAction::Blocked(WaitCondition::Job)
            }
        }
    }
}
