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
use std::time::Duration;

use aryavarth_acl::spec::flags::Flags as CommandFlags;
use aryavarth_cluster::clock;
use aryavarth_data::error::{CommandError, CommandResult, NO_MEMORY_TEXT, OUT_OF_MEMORY};
use aryavarth_data::handles::context::Mode;
use aryavarth_lua::{Flags, Host, Interpreter, RunError, Script};
use aryavarth_resp::{Args, OwnedRequest, Reply};
use aryavarth_settings::LiveConfig;

use self::host::{Place, Rights, ScriptHost};
pub(super) use self::long::ENDING;
use super::Resolver;
use super::undo::UndoPoint;
use crate::run::ServerContext;
use crate::scripting::functions::{self, Loaded};
use crate::scripting::running::{Allowance, Kind, Running};
use crate::scripting::{is_long, with_interpreter};

/// How long a script in `MULTI` may run if `busy-reply-threshold` is off.
const DEFAULT_LONGEST: Duration = Duration::from_secs(5);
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

    /// Loads the library of a function into the interpreter of this thread.
    fn prepare(&self, config: &LiveConfig) -> CommandResult {
        let Program::Function(library, _) = self else { return Ok(()) };
        let load =
            |interpreter: &mut Interpreter| functions::load_again(interpreter, &library.library);
        with_interpreter(config, load)?.map_err(CommandError::because)
    }

    /// Runs it with the arguments of a request, of which the first `keys` are keys.
    fn run(
        &self,
        config: &LiveConfig,
        (args, keys): (Args<'_>, usize),
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) -> Result<Result<(), RunError>, CommandError> {
        let words = args.from(BEFORE_KEYS).split_at(keys);
        with_interpreter(config, |interpreter| match self {
            Program::Script(script) => interpreter.eval(script, words, host, reply),
            Program::Function(library, _) => {
                // The interpreter may be a new one.
                functions::load_again(interpreter, &library.library).map_err(|text| {
                    let text = format!("ERR {text}");
                    RunError::Raised { text, is_counted: false }
                })?;
                interpreter.call((&library.library, self.name()), words, host, reply)
            }
        })
    }

    /// Checks what the program declares.
    fn check(&self, cx: &ServerContext<'_, '_>) -> CommandResult {
        let Some(flags) = self.flags() else { return Ok(()) };
        if flags.contains(Flags::NO_CLUSTER) && cx.server().data.is_sharded() {
            return Err(NO_CLUSTER);
        }
        let is_readonly = cx.spec.flags.contains(CommandFlags::READONLY);
        if is_readonly && !flags.contains(Flags::NO_WRITES) {
            return Err(MAY_WRITE);
        }
        let ignores_limit = flags.contains(Flags::ALLOW_OOM) || flags.contains(Flags::NO_WRITES);
        if !ignores_limit && cx.server().data.limit.refuses_scripts_of(cx.session.sender) {
            return Err(OUT_OF_MEMORY);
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
    let allowance = if cx.mode == Mode::Single { Allowance::Trial } else { cx.turn.allowance };
    let is_long = cx.session.waiting.has_fetched_enough()
        || matches!(&program, Program::Script(script) if is_long(script));
    if allowance == Allowance::Spent {
        return Err(NOT_RUN);
    } else if allowance == Allowance::Trial && is_long {
        return after_stop(cx, program, (args, keys), resolver, reply);
    }
    program.prepare(&cx.server().config)?;
    // From here on, the queue is locked, so no other write comes between.
    cx.data().see_uncommitted();
    if cx.mode == Mode::Single && cx.spec.may_write() {
        cx.data().limits().make_room_for(args.bytes());
    }
    // Also in a transaction: the script must not replace what earlier commands have written, as
    // that could not be taken back.
    let (server, undo) = (cx.server(), UndoPoint::new(cx, reply));
    let first_key = if keys > 0 { args.get(BEFORE_KEYS) } else { None };
    let rights = Rights::new(cx.spec, program.flags(), first_key);
    let running = (allowance == Allowance::Full)
        .then(|| Arc::new(Running::new(program.kind(), program.name(), OwnedRequest::copy(args))));
    let _listed = running.as_ref().map(|running| server.scripting.running.add(running));
    let longest = longest_in_transaction(server.config.hot().busy_reply_threshold());
    let place = match running.clone() {
        Some(running) => Place::Transaction { running, longest },
        None => Place::Worker { checks: 0, since: clock::monotonic() },
    };
    let database = cx.session.database;
    let mut host = ScriptHost::new(cx, undo.savepoint.operations, rights, place, resolver);
    let mut outcome = program.run(&server.config, (args, keys), &mut host, reply);
    let has_missed = host.has_missed();
    if host.is_locked_out() || has_missed {
        outcome = Ok(Err(RunError::Stopped));
    }
    if let Some(outcome) = outcome.as_ref().ok().filter(|_| !has_missed) {
        host.finish(outcome);
    }
    // `SELECT` changes the database of the script only.
    cx.session.select(database);
    match outcome? {
        Ok(()) => Ok(()),
        Err(RunError::Raised { text, .. }) if !text.starts_with(NO_MEMORY_TEXT) => {
            Err(CommandError::new(text))
        }
        Err(error) => {
            // Half of a script must not take effect.
            undo.restore(cx, reply);
            if has_missed {
                return Err(aryavarth::Error::NotInMemory.into());
            }
            if let RunError::Raised { text, .. } = error {
                return Err(CommandError::new(text));
            }
            after_stop(cx, program, (args, keys), resolver, reply)
                .map_err(|error| running.and_then(|running| running.killed()).unwrap_or(error))
        }
    }
}

/// Starts a program again on another thread. A transaction can only move as a whole.
fn after_stop(
    cx: &mut ServerContext<'_, '_>,
    program: Program,
    words: (Args<'_>, usize),
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if cx.mode == Mode::Single {
        return long::start(cx, program, words, resolver, reply);
    }
    match std::mem::replace(&mut cx.turn.allowance, Allowance::Spent) {
        // The transaction starts again, so the statistics must not count an error.
        Allowance::Trial => Ok(()),
        Allowance::Full | Allowance::Spent => Err(TOO_LONG),
    }
}

/// How long a script in `MULTI` may run.
fn longest_in_transaction(busy_reply_threshold: Option<Duration>) -> Duration {
    busy_reply_threshold.unwrap_or(DEFAULT_LONGEST)
}

const NO_CLUSTER: CommandError =
    CommandError::text("ERR Can not run script on cluster, 'no-cluster' flag is set.");
const MAY_WRITE: CommandError =
    CommandError::text("ERR Can not execute a script with write flag using *_ro command.");
const NOT_RUN: CommandError = CommandError::text(
    "ERR The script was not run: earlier scripts of the transaction ran too long",
);
const TOO_LONG: CommandError = CommandError::text(
    "ERR The script was stopped, and has written nothing: in MULTI, it may run no longer than \
     busy-reply-threshold",
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_in_a_transaction_always_has_a_time_limit() {
        let threshold = Duration::from_millis(20);
        assert_eq!(longest_in_transaction(Some(threshold)), threshold);
        assert_eq!(longest_in_transaction(None), Duration::from_secs(5));
    }
}
