//! `HGETEX`, `HSETEX` and `HGETDEL`, which read or write hash fields and expire or delete them in
//! the same step.

use aryavarth::UnixMillis;
use aryavarth_acl::spec::{CommandProperties, arg};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, truncate_for_error};
use aryavarth_keyspace::handles::hash::HashEditor;
use aryavarth_resp::{Args, OwnedRequest, Reply};
use aryavarth_types::integer;
use aryavarth_types::time_to_live::parse_unit;

use super::fields::{NOT_POSITIVE, move_options_before_fields, parse_deadline, parse_field_names};
use super::{FIELDS, with_type_error_first};
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("hgetex", hgetex)
        .property(CommandProperties::ADDS_RECORDS)
        .arity(-5)
        .flags("write fast")
        .key(1, "RW access update")
        .docs(
            "Reads hash fields, and can set or clear their deadlines",
            "8.0.0",
            "O(log N) per field, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::EXPIRY_OR_PERSIST, FIELDS]),
    Command::new("hsetex", hsetex)
        .arity(-6)
        .flags("write denyoom fast")
        .key(1, "RW update")
        .docs(
            "Writes hash fields with a common condition and deadline",
            "8.0.0",
            "O(log N) per field, with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::one_of("key-condition", &[arg::token("nx", "NX"), arg::token("xx", "XX")])
                .optional(),
            arg::one_of("condition", &[arg::token("fnx", "FNX"), arg::token("fxx", "FXX")])
                .optional(),
            arg::EXPIRY_OR_KEEPTTL,
            arg::block(
                "fields",
                &[
                    arg::integer("numfields"),
                    arg::block("data", &[arg::string("field"), arg::string("value")]).multiple(),
                ],
            )
            .token("FIELDS"),
        ]),
    Command::new("hgetdel", hgetdel)
        .only_removes()
        .arity(-5)
        .flags("write fast")
        .key(1, "RW access delete")
        .docs(
            "Reads hash fields and removes them in one step",
            "8.0.0",
            "O(log N) per field, with N stored elements",
        )
        .arguments(&[arg::KEY, FIELDS]),
];

/// How a command changes the expiration time of hash fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifetime {
    /// Existing deadlines are kept, and new fields never expire.
    Kept,
    Endless,
    Until(UnixMillis),
}

/// `HGETEX key [EX … | PX … | EXAT … | PXAT … | PERSIST] FIELDS numfields field [field …]`
fn hgetex(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let moved = move_options_before_fields(args, 1);
    let args = moved.as_ref().map_or(args, OwnedRequest::args);
    let parsed = parse_hgetex(cx, args);
    let (lifetime, names) = with_type_error_first(cx, &args[1], parsed)?;
    let now = cx.now();
    cx.hash(&args[1]).modify_fields(names.iter(), |fields| {
        let mut event = None;
        reply.array_header(names.len());
        for name in names.iter() {
            let (value, deadline) = fields.get(name)?.map(|it| (it.bytes, it.deadline)).unzip();
            reply.bulk_or_null(value);
            if let Some(deadline) = deadline {
                event = event.or(change(fields, name, (deadline, lifetime), now)?);
            }
        }
        Ok(((), event))
    })
}

/// Parses the arguments of `HGETEX` into the new expiration and the field names.
fn parse_hgetex<'a>(
    cx: &Context<'_, '_>,
    args: Args<'a>,
) -> Result<(Lifetime, Args<'a>), CommandError> {
    let (lifetime, first) = match parse_unit(&args[2]) {
        Some(unit) => (Lifetime::Until(parse_deadline(cx, &args[3], unit)?), 4),
        None if args.matches_keyword(2, "PERSIST") => (Lifetime::Endless, 3),
        None => (Lifetime::Kept, 2),
    };
    if args.len() < first + 2 {
        return Err(CommandError::WrongArguments("hgetex"));
    }
    Ok((lifetime, parse_field_names(args, first, NOT_POSITIVE)?))
}

/// Applies a new expiration to a field, and returns the keyspace event if anything changed.
fn change(
    fields: &mut HashEditor<'_, '_, '_, '_>,
    name: &[u8],
    (deadline, lifetime): (Option<UnixMillis>, Lifetime),
    now: UnixMillis,
) -> Result<Option<&'static str>, CommandError> {
    Ok(match lifetime {
        Lifetime::Kept => None,
        Lifetime::Endless => {
            fields.set_deadline(name, None)?;
            deadline.map(|_| "hpersist")
        }
        Lifetime::Until(at) if at <= now => {
            fields.remove(name)?;
            Some("hdel")
        }
        Lifetime::Until(at) => {
            fields.set_deadline(name, Some(at))?;
            Some("hexpire")
        }
    })
}

