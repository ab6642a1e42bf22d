//! `COMMAND`, which describes all commands for client libraries and for the hints in `redis-cli`.
//!
//! ```text
//!  module   commands                reports
//!  entry    COMMAND, COMMAND INFO   each command's arity, flags and key positions
//!  manual   COMMAND DOCS            each command's description and argument tree
//! ```

mod entry;
mod manual;

use aryavarth_acl::spec::flags::Categories;
use aryavarth_acl::spec::keys::{KeyPosition, key_positions};
use aryavarth_acl::spec::{CommandProperties, SpecialCommand, arg};
use aryavarth_commands::help;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::glob;

use crate::command::registry::{self, COMMAND_COUNT};
use crate::command::{Command, RegisteredCommand};
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::new("command", command)
    .with_subcommands(SUBCOMMANDS)
    .arity(-1)
    .flags("loading stale")
    .categories("connection")
    .tips(&["nondeterministic_output_order"])
    .docs(
        "Describes each command: arity, flags and the positions of keys",
        "2.8.13",
        "O(N) for N known commands",
    )];

const SUBCOMMANDS: &[Command] = &[
    Command::new("command|count", count)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("loading stale")
        .docs("Counts the commands that this server knows", "2.8.13", "O(N) for N known commands"),
    Command::new("command|docs", docs)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-2)
        .server_scoped()
        .flags("loading stale")
        .tips(&["nondeterministic_output_order"])
        .docs(
            "Shows the summary, complexity and arguments of some or all commands",
            "7.0.0",
            "O(N) for N described commands",
        )
        .arguments(&[arg::string("command-name").optional().multiple()]),
    Command::new("command|info", info)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-2)
        .server_scoped()
        .flags("loading stale")
        .tips(&["nondeterministic_output_order"])
        .docs(
            "Shows the arity, flags and key positions of some or all commands",
            "2.8.13",
            "O(N) for N described commands",
        )
        .arguments(&[arg::string("command-name").optional().multiple()]),
    Command::new("command|getkeys", get_keys)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-3)
        .server_scoped()
        .flags("loading stale")
        .docs(
            "Finds the keys in the request that follows as arguments",
            "2.8.13",
            "O(N) for N arguments",
        ),
    Command::new("command|getkeysandflags", get_keys_and_flags)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-3)
        .server_scoped()
        .flags("loading stale")
        .docs(
            "Works as COMMAND GETKEYS, and adds how the request uses each key",
            "7.0.0",
            "O(N) for N arguments",
        ),
    Command::new("command|list", list)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-2)
        .flags("loading stale")
        .tips(&["nondeterministic_output_order"])
        .docs("Names the commands that this server knows", "7.0.0", "O(N) for N known commands")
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
    Command::new("command|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of COMMAND", "5.0.0", "O(1)"),
];

/// `COMMAND`
fn command(_: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.array_header(COMMAND_COUNT);
    registry::commands().for_each(|spec| entry::write_command_info(reply, spec));
    Ok(())
}

/// `COMMAND COUNT`
fn count(_: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(COMMAND_COUNT);
    Ok(())
}

/// `COMMAND INFO [name …]`
fn info(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() == 2 {
        return command(cx, args, reply);
    }
    reply.array_header(args.len() - 2);
    for name in args.iter().skip(2) {
        match registry::find_by_full_name(name) {
            Some(spec) => entry::write_command_info(reply, spec),
            None => reply.null(),
        }
    }
    Ok(())
}

/// `COMMAND DOCS [name …]`
fn docs(_: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let wanted: Vec<&RegisteredCommand> = match args.len() {
        2 => registry::commands().collect(),
        _ => args.iter().skip(2).filter_map(registry::find_by_full_name).collect(),
    };
    reply.map_header(wanted.len());
    wanted.iter().for_each(|spec| manual::write_command_docs(reply, spec));
    Ok(())
}

/// Finds the keys of a request that was passed as the arguments of `COMMAND GETKEYS`.
fn keys_within(request: Args<'_>) -> Result<Vec<KeyPosition>, CommandError> {
    let spec = registry::resolve(&request);
    let spec = spec.ok_or(CommandError::text("ERR Invalid command specified"))?;
    key_positions(spec, &request).map_err(CommandError::from_reason)
}

/// `COMMAND GETKEYS name [arg …]`
fn get_keys(_: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = args.starting_at(2);
    let keys = keys_within(request)?;
    reply.bulk_array(keys.iter().map(|key| &request[key.index]));
    Ok(())
}

/// `COMMAND GETKEYSANDFLAGS name [arg …]`
fn get_keys_and_flags(
    _: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let request = args.starting_at(2);
    let keys = keys_within(request)?;
    reply.array_header(keys.len());
    for key in keys {
        reply.array_header(2);
        reply.bulk(&request[key.index]);
        entry::write_string_set(reply, key.flags.names());
    }
    Ok(())
}

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`
fn list(_: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let names: Vec<&str> = match args.len() {
        2 => registry::all().map(|spec| spec.full_name).collect(),
        5 if args.matches_keyword(2, "FILTERBY") => {
            let value = &args[4];
            let matching = |matches: &dyn Fn(&RegisteredCommand) -> bool| {
                registry::all().filter(|spec| matches(spec)).map(|spec| spec.full_name).collect()
            };
            if args.matches_keyword(3, "ACLCAT") {
                let category = Categories::from_name(value);
                matching(&|spec| category.is_some_and(|c| spec.categories.contains(c)))
            } else if args.matches_keyword(3, "PATTERN") {
                let pattern = glob::Pattern::new_checked(&value.to_ascii_lowercase())?;
                matching(&|spec| pattern.matches(spec.full_name.as_bytes()))
            } else if args.matches_keyword(3, "MODULE") {
                Vec::new()
            } else {
                return Err(CommandError::Syntax);
            }
        }
        _ => return Err(CommandError::Syntax),
    };
    reply.bulk_array(&names);
    Ok(())
}
