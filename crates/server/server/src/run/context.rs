//! The context of a command in the server: all that a command of a data type gets, and the session and the
//! server besides.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_acl::spec::Spec;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_keyspace::handles::context::{self, CallState, Deferred, Mode, Visibility};
use aryavarth_keyspace::handles::work::Thread;
use aryavarth_resp::{Args, Reply};
use aryavarth_write_path::{QueueId, State};

use super::Turn;
use crate::jobs::Job;
use crate::server::Server;

/// The function of a command that needs more than keys.
pub type ServerHandler = fn(&mut ServerContext<'_, '_>, Args<'_>, &mut Reply<'_>) -> CommandResult;

/// The function of any command.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    Data(context::Handler),
    Server(ServerHandler),
}

/// A command: its specification and its function.
pub(crate) type Entry = (&'static Spec, Handler);
/// Finds the command of a request. It is passed in, because this module may not import the registry.
pub(crate) type Resolver = fn(Args<'_>) -> Option<Entry>;

pub struct ServerContext<'c, 's> {
    pub(crate) turn: &'c mut Turn<'s>,
    pub session: &'c mut Session,
    pub spec: &'static Spec,
    pub(super) handler: Handler,
    pub mode: Mode,
    pub(crate) call: CallState,
    pub(crate) after: Option<Deferred<Job>>,
}

impl<'c, 's> ServerContext<'c, 's> {
    /// Begins a call whose keys belong to this queue.
    #[inline]
    pub(crate) fn new(
        turn: &'c mut Turn<'s>,
        session: &'c mut Session,
        (spec, handler): Entry,
        queue_id: QueueId,
        (mode, visibility): (Mode, Visibility),
    ) -> ServerContext<'c, 's> {
        let call = CallState::new(queue_id, visibility);
        ServerContext { turn, session, spec, handler, mode, call, after: None }
    }

    pub fn server(&self) -> &'s Arc<Server> {
        self.turn.server
    }

    /// The way to the keys.
    #[inline]
    pub fn data(&mut self) -> Context<'_, 's> {
        Context::new(
            &mut self.turn.access,
            &mut self.call,
            self.session.caller(),
            self.spec,
            self.mode,
        )
    }

    /// Locks the queue of its keys until the end of the turn, or until the command locks another one.
    #[inline]
    pub(crate) fn queue(&mut self) -> &mut State {
        self.turn.access.queue(self.call.queue_id)
    }

    /// Runs a script or a transaction that long work moves off its worker.
    #[inline]
    pub(super) fn as_movable_unit<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        let outer = self.turn.access.begin_movable_unit();
        let outcome = work(self);
        self.turn.access.end_movable_unit(outer);
        outcome
    }

    /// Whether the request is on its worker, and can be undone in order to wait.
    pub(super) fn may_run_again_on_worker(&self) -> bool {
        match self.turn.access.thread() {
            Thread::Worker => self.mode == Mode::Single,
            Thread::WorkerInMovableUnit => true,
            Thread::Own => false,
        }
    }

    /// Runs `job` on another thread while the connection waits. In a transaction, runs it at once.
    ///
    /// # Errors
    /// The error of the job, if it ran at once.
    pub fn offload(
        &mut self,
        reply: &mut Reply<'_>,
        job: impl FnOnce(&Arc<Server>, &mut Reply<'_>) -> CommandResult + Send + 'static,
    ) -> CommandResult {
        match self.mode {
            Mode::Single => {
                self.after = Some(Deferred::Job(Box::new(job)));
                Ok(())
            }
            Mode::Transaction => job(self.turn.server, reply),
        }
    }

    /// [Offloads](Self::offload) `job`, and replies `OK` if it succeeds.
    pub fn offload_ok(
        &mut self,
        reply: &mut Reply<'_>,
        job: impl FnOnce(&Arc<Server>) -> CommandResult + Send + 'static,
    ) -> CommandResult {
        self.offload(reply, |server, reply| job(server).map(|()| reply.ok()))
    }

    /// Blocks the connection for a while, after its reply.
    pub fn block_for(&mut self, span: Duration) {
        self.after = Some(Deferred::Until(aryavarth_base::clock::monotonic() + span));
    }
}
