//! `REPLICAOF`, which replicates a Redis server until its clients have migrated to this one.

use std::sync::Arc;

use aryavarth_acl::spec::{CommandProperties, SpecialCommand, arg};
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_resp::{Args, Reply};

use crate::command::Command;
use crate::psync::replica::{self, ReplicaOfAction, ReplicaOfAddress};
use crate::run::ServerContext;
use crate::server::Server;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("replicaof", replica_of)
        .special_case(SpecialCommand::ReplicaOf)
        .property(CommandProperties::AUDITED)
        .arity(3)
        .writes_all_values()
        .flags("admin noscript stale no_async_loading loading")
        .docs(
            "Starts to follow a Redis; NO ONE ends that, and allows writes again",
            "5.0.0",
            "O(1); the data is copied in the background",
        )
        .arguments(&[SOURCE]),
    Command::new("slaveof", replica_of)
        .special_case(SpecialCommand::ReplicaOf)
        .property(CommandProperties::AUDITED)
        .arity(3)
        .writes_all_values()
        .flags("admin noscript stale no_async_loading loading")
        .docs("The older name of REPLICAOF", "1.0.0", "O(1); the data is copied in the background")
        .deprecated("5.0.0", "`REPLICAOF`")
        .arguments(&[SOURCE]),
];

const SOURCE: arg::Argument = arg::one_of(
    "source",
    &[
        arg::block("host-port", &[arg::string("host"), arg::integer("port")]),
        arg::block("no-one", &[arg::token("no", "NO"), arg::token("one", "ONE")]),
    ],
);

/// `REPLICAOF host port`, `REPLICAOF NO ONE` or `REPLICAOF KEEP DATA`
fn replica_of(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let server = cx.server();
    let is_end = args.matches_keyword(1, "NO") && args.matches_keyword(2, "ONE");
    if is_end
        && !server.replica.is_read_only()
        && (server.cluster.is_none() || cx.mode == CommandMode::Transaction)
    {
        reply.ok();
        return Ok(());
    }
    if cx.mode == CommandMode::Transaction && !cx.turn.may_change_role {
        // Changing the role here would deadlock: the change waits for pending writes, and those
        // writes wait for this transaction.
        return Err(CommandError::text(
            "ERR a transaction with REPLICAOF may also have only CONFIG, CLIENT KILL and PING",
        ));
    }
    let order = match args.matches_keyword(1, "KEEP") && args.matches_keyword(2, "DATA") {
        true => ReplicaOfAction::EndIfWhole,
        false if is_end => ReplicaOfAction::End,
        false => ReplicaOfAction::Follow(parse(&args)?),
    };
    if cx.mode == CommandMode::Transaction {
        cx.turn.access.with_paused_reader(|| change_replication_source(server, order))?;
        reply.ok();
        return Ok(());
    }
    cx.offload_and_reply_ok(reply, move |server| change_replication_source(server, order))
}

/// Applies a `REPLICAOF` request. A saved `replicaof` setting would replace a standalone server's
/// data at the next startup, so `KEEP DATA` removes it from the configuration file. `NO ONE` leaves
/// the file unchanged, as in Redis.
fn change_replication_source(server: &Arc<Server>, order: ReplicaOfAction) -> CommandResult {
    let is_single = server.cluster.is_none();
    if is_single && matches!(order, ReplicaOfAction::EndIfWhole) {
        server.config.remove_saved_replicaof().map_err(|why| {
            CommandError::from_reason(format!(
                "The next start would replace the data, because of the setting replicaof: {why}. \
                 Remove it there. For an option or a variable, send REPLICAOF NO ONE instead, and \
                 remove it before the next start"
            ))
        })?;
    }
    let is_end = matches!(order, ReplicaOfAction::End);
    replica::replica_of(server, order)?;
    if is_single && is_end && server.config.would_start_as_replica() {
        tracing::warn!(
            "replication will resume at the next startup: remove replicaof, or send CONFIG REWRITE"
        );
    }
    Ok(())
}

fn parse(args: &Args<'_>) -> Result<ReplicaOfAddress, CommandError> {
    let host =
        std::str::from_utf8(&args[1]).ok().filter(|host| !host.contains(char::is_whitespace));
    let port = std::str::from_utf8(&args[2]).ok();
    let source =
        host.zip(port).and_then(|(host, port)| ReplicaOfAddress::parse(&format!("{host} {port}")));
    source.ok_or(CommandError::text("ERR Invalid master port"))
}
