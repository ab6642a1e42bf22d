//! Runs a slow script on its own thread, keeping its effects in a private queue until it finishes.
//!
//! ```text
//!  lock the shard's keys ─▶ wait for earlier writes ─▶ run the script ─▶ commit as one batch
//! ```
//!
//! Other clients can read committed data concurrently. Their writes to the shard wait, and are
//! rejected with `-BUSY` if the script takes too long. Other shards are not affected.

use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult, SCRIPT_NOT_RUN};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_resp::{Args, Reply, SharedRequest};
use aryavarth_write_path::QueueId;

use super::{Invocation, Program};
use crate::jobs::Job;
use crate::run::off_worker::{self, Isolation, LockPlan, LockScope, OffloadedRequest};
use crate::run::{Resolver, ServerContext};
use crate::server::Server;

/// A script invocation, together with the connection state that it needs on another thread.
struct LongScript {
    program: Program,
    request: SharedRequest,
    keys: usize,
    resolver: Resolver,
}

/// Starts a script or function on another thread. The connection waits until it finishes.
pub(super) fn offload_script(
    cx: &mut ServerContext<'_, '_>,
    program: Program,
    (args, keys): (Args<'_>, usize),
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let request = SharedRequest::new(args, cx.turn.received);
    let long = LongScript { program, request, keys, resolver };
    off_worker::offload_request(cx, long, reply)
}

impl OffloadedRequest for LongScript {
    const MODE: CommandMode = CommandMode::Transaction;
    const LOCK_ERROR: Option<CommandError> = Some(SCRIPT_NOT_RUN);

    fn locks(&self, _: &Data, _: QueueId) -> LockPlan {
        LockPlan::new(Isolation::Lock, LockScope::Shard)
    }

    fn run(
        &self,
        cx: &mut ServerContext<'_, '_>,
        reply: &mut Reply<'_>,
    ) -> Result<Option<Job>, CommandError> {
        let invocation = Invocation {
            program: &self.program,
            args: self.request.args(),
            keys: self.keys,
            resolver: self.resolver,
            mode: CommandMode::Single,
        };
        match invocation.run(cx, reply) {
            Ok(()) => Ok(None),
            Err(error) if error.rolls_back_request() => Err(error),
            // As in Redis, the writes that a script made before it failed are kept. Commit them
            // first, and then report the error.
            Err(error) => Ok(Some(Box::new(|_, _| Err(error)))),
        }
    }

    fn prepare(&self, server: &Server) -> CommandResult {
        self.program.prepare(server)
    }
}
