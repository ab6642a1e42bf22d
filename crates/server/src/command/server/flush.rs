//! `FLUSHALL` and `FLUSHDB`: remove all keys, or those of a database. Memory is freed quickly here, so
//! `ASYNC` and `SYNC` are the same.

use aryavarth_topology::Database;

use crate::command::definition::Command;
use crate::command::keywords::is_flush_mode;
use crate::data::all_keys;
use crate::data::context::{Context, Mode};
use crate::error::{CommandError, CommandResult};
use crate::resp::{Args, Reply};
use crate::session::Sender;
use crate::spec::arg;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("flushdb", flush_database)
        .arity(-1)
        .write()
        .about_all_keys()
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs(
            "Remove all keys from the current database",
            "1.0.0",
            "O(N) where N is the number of keys in the selected database",
        )
        .arguments(&[arg::one_of(
            "async",
            &[
                arg::token("async", "ASYNC").since("4.0.0"),
                arg::token("sync", "SYNC").since("6.2.0"),
            ],
        )
        .optional()]),
    Command::new("flushall", flush_all)
        .arity(-1)
        .write()
        .about_all_keys()
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs(
            "Remove all keys from all databases",
            "1.0.0",
            "O(N) where N is the total number of keys in all databases",
        )
        .arguments(&[arg::one_of(
            "async",
            &[
                arg::token("async", "ASYNC").since("4.0.0"),
                arg::token("sync", "SYNC").since("6.2.0"),
            ],
        )
        .optional()]),
];

/// `FLUSHALL [ASYNC|SYNC]`
fn flush_all(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let databases = cx.server().databases.all().collect();
    flush(cx, args, databases, reply)
}

/// `FLUSHDB [ASYNC|SYNC]`
fn flush_database(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let databases = vec![cx.turn.database];
    flush(cx, args, databases, reply)
}

fn flush(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    databases: Vec<Database>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if cx.session.sender == Sender::Node && args.is(1, "SHARDS") {
        return flush_shards(cx, args.from(2), databases, reply);
    }
    if !is_flush_mode(args.from(1)) {
        return Err(CommandError::Syntax);
    }
    if cx.mode == Mode::Transaction {
        all_keys::remove_in_transaction(cx, &databases)?;
        reply.ok();
        return Ok(());
    }
    let is_all = args.is(0, "FLUSHALL") || databases.len() > 1;
    cx.offload_ok(reply, move |server| {
        all_keys::remove(server, &databases)?;
        if is_all {
            crate::dump_files::schedule::after_flush(server);
        }
        Ok(())
    })
}

/// `FLUSHALL SHARDS shard …` of the node that follows a Redis. Fails unless this node leads
/// these shards, and knows that the cluster follows it.
fn flush_shards(
    cx: &mut Context<'_, '_>,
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
    cx.offload_ok(reply, move |server| all_keys::remove_of_shards(server, &databases, &shards))
}
