//! The stages that every request passes through, implemented in this order by
//! [`RequestExecutor::pass_stages`].
//!
//! In each *round*, a worker serves all its ready connections, giving each one a
//! [`RequestExecutor`]. After parsing a request, looking up its command and checking the number of
//! arguments, it runs five stages:
//!
//! 1. [**Admit**](super::admit) decides whether the client may run the request now. It checks
//!    `CLIENT PAUSE`, authentication, permissions, and whether the server is loading or read-only.
//! 2. [**Route**](super::route) decides whether this node serves the request. If not, the client
//!    receives `MOVED` or the request is forwarded. The serving node then completes admission by
//!    enforcing `maxmemory`. Inside `MULTI`, it only queues the command.
//! 3. [**Lock**](super::lock) makes the keys available. Keys that are not in memory are fetched by
//!    another thread. A write locks its shard's queue, and waits if the queue is full or a job has
//!    locked its keys. The queue stays locked for the following requests of the same turn.
//! 4. [**Run**](super::execute) executes the command, transaction or script as one
//!    [unit](crate::run::unit), adding its writes to the queue's open batch. The unit is rolled
//!    back if it hits a limit specific to this server or
//!    [needs](aryavarth_keyspace::error::RestartReason) to be retried. Long-running work is also
//!    rolled back, and becomes a *job* for another thread. After an error that Redis would also
//!    return, the unit's earlier writes are kept. In a cluster, a read then
//!    [confirms](super::confirm) that this node is still the leader.
//! 5. [**Reply**](super::reply) commits the unit, so that it can no longer be rolled back, and
//!    serves the clients blocked on its keys. The worker proposes the batch to the log at the end
//!    of its round, and sends the reply and any published messages once the batch is durable. Jobs
//!    also start in this stage, and then lock, run and commit on their own thread.
//!
//! Any of the first four stages can reject the request or make it [wait](WaitCondition), in both
//! cases without side effects. After a wait, the request starts again from the first stage, so it
//! never relies on a stale decision.
//!
//! A new feature should extend one of the stages rather than change this file.

use aryavarth_connections::net::OutputBuffer;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::error::CommandError;
use aryavarth_resp::Args;

use super::wait::WaitCondition;
use crate::command::RegisteredCommand;
use crate::command::lookup::resolve;
use crate::run::RequestExecutor;

impl RequestExecutor<'_> {
    /// Evaluates a request and writes its reply.
    pub fn evaluate(
        &mut self,
        session: &mut Session,
        output: &mut OutputBuffer,
        args: Args<'_>,
    ) -> ConnectionAction {
        let Some(name) = args.get(0) else { return self.handle_empty_request(session) };
        let request = session.begin_request(&mut self.read_at);
        let flow = match resolve(name, args, session.request_origin()) {
            Err(error) => self.reject_unknown_command(session, output, name, &error),
            Ok(spec) => match self.pass_stages(session, output, spec, args) {
                Ok(flow) | Err(HaltReason::Flow(flow)) => flow,
                Err(HaltReason::Refused(error)) => {
                    self.reject(session, output, Some(spec), &error);
                    ConnectionAction::Next
                }
            },
        };
        self.access.release_replica();
        match flow {
            // The request will be retried. Restore the session's state, so that the request is not
            // counted twice.
            ConnectionAction::Retry(_) => session.prepare_retry(request, self.read_at),
            ConnectionAction::Next | ConnectionAction::Blocked(_) => session.end_request(),
        }
        flow
    }

    /// Runs a request through all dispatch stages, which are inlined to avoid call and copy
    /// overhead.
    #[inline(always)]
    fn pass_stages(
        &mut self,
        session: &mut Session,
        output: &mut OutputBuffer,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
    ) -> Result<ConnectionAction, HaltReason> {
        self.admit(session, spec, args)?;
        let leadership = self.route(session, output, spec, args)?;
        // Check memory after routing, because only the limits of the serving node matter.
        self.check_memory_limits(session, spec, args)?;
        if session.is_in_transaction() && !spec.runs_in_multi {
            self.queue_in_transaction(session, output, spec, args)?;
            return Ok(ConnectionAction::Next);
        }
        let place = self.acquire_locks(session, output, spec, args, leadership)?;
        let ran = self.run(session, output, spec, args, place)?;
        Ok(self.reply(session, output, spec, args, ran))
    }
}

/// How a connection continues after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionAction {
    /// Continue immediately with the next request.
    Next,
    /// Retry the same request after the wait.
    Retry(WaitCondition),
    /// Wait for the given condition, and then continue with the next request.
    Blocked(WaitCondition),
}

/// Why a request does not reach the next stage.
pub(super) enum HaltReason {
    /// The request must wait, or the current dispatch stage has already answered or forwarded it.
    Flow(ConnectionAction),
    /// The request was rejected. The error is boxed to keep each stage's result small.
    Refused(Box<CommandError>),
}

impl From<WaitCondition> for HaltReason {
    fn from(wait: WaitCondition) -> HaltReason {
        HaltReason::Flow(ConnectionAction::Retry(wait))
    }
}

impl From<CommandError> for HaltReason {
    #[inline(always)]
    fn from(error: CommandError) -> HaltReason {
        HaltReason::Refused(Box::new(error))
    }
}
