//! JSON commands that report on each value that a path matches, such as its type or length.
//!
//! For a JSONPath, which starts with `$`, they reply with a result or null for each match. For a
//! legacy path, they reply with the result for the first match. Redis handles missing keys, missing
//! paths and wrong types differently in each command.

use aryavarth_jsonpath::{JsonError, Path, Value, WorkBudget, array};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_resp::{Args, Protocol, Reply};

use super::document::{
    NO_KEY, StepBudget, check_max_arguments, missing_or_invalid_path_error, missing_path_error,
    open_document, parse_integer_argument, parse_operand, wrong_type_error,
};
use super::view::{DocumentView, JsonLoadScope};

/// The reason why a JSON command has no result. For a path that starts with `$`, this can only be a
/// missing key.
#[derive(Clone, Copy)]
enum NoResult<'v> {
    Key,
    Match,
    /// The matched value has the wrong type.
    Type(&'v Value),
}

/// Runs a read-only JSON command on `target`, which holds the key and an optional path.
///
/// The `show` callback is called with each matched value and [`DocumentView::omitted`]. It writes
/// the reply for that value, or returns `None` if the value has the wrong type. The `otherwise`
/// callback writes the reply when there is no result.
fn inspect(
    cx: &mut Context<'_, '_>,
    target: Args<'_>,
    needs: JsonLoadScope<'_>,
    reply: &mut Reply<'_>,
    show: impl Fn(&Value, usize, &mut Reply<'_>, &mut WorkBudget<'_>) -> Result<Option<()>, JsonError>,
    otherwise: fn(NoResult<'_>, &Path, &mut Reply<'_>) -> CommandResult,
) -> CommandResult {
    let mut document = open_document(cx, &target[0])?;
    let mut steps = StepBudget::new();
    let path = steps.parse_path(cx, target.get(1))?;
    if !document.exists() {
        return otherwise(NoResult::Key, &path, reply);
    }
    let view = DocumentView::load(cx, &mut document, &path, needs)?;
    steps.with_budget(cx, |budget| {
        let root = aryavarth_jsonpath::parse_with_budget(&view.text, budget)?;
        let matches = view.path.select_with_budget(&root, budget)?;
        if !path.is_legacy() {
            reply.array_header(matches.len());
            for value in matches {
                show(value, view.omitted, reply, budget)?.unwrap_or_else(|| reply.null());
            }
            return Ok(());
        }
        let lack = match matches.first() {
            Some(value) if show(value, view.omitted, reply, budget)?.is_some() => return Ok(()),
            Some(value) => NoResult::Type(value),
            None => NoResult::Match,
        };
        Ok(otherwise(lack, &path, reply)?)
    })
}

