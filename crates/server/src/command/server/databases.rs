//! `SWAPDB`, and the numbers of databases in arguments.

use aryavarth_topology::Database;

use crate::command::definition::Command;
use crate::data::context::Context;
use crate::data::swap::swap_databases;
use crate::error::{CommandError, CommandResult, whole};
use crate::resp::{Args, Reply};
use crate::server::Server;
use crate::spec::arg;
use crate::value::integer;

pub(crate) const COMMANDS: &[Command] = &[Command::new("swapdb", swap)
    .arity(3)
    .write()
    .fast()
    .flags("noscript no_multi")
    .docs(
        "Swaps two Redis databases",
        "4.0.0",
        "O(N) where N is the count of clients watching or blocking on keys from both databases.",
    )
    .arguments(&[arg::integer("index1"), arg::integer("index2")])];

const OUT_OF_RANGE: CommandError = CommandError::text("ERR DB index is out of range");

/// Parses the number of a database.
pub(crate) fn parse(server: &Server, word: &[u8]) -> Result<Database, CommandError> {
    let number = whole(word)?;
    if i32::try_from(number).is_err() {
        let (least, most) = (i32::MIN, i32::MAX);
        let text = format!("ERR value is out of range, value must between {least} and {most}");
        return Err(CommandError::new(text));
    }
    server.databases.find(number).ok_or(OUT_OF_RANGE)
}

/// `SWAPDB index1 index2`. A sharded cluster refuses it: each node would exchange them at another moment.
fn swap(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let server = cx.server();
    if server.is_sharded() {
        return Err(CommandError::text("ERR SWAPDB is not allowed in cluster mode"));
    }
    let number = |place: usize, refusal| {
        let number =
            integer::parse_i64(&args[place]).filter(|number| i32::try_from(*number).is_ok());
        number.ok_or(CommandError::text(refusal))
    };
    let one = number(1, "ERR invalid first DB index")?;
    let other = number(2, "ERR invalid second DB index")?;
    let one = server.databases.find(one).ok_or(OUT_OF_RANGE)?;
    let other = server.databases.find(other).ok_or(OUT_OF_RANGE)?;
    cx.offload_ok(reply, move |server| {
        if one != other {
            swap_databases(server, [one, other])?;
        }
        Ok(())
    })
}
