//! `SWAPDB`, which exchanges the contents of two databases.

use aryavarth_acl::spec::{ExecutingNode, SpecialCommand, arg};
use aryavarth_commands::database::OUT_OF_RANGE;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::integer;

use crate::command::Command;
use crate::databases::swap::swap_databases;
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::new("swapdb", swap)
    .special_case(SpecialCommand::SwapDb)
    .runs_on(ExecutingNode::LeaderOfKeys)
    .arity(3)
    .flags("write fast noscript no_multi")
    .docs(
        "Exchanges the keys of two databases",
        "4.0.0",
        "O(1) on a single server; O(N) for N keys on a replicated one",
    )
    .arguments(&[arg::integer("index1"), arg::integer("index2")])];

/// `SWAPDB index1 index2`. A sharded cluster rejects this command because its nodes could not
/// perform the swap atomically.
fn swap(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let server = cx.server();
    if server.data.is_sharded() {
        return Err(CommandError::text("ERR SWAPDB is not allowed in cluster mode"));
    }
    let number = |place: usize, refusal| {
        let number =
            integer::parse_i64(&args[place]).filter(|number| i32::try_from(*number).is_ok());
        number.ok_or(CommandError::text(refusal))
    };
    let one = number(1, "ERR invalid first DB index")?;
    let other = number(2, "ERR invalid second DB index")?;
    let one = server.data.databases().find(one).ok_or(OUT_OF_RANGE)?;
    let other = server.data.databases().find(other).ok_or(OUT_OF_RANGE)?;
    cx.offload_and_reply_ok(reply, move |server| {
        if one != other {
            swap_databases(server, [one, other])?;
        }
        Ok(())
    })
}
