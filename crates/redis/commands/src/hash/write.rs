//! Commands that modify hashes: `HSET`, `HMSET`, `HSETNX`, `HDEL`, `HINCRBY` and `HINCRBYFLOAT`.
use std::iter;

use aryavarth_acl::spec::arg;
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::float::{self, Float, FloatError};
use aryavarth_types::integer::{self, IntegerText};

use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("hset", hset)
        .arity(-4)
        .flags("write denyoom fast")
        .key(1, "RW update")
        .element_argument(2)
        .docs(
            "Writes hash fields, and counts the new ones",
            "2.0.0",
            "O(log N) per field, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::FIELDS_AND_VALUES]),
    Command::new("hmset", hmset)
        .arity(-4)
        .flags("write denyoom fast")
        .key(1, "RW update")
        .docs(
            "Works as HSET, but replies OK",
            "2.0.0",
            "O(log N) per field, with N stored elements",
        )
        .deprecated("4.0.0", "`HSET`")
        .arguments(&[arg::KEY, arg::FIELDS_AND_VALUES]),
    Command::new("hsetnx", hsetnx)
        .arity(4)
        .flags("write denyoom fast")
        .key(1, "RW insert")
        .element_argument(2)
        .docs("Writes a hash field, unless it exists", "2.0.0", "O(log N) with N stored elements")
        .arguments(&[arg::KEY, arg::string("field"), arg::string("value")]),
    Command::new("hdel", hdel)
        .only_removes()
        .arity(-3)
        .flags("write fast")
        .key(1, "RW delete")
        .element_argument(2)
        .docs(
            "Removes the named fields of a hash",
            "2.0.0",
            "O(log N) per field, with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("field").multiple()]),
    Command::new("hincrby", hincrby)
        .arity(4)
        .flags("write denyoom fast")
        .key(1, "RW access update")
        .element_argument(2)
        .docs(
            "Adds an integer to a hash field; a missing field counts as 0",
            "2.0.0",
            "O(log N) with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("field"), arg::integer("increment")]),
    Command::new("hincrbyfloat", hincrbyfloat)
        .arity(4)
        .flags("write denyoom fast")
        .key(1, "RW access update")
        .element_argument(2)
        .docs(
            "Adds a decimal number to a hash field; a missing field counts as 0",
            "2.6.0",
            "O(log N) with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("field"), arg::double("increment")]),
];

/// `HSET key field value [field value …]`
fn hset(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(set_fields(cx, args)?);
    Ok(())
}

/// `HMSET key field value [field value …]`
fn hmset(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    set_fields(cx, args)?;
    reply.ok();
    Ok(())
}

/// Sets the field-value pairs in `args`, and returns the number of new fields.
fn set_fields(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result<usize, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArguments(cx.spec.full_name));
    }
    cx.hash(&args[1]).set(args.starting_at(2))
}

/// `HSETNX key field value`
fn hsetnx(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let is_set = cx.hash(&args[1]).modify_fields(iter::once(&args[2]), |fields| {
        if fields.get(&args[2])?.is_some() {
            return Ok((false, None));
        }
        fields.put(&args[2], &args[3], None)?;
        Ok((true, Some("hset")))
    })?;
    reply.integer(i64::from(is_set));
    Ok(())
}

/// `HDEL key field [field …]`
fn hdel(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.hash(&args[1]).remove(args.starting_at(2))?);
    Ok(())
}

/// `HINCRBY key field increment`
fn hincrby(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let by = parse_integer(&args[3])?;
    let new = cx.hash(&args[1]).modify_fields(iter::once(&args[2]), |fields| {
        let (old, deadline) = match fields.get(&args[2])? {
            Some(field) => (integer::parse_i64(field.bytes), field.deadline),
            None => (Some(0), None),
        };
        let old = old.ok_or(CommandError::text("ERR hash value is not an integer"))?;
        let new = integer::increment(old, by).map_err(CommandError::from_reason)?;
        fields.put(&args[2], IntegerText::from_i64(new).as_bytes(), deadline)?;
        Ok((new, Some("hincrby")))
    })?;
    reply.integer(new);
    Ok(())
}

/// `HINCRBYFLOAT key field increment`
fn hincrbyfloat(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let by = Float::parse(&args[3]).map_err(CommandError::from_reason)?;
    if by.checked_add(Float::ZERO).is_err() {
        return Err(CommandError::text("ERR value is NaN or Infinity"));
    }
    let new = cx.hash(&args[1]).modify_fields(iter::once(&args[2]), |fields| {
        let (old, deadline) = fields.get(&args[2])?.map(|it| (it.bytes, it.deadline)).unzip();
        let new = float::increment(old, &args[3]);
        let new = new.map_err(|error| match error {
            FloatError::NotAFloat => CommandError::text("ERR hash value is not a float"),
            FloatError::NotFinite => CommandError::from_reason(error),
        })?;
        fields.put(&args[2], &new, deadline.flatten())?;
        Ok((new, Some("hincrbyfloat")))
    })?;
    reply.bulk(&new);
    Ok(())
}
