//! `REPLICAOF`: follows a Redis until its clients move here.

use crate::command::definition::Command;
use crate::data::context::{Context, Mode};
use crate::error::{CommandError, CommandResult};
use crate::replica::{self, Order, Source};
use crate::resp::{Args, Reply};
use crate::spec::arg;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("replicaof", replica_of)
        .arity(3)
        .flags("admin noscript stale no_async_loading loading")
        .docs(
            "Configures a server as replica of another, or promotes it to a master",
            "5.0.0",
            "O(1)",
        )
        .arguments(&[arg::string("host"), arg::integer("port")]),
    Command::new("slaveof", replica_of)
        .arity(3)
        .flags("admin noscript stale no_async_loading loading")
        .docs("Sets a server as a replica of another, or promotes it to a master", "1.0.0", "O(1)")
        .deprecated("5.0.0", "`REPLICAOF`")
        .arguments(&[arg::string("host"), arg::integer("port")]),
];

/// `REPLICAOF host port`, `REPLICAOF NO ONE` or `REPLICAOF KEEP DATA`
fn replica_of(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let server = cx.server();
    let is_end = args.is(1, "NO") && args.is(2, "ONE");
    if is_end
        && !server.replica.refuses_writes()
        && (server.cluster.is_none() || cx.mode == Mode::Transaction)
    {
        reply.ok();
        return Ok(());
    }
    if cx.mode == Mode::Transaction && !cx.turn.is_detached() {
        // It waits for writes, which wait for the transaction.
        return Err(CommandError::text(
            "ERR a transaction with REPLICAOF may also have only CONFIG, CLIENT KILL and PING",
        ));
    }
    let order = match args.is(1, "KEEP") && args.is(2, "DATA") {
        true => Order::EndIfWhole,
        false if is_end => Order::End,
        false => Order::Follow(parse(&args)?),
    };
    if cx.mode == Mode::Transaction {
        cx.turn.reader.interrupted(|| replica::replica_of(server, order))?;
        reply.ok();
        return Ok(());
    }
    cx.offload_ok(reply, move |server| replica::replica_of(server, order))
}

fn parse(args: &Args<'_>) -> Result<Source, CommandError> {
    let host =
        std::str::from_utf8(&args[1]).ok().filter(|host| !host.contains(char::is_whitespace));
    let port = std::str::from_utf8(&args[2]).ok();
    let source = host.zip(port).and_then(|(host, port)| Source::parse(&format!("{host} {port}")));
    source.ok_or(CommandError::text("ERR Invalid master port"))
}
