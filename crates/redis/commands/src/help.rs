//! Generates the replies to `CLIENT HELP` and similar commands, which list the syntax and summary
//! of each subcommand.

use aryavarth_acl::spec::{CommandSpec, SpecialCommand};
use aryavarth_keyspace::error::CommandResult;
use aryavarth_resp::Reply;

use crate::definition::Definition;

/// Replies with the help text of a container command. `spec` describes its `HELP` subcommand.
pub fn reply_with_help<H>(
    spec: &CommandSpec,
    subcommands: &[Definition<H>],
    reply: &mut Reply<'_>,
) -> CommandResult {
    let entry = |subcommand: &Definition<H>| {
        let arguments = subcommand.docs.arguments.iter();
        let name = subcommand.name.to_uppercase();
        (arguments.fold(name, |line, it| format!("{line} {it}")), subcommand.docs.summary)
    };
    let mut entries: Vec<_> =
        subcommands.iter().filter(|it| it.special != SpecialCommand::Help).map(entry).collect();
    entries.sort();
    write_help(reply, &spec.full_name.trim_end_matches("|help").to_uppercase(), &entries);
    Ok(())
}

/// Writes a help reply: a heading, then the syntax and summary of each entry and of `HELP` itself.
pub fn write_help(reply: &mut Reply<'_>, container: &str, entries: &[(impl AsRef<str>, &str)]) {
    reply.array_header(2 * entries.len() + 3);
    reply.simple_string(&format!("{container} <subcommand> takes one of these forms:"));
    let entries = entries.iter().map(|(syntax, summary)| (syntax.as_ref(), *summary));
    for (syntax, summary) in entries.chain([("HELP", "Shows this list")]) {
        reply.simple_string(syntax);
        reply.simple_string(&format!("    {summary}."));
    }
}
