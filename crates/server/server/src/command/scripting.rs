//! The Lua scripting commands: `EVAL`, `EVALSHA`, `EVAL_RO`, `EVALSHA_RO` and `SCRIPT`. Scripts are
//! executed by [`crate::run::script`].

pub(super) mod functions;

use aryavarth_acl::spec::{CommandProperties, ExecutingNode, SpecialCommand, arg};
use aryavarth_commands::help;
use aryavarth_commands::keywords::is_valid_flush_mode;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_resp::{Args, Reply};

use super::registry::RESOLVER;
use crate::command::Command;
use crate::run::ServerContext;
use crate::run::script::{Program, run};
use crate::scripting::cache::ScriptOrigin;
use crate::scripting::running::ScriptKind;
use crate::scripting::{Compilation, MAX_COMPILED_ON_WORKER};
use crate::server::Server;

/// Flags of all commands that run a script.
pub(crate) const FLAGS: &str = "noscript stale skip_monitor no_mandatory_keys";

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("eval", eval)
        .special_case(SpecialCommand::Eval)
        .property(CommandProperties::REPLAYABLE)
        .arity(-3)
        .flags(FLAGS)
        .counted_keys(2, 1, "RW access update")
        .docs(
            "Runs Lua code as one atomic step",
            "2.6.0",
            "That of the Lua code, and of the commands that it calls",
        )
        .arguments(SCRIPT_ARGUMENTS),
    Command::new("evalsha", eval_sha)
        .special_case(SpecialCommand::EvalSha)
        .property(CommandProperties::REPLAYABLE)
        .arity(-3)
        .flags(FLAGS)
        .counted_keys(2, 1, "RW access update")
        .docs(
            "Runs the cached script with this digest",
            "2.6.0",
            "That of the Lua code, and of the commands that it calls",
        )
        .arguments(SHA_ARGUMENTS),
    Command::new("eval_ro", eval)
        .special_case(SpecialCommand::Eval)
        .arity(-3)
        .flags("readonly")
        .flags(FLAGS)
        .counted_keys(2, 1, "RO access")
        .docs(
            "Runs Lua code that may only read",
            "7.0.0",
            "That of the Lua code, and of the commands that it calls",
        )
        .arguments(SCRIPT_ARGUMENTS),
    Command::new("evalsha_ro", eval_sha)
        .special_case(SpecialCommand::EvalSha)
        .arity(-3)
        .flags("readonly")
        .flags(FLAGS)
        .counted_keys(2, 1, "RO access")
        .docs(
            "Runs the cached script with this digest, and lets it only read",
            "7.0.0",
            "That of the Lua code, and of the commands that it calls",
        )
        .arguments(SHA_ARGUMENTS),
    Command::container("script", SUBCOMMANDS).docs(
        "Manages the cache of Lua scripts",
        "2.6.0",
        "See each subcommand",
    ),
];

const SCRIPT_ARGUMENTS: &[arg::Argument] = &[
    arg::string("script"),
    arg::NUMKEYS,
    arg::KEY.optional().multiple(),
    arg::string("arg").optional().multiple(),
];

const SHA_ARGUMENTS: &[arg::Argument] = &[
    arg::string("sha1"),
    arg::NUMKEYS,
    arg::KEY.optional().multiple(),
    arg::string("arg").optional().multiple(),
];

const SUBCOMMANDS: &[Command] = &[
    Command::new("script|load", load)
        .property(CommandProperties::MAY_TAKE_LONG)
        .property(CommandProperties::REPLAYABLE)
        .arity(3)
        .flags("noscript stale")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs(
            "Compiles and caches a script, and returns its digest for EVALSHA",
            "2.6.0",
            "O(N) for N bytes of code",
        )
        .arguments(&[arg::string("script")]),
    Command::new("script|exists", exists)
        .arity(-3)
        .server_scoped()
        .flags("noscript")
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
        .docs(
            "Checks which of these digests belong to cached scripts",
            "2.6.0",
            "O(N) for N digests",
        )
        .arguments(&[arg::string("sha1").multiple()]),
    Command::new("script|flush", flush)
        .property(CommandProperties::REPLAYABLE)
        .arity(-2)
        .flags("noscript")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Empties the cache of scripts", "2.6.0", "O(N) for N cached scripts")
        .arguments(&[arg::one_of(
            "async",
            &[arg::token("async", "ASYNC"), arg::token("sync", "SYNC")],
        )
        .optional()
        .since("6.2.0")]),
    Command::new("script|kill", kill)
        .runs_on(ExecutingNode::NodeWithScript)
        .arity(2)
        .flags("noscript allow_busy")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .docs("Stops a running script that has not written yet", "2.6.0", "O(1)"),
    Command::new("script|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of SCRIPT", "5.0.0", "O(1)"),
];

