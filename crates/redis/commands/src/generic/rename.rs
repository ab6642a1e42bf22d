//! `RENAME`, `RENAMENX`, `MOVE` and `COPY`, which move or copy a value, with its expiration time,
//! to another key or database.

use crate::database;
use aryavarth_acl::spec::{SpecialCommand, arg};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::key::ExistingKeyPolicy;
use aryavarth_resp::{Args, Reply};

use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("rename", rename)
        .special_case(SpecialCommand::Rename)
        .arity(3)
        .flags("write")
        .key(1, "RW access delete")
        .key(2, "OW update")
        .docs(
            "Gives a key a new name, and replaces any value there",
            "1.0.0",
            "Rewrites one record; the elements of a large value only if their slot changes",
        )
        .arguments(&[arg::KEY, arg::key("newkey", 1)]),
    Command::new("renamenx", rename_nx)
        .arity(3)
        .flags("write fast")
        .key(1, "RW access delete")
        .key(2, "OW insert")
        .docs(
            "Gives a key a new name, unless that name is in use",
            "1.0.0",
            "Rewrites one record; the elements of a large value only if their slot changes",
        )
        .arguments(&[arg::KEY, arg::key("newkey", 1)]),
    Command::new("move", move_key)
        .special_case(SpecialCommand::Move)
        .arity(3)
        .flags("write fast")
        .key(1, "RW access update")
        .docs(
            "Transfers a key to a database that lacks it",
            "1.0.0",
            "Rewrites one record, but not the elements of a large value",
        )
        .arguments(&[arg::KEY, arg::integer("db")]),
    Command::new("copy", copy)
        .special_case(SpecialCommand::Copy)
        .arity(-3)
        .flags("write denyoom")
        .key(1, "RO access")
        .key(2, "OW update")
        .counts_hits()
        .docs(
            "Duplicates a value and its deadline under another name or database",
            "6.2.0",
            "O(N) for a value of N bytes",
        )
        .arguments(&[
            arg::SOURCE,
            arg::DESTINATION,
            arg::integer("destination-db").token("DB").optional(),
            arg::token("replace", "REPLACE").optional(),
        ]),
];

const SAME: CommandError = CommandError::text("ERR source and destination objects are the same");

/// `RENAME key newkey`
fn rename(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let from = &args[1];
    let to = &args[2];
    if from != to {
        cx.key(from).rename(to)?;
    } else if !cx.exists(from)? {
        return Err(CommandError::NoSuchKey);
    }
    reply.ok();
    Ok(())
}

/// `RENAMENX key newkey`
fn rename_nx(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let from = &args[1];
    let to = &args[2];
    if !cx.exists(from)? {
        return Err(CommandError::NoSuchKey);
    }
    if cx.exists(to)? {
        reply.integer(0);
        return Ok(());
    }
    cx.key(from).rename(to)?;
    reply.integer(1);
    Ok(())
}

/// `MOVE key db`
fn move_key(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let key = &args[1];
    let database = database::parse(cx, &args[2])?;
    if database == cx.database() {
        return Err(SAME);
    }
    let moved = cx.key(key).move_to(database)?;
    reply.integer(i64::from(moved));
    Ok(())
}

/// `COPY source destination [DB destination-db] [REPLACE]`
fn copy(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let from = &args[1];
    let to = &args[2];
    let mut if_taken = ExistingKeyPolicy::Keep;
    let mut database = cx.database();
    let mut number = 3;
    while number < args.len() {
        if args.matches_keyword(number, "REPLACE") {
            if_taken = ExistingKeyPolicy::Replace;
        } else if args.matches_keyword(number, "DB") && number + 1 < args.len() {
            number += 1;
            database = database::parse(cx, &args[number])?;
        } else {
            return Err(CommandError::Syntax);
        }
        number += 1;
    }
    if from == to && database == cx.database() {
        return Err(SAME);
    }
    let copied = cx.key(from).copy_to(database, to, if_taken)?;
    reply.integer(i64::from(copied));
    Ok(())
}
