//! `DBSIZE`: the number of keys.

use crate::command::definition::Command;
use crate::data::all_keys;
use crate::data::context::Context;
use crate::error::CommandResult;
use crate::resp::{Args, Reply};

pub(crate) const COMMANDS: &[Command] = &[Command::new("dbsize", db_size)
    .arity(1)
    .readonly()
    .fast()
    .about_all_keys()
    .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
    .docs("Return the number of keys in the selected database", "1.0.0", "O(1)")];

/// `DBSIZE`
fn db_size(cx: &mut Context<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    all_keys::show_count(cx, reply)
}
