//! The last stage of dispatch: commits the request's effects, holds its reply until its batch is in
//! the log, and starts any deferred work.

use aryavarth_acl::spec::Special;
use aryavarth_acl::spec::flags::{Categories, Flags};
use aryavarth_connections::net::Output;
use aryavarth_connections::session::Session;
use aryavarth_connections::stats::{Kind, Outcome};
use aryavarth_keyspace::Sender;
use aryavarth_keyspace::handles::context::Deferred;
use aryavarth_resp::Args;
use aryavarth_write_path::BatchId;

use super::confirm::still_leading;
use super::evaluate::Flow;
use super::execute::Ran;
use super::wait::Wait;
use crate::command::Registered;
use crate::command::server::debug;
use crate::jobs::{Class, Purpose};
use crate::run::Turn;

/// Returns the job class of a command, which selects the thread pool that runs it.
fn class_of(spec: &Registered) -> Class {
    // `INFO` uses the administration pool so that monitoring keeps working when the other pools are
    // saturated.
    if spec.flags.contains(Flags::ADMIN) || spec.special == Special::Info {
        Class::Administration
    } else if spec.is_script() {
        Class::Script
    } else if spec.categories.contains(Categories::SEARCH) {
        Class::Search
    } else {
        Class::Long
    }
}

fn may_publish(spec: &Registered) -> bool {
    spec.flags.contains(Flags::PUBSUB) || spec.is_script() || spec.special == Special::Exec
}

impl Turn<'_> {
    #[inline(always)]
    pub(super) fn reply(
        &mut self,
        session: &mut Session,
        output: &mut Output,
        spec: &'static Registered,
        args: Args<'_>,
        ran: Ran,
    ) -> Flow {
        let Ran { start, depends, outcome, kind, .. } = ran;
        if !session.wants_reply() && !spec.subscribes {
            output.truncate(start);
        }
        if session.sender() == Sender::Server
            && ran.place.is_writer
            && ran.after.is_none()
            // A transaction that fails as a whole has no effects.
            && !(outcome == Outcome::Failed && spec.special == Special::Exec)
        {
            self.server.replica.ledger.note_run(self.access.queue(ran.place.queue_id));
        }
        self.hold_reply(output, start, depends);
        self.unit.commit(self.server, output, depends);
        match &ran.after {
            Some(Deferred::Job(_)) => {}
            Some(Deferred::Keys(_)) if outcome != Outcome::Failed => {
                self.note_waiting(spec, outcome);
            }
            _ if depends.is_some() && kind == Some(Kind::Write) => {
                self.note_write(output, spec, args, outcome);
            }
            _ => self.note(session, spec, args, outcome),
        }
        if ran.after.is_none()
            && let Some(request) = self.awaited(session, kind)
        {
            output.note_wait(request);
        }
        self.serve_waiters();
        if self.access.propose_if_large() {
            self.unit.memory().end();
        }
        self.continue_after(session, output, spec, args, ran)
    }

    /// Holds back the reply that begins at offset `start` until the batch it depends on has
    /// completed.
    fn hold_reply(&self, output: &mut Output, start: usize, depends: Option<BatchId>) {
        if let Some(batch) = depends {
            self.touched.add(batch.queue_id);
        }
        if output.end() > start {
            output.replied(start, depends);
        } else if let Some(batch) = depends {
            output.depends_silently(batch);
        }
    }

    /// Starts the work that a request has deferred, such as a background job or a blocking wait for
    /// keys.
    #[inline(always)]
    fn continue_after(
        &mut self,
        session: &mut Session,
        output: &Output,
        spec: &'static Registered,
        args: Args<'_>,
        Ran { place, after, outcome, kind, class, queued_bytes, .. }: Ran,
    ) -> Flow {
        match after {
            None => Flow::Next,
            Some(Deferred::Until(moment)) => Flow::Blocked(Wait::Until(moment)),
            // The client has already received an error reply, so it must not block.
            Some(Deferred::Keys(_)) if outcome == Outcome::Failed => Flow::Next,
            Some(Deferred::Keys(awaited)) => {
                let until =
                    self.begin_key_wait(session, args, (place.queue_id, place.needed), *awaited);
                Flow::Blocked(Wait::Keys(until))
            }
            Some(Deferred::Task) => Flow::Blocked(Wait::Job),
            Some(Deferred::Job(job)) => {
                let unfinished = self.unfinished(session, spec, args, outcome, kind);
                let may_write = class == Some(Class::Script)
                    || kind == Some(Kind::Write)
                    || debug::writes_keys(spec, args);
                let job = if may_write { job } else { still_leading(place.needed, job) };
                let class = class.unwrap_or_else(|| class_of(spec));
                let purpose = Purpose { command: spec, class, may_write };
                let server = self.server;
                let job = (job, args.bytes() + queued_bytes);
                let client = (self.worker, &*session);
                let job = server.jobs.prepare(&server.data, client, purpose, job, unfinished);
                // Messages published by the job must not overtake the client's earlier writes and
                // messages.
                if may_publish(spec) && output.has_unreleased() {
                    self.postponed_job = Some(Box::new(job));
                } else {
                    server.jobs.submit(job);
                }
                Flow::Blocked(Wait::Job)
            }
        }
    }
}
