//! Reads documents, or parts of them, as text.

use std::collections::HashSet;
use std::rc::Rc;

use aryavarth_jsonpath::{JsonFormatting, Path, SelectedValues, Value, WorkBudget};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::document::Document;
use aryavarth_resp::{Args, Reply};

use super::document::{self, JsonCommandError, StepBudget, missing_path_error, open_document};
use super::view::{DocumentView, JsonLoadScope};

/// `JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [path …]`
pub(super) fn get(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let document = open_document(cx, &args[1])?;
    let mut steps = StepBudget::new();
    let (layout, paths) = steps.with_budget(cx, |budget| options(args.starting_at(2), budget))?;
    let text = match &paths[..] {
        _ if !document.exists() => None,
        [path] => Some(
            format_path(cx, document, path, layout, &mut steps)?
                .ok_or_else(|| missing_path_error(path))?,
        ),
        paths => Some(format_paths(cx, document, paths, layout, &mut steps)?),
    };
    reply.bulk_or_null(text.as_deref());
    Ok(())
}

/// `JSON.MGET key [key …] path`
pub(super) fn mget(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let (keys, path) = args.starting_at(1).split_at(args.len() - 2);
    let mut documents = Vec::new();
    let mut length = 0;
    for key in keys.iter() {
        let found = match Document::open(cx, key) {
            Err(CommandError::WrongType) => None,
            opened => Some(opened?).filter(Document::exists),
        };
        length += found.as_ref().map_or(0, Document::buffered_bytes);
        cx.work_budget().declare_bytes_to_copy(length)?;
        documents.push(found);
    }
    let mut steps = StepBudget::new();
    let path = steps.parse_path(cx, path.get(0))?;
    // Read all documents before replying. Running out of memory here only returns an error, whereas
    // an oversized reply closes the connection.
    let mut texts = Vec::new();
    let mut length = 0;
    for found in documents {
        let text = found.map_or(Ok(None), |it| {
            format_path(cx, it, &path, JsonFormatting::default(), &mut steps)
        })?;
        length += text.as_ref().map_or(0, Vec::len);
        cx.work_budget().declare_bytes_to_copy(length)?;
        texts.push(text);
    }
    reply.array_header(texts.len());
    texts.into_iter().for_each(|text| reply.bulk_or_null(text.as_deref()));
    Ok(())
}

/// Parses the formatting options and paths of `JSON.GET`, defaulting to the root path.
fn options<'a>(
    args: Args<'a>,
    budget: &mut WorkBudget<'_>,
) -> Result<(JsonFormatting<'a>, Vec<Path>), JsonCommandError> {
    let mut layout = JsonFormatting::default();
    let mut paths = Vec::new();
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
            // `NOESCAPE` is ignored, because non-ASCII characters are never escaped anyway.
            paths.push(document::parse_path(Some(word), budget)?);
        }
    }
    if paths.is_empty() {
        paths.push(document::parse_path(None, budget)?);
    }
    Ok((layout, paths))
}

/// Formats the values that `path` matches, or returns `None` if a legacy path has no match.
fn format_path(
    cx: &mut Context<'_, '_>,
    mut document: Document<'_>,
    path: &Path,
    layout: JsonFormatting<'_>,
    steps: &mut StepBudget,
) -> Result<Option<Vec<u8>>, CommandError> {
    let DocumentView { text, path, .. } =
        DocumentView::load(cx, &mut document, path, JsonLoadScope::All)?;
    // Drop the document's reference to the text, so that the text can be taken without a copy.
    drop(document);
    steps.with_budget(cx, |budget| {
        if path.selects_root() && layout == JsonFormatting::default() {
            let mut text = Rc::unwrap_or_clone(text);
            if !path.is_legacy() {
                budget.charge_allocation(text.len())?;
                text.reserve_exact(2);
                text.insert(0, b'[');
                text.push(b']');
            }
            return Ok(Some(text));
        }
        let root = aryavarth_jsonpath::parse_with_budget(&text, budget)?;
        let matches = path.select_with_budget(&root, budget)?;
        let selection = match path.is_legacy() {
            true => matches.first().copied().map(SelectedValues::One),
            false => Some(SelectedValues::All(matches)),
        };
        Ok(selection.map(|it| layout.print(&it, budget)).transpose()?)
    })
}

/// Formats an object with one member per path. If any path starts with `$`, all of them use
/// JSONPath semantics.
fn format_paths(
    cx: &mut Context<'_, '_>,
    mut document: Document<'_>,
    paths: &[Path],
    layout: JsonFormatting<'_>,
    steps: &mut StepBudget,
) -> Result<Vec<u8>, CommandError> {
    let are_old = paths.iter().all(Path::is_legacy);
    let mut seen = HashSet::new();
    let paths: Vec<_> = paths.iter().filter(|path| seen.insert(path.as_str())).collect();
    let mut views = Vec::new();
    let mut length = 0;
    let mut whole = Value::Null;
    for path in &paths {
        let view = DocumentView::load(cx, &mut document, path, JsonLoadScope::All)?;
        length += view.text.len();
        // The parts loaded for different paths may overlap. Once their total size reaches that of
        // the document, it is cheaper to parse the whole document once.
        if length >= document.length() {
            views.clear();
            let text = document.text(cx)?;
            whole = steps.parse(cx, &text)?;
            break;
        }
        views.push((steps.parse(cx, &view.text)?, view.path));
    }
    steps.with_budget(cx, |budget| {
        let mut parts = Vec::new();
        for (number, path) in paths.into_iter().enumerate() {
            let (root, rest) =
                views.get(number).map_or((&whole, path), |(root, rest)| (root, rest));
            let matches = rest.select_with_budget(root, budget)?;
            let selection = match (are_old, matches.first().copied()) {
                (true, first) => {
                    SelectedValues::One(first.ok_or_else(|| missing_path_error(path.as_str()))?)
                }
                (false, _) => SelectedValues::All(matches),
            };
            parts.push((path.as_str(), selection));
        }
        Ok(layout.print(&SelectedValues::ByPath(parts), budget)?)
    })
}
