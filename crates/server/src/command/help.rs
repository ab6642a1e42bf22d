//! The format of `CLIENT HELP` and similar commands.

use crate::data::context::Context;
use crate::error::CommandResult;
use crate::resp::Reply;

/// Replies with the help of the container whose `HELP` subcommand is running.
pub(super) fn show(cx: &Context<'_, '_>, lines: &[&str], reply: &mut Reply<'_>) -> CommandResult {
    let name = cx.spec.full_name;
    let container = name.strip_suffix("|help").unwrap_or(name);
    write(reply, &container.to_uppercase(), lines);
    Ok(())
}

/// Writes the help of a container: an introduction, `lines`, and the entry for `HELP`.
pub(super) fn write(reply: &mut Reply<'_>, container: &str, lines: &[&str]) {
    reply.array(lines.len() + 3);
    reply.simple(&format!("{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    lines.iter().for_each(|line| reply.simple(line));
    reply.simple("HELP");
    reply.simple("    Prints this help.");
}
