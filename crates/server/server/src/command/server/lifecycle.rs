//! Persistence and lifecycle commands: `LASTSAVE`, `SAVE`, `BGSAVE`, `BGREWRITEAOF`, `TIME` and
//! `SHUTDOWN`.
//!
//! Acknowledged writes are already in the log, so saving serves other purposes. `SAVE` and `BGSAVE`
//! write an index checkpoint, which speeds up the next startup, and an RDB file for backups or for
//! migrating back to Redis.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_acl::spec::{CommandProperties, ExecutingNode, SpecialCommand, arg};
use aryavarth_keyspace::Shutdown;
use aryavarth_keyspace::error::{CommandError, CommandResult, IN_TRANSACTION};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_node::IncompleteCopyError;
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::{ShutdownFlag, ShutdownFlags};

use crate::command::Command;
use crate::proxy::replicated::ReplicatedServerState;
use crate::psync::primary::rewrite;
use crate::psync::primary::shutdown_wait;
use crate::rdb_files::state::SaveInProgressError;
use crate::rdb_files::{self, ShutdownBehavior, names};
use crate::run::ServerContext;
use crate::stop;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("lastsave", last_save)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(1)
        .flags("fast loading stale")
        .categories("admin dangerous")
        .tips(&["nondeterministic_output"])
        .docs("Returns when the last save succeeded, in seconds since 1970", "1.0.0", "O(1)"),
    Command::new("save", save).arity(1).flags("admin noscript no_async_loading no_multi").docs(
        "Writes a checkpoint and, except in a sharded cluster, the RDB file",
        "1.0.0",
        "O(N) for N bytes of data, on another thread",
    ),
    Command::new("bgsave", background_save)
        .arity(-1)
        .flags("admin noscript no_async_loading")
        .docs(
            "Begins a SAVE in the background; with TO, copies the store to a directory",
            "1.0.0",
            "O(N) for N bytes of data, on another thread",
        )
        .arguments(&[
            arg::token("schedule", "SCHEDULE").optional().since("3.2.2"),
            arg::string("directory").token("TO").optional(),
        ]),
    Command::new("bgrewriteaof", rewrite_log)
        .arity(1)
        .flags("admin noscript no_async_loading")
        .docs(
            "Begins to write the append-only files of a Redis, for a copy",
            "1.0.0",
            "O(N) for N bytes of data, on another thread",
        ),
    Command::new("time", time)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(1)
        .flags("fast loading stale")
        .node_independent()
        .tips(&["nondeterministic_output"])
        .docs("Reads the server's clock, as seconds since 1970 and microseconds", "2.6.0", "O(1)"),
    Command::new("shutdown", shutdown)
        .special_case(SpecialCommand::Shutdown)
        .runs_on(ExecutingNode::Node)
        .property(CommandProperties::AUDITED)
        .arity(-1)
        .flags("admin noscript loading stale no_multi allow_busy")
        .docs(
            "Ends the server gracefully",
            "1.0.0",
            "O(N) for N bytes of data, if it writes the RDB file",
        )
        .arguments(&[
            arg::one_of(
                "nosave_save",
                &[arg::token("nosave", "NOSAVE"), arg::token("save", "SAVE")],
            )
            .optional(),
            arg::token("now", "NOW").optional().since("7.0.0"),
            arg::token("force", "FORCE").optional().since("7.0.0"),
            arg::token("abort", "ABORT").optional().since("7.0.0"),
        ]),
];

/// `LASTSAVE`
fn last_save(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(cx.server().checkpoints.last_save.load(Ordering::Relaxed) as i64);
    Ok(())
}

/// Maximum length of a path, in bytes.
const MAX_PATH: usize = 4096;

const BUSY: CommandError = CommandError::text("ERR Background save already in progress");

/// `SAVE`
pub(crate) fn save(
    cx: &mut ServerContext<'_, '_>,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cx.server().checkpoints.begin().map_err(|SaveInProgressError| BUSY)?;
    cx.offload_and_reply_ok(reply, |server| rdb_files::save(server, ShutdownBehavior::Abort))
}

/// `BGSAVE [SCHEDULE]`, or `BGSAVE TO directory`, which copies the store.
fn background_save(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args.len() == 3 && args.matches_keyword(1, "TO") {
        return back_up(cx, &args[2], reply);
    }
    if args.len() > 2 || (args.len() == 2 && !args.matches_keyword(1, "SCHEDULE")) {
        return Err(CommandError::Syntax);
    }
    let server = cx.server();
    server.checkpoints.begin().map_err(|SaveInProgressError| BUSY)?;
    let own = Arc::clone(server);
    // Use a dedicated thread, so that writing a large file does not delay other background jobs.
    let started = std::thread::Builder::new().name("aryavarth-save".to_owned()).spawn(move || {
        // The result can be ignored because `save` logs any failure and `INFO` reports it.
        let _ = rdb_files::save(&own, ShutdownBehavior::Abort);
    });
    if let Err(error) = started {
        server.checkpoints.end(Err(format!("cannot start a thread: {error}")));
        return Err(CommandError::new(format!("ERR cannot start a thread: {error}")));
    }
    reply.simple_string("Background saving started");
    Ok(())
}

