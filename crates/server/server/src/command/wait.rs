//! `WAIT` and `WAITAOF`, which block until earlier writes are replicated or synced to disk.
//!
//! ```text
//!  standalone   commit ─▶ send REPLCONF GETACK ─▶ wait for replicas, including any that connect
//!  sharded      commit on a quorum ─▶ wait for additional followers until the timeout
//!  replicated   like a sharded cluster, but PSYNC replicas also count as followers
//! ```
//!
//! In a cluster, an acknowledged write has already reached a quorum, so `WAIT` is only needed by
//! clients that require more copies than that.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_acl::spec::arg;
use aryavarth_base::clock;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_keyspace::handles::context::{CommandMode, DeferredWork};
use aryavarth_keyspace::handles::waiting::BlockTimeout;
use aryavarth_node::ClusterHandle;
use aryavarth_resp::{Args, Reply};

use crate::command::Command;
use crate::psync::primary::feed::PendingWaitCommand;
use crate::psync::primary::upkeep;
use crate::run::ServerContext;
use crate::run::earlier_writes::{AckCountMode, PriorWritesBarrier, ShardLogPositions};

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("wait", wait)
        .arity(3)
        .flags("blocking")
        .node_independent()
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .docs(
            "Waits until enough replicas have this connection's writes, and counts them",
            "3.0.0",
            "O(1), and the wait",
        )
        .arguments(&[arg::integer("numreplicas"), arg::integer("timeout")]),
    Command::new("waitaof", wait_aof)
        .arity(4)
        .flags("blocking")
        .node_independent()
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .docs(
            "Waits until this connection's writes are on disk, here and on replicas",
            "7.2.0",
            "O(1), and the wait",
        )
        .arguments(&[
            arg::integer("numlocal"),
            arg::integer("numreplicas"),
            arg::integer("timeout"),
        ]),
];

/// `WAIT numreplicas timeout`: replies with the number of followers that have all earlier writes.
fn wait(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let replicas = parse_integer(&args[1])?;
    let longest = BlockTimeout::parse_millis(&args[2])?.duration();
    let Some(cluster) = &cx.server().cluster else {
        return wait_for_replicas(cx, replicas, longest, reply);
    };
    if cx.mode == CommandMode::Transaction {
        reply.unsigned_integer(
            ShardLogPositions::capture(cluster).caught_up_follower_count(cluster)
                + current_replicas(cx),
        );
        return Ok(());
    }
    let awaited = PriorWritesBarrier::from_context(cx, replicas, longest);
    let protocol = cx.session.protocol();
    answer_later(cx, cluster, longest, async move {
        let mut bytes = Vec::new();
        let reached = awaited.wait_for_replicas(AckCountMode::Anywhere).await;
        Reply::new(&mut bytes, protocol).integer(reached);
        bytes
    });
    Ok(())
}

/// Implements `WAIT` on a standalone server.
fn wait_for_replicas(
    cx: &mut ServerContext<'_, '_>,
    replicas: i64,
    longest: Option<Duration>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if cx.server().replica.is_read_only() {
        return Err(CommandError::text("ERR WAIT cannot be used with replica instances"));
    }
    let feed = &cx.server().primary.feed;
    if cx.mode == CommandMode::Transaction || replicas <= 0 && !feed.is_enabled() {
        reply.unsigned_integer(current_replicas(cx));
        return Ok(());
    }
    upkeep::start_maintenance_thread(cx.server()).map_err(CommandError::from_reason)?;
    cx.after = Some(DeferredWork::Task);
    cx.session.client().begin_replica_wait(longest);
    feed.register_wait_command(PendingWaitCommand {
        client: Arc::clone(cx.session.client()),
        written: cx.data_context().propose_open_batches(),
        offset: None,
        wanted: usize::try_from(replicas).unwrap_or(0),
        until: longest.map(|longest| clock::monotonic_now() + longest),
    });
    Ok(())
}

