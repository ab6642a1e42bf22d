//! `FLUSHALL` and `FLUSHDB`: remove all keys, or those of a database. Memory is freed quickly here, so
//! `ASYNC` and `SYNC` are the same.

use aryavarth_acl::spec::Special;
use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_commands::keywords::is_flush_mode;
use aryavarth_keyspace::Sender;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::all_keys;
use aryavarth_keyspace::handles::context::Mode;
use aryavarth_resp::{Args, Reply};
use aryavarth_topology::Database;

use crate::command::Command;
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("flushdb", flush_database)
        .special(Special::FlushDb)
        .only_removes()
        .arity(-1)
        .flags("write")
        .about_all_keys()
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs(
            "Empties this connection's database",
            "1.0.0",
            "O(N) for N keys; other writes wait meanwhile",
        )
        .arguments(&[MODE]),
    Command::new("flushall", flush_all)
        .special(Special::FlushAll)
        .only_removes()
        .arity(-1)
        .flags("write")
        .about_all_keys()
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
    if cx.session.sender() == Sender::Node && args.is(1, "SHARDS") {
        return flush_shards(cx, args.from(2), databases, reply);
    }
    if !is_flush_mode(args.from(1)) {
        return Err(CommandError::Syntax);
    }
    let is_all = cx.spec.special == Special::FlushAll || databases.len() > 1;
    if cx.mode == Mode::Transaction {
        all_keys::remove_in_transaction(&mut cx.data(), &databases)?;
        if is_all {
            // The save cannot begin before the transaction or script has ended.
            cx.server().checkpoints.request_save();
        }
        reply.ok();
        return Ok(());
    }
    // A source or a backup has the definitions of its indexes as commands of their own.
    let drops_indexes = databases.contains(&Database::FIRST) && !cx.session.sender().is_trusted();
    cx.offload_ok(reply, move |server| {
        crate::databases::flush::remove(server, &databases)?;
        if drops_indexes
            && server.catalog.current(&server.data).is_ok_and(|it| !it.indexes.is_empty())
        {
            server.catalog.change(&server.data, &server.primary, |catalog| {
                catalog.indexes.clear();
                Ok(())
            })?;
        }
        if is_all {
            crate::rdb_files::schedule::after_flush(server);
        }
        Ok(())
    })
}

/// `FLUSHALL SHARDS shard …` of the node that follows a Redis. Fails unless this node leads
/// these shards, and knows that the cluster follows it.
fn flush_shards(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    databases: Vec<Database>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let shards: Vec<Vec<u8>> = args.iter().map(<[u8]>::to_vec).collect();
    if !cx.server().replica.refuses_writes() {
        return Err(CommandError::text(
            "TRYAGAIN This node does not know yet what the cluster follows",
        ));
    }
    cx.offload_ok(reply, move |server| {
        crate::databases::flush::remove_of_shards(
            &server.data,
            &server.notifier,
            &databases,
            &shards,
        )
    })
}
