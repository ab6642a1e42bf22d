//! Commands that write or delete JSON documents, or values within them.

use std::collections::HashMap;

use aryavarth_jsonpath::edit::{self, Write};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::document::{Document, Written};
use aryavarth_resp::{Args, Reply};

use super::document::{Steps, at_most, open};
use super::view::{Needs, View};

const NOT_AT_ROOT: CommandError = CommandError::text("ERR new objects must be created at the root");

/// `JSON.SET key path value [NX | XX]`
pub(super) fn set(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let mut how = Write::Set;
    for at in 4..args.len() {
        if let Some(name) = ["FPHA", "FORMAT"].into_iter().find(|name| args.is(at, name)) {
            return Err(CommandError::because(format!("the option {name} is not supported")));
        }
        how = match how {
            Write::Set if args.is(at, "NX") => Write::OnlyAdd,
            Write::Set if args.is(at, "XX") => Write::OnlyReplace,
            _ => return Err(CommandError::Syntax),
        };
    }
    write(cx, args, how, reply)
}

/// `JSON.MERGE key path value`
pub(super) fn merge(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args.len() > 4 {
        return Err(CommandError::Syntax);
    }
    write(cx, args, Write::Merge, reply)
}

fn write(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    how: Write,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let mut document = open(cx, &args[1])?;
    match write_at(cx, &mut document, (&args[2], &args[3]), how, &mut Steps::new())? {
        true => document.save(cx, cx.spec.name).map(|()| reply.ok())?,
        false => reply.null(),
    }
    Ok(())
}

/// Writes the JSON value `new` at `path`, and returns whether the document was modified.
fn write_at(
    cx: &mut Context<'_, '_>,
    document: &mut Document<'_>,
    (path, new): (&[u8], &[u8]),
    how: Write,
    steps: &mut Steps,
) -> Result<bool, CommandError> {
    let path = steps.path(cx, Some(path))?;
    let new = steps.parse(cx, new)?;
    let needs = match (document.exists(), how) {
        (false, Write::OnlyReplace) => return Ok(false),
        (true, Write::OnlyAdd) if path.is_whole() => return Ok(false),
        (false, _) | (true, Write::Set | Write::OnlyReplace) if path.is_whole() => {
            let text = steps.count(cx, |budget| Ok(aryavarth_jsonpath::print(&new, budget)?))?;
            document.replace(text, Written::Whole);
            return Ok(true);
        }
        (false, _) => return Err(NOT_AT_ROOT),
        (true, Write::OnlyAdd) => Needs::End,
        (true, Write::Merge) => Needs::Patch(&new),
        (true, Write::Set | Write::OnlyReplace) => Needs::Parent,
    };
    let view = View::load(cx, document, &path, needs)?;
    let text = steps.count(cx, |budget| {
        let mut root = aryavarth_jsonpath::parse_within(&view.text, budget)?;
        let has_written = edit::write(&mut root, &view.path, (how, &new), budget)?;
        Ok(has_written.then(|| aryavarth_jsonpath::print(&root, budget)).transpose()?)
    })?;
    drop(new);
    text.map_or(Ok(false), |text| view.store(cx, document, text).map(|()| true))
}

/// `JSON.MSET key path value [key path value …]`
pub(super) fn mset(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args.len() % 3 != 1 {
        return Err(CommandError::WrongArguments("json.mset"));
    }
    let mut documents = Vec::new();
    let mut places = HashMap::new();
    let mut length = 0;
    for key in args.from(1).iter().step_by(3) {
        if *places.entry(key).or_insert(documents.len()) == documents.len() {
            let document = open(cx, key)?;
            length += document.copied();
            cx.work().expect_bytes(length)?;
            documents.push(document);
        }
    }
    let mut steps = Steps::new();
    for at in (1..args.len()).step_by(3) {
        let document = &mut documents[places[&args[at]]];
        write_at(cx, document, (&args[at + 1], &args[at + 2]), Write::Set, &mut steps)?;
    }
    Document::save_all(cx, documents, "json.mset")?;
    reply.ok();
    Ok(())
}

/// `JSON.DEL key [path]`, `JSON.FORGET key [path]`
pub(super) fn del(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    at_most(cx, args, 3)?;
    let mut document = open(cx, &args[1])?;
    let mut steps = Steps::new();
    let path = steps.path(cx, args.get(2))?;
    let mut count = usize::from(document.exists());
    if document.exists() && !path.is_whole() {
        let view = View::load(cx, &mut document, &path, Needs::Parent)?;
        let rest = steps.count(cx, |budget| {
            let mut root = aryavarth_jsonpath::parse_within(&view.text, budget)?;
            count = edit::remove(&mut root, &view.path, budget)?;
            Ok((count > 0).then(|| aryavarth_jsonpath::print(&root, budget)).transpose()?)
        })?;
        rest.map_or(Ok(()), |text| view.store(cx, &mut document, text))?;
    }
    // As in Redis 8, removing the last element of the root also deletes the key.
    match count > 0 && (path.is_whole() || document.length() == "[]".len()) {
        true => document.remove(cx, "json.del"),
        false => document.save(cx, "json.del")?,
    }
    reply.count(count);
    Ok(())
}
