//! The reply of `COMMAND DOCS`: a map for each command, with its arguments as a tree.

use aryavarth_acl::spec::arg::{Argument, ArgumentKind};
use aryavarth_resp::Reply;

use crate::command::RegisteredCommand;

/// Writes a command's name followed by its documentation map.
pub(super) fn write_command_docs(reply: &mut Reply<'_>, spec: &RegisteredCommand) {
    let docs = &spec.docs;
    let texts = [
        ("summary", docs.summary),
        ("since", docs.since),
        ("group", docs.group),
        ("complexity", docs.complexity),
    ];
    let has_arguments = usize::from(!docs.arguments.is_empty());
    let has_subcommands = usize::from(spec.has_subcommands());
    let deprecated = if docs.deprecated.is_some() { 3 } else { 0 };
    reply.bulk(spec.full_name.as_bytes());
    reply.map(texts.len() + deprecated + has_arguments + has_subcommands);
    texts.iter().for_each(|(name, text)| reply.field(name).bulk(text.as_bytes()));
    if let Some((since, instead)) = docs.deprecated {
        reply.field("doc_flags").set(1);
        reply.simple("deprecated");
        reply.field("deprecated_since").bulk(since.as_bytes());
        reply.field("replaced_by").bulk(instead.as_bytes());
    }
    if has_arguments > 0 {
        write_arguments(reply.field("arguments"), docs.arguments);
    }
    if has_subcommands > 0 {
        reply.field("subcommands").map(spec.subcommands().len());
        spec.subcommands().iter().for_each(|sub| write_command_docs(reply, sub));
    }
}

fn write_arguments(reply: &mut Reply<'_>, arguments: &[Argument]) {
    reply.array(arguments.len());
    arguments.iter().for_each(|argument| write_argument(reply, argument));
}

fn write_argument(reply: &mut Reply<'_>, argument: &Argument) {
    let key = match argument.kind {
        ArgumentKind::Key(number) | ArgumentKind::KeyPattern(number) => Some(number),
        _ => None,
    };
    let parts = argument.kind.parts();
    let flags: Vec<&str> = argument.flags.names().collect();
    let optional = [
        key.is_some(),
        argument.token.is_some(),
        argument.since.is_some(),
        !flags.is_empty(),
        !parts.is_empty(),
    ];
    reply.map(2 + optional.iter().filter(|there| **there).count());
    reply.field("name").bulk(argument.name.as_bytes());
    reply.field("type").bulk(argument.kind.name().as_bytes());
    if let Some(number) = key {
        reply.field("key_spec_index").count(number);
    }
    if let Some(token) = argument.token {
        reply.field("token").bulk(token.as_bytes());
    }
    if let Some(since) = argument.since {
        reply.field("since").bulk(since.as_bytes());
    }
    if !flags.is_empty() {
        reply.field("flags").set(flags.len());
        flags.iter().for_each(|flag| reply.simple(flag));
    }
    if !parts.is_empty() {
        write_arguments(reply.field("arguments"), parts);
    }
}
