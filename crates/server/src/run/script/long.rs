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

use aryavarth_data::error::{CommandError, CommandResult, LOST, NO_MEMORY_TEXT, SCRIPT_NOT_RUN};
use aryavarth_data::handles::context::Mode;
use aryavarth_data::write_lock::WriteLock;
use aryavarth_lua::RunError;
use aryavarth_resp::{Args, OwnedRequest, Reply};
use aryavarth_write_path::{Locked, QueueIds};

use super::host::{Place, Rights, ScriptHost};
use super::{BEFORE_KEYS, Program};
use crate::run::detached::{Detached, Effects, publish_after_commit};
use crate::run::{Resolver, ServerContext};
use crate::scripting::running::Running;
use crate::server::Server;

pub(crate) const ENDING: CommandError =
    CommandError::retry("TRYAGAIN The server stops; the script has written nothing");

/// A script, with all it needs of the connection.
struct Long {
    program: Program,
    request: OwnedRequest,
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
    let (request, detached) = (OwnedRequest::copy(args), Detached::of(cx));
    let long = Long { program, request, keys, resolver, detached };
    cx.offload(reply, move |server, reply| long.run(server, reply))
}

impl Long {
    fn run(self, server: &Arc<Server>, reply: &mut Reply<'_>) -> CommandResult {
        self.program.prepare(&server.config)?;
        let queue_id = self.detached.queue_id;
        let lock = WriteLock::take(&server.data, QueueIds::only(queue_id), Locked::AllForScript)
            .map_err(|_| SCRIPT_NOT_RUN)?;
        let (kind, name) = (self.program.kind(), self.program.name());
        let running = Arc::new(Running::new(kind, name, self.request.clone()));
        let listed = server.scripting.running.add(&running);
        let (outcome, mut effects) = self.evaluate(server, &running, reply);
        drop(listed);
        let outcome = outcome?;
        match outcome {
            Err(RunError::Stopped) => {
                let why = if server.data.shutdown.is_closing() { ENDING } else { LOST };
                return Err(running.killed().unwrap_or(why));
            }
            Err(RunError::Raised { text, .. }) if text.starts_with(NO_MEMORY_TEXT) => {
                return Err(CommandError::new(text));
            }
            // Other errors do not undo the effects before them.
            _ => {}
        }
        let messages = std::mem::take(&mut effects.messages);
        let proposed = self.detached.propose(&server.data, &[], effects)?;
        drop(lock);
        publish_after_commit(server, proposed, messages)?;
        match outcome {
            Err(RunError::Raised { text, .. }) => Err(CommandError::new(text)),
            _ => Ok(()),
        }
    }

    /// Runs the program, and returns its effects.
    fn evaluate(
        &self,
        server: &Arc<Server>,
        running: &Arc<Running>,
        reply: &mut Reply<'_>,
    ) -> (Result<Result<(), RunError>, CommandError>, Effects) {
        let args = self.request.args();
        let first_key = if self.keys > 0 { args.get(BEFORE_KEYS) } else { None };
        let rights = Rights::new(self.detached.spec, self.program.flags(), first_key);
        let place = Place::OwnThread(Arc::clone(running));
        self.detached.run(server, Mode::Transaction, |cx| {
            let mut host = ScriptHost::new(cx, 0, rights, place, self.resolver);
            let outcome = self.program.run(&server.config, (args, self.keys), &mut host, reply);
            if let Ok(outcome) = &outcome {
                host.finish(outcome);
            }
            outcome
        })
    }
}