/// `HGETDEL key FIELDS numfields field [field …]`
fn hgetdel(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let names = with_type_error_first(cx, &args[1], parse_field_names(args, 2, NOT_POSITIVE))?;
    cx.hash(&args[1]).modify_fields(names.iter(), |fields| {
        let mut removed = 0;
        reply.array_header(names.len());
        for name in names.iter() {
            reply.bulk_or_null(fields.get(name)?.map(|field| field.bytes));
            removed += usize::from(fields.remove(name)?);
        }
        Ok(((), (removed > 0).then_some("hdel")))
    })
}

/// The condition under which `HSETEX` sets its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    /// Set the fields only if none of them exists (`FNX`).
    AllAbsent,
    /// Set the fields only if all of them exist (`FXX`).
    AllPresent,
}

impl Condition {
    fn parse(option: &[u8]) -> Option<Condition> {
        match option.to_ascii_uppercase().as_slice() {
            b"FNX" => Some(Condition::AllAbsent),
            b"FXX" => Some(Condition::AllPresent),
            _ => None,
        }
    }
}

/// The parsed arguments of `HSETEX` that follow the key.
struct SetOptions<'a> {
    /// Whether the key must exist (`XX`), or must not (`NX`).
    needs_key: Option<bool>,
    condition: Option<Condition>,
    lifetime: Lifetime,
    /// The fields to set, as alternating names and values.
    fields: Args<'a>,
}

impl<'a> SetOptions<'a> {
    fn parse(cx: &Context<'_, '_>, args: Args<'a>) -> Result<SetOptions<'a>, CommandError> {
        const WRONG_NUMBER: CommandError = CommandError::WrongArguments("hsetex");
        let mut needs_key = None;
        let mut condition = None;
        let mut lifetime = None;
        let mut number = 2;
        while !args.matches_keyword(number, "FIELDS") {
            let option = args.get(number).ok_or(WRONG_NUMBER)?;
            let unit = parse_unit(option);
            let is_kept = option.eq_ignore_ascii_case(b"KEEPTTL");
            if let Some(new) = Condition::parse(option) {
                if condition.replace(new).is_some() {
                    return Err(CommandError::text(
                        "ERR Only one of FXX or FNX arguments can be specified",
                    ));
                }
            } else if args.matches_keyword(number, "NX") || args.matches_keyword(number, "XX") {
                let is_needed = args.matches_keyword(number, "XX");
                if needs_key.replace(is_needed) == Some(!is_needed) {
                    return Err(CommandError::Syntax);
                }
            } else if unit.is_none() && !is_kept {
                let option = truncate_for_error(option);
                return Err(CommandError::new(format!("ERR unknown argument: {option}")));
            } else if lifetime.is_some() {
                return Err(CommandError::text(
                    "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
                ));
            } else if let Some(unit) = unit {
                number += 1;
                let amount = args.get(number).ok_or(WRONG_NUMBER)?;
                lifetime = Some(Lifetime::Until(parse_deadline(cx, amount, unit)?));
            } else {
                lifetime = Some(Lifetime::Kept);
            }
            number += 1;
        }
        let count = integer::parse_i64(args.get(number + 1).ok_or(WRONG_NUMBER)?);
        let count = count.filter(|count| (1..=i32::MAX.into()).contains(count));
        let count = count.ok_or(CommandError::text("ERR invalid number of fields"))? as usize;
        let fields = args.starting_at(number + 2);
        if fields.len() != 2 * count {
            return Err(WRONG_NUMBER);
        }
        Ok(SetOptions {
            needs_key,
            condition,
            lifetime: lifetime.unwrap_or(Lifetime::Endless),
            fields,
        })
    }
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX … | PX … | EXAT … | PXAT … | KEEPTTL] FIELDS numfields
/// field value [field value …]`
fn hsetex(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let moved = move_options_before_fields(args, 2);
    let args = moved.as_ref().map_or(args, OwnedRequest::args);
    let SetOptions { needs_key, condition, lifetime, fields } = SetOptions::parse(cx, args)?;
    if let Some(is_needed) = needs_key
        && (cx.hash(&args[1]).len()? > 0) != is_needed
    {
        reply.integer(0);
        return Ok(());
    }
    let mut hash = cx.hash(&args[1]);
    let names = fields.iter().step_by(2);
    let is_met = |stored: &mut HashEditor<'_, '_, '_, '_>| {
        let Some(condition) = condition else { return Ok(true) };
        for (name, _) in fields.pairs() {
            if stored.get(name)?.is_some() != (condition == Condition::AllPresent) {
                return Ok(false);
            }
        }
        Ok(true)
    };
    let is_set = match lifetime {
        Lifetime::Until(deadline) => hash.set_with_deadline(fields, deadline, is_met)?,
        _ => hash.modify_fields(names, |stored| {
            if !is_met(stored)? {
                return Ok((false, None));
            }
            for (name, value) in fields.pairs() {
                let kept = stored.get(name)?.filter(|_| lifetime == Lifetime::Kept);
                let deadline = kept.and_then(|field| field.deadline);
                stored.put(name, value, deadline)?;
            }
            Ok((true, Some("hset")))
        })?,
    };
    reply.integer(i64::from(is_set));
    Ok(())
}
