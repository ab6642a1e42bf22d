//! `COMMAND`: describes all commands, for authors of clients and for the hints of `redis-cli`.
//!
//! ```text
//!  registry ─▶ entry    COMMAND, COMMAND INFO: how it is called, where its keys are
//!           ─▶ manual   COMMAND DOCS: what it does, its arguments as a tree
//! ```

mod entry;
mod manual;

use aryavarth_acl::spec::arg;
use aryavarth_acl::spec::flags::Categories;
use aryavarth_acl::spec::keys::{KeyPosition, key_positions};
use aryavarth_commands::help;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};
use aryavarth_values::glob;

use crate::command::registry::{self, COMMAND_COUNT};
use crate::command::{Command, Registered};
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::new("command", command)
    .with_subcommands(SUBCOMMANDS)
    .arity(-1)
    .flags("loading stale")
    .categories("connection")
    .tips(&["nondeterministic_output_order"])
    .docs(
        "Get array of Redis command details",
        "2.8.13",
        "O(N) where N is the total number of Redis commands",
    )];

const SUBCOMMANDS: &[Command] = &[
    Command::new("command|count", count).arity(2).flags("loading stale").docs(
        "Get total number of Redis commands",
        "2.8.13",
        "O(1)",
    ),
    Command::new("command|docs", docs)
        .arity(-2)
        .about_server()
        .flags("loading stale")
        .tips(&["nondeterministic_output_order"])
        .docs(
            "Get array of specific Redis command documentation",
            "7.0.0",
            "O(N) where N is the number of commands to look up",
        )
        .arguments(&[arg::string("command-name").optional().multiple()]),
    Command::new("command|info", info)
        .arity(-2)
        .about_server()
        .flags("loading stale")
        .tips(&["nondeterministic_output_order"])
        .docs(
            "Get array of specific Redis command details, or all when no argument is given.",
            "2.8.13",
            "O(N) where N is the number of commands to look up",
        )
        .arguments(&[arg::string("command-name").optional().multiple()]),
    Command::new("command|getkeys", get_keys).arity(-3).about_server().flags("loading stale").docs(
        "Extract keys given a full Redis command",
        "2.8.13",
        "O(N) where N is the number of arguments to the command",
    ),
    Command::new("command|getkeysandflags", get_keys_and_flags)
        .arity(-3)
        .about_server()
        .flags("loading stale")
        .docs(
            "Extract keys and access flags given a full Redis command",
            "7.0.0",
            "O(N) where N is the number of arguments to the command",
        ),
    Command::new("command|list", list)
        .arity(-2)
        .flags("loading stale")
        .tips(&["nondeterministic_output_order"])
        .docs(
            "Get an array of Redis command names",
            "7.0.0",
            "O(N) where N is the total number of Redis commands",
        )
        .arguments(&[arg::one_of(
            "filterby",
            &[
                arg::string("module-name").token("MODULE"),
                arg::string("category").token("ACLCAT"),
                arg::pattern("pattern").token("PATTERN"),
            ],
        )
        .token("FILTERBY")
        .optional()]),
    Command::new("command|help", |cx, _, reply| help::show(cx.spec, HELP, reply))
        .arity(2)
        .flags("loading stale")
        .docs("Show helpful text about the different subcommands", "5.0.0", "O(1)"),
];

/// `COMMAND`
fn command(_: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.array(COMMAND_COUNT);
    registry::commands().for_each(|spec| entry::write(reply, spec));
    Ok(())
}

/// `COMMAND COUNT`
fn count(_: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(COMMAND_COUNT);
    Ok(())
}

/// `COMMAND INFO [name …]`
fn info(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() == 2 {
        return command(cx, args, reply);
    }
    reply.array(args.len() - 2);
    for name in args.iter().skip(2) {
        match registry::find_full(name) {
            Some(spec) => entry::write(reply, spec),
            None => reply.null(),
        }
    }
    Ok(())
}

/// `COMMAND DOCS [name …]`
fn docs(_: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let wanted: Vec<&Registered> = match args.len() {
        2 => registry::commands().collect(),
        _ => args.iter().skip(2).filter_map(registry::find_full).collect(),
    };
    reply.map(wanted.len());
    wanted.iter().for_each(|spec| manual::write(reply, spec));
    Ok(())
}

/// The keys of a request that is an argument of another one.
fn keys_within(request: Args<'_>) -> Result<Vec<KeyPosition>, CommandError> {
    let spec = registry::resolve(&request);
    let spec = spec.ok_or(CommandError::text("ERR Invalid command specified"))?;
    key_positions(spec, &request).map_err(CommandError::because)
}

/// `COMMAND GETKEYS name [arg …]`
fn get_keys(_: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = args.from(2);
    let keys = keys_within(request)?;
    reply.bulks(keys.iter().map(|key| &request[key.index]));
    Ok(())
}

/// `COMMAND GETKEYSANDFLAGS name [arg …]`
fn get_keys_and_flags(
    _: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let request = args.from(2);
    let keys = keys_within(request)?;
    reply.array(keys.len());
    for key in keys {
        reply.array(2);
        reply.bulk(&request[key.index]);
        entry::write_words(reply, key.flags.names());
    }
    Ok(())
}

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`
fn list(_: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let names: Vec<&str> = match args.len() {
        2 => registry::all().map(|spec| spec.full_name).collect(),
        5 if args.is(2, "FILTERBY") => {
            let value = &args[4];
            let matching = |matches: &dyn Fn(&Registered) -> bool| {
                registry::all().filter(|spec| matches(spec)).map(|spec| spec.full_name).collect()
            };
            if args.is(3, "ACLCAT") {
                let category = Categories::named(value);
                matching(&|spec| category.is_some_and(|c| spec.categories.contains(c)))
            } else if args.is(3, "PATTERN") {
                let pattern = glob::Pattern::new(&value.to_ascii_lowercase());
                matching(&|spec| pattern.matches(spec.full_name.as_bytes()))
            } else if args.is(3, "MODULE") {
                Vec::new()
            } else {
                return Err(CommandError::Syntax);
            }
        }
        _ => return Err(CommandError::Syntax),
    };
    reply.bulks(&names);
    Ok(())
}

const HELP: &[&str] = &[
    "(no subcommand)",
    "    Return details about all Redis commands.",
    "COUNT",
    "    Return the total number of commands in this Redis server.",
    "LIST",
    "    Return a list of all commands in this Redis server.",
    "INFO [<command-name> ...]",
    "    Return details about multiple Redis commands.",
    "    If no command names are given, documentation details for all",
    "    commands are returned.",
    "DOCS [<command-name> ...]",
    "    Return documentation details about multiple Redis commands.",
    "    If no command names are given, documentation details for all",
    "    commands are returned.",
    "GETKEYS <full-command>",
    "    Return the keys from a full Redis command.",
    "GETKEYSANDFLAGS <full-command>",
    "    Return the keys and the access flags from a full Redis command.",
];
