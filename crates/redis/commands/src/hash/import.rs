//! `HIMPORT`, which creates many hashes with the same fields while sending the field names only
//! once.
//!
//! ```text
//!  HIMPORT PREPARE user name city      the connection remembers the fieldset `user`
//!  HIMPORT SET u:1 user john pune      u:1 is the hash name=john city=pune
//! ```
//!
//! Scripts cannot use it, because a long-running script has no access to its client's connection.

use aryavarth_acl::spec::{CommandProperties, SpecialCommand, arg};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::fieldsets::Fieldset;
use aryavarth_resp::{Args, Reply};
use aryavarth_types::hash::Hash;
use aryavarth_types::types::ValueType;

use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[Command::container("himport", SUBCOMMANDS)
    .property(CommandProperties::CHANGES_SESSION)
    .docs("Creates many hashes that have the same fields", "8.10.0", "See each subcommand")];

const SUBCOMMANDS: &[Command] = &[
    Command::new("himport|prepare", prepare)
        .arity(-4)
        .flags("denyoom noscript")
        .node_independent()
        .tips(&["request_policy:all_shards"])
        .docs(
            "Names the fields of the hashes that this connection will create",
            "8.10.0",
            "O(N*log N) for N fields",
        )
        .arguments(&[arg::string("fieldset-name"), arg::string("field").multiple()]),
    Command::new("himport|set", set)
        .special_case(SpecialCommand::HimportSet)
        .arity(-5)
        .flags("write denyoom noscript")
        .key(2, "OW update")
        .docs("Creates a hash from the values for prepared fields", "8.10.0", "O(N) for N fields")
        .arguments(&[arg::KEY, arg::string("fieldset-name"), arg::string("value").multiple()]),
    Command::new("himport|discard", discard)
        .arity(3)
        .flags("noscript")
        .node_independent()
        .tips(&["request_policy:all_shards"])
        .docs("Forgets one list of prepared fields", "8.10.0", "O(N) for N prepared lists")
        .arguments(&[arg::string("fieldset-name")]),
    Command::new("himport|discardall", discard_all)
        .arity(2)
        .flags("noscript")
        .node_independent()
        .tips(&["request_policy:all_shards"])
        .docs(
            "Forgets all prepared fields of this connection",
            "8.10.0",
            "O(N) for N prepared lists",
        ),
];

const REPEATED: CommandError = CommandError::text("ERR duplicate field name in fieldset");
const UNKNOWN: CommandError = CommandError::text("ERR no such fieldset");
const WRONG_COUNT: CommandError =
    CommandError::text("ERR value count does not match fieldset field count");

/// `HIMPORT PREPARE fieldset-name field [field …]`
fn prepare(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let fieldset = Fieldset::new(args).ok_or(REPEATED)?;
    cx.caller.fieldsets.insert(&args[2], fieldset);
    reply.ok();
    Ok(())
}

/// `HIMPORT SET key fieldset-name value [value …]`
fn set(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let key = &args[2];
    if cx.key(key).value_type()?.is_some_and(|found| found != ValueType::Hash) {
        return Err(CommandError::WrongType);
    }
    let fieldset = cx.caller.fieldsets.get(&args[3]).ok_or(UNKNOWN)?;
    // Charge the memory explicitly, because the field names are not part of this request.
    let fields = fieldset.zip_with_values(args.starting_at(4)).ok_or(WRONG_COUNT)?;
    let bytes = fields.map(|(name, value)| name.len() + value.len()).sum();
    cx.charge_write(bytes)?;
    let fieldset = cx.caller.fieldsets.get(&args[3]).ok_or(UNKNOWN)?;
    let mut hash = Hash::default();
    for (name, value) in fieldset.zip_with_values(args.starting_at(4)).ok_or(WRONG_COUNT)? {
        hash.set(name, value, None);
    }
    cx.hash(key).replace(&hash, "hset")?;
    reply.ok();
    Ok(())
}

/// `HIMPORT DISCARD fieldset-name`
fn discard(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(i64::from(cx.caller.fieldsets.remove(&args[2])));
    Ok(())
}

/// `HIMPORT DISCARDALL`
fn discard_all(cx: &mut Context<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.unsigned_integer(cx.caller.fieldsets.clear());
    Ok(())
}
