//! Runs scripts and functions.
//!
//! ```text
//!  EVAL ─▶ run: on the worker, while it holds the queue of the script's keys
//!            │ ends ─▶ its effects are in the open batch, as those of a transaction
//!            │ misses a record ─▶ its effects are taken back, and it runs again after the fetch
//!            │ takes too long ─▶ its effects are taken back, and it starts again in
//!            ▼
//!          long: on a thread of its own, with a private queue; others go on meanwhile
//!            │ ends ─▶ its effects are proposed as one batch
//!            └ SCRIPT KILL ─▶ nothing was written
//! ```
//!
//! The log contains the effects of scripts, never scripts. `host` runs the commands of a script.

mod host;
mod long;

use std::sync::Arc;

use aryavarth_acl::spec::flags::Flags as CommandFlags;
use aryavarth_keyspace::error::{CommandError, CommandResult, MASTER_DOWN, Needs};
use aryavarth_keyspace::handles::context::Mode;
use aryavarth_keyspace::handles::work::Thread;
use aryavarth_lua::{Flags, Host, Interpreter, RunError, Script};
use aryavarth_resp::{Args, OwnedRequest, Reply};

use self::host::ScriptHost;
use super::Resolver;
use crate::run::ServerContext;
use crate::scripting::functions::Loaded;
use crate::scripting::running::{Kind, Running};
use crate::scripting::{is_long, with_interpreter};
use crate::server::Server;

/// Arguments before the keys: the command, the script, the number of keys.
const BEFORE_KEYS: usize = 3;

/// A script, or a function of a library.
#[derive(Clone)]
pub(crate) enum Program {
    Script(Arc<Script>),
    /// The library, and the number of the function in it.
    Function(Arc<Loaded>, usize),
}

impl Program {
    pub fn name(&self) -> &str {
        match self {
            Program::Script(script) => script.sha(),
            Program::Function(library, number) => &library.functions[*number].name,
        }
    }

    pub fn kind(&self) -> Kind {
        match self {
            Program::Script(_) => Kind::Script,
            Program::Function(..) => Kind::Function,
        }
    }

    /// `None` for a script that declares nothing.
    pub fn flags(&self) -> Option<Flags> {
        match self {
            Program::Script(script) => script.flags(),
            Program::Function(library, number) => Some(library.functions[*number].flags),
        }
    }

    /// Loads the library of a function, so that its run need not. Not for workers.
    fn prepare(&self, server: &Server) -> CommandResult {
        let Program::Function(library, _) = self else { return Ok(()) };
        server.scripting.libraries.with(&server.config, library, Thread::Own, |_| ())
    }

    /// Runs it with the arguments of a request, of which the first `keys` are keys.
    fn run(
        &self,
        (server, thread): (&Server, Thread),
        (args, keys): (Args<'_>, usize),
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) -> Result<Result<(), RunError>, CommandError> {
        let words = args.from(BEFORE_KEYS).split_at(keys);
        let run = |interpreter: &mut Interpreter| {
            match self {
                Program::Script(script) => interpreter.eval(script, words, host, reply)?,
                Program::Function(library, _) => {
                    interpreter.call((&library.library, self.name()), words, host, reply)?;
                }
            }
            // A script that has caught the error has skipped a part of its work.
            match interpreter.has_lacked_memory() {
                true => Err(RunError::OutOfMemory(CAUGHT_LIMIT.to_owned())),
                false => Ok(()),
            }
        };
        match self {
            Program::Script(_) => with_interpreter(&server.config, run),
            Program::Function(library, _) => {
                server.scripting.libraries.with(&server.config, library, thread, run)
            }
        }
    }

    /// Checks what the program declares.
    fn check(&self, cx: &ServerContext<'_, '_>) -> CommandResult {
        if cx.server().hides_stale_data(cx.session.sender())
            && !self.flags().is_some_and(|flags| flags.contains(Flags::ALLOW_STALE))
        {
            return Err(MASTER_DOWN);
        }
        let Some(flags) = self.flags() else { return Ok(()) };
        if flags.contains(Flags::NO_CLUSTER) && cx.server().data.is_sharded() {
            return Err(NO_CLUSTER);
        }
        if !flags.runs_above_limit() && cx.server().data.refuses_scripts_of(cx.session.sender()) {
            return Err(cx.server().data.refusal());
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
        // A transaction moves only as a whole.
        Err(CommandError::Again(Needs::OtherThread)) if cx.mode == Mode::Single => {
            long::start(cx, program, (args, keys), resolver, reply)
        }
        result => result,
    }
}

/// A program with its arguments, of which the first `keys` are keys.
struct Invocation<'i> {
    program: &'i Program,
    args: Args<'i>,
    keys: usize,
    resolver: Resolver,
    /// Whether the client has sent it in a transaction.
    mode: Mode,
}

impl Invocation<'_> {
    /// Runs the program on this thread.
    #[inline]
    fn run(&self, cx: &mut ServerContext<'_, '_>, reply: &mut Reply<'_>) -> CommandResult {
        let Invocation { program, args, .. } = *self;
        if !cx.turn.unit.is_on_worker() {
            return self.run_killable(cx, reply);
        }
        if cx.session.waiting().has_fetched_enough()
            || matches!(program, Program::Script(script) if is_long(script))
        {
            return Err(Needs::OtherThread.into());
        }
        if self.mode == Mode::Single && cx.spec.may_write() {
            cx.data().limits().make_room_for(args.bytes());
        }
        cx.as_movable_unit(|cx| self.interpret(cx, None, reply))
    }

    /// Runs the program so that `SCRIPT KILL` and `FUNCTION STATS` find it.
    #[cold]
    fn run_killable(&self, cx: &mut ServerContext<'_, '_>, reply: &mut Reply<'_>) -> CommandResult {
        cx.turn.unit.admit_script()?;
        let request = OwnedRequest::copy(self.args);
        let running = Arc::new(Running::new(self.program.kind(), self.program.name(), request));
        let _listed = cx.server().scripting.running.add(&running);
        self.interpret(cx, Some(&running), reply)
    }

    fn interpret(
        &self,
        cx: &mut ServerContext<'_, '_>,
        running: Option<&Running>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let place = (&**cx.server(), cx.turn.access.thread());
        cx.data().see_uncommitted();
        cx.atomically(reply, |cx, reply| {
            let database = cx.session.database();
            let start = reply.buffer().len();
            let mut host = ScriptHost::new(cx, self, running);
            let outcome = self.program.run(place, (self.args, self.keys), &mut host, reply)?;
            let result = host.finish(outcome, &reply.buffer()[start..]);
            // `SELECT` changes the database of the script only.
            cx.session.select(database);
            result
        })
    }
}

const CAUGHT_LIMIT: &str = "ERR The script needs more memory than script-memory-limit allows";
const NO_CLUSTER: CommandError =
    CommandError::text("ERR Can not run script on cluster, 'no-cluster' flag is set.");
const MAY_WRITE: CommandError =
    CommandError::text("ERR Can not execute a script with write flag using *_ro command.");
