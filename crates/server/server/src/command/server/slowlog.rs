//! `SLOWLOG`, which lists the most recent slow commands.

use aryavarth_acl::spec::{CommandProperties, SpecialCommand, arg};
use aryavarth_commands::help;
use aryavarth_connections::stats::latency::SlowCommand;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::integer;

use crate::command::Command;
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::container("slowlog", SUBCOMMANDS).docs(
    "Shows the commands that ran or waited for long",
    "2.2.12",
    "See each subcommand",
)];

const SUBCOMMANDS: &[Command] = &[
    Command::new("slowlog|get", get)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-2)
        .flags("admin loading stale")
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .docs(
            "Lists the newest slow commands: 10 by default, all for -1",
            "2.2.12",
            "O(N) for N listed commands",
        )
        .arguments(&[arg::integer("count").optional()]),
    Command::new("slowlog|len", len)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("admin loading stale")
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
        .docs("Counts the recorded slow commands", "2.2.12", "O(1)"),
    Command::new("slowlog|reset", reset)
        .arity(2)
        .flags("admin loading stale")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Forgets the recorded slow commands", "2.2.12", "O(N) for N recorded commands"),
    Command::new("slowlog|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of SLOWLOG", "6.2.0", "O(1)"),
];

/// The default `count` of `SLOWLOG GET`.
const SHOWN: usize = 10;

/// `SLOWLOG GET [count]`
fn get(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let count = match (args.get(2), args.len()) {
        (None, _) => SHOWN,
        (Some(count), 3) => match integer::parse_i64(count).filter(|count| *count >= -1) {
            Some(-1) => usize::MAX,
            Some(count) => count as usize,
            None => {
                return Err(CommandError::text("ERR count should be greater than or equal to -1"));
            }
        },
        _ => return Err(CommandError::WrongArguments("slowlog|get")),
    };
    let mut commands = cx.server().diagnostics.slow_log().latest_entries(count);
    let user = cx.session.user();
    if !user.may_read_all_values(cx.spec) {
        commands.iter_mut().for_each(|it| it.redact_arguments());
    }
    reply.array_header(commands.len());
    commands.iter().for_each(|command| write_slow(reply, command));
    Ok(())
}

fn write_slow(reply: &mut Reply<'_>, command: &SlowCommand) {
    reply.array_header(6);
    reply.integer(command.id as i64);
    reply.integer(command.at as i64);
    reply.integer(command.took.as_micros() as i64);
    let args = command.args.args();
    reply.bulk_array(args.iter());
    reply.bulk(command.peer.as_bytes());
    reply.bulk(command.name.as_bytes());
}

/// `SLOWLOG LEN`
fn len(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.server().diagnostics.slow_log().len());
    Ok(())
}

/// `SLOWLOG RESET`
fn reset(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.server().diagnostics.slow_log().reset();
    reply.ok();
    Ok(())
}
