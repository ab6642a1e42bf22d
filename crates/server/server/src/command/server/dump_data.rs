//! `DUMPDATA`, the protocol through which `aryavarth backup` reads shards or a standalone server.
//!
//! ```text
//!  request             reply and effect
//!  BEGIN slot [COPY]   the shard's ID, first slot, last slot, timestamp and settings,
//!                      or MOVED if another node leads the shard
//!  HOLD [COPY]         those fields for every shard that this node leads; pauses writes
//!  RELEASE             OK; resumes writes
//!  NEXT                the next (database, command) pairs, possibly none,
//!                      or the number of keys once the end of a shard is reached
//! ```
//!
//! If the dump fails with `SNAPSHOTENDED`, the client starts over with the `COPY` option. Closing
//! the connection cancels the dump.

use aryavarth_acl::spec::{ExecutingNode, arg};
use aryavarth_connections::session::dump::ShardDumpPart;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_node::ShardBackupError;
use aryavarth_resp::{Args, Reply};
use aryavarth_topology::Slot;

use crate::backup::format_restore_settings;
use crate::backup::shard_dump::{self, ShardDumpError};
use crate::command::Command;
use crate::rdb_files::DumpSource;
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::new("dumpdata", dump_data)
    .runs_on(ExecutingNode::Leader)
    .arity(-2)
    .reads_all_values()
    .flags("admin noscript no_multi")
    .docs(
        "Reads shards as of one moment, in parts, for `aryavarth backup`",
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
            arg::block(
                "hold",
                &[arg::token("hold", "HOLD"), arg::token("copy", "COPY").optional()],
            ),
            arg::token("release", "RELEASE"),
            arg::token("next", "NEXT"),
        ],
    )])];

const NONE: CommandError = CommandError::text("ERR no dump is running: send DUMPDATA BEGIN");

/// `DUMPDATA BEGIN slot [COPY]`, `DUMPDATA HOLD [COPY]`, `DUMPDATA RELEASE`, `DUMPDATA NEXT`
fn dump_data(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    match args.len() {
        3 if args.matches_keyword(1, "BEGIN") => {
            begin(cx, Some(slot(&args[2])?), DumpSource::Snapshot, reply)
        }
        4 if args.matches_keyword(1, "BEGIN") && args.matches_keyword(3, "COPY") => {
            begin(cx, Some(slot(&args[2])?), DumpSource::Copy, reply)
        }
        2 if args.matches_keyword(1, "NEXT") => next(cx, reply),
        2 if args.matches_keyword(1, "HOLD") => begin(cx, None, DumpSource::Snapshot, reply),
        3 if args.matches_keyword(1, "HOLD") && args.matches_keyword(2, "COPY") => {
            begin(cx, None, DumpSource::Copy, reply)
        }
        // Run `RELEASE` inline rather than as a job, because every job thread might be waiting for
        // the paused write queues.
        2 if args.matches_keyword(1, "RELEASE") => {
            cx.session.dump().ok_or(NONE)?.lock().as_mut().ok_or(NONE)?.resume_writes();
            reply.ok();
            Ok(())
        }
        _ => Err(CommandError::Syntax),
    }
}

fn slot(word: &[u8]) -> Result<Slot, CommandError> {
    let slot = u16::try_from(parse_integer(word)?).ok().and_then(Slot::new);
    slot.ok_or(CommandError::text("ERR Invalid or out of range slot"))
}

/// Starts a dump, which pauses writes. If `slot` is given, only that slot's shard is dumped and
/// writes resume immediately. Otherwise, all shards that this node leads are dumped, and writes
/// stay paused until `RELEASE`.
fn begin(
    cx: &mut ServerContext<'_, '_>,
    slot: Option<Slot>,
    basis: DumpSource,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let shared = cx.session.begin_dump();
    let written = cx.data_context().propose_open_batches();
    cx.offload(reply, move |server, reply| {
        server.data.await_batches(&written)?;
        let shards = server.begin_backups(slot).map_err(|why| match (why, slot) {
            (ShardBackupError::Elsewhere(address), Some(slot)) => {
                CommandError::new(format!("MOVED {slot} {}:{}", address.host(), address.port()))
            }
            (other, _) => stopped(other),
        })?;
        let (mut dump, time) =
            shard_dump::pause_writes_and_dump(server, shards.clone(), basis).map_err(stopped)?;
        match slot {
            Some(_) => dump.resume_writes(),
            None => reply.array_header(shards.len()),
        }
        let settings = format_restore_settings(&server.config);
        for led in shards {
            reply.array_header(5);
            for number in [led.shard.0, *led.slots.start(), *led.slots.end()] {
                reply.integer(number.into());
            }
            reply.integer(time.cast_signed());
            reply.bulk(settings.as_bytes());
        }
        *shared.lock() = Some(dump);
        Ok(())
    })
}

fn next(cx: &mut ServerContext<'_, '_>, reply: &mut Reply<'_>) -> CommandResult {
    let shared = cx.session.dump().cloned().ok_or(NONE)?;
    cx.offload(reply, move |_, reply| {
        let mut dump = shared.lock().take().ok_or(NONE)?;
        match dump.next_part(shard_dump::HEARTBEAT).map_err(stopped)? {
            ShardDumpPart::Commands(commands) => {
                reply.array_header(2 * commands.len());
                for (database, command) in commands {
                    reply.integer(database.0.into());
                    reply.bulk(&command);
                }
            }
            ShardDumpPart::End { keys } => reply.integer(keys.cast_signed()),
        }
        *shared.lock() = Some(dump).filter(|it| !it.has_ended());
        Ok(())
    })
}

fn stopped(why: impl Into<ShardDumpError>) -> CommandError {
    let why = why.into();
    let code = match &why {
        // This error is not retryable, because another attempt would hit the same invalid key.
        ShardDumpError::InvalidKey(key) => return CommandError::from_reason(key),
        ShardDumpError::SnapshotEnded => "SNAPSHOTENDED",
        ShardDumpError::Shard(ShardBackupError::NoCluster | ShardBackupError::Leaderless(_)) => {
            "CLUSTERDOWN"
        }
        // Even corruption is worth a retry, because a cluster repairs it from other replicas.
        _ => "TRYAGAIN",
    };
    CommandError::new(format!("{code} {why}; begin the backup again"))
}
