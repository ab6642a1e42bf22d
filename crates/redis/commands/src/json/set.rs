//! Commands that write or delete JSON documents, or values within them.

use std::collections::HashMap;

use aryavarth_jsonpath::edit::{self, WriteMode};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::document::{Document, DocumentWriteKind};
use aryavarth_resp::{Args, Reply};

use super::document::{StepBudget, check_max_arguments, open_document};
use super::view::{DocumentView, JsonLoadScope};

const NOT_AT_ROOT: CommandError = CommandError::text("ERR new objects must be created at the root");

/// `JSON.SET key path value [NX | XX]`
pub(super) fn set(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let mut how = WriteMode::Set;
    for at in 4..args.len() {
        if let Some(name) =
            ["FPHA", "FORMAT"].into_iter().find(|name| args.matches_keyword(at, name))
        {
            return Err(CommandError::from_reason(format!("the option {name} is not supported")));
        }
        how = match how {
            WriteMode::Set if args.matches_keyword(at, "NX") => WriteMode::OnlyAdd,
            WriteMode::Set if args.matches_keyword(at, "XX") => WriteMode::OnlyReplace,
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
    write(cx, args, WriteMode::Merge, reply)
}

fn write(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    how: WriteMode,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let mut document = open_document(cx, &args[1])?;
    match write_at(cx, &mut document, (&args[2], &args[3]), how, &mut StepBudget::new())? {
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
    how: WriteMode,
    steps: &mut StepBudget,
) -> Result<bool, CommandError> {
    let path = steps.parse_path(cx, Some(path))?;
    let new = steps.parse(cx, new)?;
    let needs = match (document.exists(), how) {
        (false, WriteMode::OnlyReplace) => return Ok(false),
        (true, WriteMode::OnlyAdd) if path.selects_root() => return Ok(false),
        (false, _) | (true, WriteMode::Set | WriteMode::OnlyReplace) if path.selects_root() => {
            let text =
                steps.with_budget(cx, |budget| Ok(aryavarth_jsonpath::print(&new, budget)?))?;
            document.replace(text, DocumentWriteKind::Whole);
            return Ok(true);
        }
        (false, _) => return Err(NOT_AT_ROOT),
        (true, WriteMode::OnlyAdd) => JsonLoadScope::End,
        (true, WriteMode::Merge) => JsonLoadScope::Patch(&new),
        (true, WriteMode::Set | WriteMode::OnlyReplace) => JsonLoadScope::Parent,
    };
    let view = DocumentView::load(cx, document, &path, needs)?;
    let text = steps.with_budget(cx, |budget| {
        let mut root = aryavarth_jsonpath::parse_with_budget(&view.text, budget)?;
        let has_written = edit::write_at_path(&mut root, &view.path, (how, &new), budget)?;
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
    for key in args.starting_at(1).iter().step_by(3) {
        if *places.entry(key).or_insert(documents.len()) == documents.len() {
            let document = open_document(cx, key)?;
            length += document.buffered_bytes();
            cx.work_budget().declare_bytes_to_copy(length)?;
            documents.push(document);
        }
    }
    let mut steps = StepBudget::new();
    for at in (1..args.len()).step_by(3) {
        let document = &mut documents[places[&args[at]]];
        write_at(cx, document, (&args[at + 1], &args[at + 2]), WriteMode::Set, &mut steps)?;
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
    check_max_arguments(cx, args, 3)?;
    let mut document = open_document(cx, &args[1])?;
    let mut steps = StepBudget::new();
    let path = steps.parse_path(cx, args.get(2))?;
    let mut count = usize::from(document.exists());
    if document.exists() && !path.selects_root() {
        let view = DocumentView::load(cx, &mut document, &path, JsonLoadScope::Parent)?;
        let rest = steps.with_budget(cx, |budget| {
            let mut root = aryavarth_jsonpath::parse_with_budget(&view.text, budget)?;
            count = edit::remove(&mut root, &view.path, budget)?;
            Ok((count > 0).then(|| aryavarth_jsonpath::print(&root, budget)).transpose()?)
        })?;
        rest.map_or(Ok(()), |text| view.store(cx, &mut document, text))?;
    }
    // As in Redis 8, removing the last element of the root also deletes the key.
    match count > 0 && (path.selects_root() || document.length() == "[]".len()) {
        true => document.remove(cx, "json.del"),
        false => document.save(cx, "json.del")?,
    }
    reply.unsigned_integer(count);
    Ok(())
}
