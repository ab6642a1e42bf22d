//! Reads documents, or parts of them, as text.

use std::collections::HashSet;

use aryavarth_data::Context;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_json::{Budget, JsonError, Layout, Path, Selection};
use aryavarth_resp::{Args, Reply};
use aryavarth_values::json::Json;

use super::document::{self, Failure, counted, missing, open};

/// `JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [path …]`
pub(super) fn get(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let (found, _) = open(cx, &args[1])?;
    let text = counted(cx, |budget| {
        let (layout, paths) = options(args.from(2), budget)?;
        let Some(document) = found else { return Ok(None) };
        let text = match &paths[..] {
            [path] => of_path(document, path, layout, budget)?.ok_or_else(|| missing(path))?,
            paths => of_paths(&document, paths, layout, budget)?,
        };
        Ok(Some(text))
    })?;
    reply.bulk_or_null(text.as_deref());
    Ok(())
}

/// `JSON.MGET key [key …] path`
pub(super) fn mget(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let (keys, path) = args.from(1).split_at(args.len() - 2);
    let (mut documents, mut length) = (Vec::new(), 0);
    for key in keys.iter() {
        let found = match cx.value::<Json>(key) {
            Err(error) if error.is_wrong_type() => None,
            opened => opened?.0,
        };
        length += found.as_ref().map_or(0, |it| it.0.len());
        cx.work().expect_bytes(length)?;
        documents.push(found);
    }
    counted(cx, |budget| {
        let path = document::path(path.get(0), budget)?;
        reply.array(documents.len());
        for found in documents {
            let text =
                found.map_or(Ok(None), |it| of_path(it, &path, Layout::default(), budget))?;
            reply.bulk_or_null(text.as_deref());
        }
        Ok(())
    })
}

/// The layout, and at least one path.
fn options<'a>(
    args: Args<'a>,
    budget: &mut Budget<'_>,
) -> Result<(Layout<'a>, Vec<Path>), Failure> {
    let (mut layout, mut paths) = (Layout::default(), Vec::new());
    let mut words = args.iter();
    while let Some(word) = words.next() {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        let mut text = || words.next().ok_or(CommandError::WrongArguments("json.get"));
        if is("INDENT") {
            layout.indent = text()?;
        } else if is("NEWLINE") {
            layout.newline = text()?;
        } else if is("SPACE") {
            layout.space = text()?;
        } else if is("FORMAT") {
            return Err(CommandError::text("ERR the option FORMAT is not supported").into());
        } else if !is("NOESCAPE") {
            // `NOESCAPE` asks for what is always done: characters beyond ASCII have no escapes.
            paths.push(document::path(Some(word), budget)?);
        }
    }
    if paths.is_empty() {
        paths.push(document::path(None, budget)?);
    }
    Ok((layout, paths))
}

/// `None` if an old path has no match.
fn of_path(
    Json(text): Json,
    path: &Path,
    layout: Layout<'_>,
    budget: &mut Budget<'_>,
) -> Result<Option<Vec<u8>>, JsonError> {
    if path.is_whole() && layout == Layout::default() {
        if path.is_old() {
            return Ok(Some(text));
        }
        budget.allocate(text.len())?;
        return Ok(Some([b"[", &text[..], b"]"].concat()));
    }
    let root = aryavarth_json::parse_within(&text, budget)?;
    let matches = path.select_within(&root, budget)?;
    let selection = match path.is_old() {
        true => matches.first().copied().map(Selection::One),
        false => Some(Selection::All(matches)),
    };
    selection.map(|it| layout.print(&it, budget)).transpose()
}

/// An object with a member for each path. If one has `$`, all are treated so.
fn of_paths(
    Json(text): &Json,
    paths: &[Path],
    layout: Layout<'_>,
    budget: &mut Budget<'_>,
) -> Result<Vec<u8>, Failure> {
    let (root, are_old) =
        (aryavarth_json::parse_within(text, budget)?, paths.iter().all(Path::is_old));
    let (mut parts, mut seen) = (Vec::new(), HashSet::new());
    for path in paths.iter().filter(|path| seen.insert(path.as_str())) {
        let matches = path.select_within(&root, budget)?;
        let selection = match (are_old, matches.first().copied()) {
            (true, first) => Selection::One(first.ok_or_else(|| missing(path.as_str()))?),
            (false, _) => Selection::All(matches),
        };
        parts.push((path.as_str(), selection));
    }
    Ok(layout.print(&Selection::ByPath(parts), budget)?)
}