fn null(reply: &mut Reply<'_>) -> CommandResult {
    reply.null();
    Ok(())
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// `JSON.TYPE key [path]`
pub(super) fn json_type(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_max_arguments(cx, args, 3)?;
    if reply.protocol() == Protocol::Three {
        reply.array_header(1);
    }
    let show = |value: &Value, _, reply: &mut Reply<'_>, _: &mut WorkBudget<'_>| {
        reply.bulk(type_name(value).as_bytes());
        Ok(Some(()))
    };
    inspect(cx, args.starting_at(1), JsonLoadScope::End, reply, show, |_, _, reply| null(reply))
}

/// `JSON.STRLEN key [path]`
pub(super) fn strlen(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_max_arguments(cx, args, 3)?;
    inspect(
        cx,
        args.starting_at(1),
        JsonLoadScope::End,
        reply,
        |value, omitted, reply, _| {
            Ok(value.as_str().map(|it| reply.unsigned_integer(omitted + it.len())))
        },
        |lack, path, reply| match lack {
            NoResult::Key if path.is_legacy() => null(reply),
            NoResult::Key => Err(NO_KEY),
            NoResult::Match => Err(missing_path_error(path)),
            NoResult::Type(found) => Err(wrong_type_error("string", type_name(found))),
        },
    )
}

/// `JSON.ARRLEN key [path]`
pub(super) fn arrlen(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_max_arguments(cx, args, 3)?;
    inspect(
        cx,
        args.starting_at(1),
        JsonLoadScope::End,
        reply,
        |value, omitted, reply, _| {
            Ok(value.as_array().map(|it| reply.unsigned_integer(omitted + it.len())))
        },
        |lack, path, reply| match lack {
            NoResult::Key if path.is_legacy() => null(reply),
            NoResult::Key => Err(NO_KEY),
            NoResult::Match => Err(missing_path_error(path.as_str())),
            NoResult::Type(_) => Err(missing_or_invalid_path_error(path.as_str(), "not an array")),
        },
    )
}

/// `JSON.OBJLEN key [path]`
pub(super) fn objlen(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_max_arguments(cx, args, 3)?;
    inspect(
        cx,
        args.starting_at(1),
        JsonLoadScope::End,
        reply,
        |value, omitted, reply, _| {
            Ok(value.as_object().map(|it| reply.unsigned_integer(omitted + it.len())))
        },
        |lack, path, reply| match lack {
            NoResult::Key if !path.is_legacy() => {
                Err(missing_or_invalid_path_error(path, "not an object"))
            }
            NoResult::Key | NoResult::Match => null(reply),
            NoResult::Type(found) => Err(wrong_type_error("object", type_name(found))),
        },
    )
}

/// `JSON.OBJKEYS key [path]`
pub(super) fn objkeys(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_max_arguments(cx, args, 3)?;
    let show = |value: &Value, _, reply: &mut Reply<'_>, budget: &mut WorkBudget<'_>| {
        let Value::Object(members) = value else { return Ok(None) };
        reply.array_header(members.len());
        members.keys().try_for_each(|name| show_text(name, reply, budget)).map(Some)
    };
    inspect(cx, args.starting_at(1), JsonLoadScope::Names, reply, show, |lack, path, reply| {
        match lack {
            NoResult::Key if !path.is_legacy() => Err(NO_KEY),
            NoResult::Key | NoResult::Match => null(reply),
            NoResult::Type(_) => Err(missing_or_invalid_path_error(path, "not an object")),
        }
    })
}

/// `JSON.ARRINDEX key path value [start [stop]]`
pub(super) fn arrindex(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_max_arguments(cx, args, 6)?;
    let wanted = StepBudget::new().with_budget(cx, |budget| parse_operand(&args[3], budget))?;
    let range = (
        args.get(4).map_or(Ok(0), parse_integer_argument)?,
        args.get(5).map_or(Ok(0), parse_integer_argument)?,
    );
    let show = |value: &Value, _, reply: &mut Reply<'_>, budget: &mut WorkBudget<'_>| {
        let Value::Array(elements) = value else { return Ok(None) };
        reply.integer(array::find(elements, &wanted, range, budget)?.map_or(-1, |at| at as i64));
        Ok(Some(()))
    };
    inspect(cx, args.starting_at(1), JsonLoadScope::All, reply, show, |lack, path, _| {
        Err(match lack {
            NoResult::Key => missing_path_error(path.as_str()),
            NoResult::Match => missing_path_error(path),
            NoResult::Type(found) => wrong_type_error("array", type_name(found)),
        })
    })
}

/// `JSON.DEBUG MEMORY key [path]`, which returns the length of the stored JSON text.
pub(super) fn debug_memory(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_max_arguments(cx, args, 4)?;
    let show = |value: &Value, _, reply: &mut Reply<'_>, budget: &mut WorkBudget<'_>| {
        reply.unsigned_integer(aryavarth_jsonpath::print(value, budget)?.len());
        Ok(Some(()))
    };
    inspect(cx, args.starting_at(2), JsonLoadScope::All, reply, show, |lack, path, reply| {
        match lack {
            NoResult::Key if path.is_legacy() => reply.integer(0),
            NoResult::Key => reply.array_header(0),
            NoResult::Match | NoResult::Type(_) => return Err(missing_path_error(path)),
        }
        Ok(())
    })
}

/// `JSON.RESP key [path]`
pub(super) fn resp(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_max_arguments(cx, args, 3)?;
    inspect(
        cx,
        args.starting_at(1),
        JsonLoadScope::All,
        reply,
        |value, _, reply, budget| show_value(value, reply, budget).map(Some),
        |lack, path, reply| {
            if matches!(lack, NoResult::Key) { null(reply) } else { Err(missing_path_error(path)) }
        },
    )
}

fn show_value(
    value: &Value,
    reply: &mut Reply<'_>,
    budget: &mut WorkBudget<'_>,
) -> Result<(), JsonError> {
    budget.charge_steps(1)?;
    match value {
        Value::Null => reply.null(),
        Value::Bool(is_set) => reply.simple_string(if *is_set { "true" } else { "false" }),
        Value::Number(_) => reply_with_number(value, reply),
        Value::String(text) => show_text(text, reply, budget)?,
        Value::Array(elements) => {
            reply.array_header(1 + elements.len());
            reply.simple_string("[");
            elements.iter().try_for_each(|element| show_value(element, reply, budget))?;
        }
        Value::Object(members) => {
            reply.array_header(1 + 2 * members.len());
            reply.simple_string("{");
            for (name, member) in members {
                show_text(name, reply, budget)?;
                show_value(member, reply, budget)?;
            }
        }
    }
    Ok(())
}

fn show_text(
    text: &str,
    reply: &mut Reply<'_>,
    budget: &mut WorkBudget<'_>,
) -> Result<(), JsonError> {
    budget.charge_read(text.len()).map(|()| reply.bulk(text.as_bytes()))
}

pub(super) fn reply_with_number(number: &Value, reply: &mut Reply<'_>) {
    match number.as_i64() {
        Some(integer) => reply.integer(integer),
        None => reply.double(number.as_f64().unwrap_or_default()),
    }
}
