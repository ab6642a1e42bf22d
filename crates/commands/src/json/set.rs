//! Writes and removes documents, or values in them.

use std::collections::HashMap;

use aryavarth_data::Context;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_json::edit::{self, Write};
use aryavarth_json::{Budget, Value};
use aryavarth_resp::{Args, Reply};
use aryavarth_values::json::Json;

use super::document::{self, Failure, at_most, counted, open, save};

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
    let (found, mut value) = open(cx, &args[1])?;
    let old = found.as_ref().map(|it| &it.0[..]);
    match counted(value.context(), |budget| written(old, (&args[2], &args[3]), how, budget))? {
        Some(text) => save(value, &args[1], text).map(|()| reply.ok())?,
        None => reply.null(),
    }
    Ok(())
}

/// The text of the document after a write. `None` if nothing is written.
fn written(
    old: Option<&[u8]>,
    (path, new): (&[u8], &[u8]),
    how: Write,
    budget: &mut Budget<'_>,
) -> Result<Option<Vec<u8>>, Failure> {
    let (path, new) =
        (document::path(Some(path), budget)?, aryavarth_json::parse_within(new, budget)?);
    let root = match (old, how) {
        (None, Write::OnlyReplace) => None,
        (None, _) if !path.is_whole() => return Err(NOT_AT_ROOT.into()),
        (None, _) => Some(new),
        (Some(_), Write::OnlyAdd) if path.is_whole() => None,
        (Some(_), Write::Set | Write::OnlyReplace) if path.is_whole() => Some(new),
        (Some(old), _) => {
            let mut root = aryavarth_json::parse_within(old, budget)?;
            edit::write(&mut root, &path, (how, &new), budget)?.then_some(root)
        }
    };
    Ok(root.map(|root| aryavarth_json::print(&root, budget)).transpose()?)
}

/// A key of `JSON.MSET`.
struct Draft<'a> {
    key: &'a [u8],
    text: Option<Vec<u8>>,
    is_changed: bool,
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
    let (mut drafts, mut places, mut length) = (Vec::new(), HashMap::new(), 0);
    for key in args.from(1).iter().step_by(3) {
        if *places.entry(key).or_insert(drafts.len()) == drafts.len() {
            let text = open(cx, key)?.0.map(|Json(text)| text);
            length += text.as_ref().map_or(0, Vec::len);
            cx.work().expect_bytes(length)?;
            drafts.push(Draft { key, text, is_changed: false });
        }
    }
    counted(cx, |budget| {
        for at in (1..args.len()).step_by(3) {
            let draft = &mut drafts[places[&args[at]]];
            let new =
                written(draft.text.as_deref(), (&args[at + 1], &args[at + 2]), Write::Set, budget)?;
            if let Some(text) = new {
                (draft.text, draft.is_changed) = (Some(text), true);
            }
        }
        Ok(())
    })?;
    let changed = drafts.into_iter().filter(|it| it.is_changed);
    let changed: Vec<_> = changed.filter_map(|it| Some((it.key, it.text?))).collect();
    cx.limits().check_all(changed.iter().map(|(key, text)| (*key, Json::record_length(text))))?;
    cx.write_together(|cx| {
        changed.into_iter().try_for_each(|(key, text)| save(open(cx, key)?.1, key, text))
    })?;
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
    let (found, mut value) = open(cx, &args[1])?;
    let (count, rest) = counted(value.context(), |budget| {
        let path = document::path(args.get(2), budget)?;
        let Some(Json(text)) = found else { return Ok((0, None)) };
        if path.is_whole() {
            return Ok((1, None));
        }
        let mut root = aryavarth_json::parse_within(&text, budget)?;
        let count = edit::remove(&mut root, &path, budget)?;
        // As in Redis 8, the key disappears with the last element of the root.
        let is_empty = root.as_array().is_some_and(Vec::is_empty)
            || matches!(&root, Value::Object(members) if members.is_empty());
        Ok((
            count,
            (count > 0 && !is_empty).then(|| aryavarth_json::print(&root, budget)).transpose()?,
        ))
    })?;
    match rest {
        Some(text) => save(value, &args[1], text)?,
        None if count > 0 => value.remove("json.del"),
        None => {}
    }
    reply.count(count);
    Ok(())
}
