//! The format of `CLIENT HELP` and similar commands.

use aryavarth_acl::spec::Spec;
use aryavarth_data::error::CommandResult;
use aryavarth_resp::Reply;

/// Replies with the help of the container whose `HELP` subcommand is `spec`.
pub fn show(spec: &Spec, lines: &[&str], reply: &mut Reply<'_>) -> CommandResult {
    let name = spec.full_name;
    let container = name.strip_suffix("|help").unwrap_or(name);
    write(reply, &container.to_uppercase(), lines);
    Ok(())
}

/// Writes the help of a container: an introduction, `lines`, and the entry for `HELP`.
pub fn write(reply: &mut Reply<'_>, container: &str, lines: &[&str]) {
    reply.array(lines.len() + 3);
    reply.simple(&format!("{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    lines.iter().for_each(|line| reply.simple(line));
    reply.simple("HELP");
    reply.simple("    Prints this help.");
}
