//! `DUMPDATA`: how `aryavarth backup` reads a shard, or a single server.
//!
//! ```text
//!  BEGIN slot [COPY] ─▶ shard, first slot, last slot, time, settings      MOVED: another node leads the shard
//!  NEXT              ─▶ database, command, database, command, …           again and again; may be empty
//!  NEXT              ─▶ the number of keys: the end
//!  GENERATION        ─▶ a text that changes when the data of a sharded cluster is replaced
//! ```
//!
//! After `SNAPSHOTENDED`, the client begins again with `COPY`. A dump ends with its connection.

use std::sync::Arc;

use aryavarth_acl::spec::arg;
use aryavarth_cluster::NoBackup;
use aryavarth_connections::session::dump::{Next, SharedDump};
use aryavarth_data::error::{CommandError, CommandResult, parse_integer};
use aryavarth_resp::{Args, Reply};
use aryavarth_topology::Slot;

use crate::backup::settings_of_data;
use crate::backup::shard_dump::{self, Stopped};
use crate::command::Command;
use crate::rdb_files::Basis;
use crate::replacement;
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::new("dumpdata", dump_data)
    .arity(-2)
    .reads_all_values()
    .flags("admin noscript no_multi")
    .docs(
        "Reads the shard of a slot as of one moment, in parts, for `aryavarth backup`",
        "7.2.0",
        "O(N) for N bytes of a part",
    )
    .arguments(&[arg::one_of(
        "step",
        &[
            arg::block(
                "begin",
                &[
                    arg::token("begin", "BEGIN"),
                    arg::integer("slot"),
                    arg::token("copy", "COPY").optional(),
                ],
            ),
            arg::token("next", "NEXT"),
            arg::token("generation", "GENERATION"),
        ],
    )])];

/// `DUMPDATA BEGIN slot [COPY]`, `DUMPDATA NEXT`, `DUMPDATA GENERATION`
fn dump_data(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    match args.len() {
        3 if args.is(1, "BEGIN") => begin(cx, slot(&args[2])?, Basis::Snapshot, reply),
        4 if args.is(1, "BEGIN") && args.is(3, "COPY") => {
            begin(cx, slot(&args[2])?, Basis::Copy, reply)
        }
        2 if args.is(1, "NEXT") => next(cx, reply),
        2 if args.is(1, "GENERATION") => {
            reply.bulk(
                replacement::generation(cx.server().cluster.as_deref())
                    .unwrap_or_default()
                    .as_bytes(),
            );
            Ok(())
        }
        _ => Err(CommandError::Syntax),
    }
}

fn slot(word: &[u8]) -> Result<Slot, CommandError> {
    let slot = u16::try_from(parse_integer(word)?).ok().and_then(Slot::new);
    slot.ok_or(CommandError::text("ERR Invalid or out of range slot"))
}

fn begin(
    cx: &mut ServerContext<'_, '_>,
    slot: Slot,
    basis: Basis,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let shared = SharedDump::default();
    cx.session.dump = Some(Arc::clone(&shared));
    let written = cx.data().propose_gathered();
    cx.offload(reply, move |server, reply| {
        server.data.await_all(&written)?;
        let dump = shard_dump::begin(server, slot, basis).map_err(|why| match why {
            Stopped::Shard(NoBackup::Elsewhere(address)) => {
                CommandError::new(format!("MOVED {slot} {}:{}", address.host(), address.port()))
            }
            other => stopped(other),
        })?;
        tracing::info!(shard = %dump.shard, ?basis, "backup of a shard started");
        reply.array(5);
        for number in [dump.shard.0, *dump.slots.start(), *dump.slots.end()] {
            reply.integer(number.into());
        }
        reply.integer(dump.time.cast_signed());
        reply.bulk(settings_of_data(&server.config).as_bytes());
        *shared.lock() = Some(dump);
        Ok(())
    })
}

fn next(cx: &mut ServerContext<'_, '_>, reply: &mut Reply<'_>) -> CommandResult {
    const NONE: CommandError = CommandError::text("ERR no dump is running: send DUMPDATA BEGIN");
    let shared = cx.session.dump.clone().ok_or(NONE)?;
    cx.offload(reply, move |server, reply| {
        let dump = shared.lock().take().ok_or(NONE)?;
        match shard_dump::next(&dump, &server.data).map_err(stopped)? {
            Next::Commands(commands) => {
                reply.array(2 * commands.len());
                for (database, command) in commands {
                    reply.integer(database.0.into());
                    reply.bulk(&command);
                }
                *shared.lock() = Some(dump);
            }
            Next::End { keys } => reply.integer(keys.cast_signed()),
        }
        Ok(())
    })
}

fn stopped(why: Stopped) -> CommandError {
    let code = match &why {
        Stopped::SnapshotEnded => "SNAPSHOTENDED",
        Stopped::Shard(NoBackup::NoCluster | NoBackup::Leaderless(_)) => "CLUSTERDOWN",
        // Also after corruption, which a cluster repairs from other replicas.
        _ => "TRYAGAIN",
    };
    CommandError::new(format!("{code} {why}; begin the backup of this shard again"))
}
