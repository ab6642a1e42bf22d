//! `FLUSHALL` and `FLUSHDB`, which remove the keys of all databases or of one. `ASYNC` and `SYNC`
//! behave identically because this server frees memory quickly.

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_commands::keywords::is_valid_flush_mode;
use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::all_keys;
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_resp::{Args, Reply};
use aryavarth_topology::Database;

use crate::command::Command;
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("flushdb", flush_database)
        .special_case(SpecialCommand::FlushDb)
        .only_removes()
        .arity(-1)
        .flags("write")
        .keyspace_wide()
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs(
            "Empties this connection's database",
            "1.0.0",
            "O(N) for N keys; other writes wait meanwhile",
        )
        .arguments(&[MODE]),
    Command::new("flushall", flush_all)
        .special_case(SpecialCommand::FlushAll)
        .only_removes()
        .arity(-1)
        .flags("write")
        .keyspace_wide()
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs("Empties every database", "1.0.0", "O(N) for N keys; other writes wait meanwhile")
        .arguments(&[MODE]),
];

const MODE: Argument = arg::one_of(
    "async",
    &[arg::token("async", "ASYNC").since("4.0.0"), arg::token("sync", "SYNC").since("6.2.0")],
)
.optional();

/// `FLUSHALL [ASYNC|SYNC]`
fn flush_all(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let databases = cx.server().data.databases().all().collect();
    flush(cx, args, databases, reply)
}

/// `FLUSHDB [ASYNC|SYNC]`
fn flush_database(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let databases = vec![cx.turn.access.database()];
    flush(cx, args, databases, reply)
}

fn flush(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    databases: Vec<Database>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if cx.session.request_origin() == RequestOrigin::Node && args.matches_keyword(1, "SHARDS") {
        return flush_shards(cx, args.starting_at(2), databases, reply);
    }
    if !is_valid_flush_mode(args.starting_at(1)) {
        return Err(CommandError::Syntax);
    }
    let is_all = cx.spec.special == SpecialCommand::FlushAll || databases.len() > 1;
    if cx.mode == CommandMode::Transaction {
        all_keys::remove_all_in_transaction(&mut cx.data_context(), &databases)?;
        if is_all {
            // Schedule the save instead of running it now, because it cannot start until the
            // transaction or script has finished.
            cx.server().checkpoints.request_save();
        }
        reply.ok();
        return Ok(());
    }
    // Keep the indexes when replaying a replication source or a backup, which manage index
    // definitions with separate commands.
    let drops_indexes =
        databases.contains(&Database::FIRST) && !cx.session.request_origin().is_trusted();
    cx.offload_and_reply_ok(reply, move |server| {
        crate::databases::flush::flush_databases(server, &databases)?;
        if drops_indexes
            && server
                .catalog
                .current_catalog(&server.data)
                .is_ok_and(|it| !it.indexes.is_empty() || !it.dictionaries.is_empty())
        {
            server.catalog.apply_change(&server.data, &server.primary, |catalog| {
                catalog.indexes.clear();
                catalog.dictionaries.clear();
                Ok(())
            })?;
        }
        if is_all {
            crate::rdb_files::schedule::save_after_flush(server);
        }
        Ok(())
    })
}

/// Handles the internal command `FLUSHALL SHARDS shard …`. When the cluster replicates a Redis
/// server, the node that runs the replication sends this command. Fails unless this node leads the
/// listed shards and knows that the cluster is acting as a replica.
fn flush_shards(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    databases: Vec<Database>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let shards: Vec<Vec<u8>> = args.iter().map(<[u8]>::to_vec).collect();
    if !cx.server().replica.is_read_only() {
        return Err(CommandError::text(
            "TRYAGAIN This node does not know yet what the cluster follows",
        ));
    }
    cx.offload_and_reply_ok(reply, move |server| {
        crate::databases::flush::flush_as_leader(
            &server.data,
            &server.notifier,
            &databases,
            &shards,
        )
    })
}
