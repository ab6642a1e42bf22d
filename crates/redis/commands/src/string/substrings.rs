//! Commands that work on part of a string: `APPEND`, `STRLEN`, `GETRANGE`, `SUBSTR` and `SETRANGE`.

use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::range::{self, RangeError};

use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("append", append)
        .arity(3)
        .flags("write denyoom fast")
        .key(1, "RW insert")
        .docs(
            "Adds bytes at the end of a string, and returns the new length",
            "2.0.0",
            "O(N) for N bytes of the string, or only of the chunks that it changes",
        )
        .arguments(&[arg::KEY, arg::string("value")]),
    Command::new("strlen", strlen)
        .arity(2)
        .flags("readonly fast")
        .key(1, "RO")
        .docs(
            "Counts the bytes of a string",
            "2.2.0",
            "Reads one record: the string, or its last chunk",
        )
        .arguments(&[arg::KEY]),
    Command::new("getrange", getrange)
        .arity(4)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "Reads the bytes of a string between two offsets",
            "2.4.0",
            "O(N) for N bytes of the string, or only of the chunks that it needs",
        )
        .arguments(&[arg::KEY, arg::integer("start"), arg::integer("end")]),
    Command::new("substr", getrange)
        .arity(4)
        .flags("readonly")
        .key(1, "RO access")
        .docs(
            "The older name of GETRANGE",
            "1.0.0",
            "O(N) for N bytes of the string, or only of the chunks that it needs",
        )
        .deprecated("2.0.0", "`GETRANGE`")
        .arguments(&[arg::KEY, arg::integer("start"), arg::integer("end")]),
    Command::new("setrange", setrange)
        .arity(4)
        .flags("write denyoom")
        .key(1, "RW update")
        .docs(
            "Writes bytes into a string at an offset, and fills any gap with zeros",
            "2.2.0",
            "O(N) for N bytes of the string, or only of the chunks that it changes",
        )
        .arguments(&[arg::KEY, arg::integer("offset"), arg::string("value")]),
];

/// Returns the maximum length, in bytes, of a string that the current command may create.
pub(crate) fn max_string_length(cx: &Context<'_, '_>) -> usize {
    let hot = cx.config().hot_settings();
    // Trusted senders are exempt from the argument length limit that applies to clients, because
    // replaying a backup or a file builds long strings piece by piece.
    match cx.caller.sender.is_trusted() {
        true => hot.max_value_length(),
        false => hot.max_argument_length().min(hot.max_value_length()),
    }
}

/// Returns a function that converts a `RangeError` into a command error. If the string is too long,
/// the message names the setting that imposes the limit.
fn range_error_mapper(cx: &Context<'_, '_>) -> impl Fn(RangeError) -> CommandError + use<> {
    let hot = cx.config().hot_settings();
    let is_own_limit = hot.max_value_length() < hot.max_argument_length();
    move |error| match error {
        RangeError::TooLong if is_own_limit => {
            CommandError::limit("ERR string exceeds maximum allowed size (max-value-length)")
        }
        error => CommandError::from_reason(error),
    }
}

/// `STRLEN key`
fn strlen(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.string(&args[1]).len()?);
    Ok(())
}

/// `APPEND key value`
fn append(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let more = &args[2];
    let longest = max_string_length(cx);
    let refusal = range_error_mapper(cx);
    reply.unsigned_integer(cx.string(&args[1]).modify(|string| {
        range::check_append_length(string.len(), more.len(), longest).map_err(refusal)?;
        string.write(string.len(), more)?;
        Ok((string.len(), Some("append")))
    })?);
    Ok(())
}

/// `GETRANGE key start end`, also available under its former name `SUBSTR`.
fn getrange(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let first = parse_integer(&args[2])?;
    let last = parse_integer(&args[3])?;
    let start = reply.buffer().len();
    let part = |length| range::resolve_byte_range(first, last, length);
    let found = cx.string(&args[1]).read_range(part, |part| {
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
    let offset = parse_integer(&args[2])?;
    let bytes = &args[3];
    let longest = max_string_length(cx);
    let refusal = range_error_mapper(cx);
    if offset < 0 {
        return Err(refusal(RangeError::Offset));
    }
    reply.unsigned_integer(cx.string(&args[1]).modify(|string| {
        if bytes.is_empty() {
            // Writing zero bytes does not create a missing key.
            return Ok((string.len(), None));
        }
        string.write(range::check_offset(offset, bytes.len(), longest).map_err(refusal)?, bytes)?;
        Ok((string.len(), Some("setrange")))
    })?);
    Ok(())
}
