//! The execution context of a server command, which adds the session and the server to the context
//! that data commands get.

use std::sync::Arc;

use aryavarth_acl::spec::CommandSpec;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_keyspace::handles::context::{
    self, CallState, CommandMode, DeferredWork, Visibility,
};
use aryavarth_keyspace::handles::work::ExecutionThread;
use aryavarth_resp::{Args, Reply};
use aryavarth_write_path::{QueueId, QueueState};

use super::RequestExecutor;
use crate::jobs::Job;
use crate::server::Server;

/// The handler of a command that needs the session or the server, not just keys.
pub type ServerHandler = fn(&mut ServerContext<'_, '_>, Args<'_>, &mut Reply<'_>) -> CommandResult;

/// The function that implements a command.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    Data(context::Handler),
    Server(ServerHandler),
}

/// A command's specification and its handler.
pub(crate) type ResolvedCommand = (&'static CommandSpec, Handler);
/// Looks up the command for a request. It is passed as a function pointer because this module must
/// not depend on the registry.
pub(crate) type Resolver = fn(Args<'_>) -> Option<ResolvedCommand>;

pub struct ServerContext<'c, 's> {
    pub(crate) turn: &'c mut RequestExecutor<'s>,
    pub session: &'c mut Session,
    pub spec: &'static CommandSpec,
    pub(super) handler: Handler,
    pub mode: CommandMode,
    pub(crate) call: CallState,
    pub(crate) after: Option<DeferredWork<Job>>,
}

impl<'c, 's> ServerContext<'c, 's> {
    /// Creates the context for a command whose keys belong to `queue_id`.
    #[inline]
    pub(crate) fn new(
        turn: &'c mut RequestExecutor<'s>,
        session: &'c mut Session,
        (spec, handler): ResolvedCommand,
        queue_id: QueueId,
        (mode, visibility): (CommandMode, Visibility),
    ) -> ServerContext<'c, 's> {
        let call = CallState::new(queue_id, visibility);
        ServerContext { turn, session, spec, handler, mode, call, after: None }
    }

    pub fn server(&self) -> &'s Arc<Server> {
        self.turn.server
    }

    /// Returns the context through which the command accesses keys.
    #[inline]
    pub fn data_context(&mut self) -> Context<'_, 's> {
        Context::new(
            &mut self.turn.access,
            &mut self.call,
            self.session.caller_context(),
            self.spec,
            self.mode,
        )
    }

    /// Locks the write queue that owns the command's keys. The lock is held until another queue is
    /// locked, or until the worker has finished this connection's current requests.
    #[inline]
    pub(crate) fn lock_write_queue(&mut self) -> &mut QueueState {
        self.turn.access.lock_queue(self.call.queue_id)
    }

    /// Runs a script or transaction so that, if any of its commands turns out to be slow, the whole
    /// script or transaction is moved from the worker to another thread.
    #[inline]
    pub(super) fn run_offloadable<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        let outer = self.turn.access.begin_offloadable_transaction();
        let outcome = work(self);
        self.turn.access.end_offloadable_transaction(outer);
        outcome
    }

    /// Returns whether the request is running on its worker thread and can be rolled back, so that
    /// it can wait and then be retried.
    pub(super) fn can_retry_on_worker(&self) -> bool {
        match self.turn.access.execution_thread() {
            ExecutionThread::Worker => self.mode == CommandMode::Single,
            ExecutionThread::WorkerInMovableUnit => true,
            ExecutionThread::Own => false,
        }
    }

    /// Runs `job` on another thread while the connection waits. Inside a transaction, runs it
    /// immediately on this thread.
    ///
    /// # Errors
    /// Returns the job's error if it ran immediately.
    pub fn offload(
        &mut self,
        reply: &mut Reply<'_>,
        job: impl FnOnce(&Arc<Server>, &mut Reply<'_>) -> CommandResult + Send + 'static,
    ) -> CommandResult {
        match self.mode {
            CommandMode::Single => {
                self.after = Some(DeferredWork::Job(Box::new(job)));
                Ok(())
            }
            CommandMode::Transaction => job(self.turn.server, reply),
        }
    }

    /// [Offloads](Self::offload) `job`, and replies `OK` if it succeeds.
    pub fn offload_and_reply_ok(
        &mut self,
        reply: &mut Reply<'_>,
        job: impl FnOnce(&Arc<Server>) -> CommandResult + Send + 'static,
    ) -> CommandResult {
        self.offload(reply, |server, reply| job(server).map(|()| reply.ok()))
    }
}
