//! JSON commands that modify every value of a suitable type that a path matches.
//!
//! For a JSONPath, which starts with `$`, they reply with a result or null for each match. For a
//! legacy path, they reply with the last result, or with an error if there is none.

use aryavarth_jsonpath::{
    ArithmeticOperation, Path, SelectedValues, Value, WorkBudget, array, edit,
};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, truncate_for_error};
use aryavarth_resp::{Args, Protocol, Reply};

use super::document::{
    JsonCommandError, NO_KEY, StepBudget, check_max_arguments, missing_or_invalid_path_error,
    open_document, parse_integer_argument, parse_operand, wrong_type_error,
};
use super::inspect::reply_with_number;
use super::view::{DocumentView, JsonLoadScope};

const NOT_AN_ARRAY: &str = "not an array";

struct Results<T> {
    path: Path,
    /// The result for each match, or `None` where the value has the wrong type.
    of_matches: Vec<Option<T>>,
}

impl<T> Results<T> {
    fn last(&self) -> Option<&T> {
        self.of_matches.iter().flatten().next_back()
    }

    /// Writes the results to the reply. Fails if a legacy path has no results. The error says that
    /// the path is either missing or invalid, and `other` supplies the reason, such as
    /// `not an array`.
    fn show(
        &self,
        reply: &mut Reply<'_>,
        other: &str,
        show: fn(&T, &mut Reply<'_>),
    ) -> CommandResult {
        if self.path.is_legacy() {
            show(
                self.last().ok_or_else(|| missing_or_invalid_path_error(&self.path, other))?,
                reply,
            );
        } else {
            self.show_all(reply, show);
        }
        Ok(())
    }

    fn show_all(&self, reply: &mut Reply<'_>, show: fn(&T, &mut Reply<'_>)) {
        reply.array_header(self.of_matches.len());
        for result in &self.of_matches {
            match result {
                Some(result) => show(result, reply),
                None => reply.null(),
            }
        }
    }
}

fn show_length(length: &usize, reply: &mut Reply<'_>) {
    reply.unsigned_integer(*length);
}

/// Applies `edit` to the document at `key`, and saves it if any match produced a result.
fn change<T>(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    path: Option<&[u8]>,
    needs: JsonLoadScope<'_>,
    edit: impl FnOnce(
        &mut Value,
        &DocumentView<'_>,
        &mut WorkBudget<'_>,
    ) -> Result<Vec<Option<T>>, JsonCommandError>,
) -> Result<Results<T>, CommandError> {
    let mut document = open_document(cx, key)?;
    let mut steps = StepBudget::new();
    if !document.exists() {
        return Err(NO_KEY);
    }
    let path = steps.parse_path(cx, path)?;
    let view = DocumentView::load(cx, &mut document, &path, needs)?;
    let (of_matches, new) = steps.with_budget(cx, |budget| {
        let mut root = aryavarth_jsonpath::parse_with_budget(&view.text, budget)?;
        let results = edit(&mut root, &view, budget)?;
        let new =
            results.iter().any(Option::is_some).then(|| aryavarth_jsonpath::print(&root, budget));
        Ok((results, new.transpose()?))
    })?;
    if let Some(new) = new {
        view.store(cx, &mut document, new)?;
        document.save(cx, cx.spec.name)?;
    }
    Ok(Results { path, of_matches })
}

/// `JSON.NUMINCRBY`, `JSON.NUMMULTBY` and `JSON.NUMPOWBY key path number`
pub(super) fn apply_arithmetic(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    arithmetic: ArithmeticOperation,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let is_text = reply.protocol() == Protocol::Two;
    let mut text = None;
    let results = change(cx, &args[1], args.get(2), JsonLoadScope::End, |root, view, budget| {
        let Value::Number(right) = parse_operand(&args[3], budget)? else {
            return Err(CommandError::text("bad input number").into());
        };
        let results = edit::for_each_match(root, &view.path, budget, |value, _, _| {
            let Value::Number(number) = value else { return Ok(None) };
            *number = arithmetic.apply(number, &right)?;
            Ok(Some(value.clone()))
        })?;
        // Format the reply before saving, because formatting may exceed the budget.
        if is_text {
            budget.charge_allocation(results.len() * size_of::<&Value>())?;
            let all = results.iter().map(|it| it.as_ref().unwrap_or(&Value::Null));
            let selection =
                match view.path.is_legacy() {
                    true => SelectedValues::One(all.rev().find(|it| !it.is_null()).ok_or_else(
                        || missing_or_invalid_path_error(&view.path, "does not contains a number"),
                    )?),
                    false => SelectedValues::All(all.collect()),
                };
            text = Some(aryavarth_jsonpath::JsonFormatting::default().print(&selection, budget)?);
        }
        Ok(results)
    })?;
    match text {
        Some(text) => reply.bulk(&text),
        None => results.show_all(reply, reply_with_number),
    }
    Ok(())
}

