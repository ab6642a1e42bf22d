//! Expiration commands for hash fields, such as `HEXPIRE`, `HTTL` and `HPERSIST`.
//!
//! Each of them replies with one integer per field.

use aryavarth::UnixMillis;
use aryavarth_acl::spec::{CommandProperties, arg};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::hash::HashEditor;
use aryavarth_resp::{Args, OwnedRequest, Reply};
use aryavarth_types::time_to_live::{self, CurrentTime, ExpireCondition, ExpiryBase, ExpiryUnit};

use super::fields::{
    NOT_POSITIVE, NOT_POSITIVE_OF_EXPIRE, move_options_before_fields, parse_deadline,
    parse_field_names,
};
use super::{FIELDS, with_type_error_first};
use crate::definition::{Command, Handler};

pub(crate) const COMMANDS: &[Command] = &[
    setting_expiry("hexpire", hexpire)
        .property(CommandProperties::ADDS_RECORDS)
        .docs(
            "Lets hash fields expire after some seconds",
            "7.4.0",
            "O(log N) per field, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("seconds"), arg::EXPIRY_CONDITION, FIELDS]),
    setting_expiry("hpexpire", hpexpire)
        .property(CommandProperties::ADDS_RECORDS)
        .docs(
            "Lets hash fields expire after some milliseconds",
            "7.4.0",
            "O(log N) per field, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::integer("milliseconds"), arg::EXPIRY_CONDITION, FIELDS]),
    setting_expiry("hexpireat", hexpireat)
        .property(CommandProperties::ADDS_RECORDS)
        .docs(
            "Gives hash fields a deadline, in seconds since 1970",
            "7.4.0",
            "O(log N) per field, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::unix_time("unix-time-seconds"), arg::EXPIRY_CONDITION, FIELDS]),
    setting_expiry("hpexpireat", hpexpireat)
        .property(CommandProperties::ADDS_RECORDS)
        .docs(
            "Gives hash fields a deadline, in milliseconds since 1970",
            "7.4.0",
            "O(log N) per field, with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::unix_time("unix-time-milliseconds"),
            arg::EXPIRY_CONDITION,
            FIELDS,
        ]),
    Command::new("hpersist", hpersist)
        .arity(-5)
        .flags("write fast")
        .key(1, "RW update")
        .docs(
            "Clears the deadlines of hash fields",
            "7.4.0",
            "O(log N) per field, with N stored elements",
        )
        .arguments(&[arg::KEY, FIELDS]),
    reading_expiry("httl", httl).tips(&["nondeterministic_output"]).docs(
        "Counts the seconds until hash fields expire",
        "7.4.0",
        "O(log N) per field, with N stored elements",
    ),
    reading_expiry("hpttl", hpttl).tips(&["nondeterministic_output"]).docs(
        "Counts the milliseconds until hash fields expire",
        "7.4.0",
        "O(log N) per field, with N stored elements",
    ),
    reading_expiry("hexpiretime", hexpiretime).docs(
        "Reads the deadlines of hash fields, in seconds since 1970",
        "7.4.0",
        "O(log N) per field, with N stored elements",
    ),
    reading_expiry("hpexpiretime", hpexpiretime).docs(
        "Reads the deadlines of hash fields, in milliseconds since 1970",
        "7.4.0",
        "O(log N) per field, with N stored elements",
    ),
];

const fn setting_expiry(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).arity(-6).flags("write fast").key(1, "RW update")
}

const fn reading_expiry(name: &'static str, run: Handler) -> Command {
    Command::new(name, run)
        .arity(-5)
        .flags("readonly fast")
        .key(1, "RO access")
        .arguments(&[arg::KEY, FIELDS])
}

/// The reply for a field that does not exist.
const NO_FIELD: i64 = -2;
/// The reply for a field that never expires.
const NO_DEADLINE: i64 = -1;

/// `HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
fn hexpire(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    expire(cx, args, (ExpiryUnit::Seconds, ExpiryBase::Now), reply)
}

/// `HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
fn hpexpire(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    expire(cx, args, (ExpiryUnit::Milliseconds, ExpiryBase::Now), reply)
}

/// `HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
fn hexpireat(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    expire(cx, args, (ExpiryUnit::Seconds, ExpiryBase::Epoch), reply)
}

/// `HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
fn hpexpireat(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    expire(cx, args, (ExpiryUnit::Milliseconds, ExpiryBase::Epoch), reply)
}

/// The result of `HEXPIRE` for one field. The discriminants are the reply codes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    NoField = NO_FIELD as isize,
    ConditionFailed = 0,
    Changed = 1,
    /// The field was removed because the new deadline had already passed.
    Removed = 2,
}