/// Returns the number of replicas that have acknowledged all writes so far, or 0 if any write is
/// still uncommitted.
fn current_replicas(cx: &mut ServerContext<'_, '_>) -> usize {
    let feed = &cx.server().primary.feed;
    if feed.is_enabled() && cx.data_context().all_writes_committed() {
        feed.count_acked_replicas(feed.last_change_offset())
    } else {
        0
    }
}

/// `WAITAOF numlocal numreplicas timeout`: replies with whether all earlier writes are synced
/// locally, and with the number of followers that have synced them. A `numlocal` of 1 triggers a
/// sync of the log.
fn wait_aof(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let local = parse_integer(&args[1])?;
    if !(0..=1).contains(&local) {
        return Err(CommandError::text("ERR value is out of range, value must between 0 and 1"));
    }
    let replicas = parse_integer(&args[2])?;
    if replicas < 0 {
        return Err(CommandError::text("ERR value is out of range, must be positive"));
    }
    let longest = BlockTimeout::parse_millis(&args[3])?.duration();
    if let Some(cluster) = &cx.server().cluster {
        return wait_for_disks(cx, cluster, (replicas, longest), reply);
    }
    if local == 1 && cx.server().transience.is_transient() {
        return Err(CommandError::text(
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        ));
    }
    if local == 0 || cx.mode == CommandMode::Transaction {
        let synced = is_synced(cx);
        answer(reply, synced, 0);
        return Ok(());
    }
    let awaited = PriorWritesBarrier::from_context(cx, 0, longest);
    cx.offload(reply, move |_, reply| {
        answer(reply, awaited.sync_now(), 0);
        Ok(())
    })
}

/// Implements `WAITAOF` in a cluster. Committed writes are already synced on a quorum, and this
/// also syncs them on the local node.
fn wait_for_disks(
    cx: &mut ServerContext<'_, '_>,
    cluster: &ClusterHandle,
    (replicas, longest): (i64, Option<Duration>),
    reply: &mut Reply<'_>,
) -> CommandResult {
    if cx.mode == CommandMode::Transaction {
        // Report the local log as not synced. A quorum has synced the writes, but this node may not
        // be part of it, and a transaction cannot wait for a local sync.
        answer(
            reply,
            false,
            ShardLogPositions::capture(cluster).caught_up_follower_count(cluster) as i64,
        );
        return Ok(());
    }
    let awaited = PriorWritesBarrier::from_context(cx, replicas, longest);
    let protocol = cx.session.protocol();
    answer_later(cx, cluster, longest, async move {
        let synced = awaited.sync().await;
        let mut bytes = Vec::new();
        let reached = awaited.wait_for_replicas(AckCountMode::Synced).await;
        answer(&mut Reply::new(&mut bytes, protocol), synced, reached);
        bytes
    });
    Ok(())
}

/// Blocks the client until the `reply` future has produced its reply.
fn answer_later(
    cx: &mut ServerContext<'_, '_>,
    cluster: &ClusterHandle,
    timeout: Option<Duration>,
    reply: impl Future<Output = Vec<u8>> + Send + 'static,
) {
    cx.after = Some(DeferredWork::Task);
    cx.session.client().begin_replica_wait(timeout);
    let worker = cx.turn.worker();
    let jobs = &cx.server().jobs;
    jobs.reply_from_task(&cluster.runtime, worker, cx.session, reply);
}

/// Returns whether all writes are known to be synced, without waiting.
fn is_synced(cx: &mut ServerContext<'_, '_>) -> bool {
    let is_quiet = cx.data_context().all_writes_committed();
    let server = cx.server();
    is_quiet && server.log.sync_queue.is_synced() && !server.transience.is_transient()
}

fn answer(reply: &mut Reply<'_>, synced: bool, replicas: i64) {
    reply.array_header(2);
    reply.integer(i64::from(synced));
    reply.integer(replicas);
}
