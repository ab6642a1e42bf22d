//! Values that move to another key or database, or are copied: `RENAME RENAMENX MOVE COPY`. The
//! deadline goes with them.

use aryavarth_topology::Slot;

use crate::command::definition::Command;
use crate::command::server::databases;
use crate::data::changes::Change;
use crate::data::context::{Context, Value};
use crate::error::{CommandError, CommandResult};
use crate::resp::{Args, Reply};
use crate::spec::arg;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("rename", rename)
        .arity(3)
        .write()
        .key(1, "RW access delete")
        .key(2, "OW update")
        .docs("Rename a key", "1.0.0", "O(1)")
        .arguments(&[arg::key("key", 0), arg::key("newkey", 1)]),
    Command::new("renamenx", rename_nx)
        .arity(3)
        .write()
        .fast()
        .key(1, "RW access delete")
        .key(2, "OW insert")
        .docs("Rename a key, only if the new key does not exist", "1.0.0", "O(1)")
        .arguments(&[arg::key("key", 0), arg::key("newkey", 1)]),
    Command::new("move", move_key)
        .arity(3)
        .write()
        .fast()
        .key(1, "RW access update")
        .docs("Move a key to another database", "1.0.0", "O(1)")
        .arguments(&[arg::key("key", 0), arg::integer("db")]),
    Command::new("copy", copy)
        .arity(-3)
        .write()
        .denyoom()
        .key(1, "RO access")
        .key(2, "OW update")
        .hits()
        .docs(
            "Copy a key",
            "6.2.0",
            "O(N) worst case for collections, where N is the number of nested items. O(1) for \
             string values.",
        )
        .arguments(&[
            arg::key("source", 0),
            arg::key("destination", 1),
            arg::integer("destination-db").token("DB").optional(),
            arg::token("replace", "REPLACE").optional(),
        ]),
];

const SAME: CommandError = CommandError::text("ERR source and destination objects are the same");

/// `RENAME key newkey`
fn rename(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (from, to) = (&args[1], &args[2]);
    if from != to {
        let value = movable(cx, from, to)?;
        relocate(cx, from, to, &value)?;
    } else if !cx.exists(from)? {
        return Err(CommandError::NoSuchKey);
    }
    reply.ok();
    Ok(())
}

/// `RENAMENX key newkey`
fn rename_nx(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (from, to) = (&args[1], &args[2]);
    if !cx.exists(from)? {
        return Err(CommandError::NoSuchKey);
    }
    if cx.exists(to)? {
        reply.integer(0);
        return Ok(());
    }
    let value = movable(cx, from, to)?;
    relocate(cx, from, to, &value)?;
    reply.integer(1);
    Ok(())
}

/// The value of `from`, as it is written to `to`. The elements of a large collection have the slot of
/// its key. In a cluster, a key with another slot may get another shard by a split, so it gets copies of
/// the elements.
fn movable(cx: &mut Context<'_, '_>, from: &[u8], to: &[u8]) -> Result<Value, CommandError> {
    let has_other_slot = cx.server().cluster.is_some() && Slot::of(from) != Slot::of(to);
    let value = match cx.value(from)? {
        Some(value) if has_other_slot => cx.collections().copy_of(from, value, to)?,
        value => value,
    };
    value.ok_or(CommandError::NoSuchKey)
}

fn relocate(cx: &mut Context<'_, '_>, from: &[u8], to: &[u8], value: &Value) -> CommandResult {
    // Checked first, as this may fail. Only the last record of a batch may be very large.
    cx.limits().check_move(from, to, value.bytes.len())?;
    Change::rename(cx, from, to, value).write(cx, |cx| {
        cx.write_together(|cx| {
            cx.remove(from);
            cx.put(to, value)
        })
    })
}

/// `MOVE key db`
fn move_key(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (key, database) = (&args[1], databases::parse(cx.server(), &args[2])?);
    if database == cx.turn.database {
        return Err(SAME);
    }
    let moved = match cx.value(key)? {
        Some(value) if !cx.in_database(database, |cx| cx.exists(key))? => {
            // Checked first, as in `relocate`.
            cx.in_database(database, |cx| cx.limits().check_move(key, key, value.bytes.len()))?;
            Change::move_to(cx, key, database, &value).write(cx, |cx| {
                cx.write_together(|cx| {
                    cx.remove(key);
                    cx.in_database(database, |cx| cx.put(key, &value))
                })
            })?;
            true
        }
        _ => false,
    };
    reply.integer(i64::from(moved));
    Ok(())
}

/// `COPY source destination [DB destination-db] [REPLACE]`
fn copy(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (from, to) = (&args[1], &args[2]);
    let (mut replace, mut database, mut number) = (false, cx.turn.database, 3);
    while number < args.len() {
        if args.is(number, "REPLACE") {
            replace = true;
        } else if args.is(number, "DB") && number + 1 < args.len() {
            number += 1;
            database = databases::parse(cx.server(), &args[number])?;
        } else {
            return Err(CommandError::Syntax);
        }
        number += 1;
    }
    if from == to && database == cx.turn.database {
        return Err(SAME);
    }
    let value = match cx.value(from)? {
        Some(value) if replace || !cx.in_database(database, |cx| cx.exists(to))? => {
            cx.collections().copy_of(from, value, to)?
        }
        _ => None,
    };
    if let Some(value) = &value {
        Change::copy(cx, from, (database, to), value)
            .write(cx, |cx| cx.in_database(database, |cx| cx.collections().put_whole(to, value)))?;
    }
    reply.integer(i64::from(value.is_some()));
    Ok(())
}