fn expire(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    unit: (ExpiryUnit, ExpiryBase),
    reply: &mut Reply<'_>,
) -> CommandResult {
    let moved = move_options_before_fields(args, 1);
    let args = moved.as_ref().map_or(args, OwnedRequest::args);
    let condition = ExpireCondition::parse(&[&args[3]]).ok();
    let first = if condition.is_some() { 4 } else { 3 };
    let parsed = parse_deadline(cx, &args[2], unit).and_then(|deadline| {
        Ok((deadline, parse_field_names(args, first, NOT_POSITIVE_OF_EXPIRE)?))
    });
    let (deadline, names) = with_type_error_first(cx, &args[1], parsed)?;
    let condition = condition.unwrap_or_default();
    let now = cx.now();
    let outcomes = cx.hash(&args[1]).modify_fields(names.iter(), |fields| {
        let expire = |name| set_deadline(fields, name, deadline, condition, now);
        let outcomes: Vec<Outcome> = names.iter().map(expire).collect::<Result<_, _>>()?;
        let event = outcomes.iter().find_map(|outcome| match outcome {
            Outcome::Changed => Some("hexpire"),
            Outcome::Removed => Some("hdel"),
            _ => None,
        });
        Ok((outcomes, event))
    })?;
    reply.array_header(outcomes.len());
    outcomes.iter().for_each(|outcome| reply.integer(*outcome as i64));
    Ok(())
}

fn set_deadline(
    fields: &mut HashEditor<'_, '_, '_, '_>,
    name: &[u8],
    deadline: UnixMillis,
    condition: ExpireCondition,
    now: UnixMillis,
) -> Result<Outcome, CommandError> {
    let Some(field) = fields.get(name)? else { return Ok(Outcome::NoField) };
    let current = field.deadline.map(|at| at.0.cast_signed());
    if !condition.allows_update(deadline.0.cast_signed(), current) {
        return Ok(Outcome::ConditionFailed);
    }
    if deadline <= now {
        fields.remove(name)?;
        return Ok(Outcome::Removed);
    }
    fields.set_deadline(name, Some(deadline))?;
    Ok(Outcome::Changed)
}

/// `HPERSIST key FIELDS numfields field [field …]`
fn hpersist(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let names = with_type_error_first(cx, &args[1], parse_field_names(args, 2, NOT_POSITIVE))?;
    cx.hash(&args[1]).modify_fields(names.iter(), |fields| {
        let mut event = None;
        reply.array_header(names.len());
        for name in names.iter() {
            reply.integer(match fields.get(name)?.map(|field| field.deadline) {
                None => NO_FIELD,
                Some(None) => NO_DEADLINE,
                Some(Some(_)) => {
                    fields.set_deadline(name, None)?;
                    event = Some("hpersist");
                    1
                }
            });
        }
        Ok(((), event))
    })
}

/// `HTTL key FIELDS numfields field [field …]`
fn httl(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_deadlines(cx, args, reply, |at, now| in_seconds(left(at, now)))
}

/// `HPTTL key FIELDS numfields field [field …]`
fn hpttl(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_deadlines(cx, args, reply, left)
}

/// `HEXPIRETIME key FIELDS numfields field [field …]`
fn hexpiretime(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_deadlines(cx, args, reply, |at, now| in_seconds(unix_millis(at, now)))
}

/// `HPEXPIRETIME key FIELDS numfields field [field …]`
fn hpexpiretime(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    show_deadlines(cx, args, reply, unix_millis)
}

fn left(deadline: i64, now: CurrentTime) -> i64 {
    time_to_live::remaining_ttl(deadline, now, ExpiryUnit::Milliseconds)
}

fn unix_millis(deadline: i64, now: CurrentTime) -> i64 {
    time_to_live::deadline_to_unix_time(deadline, now, ExpiryUnit::Milliseconds)
}

/// Converts milliseconds to seconds, always rounding up, unlike `TTL` for keys.
fn in_seconds(millis: i64) -> i64 {
    millis.saturating_add(999).div_euclid(1000)
}

fn show_deadlines(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    show: fn(i64, CurrentTime) -> i64,
) -> CommandResult {
    let now = cx.ttl_base_time();
    let names = with_type_error_first(cx, &args[1], parse_field_names(args, 2, NOT_POSITIVE))?;
    cx.hash(&args[1]).reply_with_fields(names, reply, |field, reply| {
        reply.integer(match field.map(|field| field.deadline) {
            None => NO_FIELD,
            Some(None) => NO_DEADLINE,
            Some(Some(at)) => show(at.0.cast_signed(), now),
        });
    })
}
