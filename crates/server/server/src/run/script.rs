//! Runs scripts and functions.
//!
//! A script starts optimistically on its connection's worker, and is rolled back and restarted if
//! it needs the disk or takes too long.
//!
//! ```text
//!  EVAL ─▶ run on the worker, with the write queue of the script's keys locked
//!            ├ finishes ───▶ the writes stay in the open batch, as for a transaction
//!            ├ cache miss ─▶ roll back, fetch the record from disk, and retry
//!            │ takes too long: roll back
//!            ▼
//!          restart on a dedicated thread, which buffers the writes in a private queue
//!            ├ finishes ────▶ the writes are proposed as one batch
//!            └ SCRIPT KILL ─▶ nothing is written
//! ```
//!
//! The log records the effects of scripts, never the scripts themselves. The `host` module runs the
//! commands that a script calls.

mod host;
mod long;

use std::sync::Arc;

use aryavarth_acl::spec::flags::Flags as CommandFlags;
use aryavarth_keyspace::error::{
    CommandError, CommandResult, MASTER_DOWN, NO_REPLICAS, RestartReason,
};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_keyspace::handles::work::ExecutionThread;
use aryavarth_lua::{Flags, Host, Interpreter, RunError, Script};
use aryavarth_resp::{Args, OwnedRequest, Reply};

use self::host::ScriptHost;
use super::Resolver;
use crate::run::ServerContext;
use crate::scripting::functions::LoadedLibrary;
use crate::scripting::running::{RunningScript, ScriptKind};
use crate::scripting::slow_compilation::compile_for_later_calls;
use crate::scripting::{is_too_large_for_worker, with_interpreter};
use crate::server::Server;

/// Number of arguments that precede the keys: the command name, the script, and the key count.
const BEFORE_KEYS: usize = 3;

/// A script, or a function of a library.
#[derive(Clone)]
pub(crate) enum Program {
    Script(Arc<Script>),
    /// A library, and the index of the function within it.
    Function(Arc<LoadedLibrary>, usize),
}

impl Program {
    pub fn name(&self) -> &str {
        match self {
            Program::Script(script) => script.sha(),
            Program::Function(library, number) => &library.functions[*number].name,
        }
    }

    pub fn kind(&self) -> ScriptKind {
        match self {
            Program::Script(_) => ScriptKind::Script,
            Program::Function(..) => ScriptKind::Function,
        }
    }

    /// Returns the program's declared flags, or `None` for a script without a declaration.
    pub fn flags(&self) -> Option<Flags> {
        match self {
            Program::Script(script) => script.flags(),
            Program::Function(library, number) => Some(library.functions[*number].flags),
        }
    }

    /// Loads a function's library ahead of its execution. This must not be called on a worker.
    fn prepare(&self, server: &Server) -> CommandResult {
        let Program::Function(library, _) = self else { return Ok(()) };
        server.scripting.libraries.with_library(&server.data, library, ExecutionThread::Own, |_| ())
    }

