//! `RANDOMKEY`. All keys have the same chance.

use crate::command::definition::Command;
use crate::data::all_keys;
use crate::data::context::Context;
use crate::error::CommandResult;
use crate::resp::{Args, Reply};

pub(crate) const COMMANDS: &[Command] = &[Command::new("randomkey", random_key)
    .arity(1)
    .readonly()
    .about_all_keys()
    .tips(&["request_policy:all_shards", "response_policy:special", "nondeterministic_output"])
    .docs("Return a random key from the keyspace", "1.0.0", "O(1)")];

/// `RANDOMKEY`
fn random_key(cx: &mut Context<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    all_keys::show_random(cx, reply)
}
