//! What happens to a request, and in which order. [`Turn::pass_stages`] is this list as code.
//!
//! A worker serves its ready connections in a *round*, each in one [`Turn`]. It parses a request, looks
//! up the command, and checks the number of arguments. Then:
//!
//! 1. [**Admit**](super::admit): may this client send it now? Checks `CLIENT PAUSE`, the login, the
//!    permissions, and whether the server is loading or read-only.
//! 2. [**Route**](super::route): does this node answer? If not, the client gets `MOVED`, or the request
//!    is forwarded. The node that answers completes the admission: it applies `maxmemory`, and after
//!    `MULTI` it only queues the command.
//! 3. [**Lock**](super::lock): may it use its keys now? Another thread fetches them if they are not in
//!    memory. A write locks the queue of its shard, and waits if that is full or a job has its keys. The
//!    queue stays locked for the next requests of the turn.
//! 4. [**Run**](super::execute): the command, transaction or script runs as one [unit](crate::run::unit),
//!    and adds its writes to the open batch of the queue. It is undone if it meets a limit of this server,
//!    or [needs](aryavarth_keyspace::error::Needs) to run again. Long work is undone, and becomes a *job* for
//!    another thread. After an error that Redis also has, the earlier writes of the unit stay.
//!    In a cluster, a read then [confirms](super::confirm) that this node still leads.
//! 5. [**Reply**](super::reply): the unit commits: it can no longer be undone, and clients that block on
//!    its keys are served. At the end of its round, the worker proposes the batch to the log. The reply and
//!    the messages go out once the batch is durable. A job starts here: it locks, runs and commits.
//!
//! Each of the first four stages may refuse the request, or make it [wait](Wait). Both leave no effect.
//! After a wait it passes all stages again, so no decision is outdated.
//!
//! A new feature joins one stage, and does not change this file.

use aryavarth_connections::net::Output;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::error::CommandError;
use aryavarth_resp::Args;

use super::wait::Wait;
use crate::command::Registered;
use crate::command::lookup::resolve;
use crate::run::Turn;

impl Turn<'_> {
    /// Evaluates a request and writes its reply.
    pub fn evaluate(&mut self, session: &mut Session, output: &mut Output, args: Args<'_>) -> Flow {
        let Some(name) = args.get(0) else { return self.pass_empty(session) };
        let request = session.begin_request(&mut self.read_at);
        let flow = match resolve(name, args, session.sender()) {
            Err(error) => self.reject_unknown(session, output, name, &error),
            Ok(spec) => match self.pass_stages(session, output, spec, args) {
                Ok(flow) | Err(Halt::Flow(flow)) => flow,
                Err(Halt::Refused(error)) => {
                    self.reject(session, output, Some(spec), &error);
                    Flow::Next
                }
            },
        };
        self.access.leave_replica();
        match flow {
            // It will be evaluated again, and counts once.
            Flow::Retry(_) => session.repeat_request(request, self.read_at),
            Flow::Next | Flow::Blocked(_) => session.end_request(),
        }
        flow
    }

    /// The stages are inlined, so that they cost no calls and no copies.
    #[inline(always)]
    fn pass_stages(
        &mut self,
        session: &mut Session,
        output: &mut Output,
        spec: &'static Registered,
        args: Args<'_>,
    ) -> Result<Flow, Halt> {
        self.admit(session, spec, args)?;
        let leadership = self.route(session, output, spec, args)?;
        // Only the memory of the node that answers matters.
        self.admit_to_memory(session, spec, args)?;
        if session.is_in_transaction() && !spec.runs_in_multi {
            self.admit_to_transaction(session, output, spec, args)?;
            return Ok(Flow::Next);
        }
        let place = self.lock(session, output, spec, args, leadership)?;
        let ran = self.run(session, output, spec, args, place)?;
        Ok(self.reply(session, output, spec, args, ran))
    }
}

/// How a connection continues after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// With the next request.
    Next,
    /// With the same request, after a wait.
    Retry(Wait),
    /// With the next request, after a wait.
    Blocked(Wait),
}

/// Why a request does not reach the next stage.
pub(super) enum Halt {
    /// It waits, or the stage has answered or forwarded it.
    Flow(Flow),
    /// In a box, so that the result of a stage stays small.
    Refused(Box<CommandError>),
}

impl From<Wait> for Halt {
    fn from(wait: Wait) -> Halt {
        Halt::Flow(Flow::Retry(wait))
    }
}

impl From<CommandError> for Halt {
    #[inline(always)]
    fn from(error: CommandError) -> Halt {
        Halt::Refused(Box::new(error))
    }
}
