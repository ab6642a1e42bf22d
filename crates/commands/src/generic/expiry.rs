//! Deadlines of keys: `EXPIRE PEXPIRE EXPIREAT PEXPIREAT TTL PTTL EXPIRETIME PEXPIRETIME PERSIST`.
//!
//! A deadline that has passed removes the key at once. A new deadline is written together with the
//! value, but the store does not write a long value again.

use aryavarth::UnixMillis;
use aryavarth_acl::spec::arg;
use aryavarth_data::Context;
use aryavarth_data::error::{CommandError, CommandResult, parse_integer};
use aryavarth_resp::{Args, Reply};
use aryavarth_values::time_to_live::{self, Base, Condition, Expiry, Now, Unit};

use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("expire", expire)
        .arity(-3)
        .write()
        .fast()
        .key(1, "RW update")
        .docs("Lets a key expire after some seconds", "1.0.0", "O(1)")
        .arguments(&[
            arg::key("key", 0),
            arg::integer("seconds"),
            arg::one_of(
                "condition",
                &[
                    arg::token("nx", "NX"),
                    arg::token("xx", "XX"),
                    arg::token("gt", "GT"),
                    arg::token("lt", "LT"),
                ],
            )
            .optional()
            .since("7.0.0"),
        ]),
    Command::new("pexpire", pexpire)
        .arity(-3)
        .write()
        .fast()
        .key(1, "RW update")
        .docs("Lets a key expire after some milliseconds", "2.6.0", "O(1)")
        .arguments(&[
            arg::key("key", 0),
            arg::integer("milliseconds"),
            arg::one_of(
                "condition",
                &[
                    arg::token("nx", "NX"),
                    arg::token("xx", "XX"),
                    arg::token("gt", "GT"),
                    arg::token("lt", "LT"),
                ],
            )
            .optional()
            .since("7.0.0"),
        ]),
    Command::new("expireat", expireat)
        .arity(-3)
        .write()
        .fast()
        .key(1, "RW update")
        .docs("Gives a key a deadline, in seconds since 1970", "1.2.0", "O(1)")
        .arguments(&[
            arg::key("key", 0),
            arg::unix_time("unix-time-seconds"),
            arg::one_of(
                "condition",
                &[
                    arg::token("nx", "NX"),
                    arg::token("xx", "XX"),
                    arg::token("gt", "GT"),
                    arg::token("lt", "LT"),
                ],
            )
            .optional()
            .since("7.0.0"),
        ]),
    Command::new("pexpireat", pexpireat)
        .arity(-3)
        .write()
        .fast()
        .key(1, "RW update")
        .docs("Gives a key a deadline, in milliseconds since 1970", "2.6.0", "O(1)")
        .arguments(&[
            arg::key("key", 0),
            arg::unix_time("unix-time-milliseconds"),
            arg::one_of(
                "condition",
                &[
                    arg::token("nx", "NX"),
                    arg::token("xx", "XX"),
                    arg::token("gt", "GT"),
                    arg::token("lt", "LT"),
                ],
            )
            .optional()
            .since("7.0.0"),
        ]),
    Command::new("ttl", ttl)
        .unused()
        .arity(2)
        .readonly()
        .fast()
        .key(1, "RO access")
        .tips(&["nondeterministic_output"])
        .docs("Counts the seconds until a key expires", "1.0.0", "O(1)")
        .arguments(&[arg::key("key", 0)]),
    Command::new("pttl", pttl)
        .unused()
        .arity(2)
        .readonly()
        .fast()
        .key(1, "RO access")
        .tips(&["nondeterministic_output"])
        .docs("Counts the milliseconds until a key expires", "2.6.0", "O(1)")
        .arguments(&[arg::key("key", 0)]),
    Command::new("expiretime", expiretime)
        .unused()
        .arity(2)
        .readonly()
        .fast()
        .key(1, "RO access")
        .docs("Reads the deadline of a key, in seconds since 1970", "7.0.0", "O(1)")
        .arguments(&[arg::key("key", 0)]),
    Command::new("pexpiretime", pexpiretime)
        .unused()
        .arity(2)
        .readonly()
        .fast()
        .key(1, "RO access")
        .docs("Reads the deadline of a key, in milliseconds since 1970", "7.0.0", "O(1)")
        .arguments(&[arg::key("key", 0)]),
    Command::new("persist", persist)
        .arity(2)
        .write()
        .fast()
        .key(1, "RW update")
        .docs("Clears the deadline of a key", "2.2.0", "O(1)")
        .arguments(&[arg::key("key", 0)]),
];

/// `EXPIRE key seconds [NX|XX|GT|LT …]`
fn expire(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    set_expiry(cx, args, Unit::Seconds, Base::Now, reply)
}

/// `PEXPIRE key milliseconds [NX|XX|GT|LT …]`
fn pexpire(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    set_expiry(cx, args, Unit::Milliseconds, Base::Now, reply)
}

/// `EXPIREAT key unix-time-seconds [NX|XX|GT|LT …]`
fn expireat(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    set_expiry(cx, args, Unit::Seconds, Base::Epoch, reply)
}

/// `PEXPIREAT key unix-time-milliseconds [NX|XX|GT|LT …]`
fn pexpireat(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    set_expiry(cx, args, Unit::Milliseconds, Base::Epoch, reply)
}

fn set_expiry(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    unit: Unit,
    base: Base,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let options: Vec<&[u8]> = args.iter().skip(3).collect();
    let condition = Condition::parse(&options).map_err(CommandError::because)?;
    let amount = parse_integer(&args[2])?;
    let deadline = Expiry { amount, unit, base }
        .of_a_key(cx.beginning())
        .ok_or(CommandError::InvalidExpiry(cx.spec.full_name))?;
    let changed = match cx.expiry(&args[1])? {
        Some(current) if condition.holds(deadline, current.map(|at| at.0 as i64)) => {
            set_deadline(cx, &args[1], deadline)?
        }
        _ => false,
    };
    reply.integer(i64::from(changed));
    Ok(())
}

/// Returns whether the key still exists.
fn set_deadline(cx: &mut Context<'_, '_>, key: &[u8], deadline: i64) -> Result<bool, CommandError> {
    // A deadline before 1970 has passed, too.
    let deadline = UnixMillis(deadline.max(0).unsigned_abs());
    if deadline <= cx.now() {
        cx.remove(key);
        return Ok(true);
    }
    cx.set_deadline(key, Some(deadline))
}

/// `TTL key`
fn ttl(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_expiry(cx, args, reply, |at, now| time_to_live::remaining(at, now, Unit::Seconds))
}

/// `PTTL key`
fn pttl(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_expiry(cx, args, reply, |at, now| time_to_live::remaining(at, now, Unit::Milliseconds))
}

/// `EXPIRETIME key`
fn expiretime(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_expiry(cx, args, reply, |at, now| time_to_live::time_of_day(at, now, Unit::Seconds))
}

/// `PEXPIRETIME key`
fn pexpiretime(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_expiry(cx, args, reply, |at, now| time_to_live::time_of_day(at, now, Unit::Milliseconds))
}

/// Replies with the deadline of a key: -1 if it never expires, -2 if there is no such key.
fn show_expiry(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    show: fn(i64, Now) -> i64,
) -> CommandResult {
    let now = cx.beginning();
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