const SHA_DIGITS: usize = 40;
const NO_SCRIPT: CommandError = CommandError::text("NOSCRIPT No matching script. Please use EVAL.");

/// Parses and validates a script's `numkeys` argument.
fn count_keys(args: Args<'_>) -> Result<usize, CommandError> {
    validate_key_count(parse_integer(&args[2])?, args)
}

pub(crate) fn validate_key_count(keys: i64, args: Args<'_>) -> Result<usize, CommandError> {
    match usize::try_from(keys) {
        Err(_) => Err(CommandError::text("ERR Number of keys can't be negative")),
        Ok(keys) if keys > args.len() - 3 => {
            Err(CommandError::text("ERR Number of keys can't be greater than number of args"))
        }
        Ok(keys) => Ok(keys),
    }
}

/// `EVAL script numkeys [key …] [arg …]`, `EVAL_RO …`
fn eval(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let keys = count_keys(args)?;
    let server = cx.server();
    let script = server.scripting.add(
        &server.config,
        &args[1],
        ScriptOrigin::Evaluated,
        Compilation::Brief,
    )?;
    run(cx, Program::Script(script), (args, keys), RESOLVER, reply)
}

/// `EVALSHA sha1 numkeys [key …] [arg …]`, `EVALSHA_RO …`
fn eval_sha(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    // As in Redis, a malformed digest is reported before an invalid key count.
    if args[1].len() != SHA_DIGITS {
        return Err(NO_SCRIPT);
    }
    let keys = count_keys(args)?;
    let script = cx.server().scripting.find(&args[1]).ok_or(NO_SCRIPT)?;
    run(cx, Program::Script(script), (args, keys), RESOLVER, reply)
}

/// `SCRIPT LOAD script`
fn load(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let add = |server: &Server, body: &[u8], how: Compilation<'_>, reply: &mut Reply<'_>| {
        let script = server.scripting.add(&server.config, body, ScriptOrigin::Loaded, how)?;
        reply.bulk(script.sha().as_bytes());
        Ok(())
    };
    if args[2].len() <= MAX_COMPILED_ON_WORKER {
        match add(cx.server(), &args[2], Compilation::Brief, reply) {
            Err(CommandError::Again(_)) => {}
            outcome => return outcome,
        }
    }
    let body = args[2].to_vec();
    let check_client = cx.data_context().work_budget().disconnect_checker();
    cx.offload(reply, move |server, reply| {
        let check_cancelled = || check_client().and_then(|()| check_not_closing(&server.data));
        add(server, &body, Compilation::Full(&check_cancelled), reply)
    })
}

/// Fails if the server is shutting down, because a shutdown must not wait for code that is slow to
/// compile or load.
fn check_not_closing(data: &Data) -> CommandResult {
    match data.shutdown_signal().is_closing() {
        true => Err(CommandError::retry("TRYAGAIN The server stops; nothing was loaded")),
        false => Ok(()),
    }
}

/// `SCRIPT EXISTS sha1 [sha1 …]`
fn exists(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.array_header(args.len() - 2);
    for sha in args.iter().skip(2) {
        reply.integer(i64::from(cx.server().scripting.find(sha).is_some()));
    }
    Ok(())
}

/// `SCRIPT FLUSH [ASYNC|SYNC]`
fn flush(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if !is_valid_flush_mode(args.starting_at(2)) {
        return Err(CommandError::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    cx.server().scripting.flush();
    reply.ok();
    Ok(())
}

/// `SCRIPT KILL`
fn kill(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.server().scripting.running.kill(ScriptKind::Script)?;
    reply.ok();
    Ok(())
}