    /// Runs the script or function with the request's arguments. `keys` is the number of leading
    /// arguments that are key names.
    fn run(
        &self,
        (server, thread): (&Server, ExecutionThread),
        (args, keys): (Args<'_>, usize),
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) -> Result<Result<(), RunError>, CommandError> {
        let words = args.starting_at(BEFORE_KEYS).split_at(keys);
        let run = |interpreter: &mut Interpreter| {
            match self {
                Program::Script(script) => interpreter.eval(script, words, host, reply)?,
                Program::Function(library, _) => {
                    interpreter.call_function(
                        (&library.library, self.name()),
                        words,
                        host,
                        reply,
                    )?;
                }
            }
            // Fail even if the script caught the out-of-memory error, because it has skipped part
            // of its work.
            match interpreter.was_memory_limit_reached() {
                true => Err(RunError::OutOfMemory(CAUGHT_LIMIT.to_owned())),
                false => Ok(()),
            }
        };
        match self {
            Program::Script(_) => with_interpreter(&server.config, run),
            Program::Function(library, _) => {
                server.scripting.libraries.with_library(&server.data, library, thread, run)
            }
        }
    }

    /// Checks that the program's declared flags allow it to run in the current state of the server.
    fn check(&self, cx: &ServerContext<'_, '_>) -> CommandResult {
        if cx.server().rejects_stale_reads(cx.session.request_origin())
            && !self.flags().is_some_and(|flags| flags.contains(Flags::ALLOW_STALE))
        {
            return Err(MASTER_DOWN);
        }
        let Some(flags) = self.flags() else { return Ok(()) };
        if flags.contains(Flags::NO_CLUSTER) && cx.server().data.is_sharded() {
            return Err(NO_CLUSTER);
        }
        if !flags.may_run_above_maxmemory()
            && cx.server().data.rejects_script_writes_from(cx.session.request_origin())
        {
            return Err(cx.server().data.oom_error());
        }
        if !flags.contains(Flags::NO_WRITES)
            && cx.server().has_too_few_replicas()
            && !cx.session.request_origin().is_trusted()
        {
            return Err(NO_REPLICAS);
        }
        let is_readonly = cx.spec.flags.contains(CommandFlags::READONLY);
        if is_readonly && !flags.contains(Flags::NO_WRITES) {
            return Err(MAY_WRITE);
        }
        Ok(())
    }
}

/// Runs a program on the worker, or on a thread of its own if it takes long. All its effects are in
/// one batch.
pub(crate) fn run(
    cx: &mut ServerContext<'_, '_>,
    program: Program,
    (args, keys): (Args<'_>, usize),
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    program.check(cx)?;
    let invocation = Invocation { program: &program, args, keys, resolver, mode: cx.mode };
    match invocation.run(cx, reply) {
        // Move the script to another thread only if it was sent outside a transaction. A script
        // inside a transaction cannot move without the rest of the transaction.
        Err(CommandError::Again(RestartReason::OtherThread)) if cx.mode == CommandMode::Single => {
            long::offload_script(cx, program, (args, keys), resolver, reply)
        }
        result => result,
    }
}

/// A call of a script or function with its arguments. `keys` is the number of leading arguments
/// that are key names.
struct Invocation<'i> {
    program: &'i Program,
    args: Args<'i>,
    keys: usize,
    resolver: Resolver,
    /// Whether the script was sent on its own or inside a transaction.
    mode: CommandMode,
}

impl Invocation<'_> {
    /// Runs the script or function on this thread.
    #[inline]
    fn run(&self, cx: &mut ServerContext<'_, '_>, reply: &mut Reply<'_>) -> CommandResult {
        let Invocation { program, args, .. } = *self;
        if !cx.turn.unit.is_on_worker() {
            return self.run_killable(cx, reply);
        }
        if cx.session.wait_state().has_reached_fetch_limit()
            || matches!(program, Program::Script(script) if is_too_large_for_worker(script))
        {
            return Err(RestartReason::OtherThread.into());
        }
        if self.mode == CommandMode::Single && cx.spec.may_write() {
            cx.data_context().batch_limits().make_room_for(args.total_bytes());
        }
        let result = cx.run_offloadable(|cx| self.interpret(cx, None, reply));
        if matches!(result, Err(CommandError::Again(RestartReason::OtherThread)))
            && let Program::Script(script) = program
        {
            compile_for_later_calls(&cx.server().config, script);
        }
        result
    }

    /// Runs the program after registering it for `SCRIPT KILL` and `FUNCTION STATS`.
    #[cold]
    fn run_killable(&self, cx: &mut ServerContext<'_, '_>, reply: &mut Reply<'_>) -> CommandResult {
        cx.turn.unit.check_script_allowed()?;
        let request = OwnedRequest::from_args(self.args);
        let running =
            Arc::new(RunningScript::new(self.program.kind(), self.program.name(), request));
        let _listed = cx.server().scripting.running.add(&running);
        self.interpret(cx, Some(&running), reply)
    }

    fn interpret(
        &self,
        cx: &mut ServerContext<'_, '_>,
        running: Option<&RunningScript>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let place = (&**cx.server(), cx.turn.access.execution_thread());
        cx.data_context().enable_uncommitted_reads();
        cx.run_atomically(reply, |cx, reply| {
            let database = cx.session.database();
            let start = reply.buffer().len();
            let mut host = ScriptHost::new(cx, self, running);
            let outcome = self.program.run(place, (self.args, self.keys), &mut host, reply)?;
            let result = host.finish(outcome, &reply.buffer()[start..]);
            // Restore the session's database, because a `SELECT` in a script applies only to that
            // script.
            cx.session.select_database(database);
            result
        })
    }
}

const CAUGHT_LIMIT: &str = "ERR The script needs more memory than script-memory-limit allows";
const NO_CLUSTER: CommandError =
    CommandError::text("ERR Can not run script on cluster, 'no-cluster' flag is set.");
const MAY_WRITE: CommandError =
    CommandError::text("ERR Can not execute a script with write flag using *_ro command.");
