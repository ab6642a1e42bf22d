//! The counter commands `INCR`, `DECR`, `INCRBY`, `DECRBY` and `INCRBYFLOAT`. All of them preserve
//! the key's expiration time.
use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::float;
use aryavarth_types::integer::{self, IntegerText, Overflow};

use crate::definition::{Command, Handler};

pub(crate) const COMMANDS: &[Command] = &[
    counting("incr", incr)
        .arity(2)
        .docs("Adds 1 to a counter; a missing key counts as 0", "1.0.0", "O(1)")
        .arguments(&[arg::KEY]),
    counting("decr", decr)
        .arity(2)
        .docs("Subtracts 1 from a counter; a missing key counts as 0", "1.0.0", "O(1)")
        .arguments(&[arg::KEY]),
    counting("incrby", incrby)
        .arity(3)
        .docs("Adds an integer to a counter; a missing key counts as 0", "1.0.0", "O(1)")
        .arguments(&[arg::KEY, arg::integer("increment")]),
    counting("decrby", decrby)
        .arity(3)
        .docs("Subtracts an integer from a counter; a missing key counts as 0", "1.0.0", "O(1)")
        .arguments(&[arg::KEY, arg::integer("decrement")]),
    counting("incrbyfloat", incrbyfloat)
        .arity(3)
        .docs("Adds a decimal number to a counter; a missing key counts as 0", "2.6.0", "O(1)")
        .arguments(&[arg::KEY, arg::double("increment")]),
];

const fn counting(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).flags("write denyoom fast").key(1, "RW access update")
}

/// `INCR key`
fn incr(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    count(cx, &args[1], reply, |old| integer::increment(old, 1))
}

/// `DECR key`
fn decr(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    count(cx, &args[1], reply, |old| integer::decrement(old, 1))
}

/// `INCRBY key increment`
fn incrby(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let by = parse_integer(&args[2])?;
    count(cx, &args[1], reply, |old| integer::increment(old, by))
}

/// `DECRBY key decrement`
fn decrby(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let by = parse_integer(&args[2])?;
    // `i64::MIN` cannot be negated, so it is rejected regardless of the stored value.
    if by == i64::MIN {
        return Err(CommandError::from_reason(Overflow::Decrement));
    }
    count(cx, &args[1], reply, |old| integer::decrement(old, by))
}

#[inline]
fn count(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    reply: &mut Reply<'_>,
    change: impl FnOnce(i64) -> Result<i64, Overflow>,
) -> CommandResult {
    let found = cx.string(key).parse_number(integer::parse_i64)?;
    let (old, expires_at) = found.unwrap_or((Some(0), None));
    let new = change(old.ok_or(CommandError::NotAnInteger)?).map_err(CommandError::from_reason)?;
    cx.string(key).set(IntegerText::from_i64(new).as_bytes(), expires_at, "incrby")?;
    reply.integer(new);
    Ok(())
}

/// `INCRBYFLOAT key increment`
fn incrbyfloat(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let by = &args[2];
    let found = cx.string(&args[1]).parse_number(|old| float::increment(Some(old), by))?;
    let (new, expires_at) = found.unwrap_or_else(|| (float::increment(None, by), None));
    let new = new.map_err(CommandError::from_reason)?;
    cx.string(&args[1]).set(&new, expires_at, "incrbyfloat")?;
    reply.bulk(&new);
    Ok(())
}
