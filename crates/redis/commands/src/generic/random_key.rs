//! `RANDOMKEY`, which selects a key uniformly at random.

use aryavarth_acl::spec::{CommandProperties, SpecialCommand};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_keyspace::handles::all_keys;
use aryavarth_resp::{Args, Reply};

use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[Command::new("randomkey", random_key)
    .special_case(SpecialCommand::RandomKey)
    .property(CommandProperties::ALLOWED_IN_CONSOLE)
    .arity(1)
    .flags("readonly")
    .keyspace_wide()
    .tips(&["request_policy:all_shards", "response_policy:special", "nondeterministic_output"])
    .docs(
        "Draws one key of the database",
        "1.0.0",
        "O(1); scans the keys if many draws find expired ones",
    )];

/// `RANDOMKEY`
fn random_key(cx: &mut Context<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    all_keys::reply_with_random_key(cx, reply)
}
