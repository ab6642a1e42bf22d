//! The fourth stage of dispatch: runs a request as a [unit](crate::run::unit), then decides whether
//! to keep the result or to discard it and retry.

use aryavarth_acl::spec::Special;
use aryavarth_base::clock;
use aryavarth_connections::net::Output;
use aryavarth_connections::session::Session;
use aryavarth_connections::session::waiting::NeededLeadership;
use aryavarth_connections::stats::{Kind, Outcome};
use aryavarth_keyspace::error::{CommandError, LOST, Needs};
use aryavarth_keyspace::handles::access::Source;
use aryavarth_keyspace::handles::context::{Deferred, Mode};
use aryavarth_resp::{Args, Protocol, Reply};
use aryavarth_write_path::BatchId;

use super::confirm::Confirmed;
use super::evaluate::Halt;
use super::lock::Place;
use super::route::RoutedRequest;
use super::wait::Wait;
use crate::command::Registered;
use crate::jobs::{Class, Job};
use crate::run::{Handler, ServerContext, Turn, corruption, timing, transaction};

/// The result of a request's final run on its worker, which is passed on to the reply stage.
pub(super) struct Ran {
    pub place: Place,
    /// Offset in the connection's output at which the reply begins.
    pub start: usize,
    /// The batch that must be committed before the reply is sent.
    pub depends: Option<BatchId>,
    pub after: Option<Deferred<Job>>,
    pub outcome: Outcome,
    pub kind: Option<Kind>,
    /// The job class to use if the request is a transaction, or `None` for any other request.
    pub class: Option<Class>,
    /// Total size in bytes of the transaction's queued commands, or 0 if the request is not a
    /// transaction.
    pub queued_bytes: usize,
}

impl Turn<'_> {
    /// Runs a request, and writes its result or its error to `output`.
    #[inline(always)]
    pub(super) fn run(
        &mut self,
        session: &mut Session,
        output: &mut Output,
        spec: &'static Registered,
        args: Args<'_>,
        place: Place,
    ) -> Result<Ran, Halt> {
        if self.has_outdated_view(session, spec) {
            return Err(Wait::Until(clock::monotonic()).into());
        }
        let data = self.access.data();
        let start = output.end();
        let protocol = session.protocol();
        let sender = session.sender();
        let kind = timing::kind_of(session, spec);
        let (class, queued_bytes) = match session.transaction() {
            Some(it) if spec.special == Special::Exec => {
                (Some(transaction::class_of(it)), it.memory())
            }
            _ => (None, 0),
        };
        self.begin_run(session, spec, place);
        let how = (Mode::Single, place.visibility);
        let mut context = ServerContext::new(self, session, spec.entry(), place.queue_id, how);
        let most = start.saturating_add(data.longest_reply(sender));
        let mut reply = data.reply(output.buffer(), protocol, sender).up_to(most);
        let mut result = context.run(args, &mut reply);
        let is_cut = reply.is_cut();
        data.memory().hand_over(&reply);
        let depends = context.call.depends;
        let after = match context.after {
            // An administrative transaction must not pin the key view, because it may itself wait
            // for a dataset replacement to finish.
            Some(Deferred::Job(job)) if !matches!(class, Some(Class::Administration)) => {
                Some(Deferred::Job(self.pin_view(session, spec, job)))
            }
            after => after,
        };
        self.end_run(session, place);
        if let Err(CommandError::Again(needs)) = result {
            self.discard_run(session, output, start);
            return Err(provide(needs, session).into());
        }
        // Only readers need to recheck their key view, because a dataset replacement cannot advance
        // while a writer holds its queue lock.
        if !place.is_writer
            && !matches!(after, Some(Deferred::Task))
            && self.has_outdated_view(session, spec)
        {
            self.discard_run(session, output, start);
            return Err(Wait::Until(clock::monotonic()).into());
        }
        if is_cut && result.is_ok() {
            output.truncate(start);
            result = session.end_with_long_reply();
        }
        if place.needed != NeededLeadership::None {
            match RoutedRequest::new(self, session, spec, args).confirm_run(
                place,
                depends,
                after.as_ref(),
            ) {
                Confirmed::Yes => {}
                Confirmed::Later(wait) => {
                    self.discard_run(session, output, start);
                    return Err(wait.into());
                }
                Confirmed::No => {
                    self.unit.discard();
                    result = Err(LOST);
                }
            }
        }
        let outcome = Outcome::from(&result);
        if let Err(error) = result {
            let may_have_written = place.is_writer && depends.is_some() && !spec.is_script();
            if !may_have_written && self.awaits_repair(session, spec, &error) {
                self.discard_run(session, output, start);
                return Err(Wait::Job.into());
            }
            output.truncate(start);
            self.server.note_error(sender, &error);
            self.write_error(output, protocol, &error);
        }
        Ok(Ran { place, start, depends, after, outcome, kind, class, queued_bytes })
    }

    #[inline(always)]
    fn begin_run(&mut self, session: &Session, spec: &Registered, place: Place) {
        if let NeededLeadership::Of(leading) = place.needed {
            self.access.read_from(Source::Leader(leading.term));
        }
        self.serve_waiters();
        // The time and the database are read under the lock of the queue, because other writes or
        // `SWAPDB` may have run while this command waited for it.
        self.access.begin_run(session.database(), session.waiting().tally());
        session.client().note_command(spec.id);
        if place.is_attempt {
            self.access.begin_attempt();
        }
    }

    #[inline(always)]
    fn end_run(&mut self, session: &mut Session, place: Place) {
        if place.is_attempt {
            if !self.access.attempt().has_missed() {
                self.cold_reads.found();
            }
            self.access.end_attempt();
        }
        if self.access.take_found_collection() {
            session.expect_elements();
        }
    }

    /// Starts a repair if the request failed on a corrupt record that can be repaired. Returns
    /// `true` if the request will be retried after the repair.
    #[cold]
    fn awaits_repair(
        &self,
        session: &mut Session,
        spec: &'static Registered,
        error: &CommandError,
    ) -> bool {
        if let Some(cluster) = &self.server.cluster
            && (spec.is_script() || matches!(spec.entry().1, Handler::Data(_)))
            && let Some(repair) =
                corruption::repair(self.server, error, session.waiting_mut().count_repair())
        {
            self.server.jobs.retry_after_task(&cluster.runtime, self.worker(), session, repair);
            return true;
        }
        false
    }

    /// Discards the reply and side effects of a request that will be retried. Its writes have
    /// already been rolled back.
    #[cold]
    fn discard_run(&mut self, session: &mut Session, output: &mut Output, start: usize) {
        output.truncate(start);
        self.unit.discard();
        session.waiting_mut().note_undone_run(self.access.tally());
    }

    #[cold]
    fn write_error(&self, output: &mut Output, protocol: Protocol, error: &CommandError) {
        if error.may_retry() {
            output.note_retry();
        }
        let text = error.to_string();
        self.stats.error(&text);
        Reply::new(output.buffer(), protocol).error(&text);
    }
}

/// Prepares the session for retrying a request, and returns what the retry must wait for.
#[cold]
fn provide(needs: Needs, session: &mut Session) -> Wait {
    match needs {
        Needs::Records => return Wait::Disk,
        // Once its non-blocking attempts are used up, the request moves from the worker to another
        // thread if possible.
        Needs::BlockingReads | Needs::OtherThread => session.waiting_mut().end_attempts(),
        Needs::RecordsLock => session.waiting_mut().require_records_lock(),
        Needs::NextTurn => {}
        Needs::Catalog => return Wait::Catalog,
    }
    Wait::Until(clock::monotonic())
}
