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
    reply.map_header(texts.len() + deprecated + has_arguments + has_subcommands);
    texts.iter().for_each(|(name, text)| reply.map_key(name).bulk(text.as_bytes()));
    if let Some((since, instead)) = docs.deprecated {
        reply.map_key("doc_flags").set_header(1);
        reply.simple_string("deprecated");
        reply.map_key("deprecated_since").bulk(since.as_bytes());
        reply.map_key("replaced_by").bulk(instead.as_bytes());
    }
    if has_arguments > 0 {
        write_arguments(reply.map_key("arguments"), docs.arguments);
    }
    if has_subcommands > 0 {
        reply.map_key("subcommands").map_header(spec.subcommands().len());
        spec.subcommands().iter().for_each(|sub| write_command_docs(reply, sub));
    }
}

fn write_arguments(reply: &mut Reply<'_>, arguments: &[Argument]) {
    reply.array_header(arguments.len());
    arguments.iter().for_each(|argument| write_argument(reply, argument));
}

fn write_argument(reply: &mut Reply<'_>, argument: &Argument) {
    let key = match argument.kind {
        ArgumentKind::Key(number) | ArgumentKind::KeyPattern(number) => Some(number),
        _ => None,
    };
    let parts = argument.kind.nested_arguments();
    let flags: Vec<&str> = argument.flags.names().collect();
    let optional = [
        key.is_some(),
        argument.token.is_some(),
        argument.since.is_some(),
        !flags.is_empty(),
        !parts.is_empty(),
    ];
    reply.map_header(2 + optional.iter().filter(|there| **there).count());
    reply.map_key("name").bulk(argument.name.as_bytes());
    reply.map_key("type").bulk(argument.kind.name().as_bytes());
    if let Some(number) = key {
        reply.map_key("key_spec_index").unsigned_integer(number);
    }
    if let Some(token) = argument.token {
        reply.map_key("token").bulk(token.as_bytes());
    }
    if let Some(since) = argument.since {
        reply.map_key("since").bulk(since.as_bytes());
    }
    if !flags.is_empty() {
        reply.map_key("flags").set_header(flags.len());
        flags.iter().for_each(|flag| reply.simple_string(flag));
    }
    if !parts.is_empty() {
        write_arguments(reply.map_key("arguments"), parts);
    }
}
