//! Writes the ten fields that describe a command in `COMMAND INFO`:
//!
//! ```text
//!  name  arity  {flags}  first  last  step  {categories}  {tips}  {key specifications}  [subcommands]
//! ```

use aryavarth_acl::spec::keys::{BeginSearch, FindKeys, KeySpec};
use aryavarth_resp::Reply;

use crate::command::RegisteredCommand;

/// Writes a command's `COMMAND INFO` entry, including the entries of its subcommands.
pub(super) fn write_command_info(reply: &mut Reply<'_>, spec: &RegisteredCommand) {
    let range = spec.key_range();
    reply.array_header(10);
    reply.bulk(spec.full_name.as_bytes());
    reply.integer(i64::from(spec.arity));
    write_string_set(reply, spec.flags.names());
    reply.integer(range.first);
    reply.integer(range.last);
    reply.integer(range.step);
    let categories: Vec<String> = spec.categories.names().map(|name| format!("@{name}")).collect();
    write_string_set(reply, categories.iter().map(String::as_str));
    reply.set_header(spec.tips.len());
    spec.tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
    let keys = spec.key_specs.as_slice();
    reply.set_header(keys.len());
    keys.iter().for_each(|keys| write_keys(reply, keys));
    match spec.subcommands() {
        [] => reply.set_header(0),
        some => reply.array_header(some.len()),
    }
    spec.subcommands().iter().for_each(|sub| write_command_info(reply, sub));
}

/// Writes a set of simple strings.
pub(super) fn write_string_set<'w>(reply: &mut Reply<'_>, words: impl Iterator<Item = &'w str>) {
    let words: Vec<&str> = words.collect();
    reply.set_header(words.len());
    words.iter().for_each(|word| reply.simple_string(word));
}

fn write_keys(reply: &mut Reply<'_>, keys: &KeySpec) {
    reply.map_header(3);
    write_string_set(reply.map_key("flags"), keys.flags.names());
    reply.bulk(b"begin_search");
    match keys.begin {
        BeginSearch::Index(index) => write_search(reply, "index", &[("index", i64::from(index))]),
        BeginSearch::After { word, from, .. } => {
            search(reply, "keyword", 2);
            reply.map_key("keyword").bulk(word.as_bytes());
            reply.map_key("startfrom").integer(i64::from(from));
        }
        BeginSearch::Unknown(_) => {
            search(reply, "unknown", 0);
            reply.bulk(b"find_keys");
            search(reply, "unknown", 0);
            return;
        }
    }
    reply.bulk(b"find_keys");
    match keys.find {
        FindKeys::Range { last, step, limit } => {
            let fields = [
                ("lastkey", i64::from(last)),
                ("keystep", i64::from(step)),
                ("limit", i64::from(limit)),
            ];
            write_search(reply, "range", &fields);
        }
        FindKeys::Counted { first, step } => {
            let fields =
                [("keynumidx", 0), ("firstkey", i64::from(first)), ("keystep", i64::from(step))];
            write_search(reply, "keynum", &fields);
        }
    }
}

fn write_search(reply: &mut Reply<'_>, kind: &str, fields: &[(&str, i64)]) {
    search(reply, kind, fields.len());
    for (name, value) in fields {
        reply.map_key(name).integer(*value);
    }
}

/// Starts the `begin_search` or `find_keys` part of a key specification. The caller must write
/// `fields` entries next.
fn search(reply: &mut Reply<'_>, kind: &str, fields: usize) {
    reply.map_header(2);
    reply.map_key("type").bulk(kind.as_bytes());
    reply.map_key("spec").map_header(fields);
}