/// Copies the store into an empty or nonexistent directory while writes continue.
fn back_up(
    cx: &mut ServerContext<'_, '_>,
    directory: &[u8],
    reply: &mut Reply<'_>,
) -> CommandResult {
    if cx.mode == CommandMode::Transaction {
        // Copying the store can take a long time, so it is not allowed inside a transaction, where
        // it would block all other writers.
        return Err(IN_TRANSACTION);
    }
    let directory = std::str::from_utf8(directory);
    let directory = directory.map_err(|_| CommandError::text("ERR the directory must be UTF-8"))?;
    if directory.is_empty() {
        return Err(CommandError::text("ERR name a directory that is empty or missing"));
    }
    if aryavarth_settings::is_url(directory) {
        return Err(CommandError::text(
            "ERR BGSAVE TO needs a local directory: the setting backup-to writes to object storage",
        ));
    }
    if directory.len() > MAX_PATH {
        return Err(CommandError::text("ERR the path of the directory is too long"));
    }
    let directory = PathBuf::from(directory);
    let client = cx.session.client().origin().clone();
    let written = cx.data_context().propose_open_batches();
    cx.offload_and_reply_ok(reply, move |server| {
        let directory = names::resolve_copy_target(&server.config.snapshot(), &client, &directory)?;
        server.data.await_batches(&written)?;
        let last_load = server.loading.ended.load(Ordering::Relaxed);
        let report =
            server.copy_full_dataset(&directory).map_err(|why| not_whole(why, &directory))??;
        if server.loading.is_active() || server.loading.ended.load(Ordering::Relaxed) != last_load {
            let path = directory.display();
            let text = format!("TRYAGAIN the data was replaced meanwhile; {path} is no backup");
            return Err(CommandError::new(text));
        }
        tracing::info!(
            directory = %directory.display(),
            segments = report.segments,
            bytes = report.bytes,
            "backup written"
        );
        Ok(())
    })
}

fn not_whole(why: IncompleteCopyError, directory: &Path) -> CommandError {
    if let IncompleteCopyError::Part { .. } = why {
        return CommandError::from_reason(why);
    }
    CommandError::new(format!(
        "TRYAGAIN {why}; try again, or on another node. If there is anything in {} now, it is no backup",
        directory.display()
    ))
}

/// `BGREWRITEAOF`
fn rewrite_log(
    cx: &mut ServerContext<'_, '_>,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    rewrite::start(cx.server())?;
    reply.simple_string("Background append only file rewriting started");
    Ok(())
}

/// `TIME`
fn time(_: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let now = aryavarth_base::clock::wall_clock_now();
    reply.array_header(2);
    reply.bulk(now.as_secs().to_string().as_bytes());
    reply.bulk(now.subsec_micros().to_string().as_bytes());
    Ok(())
}

/// `SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE] [ABORT]`
///
/// No option discards acknowledged writes. `SAVE` and `NOSAVE` override the `save` setting in
/// deciding whether to write an RDB file. `NOW` skips the wait for replicas, and `ABORT` cancels a
/// shutdown that is in that wait.
///
/// The connection is only closed after the final save and the transfer of this node's leaderships,
/// so that the client's next command reaches the new leader.
fn shutdown(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args.len() == 2 && args.matches_keyword(1, "ABORT") {
        if !shutdown_wait::abort(cx.server()) {
            return Err(CommandError::text("ERR No shutdown in progress."));
        }
        reply.ok();
        return Ok(());
    }
    let flag = |word: &[u8]| match word.to_ascii_lowercase().as_slice() {
        b"save" => Some(ShutdownFlag::Save),
        b"nosave" => Some(ShutdownFlag::NoSave),
        b"now" => Some(ShutdownFlag::Now),
        b"force" => Some(ShutdownFlag::Force),
        _ => None,
    };
    let flags = args.iter().skip(1).map(flag).collect::<Option<Vec<_>>>();
    let flags = flags.and_then(ShutdownFlags::new).ok_or(CommandError::Syntax)?;
    // Keep the connection open until the shutdown completes. The exception is a cluster node that
    // has no file to save, because other nodes can already serve the client.
    let server = cx.server();
    let has_save_points = !server.config.snapshot().save.is_empty();
    if server.cluster.is_none() || has_save_points || flags.contains(ShutdownFlag::Save) {
        server.shutdown_clients.add(cx.session.client().id());
    }
    if stop::must_wait_for_replicas(cx.server(), &flags) {
        // Close the connection only if the shutdown proceeds, so that it survives a
        // `SHUTDOWN ABORT`.
        let client = Arc::clone(cx.session.client());
        return cx.offload(reply, move |server, _| {
            stop::run(server, &flags).map(|()| server.workers.kill_client(&client))
        });
    }
    cx.session.close();
    let saves = flags.contains(ShutdownFlag::Save);
    if !saves {
        stop::finish_shutdown(cx.server(), &flags, None)?;
        if cx.server().cluster.is_none() {
            return Ok(());
        }
    }
    cx.offload(reply, move |server, _| {
        if saves {
            stop::finish_shutdown(server, &flags, None)?;
        }
        await_handover(server.data.shutdown_signal(), server.replicated.as_ref());
        Ok(())
    })
}

/// Maximum time for which `SHUTDOWN` waits for the transfer of leaderships.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// Blocks until this stopping node no longer leads any shard and no follower tunnels clients to it.
fn await_handover(shutdown: &Shutdown, replicated: Option<&ReplicatedServerState>) {
    shutdown.await_closing(HANDOVER_TIMEOUT);
    replicated.into_iter().for_each(ReplicatedServerState::wait_for_links_to_close);
}

#[cfg(test)]
mod tests {
    use crate::rdb_files::state::Checkpoints;

    #[test]
    fn one_checkpoint_at_a_time() {
        let checkpoints = Checkpoints::default();
        checkpoints.begin().unwrap();
        assert!(checkpoints.begin().is_err() && checkpoints.is_in_progress());
        checkpoints.end(Err("no room".to_owned()));
        assert!(!checkpoints.is_in_progress() && !checkpoints.last_save_succeeded());
        checkpoints.begin().unwrap();
        checkpoints.end(Ok(()));
        assert!(checkpoints.save_count() == 1 && checkpoints.last_save_succeeded());
    }
}
