//! `DBSIZE`, which returns the number of keys in the selected database.

use aryavarth_acl::spec::{CommandProperties, SpecialCommand};
use aryavarth_keyspace::error::CommandResult;
use aryavarth_keyspace::handles::all_keys;
use aryavarth_resp::{Args, Reply};

use crate::command::Command;
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::new("dbsize", db_size)
    .special_case(SpecialCommand::DbSize)
    .property(CommandProperties::ALLOWED_IN_CONSOLE)
    .arity(1)
    .flags("readonly fast")
    .keyspace_wide()
    .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
    .docs(
        "Counts the keys of the database",
        "1.0.0",
        "O(1); a node that leads only some of its shards scans its keys",
    )];

/// `DBSIZE`
fn db_size(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    all_keys::reply_with_key_count(&mut cx.data_context(), reply)
}