/// `JSON.TOGGLE key path`
pub(super) fn toggle(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let results = change(cx, &args[1], args.get(2), JsonLoadScope::End, |root, view, budget| {
        Ok(edit::for_each_match(root, &view.path, budget, |value, _, _| {
            let Value::Bool(is_set) = value else { return Ok(None) };
            *is_set = !*is_set;
            Ok(Some(*is_set))
        })?)
    })?;
    match results.path.is_legacy() {
        true => {
            results.show(reply, "not a bool", |it, reply| reply.bulk(it.to_string().as_bytes()))
        }
        false => results.show(reply, "not a bool", |it, reply| reply.integer((*it).into())),
    }
}

/// `JSON.CLEAR key [path]`
pub(super) fn clear(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_max_arguments(cx, args, 3)?;
    let results = change(cx, &args[1], args.get(2), JsonLoadScope::All, |root, view, budget| {
        Ok(edit::for_each_match(root, &view.path, budget, |value, _, _| {
            Ok(edit::clear(value).then_some(()))
        })?)
    })?;
    reply.unsigned_integer(results.of_matches.iter().flatten().count());
    Ok(())
}

/// `JSON.STRAPPEND key [path] value`
pub(super) fn strappend(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_max_arguments(cx, args, 4)?;
    let path = args.get(2).filter(|_| args.len() == 4);
    let argument = &args[args.len() - 1];
    let results = change(cx, &args[1], path, JsonLoadScope::End, |root, view, budget| {
        let Value::String(suffix) = parse_operand(argument, budget)? else {
            return Err(wrong_type_error("string", &truncate_for_error(argument)).into());
        };
        Ok(edit::for_each_match(root, &view.path, budget, |value, _, budget| {
            let Value::String(text) = value else { return Ok(None) };
            // Budget for twice the length, because appending may double the string's capacity.
            budget.charge_allocation(2 * suffix.len())?;
            text.push_str(&suffix);
            Ok(Some(view.omitted + text.len()))
        })?)
    })?;
    results.show(reply, "not a string", show_length)
}

/// `JSON.ARRAPPEND key path value [value …]`
pub(super) fn arrappend(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let results = insert(cx, args, None, args.starting_at(3))?;
    // For this command, Redis quotes the path in the error exactly as the client sent it.
    if results.path.is_legacy() && results.last().is_none() {
        return Err(missing_or_invalid_path_error(results.path.as_str(), NOT_AN_ARRAY));
    }
    results.show(reply, NOT_AN_ARRAY, show_length)
}

/// `JSON.ARRINSERT key path index value [value …]`
pub(super) fn arrinsert(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    insert(cx, args, Some(parse_integer_argument(&args[3])?), args.starting_at(4))?.show(
        reply,
        NOT_AN_ARRAY,
        show_length,
    )
}

fn insert(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    index: Option<i64>,
    texts: Args<'_>,
) -> Result<Results<usize>, CommandError> {
    change(
        cx,
        &args[1],
        args.get(2),
        index.map_or(JsonLoadScope::End, JsonLoadScope::Gap),
        |root, view, budget| {
            let new = texts.iter().map(|text| aryavarth_jsonpath::parse_with_budget(text, budget));
            let new = new.collect::<Result<Vec<Value>, _>>()?;
            // The elements of a long array are not loaded. The array is represented by an empty
            // slice at the insertion point, so any valid index becomes 0.
            let index =
                index.map(|at| if at.unsigned_abs() <= view.omitted as u64 { 0 } else { at });
            Ok(edit::for_each_match(root, &view.path, budget, |value, around, budget| {
                let Value::Array(elements) = value else { return Ok(None) };
                array::insert((elements, around), index, &new, budget)?;
                Ok(Some(view.omitted + elements.len()))
            })?)
        },
    )
}

/// `JSON.ARRPOP key [path [index]]`
pub(super) fn arrpop(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_max_arguments(cx, args, 4)?;
    let index = args.get(3).map_or(Ok(-1), parse_integer_argument)?;
    let results =
        change(cx, &args[1], args.get(2), JsonLoadScope::Item(index), |root, view, budget| {
            Ok(edit::for_each_match(root, &view.path, budget, |value, _, budget| {
                let Value::Array(elements) = value else { return Ok(None) };
                let element = array::pop(elements, index, budget)?;
                element.map(|it| aryavarth_jsonpath::print(&it, budget)).transpose().map(Some)
            })?)
        })?;
    results.show(reply, NOT_AN_ARRAY, |text, reply| reply.bulk_or_null(text.as_deref()))
}

/// `JSON.ARRTRIM key path start stop`
pub(super) fn arrtrim(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let first = parse_integer_argument(&args[3])?;
    let last = parse_integer_argument(&args[4])?;
    let results = change(
        cx,
        &args[1],
        args.get(2),
        JsonLoadScope::Trim(first, last),
        |root, view, budget| {
            Ok(edit::for_each_match(root, &view.path, budget, |value, _, budget| {
                let Value::Array(elements) = value else { return Ok(None) };
                array::trim(elements, first, last, budget)?;
                Ok(Some(view.omitted + elements.len()))
            })?)
        },
    )?;
    results.show(reply, NOT_AN_ARRAY, show_length)
}
