//! `MODULE`, which lists the Redis modules whose commands are built in. Loading modules is not
//! supported.

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_commands::help;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};

use crate::command::Command;
use crate::run::ServerContext;
use crate::version::{MODULE_VERSION, MODULES};

pub(crate) const COMMANDS: &[Command] = &[Command::container("module", SUBCOMMANDS).docs(
    "Answers questions about modules, which this server cannot load",
    "4.0.0",
    "See each subcommand",
)];

const SUBCOMMANDS: &[Command] = &[
    Command::new("module|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of MODULE", "5.0.0", "O(1)"),
    Command::new("module|list", list)
        .arity(2)
        .flags("admin noscript")
        .tips(&["nondeterministic_output_order"])
        .docs("Names the modules that this server reports", "4.0.0", "O(1)"),
    Command::new("module|load", refuse)
        .arity(-3)
        .flags("admin noscript no_async_loading")
        .docs("Fails, as this server loads no modules", "4.0.0", "O(1)")
        .arguments(&[arg::string("path"), MODULE_ARGUMENTS]),
    Command::new("module|loadex", refuse)
        .arity(-3)
        .flags("admin noscript no_async_loading")
        .docs("Fails, as this server loads no modules", "7.0.0", "O(1)")
        .arguments(&[
            arg::string("path"),
            arg::block("configs", &[arg::string("name"), arg::string("value")])
                .token("CONFIG")
                .optional()
                .multiple()
                .repeat_token(),
            arg::block("args", &[MODULE_ARGUMENTS]).token("ARGS").optional(),
        ]),
    Command::new("module|unload", refuse)
        .arity(3)
        .flags("admin noscript no_async_loading")
        .docs("Fails, as this server loads no modules", "4.0.0", "O(1)")
        .arguments(&[arg::string("name")]),
];

const MODULE_ARGUMENTS: Argument = arg::string("arg").optional().multiple();

/// `MODULE LIST`
fn list(_: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.array_header(MODULES.len());
    for name in MODULES {
        reply.map_header(4);
        reply.map_key("name").bulk(name.as_bytes());
        reply.map_key("ver").integer(MODULE_VERSION);
        reply.map_key("path").bulk(b"");
        reply.map_key("args").array_header(0);
    }
    Ok(())
}

/// `MODULE LOAD path [arg …]`, `MODULE LOADEX path …` and `MODULE UNLOAD name`
fn refuse(_: &mut ServerContext<'_, '_>, _: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    Err(CommandError::text("ERR this server does not support modules"))
}
