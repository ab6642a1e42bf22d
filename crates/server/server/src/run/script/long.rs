//! Runs a script on a thread of its own. Its effects stay in a private queue until it ends.
//!
//! ```text
//!  queue of the shard: all keys are locked ─▶ earlier writes are committed ───────────▶ one batch
//!  private queue:                                      script: effect, effect, … ── end ──┘
//! ```
//!
//! Others read committed data meanwhile. Their writes to the shard wait, and are refused with
//! `-BUSY` if the script takes too long. Other shards are not affected.

use std::sync::Arc;

use aryavarth_keyspace::error::{CommandError, CommandResult, SCRIPT_NOT_RUN};
use aryavarth_keyspace::handles::context::Mode;
use aryavarth_keyspace::write_lock::WriteLock;
use aryavarth_resp::{Args, Reply, SharedRequest};
use aryavarth_write_path::{Locked, QueueIds};

use super::{Invocation, Program};
use crate::run::detached::Detached;
use crate::run::{Resolver, ServerContext};
use crate::server::Server;

/// A script, with all it needs of the connection.
struct Long {
    program: Program,
    request: SharedRequest,
    keys: usize,
    resolver: Resolver,
    detached: Detached,
}

/// Starts a program on another thread, while the connection waits.
pub(super) fn start(
    cx: &mut ServerContext<'_, '_>,
    program: Program,
    (args, keys): (Args<'_>, usize),
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let request = SharedRequest::new(args, cx.turn.received);
    let detached = Detached::of(cx);
    let long = Long { program, request, keys, resolver, detached };
    cx.offload(reply, move |server, reply| long.run(server, reply))
}

impl Long {
    fn run(self, server: &Arc<Server>, reply: &mut Reply<'_>) -> CommandResult {
        self.program.prepare(server)?;
        let queue_id = self.detached.queue_id;
        let lock = WriteLock::take(&server.data, QueueIds::only(queue_id), Locked::All)
            .map_err(|_| SCRIPT_NOT_RUN)?;
        let invocation = Invocation {
            program: &self.program,
            args: self.request.args(),
            keys: self.keys,
            resolver: self.resolver,
            mode: Mode::Single,
        };
        let (result, finished) =
            self.detached.run(server, Mode::Transaction, |cx| invocation.run(cx, reply));
        if !result.as_ref().is_err_and(CommandError::undoes_unit) {
            self.detached.commit(server, lock, &[], finished)?;
        }
        result
    }
}
