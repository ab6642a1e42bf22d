//! Key expiration commands: `EXPIRE`, `EXPIREAT`, `TTL`, `EXPIRETIME`, their millisecond variants,
//! and `PERSIST`.
//!
//! A deadline in the past removes the key immediately. A new deadline is stored together with the
//! value, but the store avoids rewriting a long value for it.

use aryavarth::UnixMillis;
use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::time_to_live::{
    self, CurrentTime, ExpireCondition, Expiry, ExpiryBase, ExpiryUnit,
};

use crate::definition::{Command, Handler};

pub(crate) const COMMANDS: &[Command] = &[
    setting_expiry("expire", expire)
        .docs("Lets a key expire after some seconds", "1.0.0", "O(1)")
        .arguments(&[arg::KEY, arg::integer("seconds"), CONDITION]),
    setting_expiry("pexpire", pexpire)
        .docs("Lets a key expire after some milliseconds", "2.6.0", "O(1)")
        .arguments(&[arg::KEY, arg::integer("milliseconds"), CONDITION]),
    setting_expiry("expireat", expireat)
        .docs("Gives a key a deadline, in seconds since 1970", "1.2.0", "O(1)")
        .arguments(&[arg::KEY, arg::unix_time("unix-time-seconds"), CONDITION]),
    setting_expiry("pexpireat", pexpireat)
        .docs("Gives a key a deadline, in milliseconds since 1970", "2.6.0", "O(1)")
        .arguments(&[arg::KEY, arg::unix_time("unix-time-milliseconds"), CONDITION]),
    reading_expiry("ttl", ttl).tips(&["nondeterministic_output"]).docs(
        "Counts the seconds until a key expires",
        "1.0.0",
        "O(1)",
    ),
    reading_expiry("pttl", pttl).tips(&["nondeterministic_output"]).docs(
        "Counts the milliseconds until a key expires",
        "2.6.0",
        "O(1)",
    ),
    reading_expiry("expiretime", expiretime).docs(
        "Reads the deadline of a key, in seconds since 1970",
        "7.0.0",
        "O(1)",
    ),
    reading_expiry("pexpiretime", pexpiretime).docs(
        "Reads the deadline of a key, in milliseconds since 1970",
        "7.0.0",
        "O(1)",
    ),
    Command::new("persist", persist)
        .arity(2)
        .flags("write fast")
        .key(1, "RW update")
        .docs("Clears the deadline of a key", "2.2.0", "O(1)")
        .arguments(&[arg::KEY]),
];

const fn setting_expiry(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).arity(-3).flags("write fast").key(1, "RW update")
}

const fn reading_expiry(name: &'static str, run: Handler) -> Command {
    Command::new(name, run)
        .no_touch()
        .arity(2)
        .flags("readonly fast")
        .key(1, "RO access")
        .arguments(&[arg::KEY])
}

const CONDITION: Argument = arg::EXPIRY_CONDITION.since("7.0.0");

/// `EXPIRE key seconds [NX|XX|GT|LT …]`
fn expire(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    set_expiry(cx, args, ExpiryUnit::Seconds, ExpiryBase::Now, reply)
}

/// `PEXPIRE key milliseconds [NX|XX|GT|LT …]`
fn pexpire(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    set_expiry(cx, args, ExpiryUnit::Milliseconds, ExpiryBase::Now, reply)
}

/// `EXPIREAT key unix-time-seconds [NX|XX|GT|LT …]`
fn expireat(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    set_expiry(cx, args, ExpiryUnit::Seconds, ExpiryBase::Epoch, reply)
}

/// `PEXPIREAT key unix-time-milliseconds [NX|XX|GT|LT …]`
fn pexpireat(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    set_expiry(cx, args, ExpiryUnit::Milliseconds, ExpiryBase::Epoch, reply)
}

fn set_expiry(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    unit: ExpiryUnit,
    base: ExpiryBase,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let options: Vec<&[u8]> = args.iter().skip(3).collect();
    let condition = ExpireCondition::parse(&options).map_err(CommandError::from_reason)?;
    let amount = parse_integer(&args[2])?;
    let deadline = Expiry { amount, unit, base }
        .deadline_for_expire(cx.ttl_base_time())
        .ok_or(CommandError::InvalidExpiry(cx.spec.full_name))?;
    let changed = match cx.expiry(&args[1])? {
        Some(current) if condition.allows_update(deadline, current.map(|at| at.0 as i64)) => {
            set_deadline(cx, &args[1], deadline)?
        }
        _ => false,
    };
    reply.integer(i64::from(changed));
    Ok(())
}

/// Sets a key's deadline, or removes the key if the deadline has passed. Returns `false` if the key
/// was not found.
fn set_deadline(cx: &mut Context<'_, '_>, key: &[u8], deadline: i64) -> Result<bool, CommandError> {
    // Clamp negative timestamps to 0, which is also in the past.
    let deadline = UnixMillis(deadline.max(0).unsigned_abs());
    if deadline <= cx.now() {
        cx.remove(key);
        return Ok(true);
    }
    cx.set_deadline(key, Some(deadline))
}

/// `TTL key`
fn ttl(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_expiry(cx, args, reply, |at, now| {
        time_to_live::remaining_ttl(at, now, ExpiryUnit::Seconds)
    })
}

/// `PTTL key`
fn pttl(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_expiry(cx, args, reply, |at, now| {
        time_to_live::remaining_ttl(at, now, ExpiryUnit::Milliseconds)
    })
}

/// `EXPIRETIME key`
fn expiretime(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_expiry(cx, args, reply, |at, now| {
        time_to_live::deadline_to_unix_time(at, now, ExpiryUnit::Seconds)
    })
}

/// `PEXPIRETIME key`
fn pexpiretime(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_expiry(cx, args, reply, |at, now| {
        time_to_live::deadline_to_unix_time(at, now, ExpiryUnit::Milliseconds)
    })
}

/// Replies with a key's deadline as converted by `show`, with -1 if it never expires, or with -2 if
/// it does not exist.
fn show_expiry(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    show: fn(i64, CurrentTime) -> i64,
) -> CommandResult {
    let now = cx.ttl_base_time();
    let left = match cx.expiry(&args[1])? {
        None => -2,
        Some(None) => -1,
        Some(Some(UnixMillis(deadline))) => show(i64::try_from(deadline).unwrap_or(i64::MAX), now),
    };
    reply.integer(left);
    Ok(())
}

/// `PERSIST key`
fn persist(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let expires = cx.expiry(&args[1])?.flatten().is_some();
    reply.integer(i64::from(expires && cx.set_deadline(&args[1], None)?));
    Ok(())
}
