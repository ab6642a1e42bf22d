//! Parts of strings: `APPEND STRLEN GETRANGE SUBSTR SETRANGE`.

use aryavarth_acl::spec::arg;
use aryavarth_data::Context;
use aryavarth_data::error::{CommandError, CommandResult, whole};
use aryavarth_resp::{Args, Reply};
use aryavarth_values::range::{self, RangeError};

use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("append", append)
        .arity(3)
        .write()
        .denyoom()
        .fast()
        .key(1, "RW insert")
        .docs(
            "Append a value to a key",
            "2.0.0",
            "O(1). The amortized time complexity is O(1) assuming the appended value is small \
             and the already present value is of any size, since the dynamic string library \
             used by Redis will double the free space available on every reallocation.",
        )
        .arguments(&[arg::key("key", 0), arg::string("value")]),
    Command::new("strlen", strlen)
        .arity(2)
        .readonly()
        .fast()
        .key(1, "RO")
        .docs("Get the length of the value stored in a key", "2.2.0", "O(1)")
        .arguments(&[arg::key("key", 0)]),
    Command::new("getrange", getrange)
        .arity(4)
        .readonly()
        .key(1, "RO access")
        .docs(
            "Get a substring of the string stored at a key",
            "2.4.0",
            "O(N) where N is the length of the returned string. The complexity is ultimately \
             determined by the returned length, but because creating a substring from an \
             existing string is very cheap, it can be considered O(1) for small strings.",
        )
        .arguments(&[arg::key("key", 0), arg::integer("start"), arg::integer("end")]),
    Command::new("substr", getrange)
        .arity(4)
        .readonly()
        .key(1, "RO access")
        .docs(
            "Get a substring of the string stored at a key",
            "1.0.0",
            "O(N) where N is the length of the returned string. The complexity is ultimately \
             determined by the returned length, but because creating a substring from an \
             existing string is very cheap, it can be considered O(1) for small strings.",
        )
        .deprecated("2.0.0", "`GETRANGE`")
        .arguments(&[arg::key("key", 0), arg::integer("start"), arg::integer("end")]),
    Command::new("setrange", setrange)
        .arity(4)
        .write()
        .denyoom()
        .key(1, "RW update")
        .docs(
            "Overwrite part of a string at key starting at the specified offset",
            "2.2.0",
            "O(1), not counting the time taken to copy the new string in place. Usually, this \
             string is very small so the amortized complexity is O(1). Otherwise, complexity \
             is O(M) with M being the length of the value argument.",
        )
        .arguments(&[arg::key("key", 0), arg::integer("offset"), arg::string("value")]),
];

/// The maximum length of a value that a command may create, in bytes.
pub(crate) fn longest(cx: &Context<'_, '_>) -> usize {
    let hot = cx.config().hot();
    hot.max_argument_length().min(hot.max_value_length())
}

/// Returns a function that converts a `RangeError`. Its text names the setting that limits the length.
fn refusal(cx: &Context<'_, '_>) -> impl Fn(RangeError) -> CommandError + use<> {
    let hot = cx.config().hot();
    let is_own_limit = hot.max_value_length() < hot.max_argument_length();
    move |error| match error {
        RangeError::TooLong if is_own_limit => {
            CommandError::text("ERR string exceeds maximum allowed size (max-value-length)")
        }
        error => CommandError::because(error),
    }
}

/// `STRLEN key`
fn strlen(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(cx.string(&args[1]).len()?);
    Ok(())
}

/// `APPEND key value`
fn append(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (more, longest, refusal) = (&args[2], longest(cx), refusal(cx));
    reply.count(cx.string(&args[1]).change(|string| {
        range::check_growth(string.len(), more.len(), longest).map_err(refusal)?;
        string.write(string.len(), more)?;
        Ok((string.len(), Some("append")))
    })?);
    Ok(())
}

/// `GETRANGE key start end`, once `SUBSTR`
fn getrange(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (first, last) = (whole(&args[2])?, whole(&args[3])?);
    let start = reply.buffer().len();
    let part = |length| range::resolve(first, last, length);
    let found = cx.string(&args[1]).part(part, |part| {
        reply.buffer().truncate(start);
        reply.bulk(part);
    })?;
    if found.is_none() {
        reply.bulk(b"");
    }
    Ok(())
}

/// `SETRANGE key offset value`
fn setrange(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (offset, bytes, longest, refusal) = (whole(&args[2])?, &args[3], longest(cx), refusal(cx));
    if offset < 0 {
        return Err(refusal(RangeError::Offset));
    }
    reply.count(cx.string(&args[1]).change(|string| {
        if bytes.is_empty() {
            // This does not create a missing key.
            return Ok((string.len(), None));
        }
        string.write(range::check_offset(offset, bytes.len(), longest).map_err(refusal)?, bytes)?;
        Ok((string.len(), Some("setrange")))
    })?);
    Ok(())
}
