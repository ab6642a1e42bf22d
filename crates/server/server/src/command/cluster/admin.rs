//! The `CLUSTER` subcommands for operators: `DRAIN`, `UNDRAIN`, `REMOVE`, `REBALANCE`, `TRANSFER`,
//! `INIT`, `MEET`, `REPLICATION-FACTOR`, `ENABLE-SHARDING`, `FINALIZE`, `RECOVER` and
//! `SET-ADDRESS`.
//!
//! A node can be specified by its ID or its name. A command replies `OK` once its request is in the
//! meta group's log, where it survives failures. The resulting replica moves can be followed with
//! `CLUSTER STATUS`.

use std::sync::Arc;

use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_node::{AdminRequest, ClusterNode, NodeError};
use aryavarth_resp::{Args, Reply};
use aryavarth_topology::{
    Address, META_GROUP, NodeId, ReplicationFactor, ShardCount, ShardId, Sharding,
};
use aryavarth_types::integer;

use super::{cluster, no_cluster_error, running_node};
use crate::cluster_adapters::command_error;
use crate::run::ServerContext;

/// Maximum length of the code that confirms a recovery.
const MAX_CODE_LENGTH: usize = 64;

/// Runs `work` with the cluster node on a background thread, and replies `OK` if it succeeds.
fn run_on_node(
    cx: &mut ServerContext<'_, '_>,
    reply: &mut Reply<'_>,
    work: impl FnOnce(&Arc<ClusterNode>) -> Result<(), NodeError> + Send + 'static,
) -> CommandResult {
    cx.offload_and_reply_ok(reply, move |server| {
        work(running_node(server.cluster.as_deref())?).map_err(command_error)
    })
}

fn submit_admin_request(
    cx: &mut ServerContext<'_, '_>,
    request: AdminRequest,
    reply: &mut Reply<'_>,
) -> CommandResult {
    run_on_node(cx, reply, move |node| node.execute_admin_request(request))
}

/// Resolves the argument at index `number` to a node ID.
fn node(cx: &ServerContext<'_, '_>, args: Args<'_>, number: usize) -> Result<u64, CommandError> {
    let view = cluster(cx)?.views.latest_view();
    Ok(super::node(
        &view.redis_view().ok_or_else(|| no_cluster_error(cx.server().cluster.as_deref()))?,
        &args[number],
    )?
    .0)
}

/// `CLUSTER DRAIN id [FORCE]`
pub(in crate::command) fn drain(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let node = node(cx, args, 2)?;
    let request = match args.len() {
        3 => AdminRequest::Drain(node),
        4 if args.matches_keyword(3, "FORCE") => AdminRequest::DrainForced(node),
        _ => return Err(CommandError::Syntax),
    };
    submit_admin_request(cx, request, reply)
}

/// `CLUSTER UNDRAIN id`
pub(in crate::command) fn undrain(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let node = node(cx, args, 2)?;
    submit_admin_request(cx, AdminRequest::Undrain(node), reply)
}

/// `CLUSTER REMOVE id [FORCE|LOST]`
pub(in crate::command) fn remove(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let node = node(cx, args, 2)?;
    let request = match args.len() {
        3 => AdminRequest::Remove(node),
        4 if args.matches_keyword(3, "FORCE") => AdminRequest::RemoveForced(node),
        4 if args.matches_keyword(3, "LOST") => AdminRequest::RemoveLost(node),
        _ => return Err(CommandError::Syntax),
    };
    submit_admin_request(cx, request, reply)
}

/// `CLUSTER SET-ADDRESS id ip:port`: confirms that a node has moved to a new address. Only numeric
/// IDs are accepted, because a removed node no longer has a name but may still be needed for a
/// recovery.
pub(in crate::command) fn set_address(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cluster(cx)?;
    let node = NodeId(u64::try_from(parse_integer(&args[2])?).unwrap_or(0));
    let peer = std::str::from_utf8(&args[3]).ok().and_then(|text| text.parse().ok());
    let peer = peer.ok_or(CommandError::text("ERR the peer address must have the form IP:PORT"))?;
    run_on_node(cx, reply, move |cluster_node| cluster_node.set_address(node, peer))
}

/// `CLUSTER REBALANCE`
pub(in crate::command) fn rebalance(
    cx: &mut ServerContext<'_, '_>,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cluster(cx)?;
    submit_admin_request(cx, AdminRequest::Rebalance, reply)
}

/// `CLUSTER RECOVER [CONFIRM code]`: replies with the recovery plan and the code needed to confirm
/// it.
pub(in crate::command) fn recover(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cluster(cx)?;
    let code = match args.len() {
        2 => None,
        4 if args.matches_keyword(2, "CONFIRM") && args[3].len() <= MAX_CODE_LENGTH => {
            Some(String::from_utf8_lossy(&args[3]).into_owned())
        }
        _ => return Err(CommandError::Syntax),
    };
    cx.offload(reply, move |server, reply| {
        let node = running_node(server.cluster.as_deref())?;
        let recovery =
            node.runtime_handle().block_on(aryavarth_node::recover(node, code.as_deref()));
        let recovery = recovery.map_err(command_error)?;
        reply.array_header(recovery.lines.len() + 1);
        recovery.lines.iter().for_each(|line| reply.bulk(line.as_bytes()));
        let last = match code {
            Some(_) => "recovered".to_owned(),
            None => format!(
                "nothing was changed; to proceed: CLUSTER RECOVER CONFIRM {}",
                recovery.code
            ),
        };
        reply.bulk(last.as_bytes());
        Ok(())
    })
}

/// `CLUSTER FINALIZE`
pub(in crate::command) fn finalize(
    cx: &mut ServerContext<'_, '_>,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cluster(cx)?;
    submit_admin_request(cx, AdminRequest::Finalize, reply)
}

/// `CLUSTER ENABLE-SHARDING`
pub(in crate::command) fn enable_sharding(
    cx: &mut ServerContext<'_, '_>,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cluster(cx)?;
    if !cx.server().data.is_sharded() {
        return Err(CommandError::text(
            "ERR first restart all nodes, one by one, with --cluster instead of --replicated",
        ));
    }
    submit_admin_request(cx, AdminRequest::EnableSharding, reply)
}

/// `CLUSTER TRANSFER shard|ALL id`
pub(in crate::command) fn transfer(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let to = node(cx, args, 3)?;
    let shard = if args.matches_keyword(2, "ALL") { None } else { Some(shard(cx, &args[2])?.0) };
    submit_admin_request(cx, AdminRequest::Transfer { shard, to }, reply)
}

/// Parses a shard number, where 0 denotes the meta group.
fn shard(cx: &ServerContext<'_, '_>, word: &[u8]) -> Result<ShardId, CommandError> {
    let shards = cluster(cx)?.shards.slots().shard_map();
    let shards = shards.ok_or_else(|| no_cluster_error(cx.server().cluster.as_deref()))?;
    let number = parse_integer(word)?;
    let shard = u16::try_from(number).ok().map(ShardId);
    shard.filter(|shard| *shard == META_GROUP || shards.has_shard(*shard)).ok_or_else(|| {
        if !cx.server().data.is_sharded() {
            return CommandError::text(
                "ERR A replicated server has one leader: name only ALL and the node",
            );
        }
        let numbers: Vec<_> = shards.shards().map(|shard| shard.to_string()).collect();
        let numbers = numbers.join(" ");
        CommandError::new(format!("ERR Unknown shard: they are {META_GROUP} {numbers}"))
    })
}

/// `CLUSTER INIT ALONE` or `CLUSTER INIT [SHARDS count] [REPLICATION-FACTOR n]`. The second form
/// replies with the number of nodes in the `join` list.
pub(in crate::command) fn init(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cluster(cx)?;
    if args.len() == 3 && args.matches_keyword(2, "ALONE") {
        let found = |node: &Arc<ClusterNode>| {
            node.init_single_node(Sharding::DEFAULT, ReplicationFactor::Three)
        };
        return run_on_node(cx, reply, found);
    }
    if args.len() > 6 || !args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let mut shards = Sharding::DEFAULT;
    let mut replicas = ReplicationFactor::Three;
    for at in (2..args.len()).step_by(2) {
        if args.matches_keyword(at, "SHARDS") {
            if !cx.server().data.is_sharded() {
                return Err(CommandError::text("ERR a replicated server has no shards"));
            }
            let count = u16::try_from(parse_integer(&args[at + 1])?).ok();
            let count = count.and_then(|count| ShardCount::new(count).ok());
            let invalid = CommandError::text("ERR the number of shards is 1 to 1024");
            shards = Sharding::Fixed(count.ok_or(invalid)?);
        } else if args.matches_keyword(at, "REPLICATION-FACTOR") {
            replicas = factor(&args[at + 1])?;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    cx.offload(reply, move |server, reply| {
        reply.unsigned_integer(
            running_node(server.cluster.as_deref())?
                .init(shards, replicas)
                .map_err(command_error)?,
        );
        Ok(())
    })
}

/// `CLUSTER MEET host port`
pub(in crate::command) fn meet(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cluster(cx)?;
    let invalid = || {
        let host = String::from_utf8_lossy(&args[2]);
        let port = String::from_utf8_lossy(&args[3]);
        CommandError::new(format!("ERR Invalid node address specified: {host}:{port}"))
    };
    let host = std::str::from_utf8(&args[2]).map_err(|_| invalid())?;
    let port = integer::parse_i64(&args[3]).and_then(|port| u16::try_from(port).ok());
    let member = Address::new(host, port.ok_or_else(invalid)?).map_err(|_| invalid())?;
    run_on_node(cx, reply, move |node| node.start_joining(member.to_string()))
}

/// `CLUSTER REPLICATION-FACTOR n`
pub(in crate::command) fn replication_factor(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cluster(cx)?;
    submit_admin_request(cx, AdminRequest::ReplicationFactor(factor(&args[2])?.get()), reply)
}

fn factor(word: &[u8]) -> Result<ReplicationFactor, CommandError> {
    // Numbers that do not fit in a `u8` become `u8::MAX`, which is also an invalid factor.
    let factor = ReplicationFactor::new(u8::try_from(parse_integer(word)?).unwrap_or(u8::MAX));
    factor.map_err(|_| CommandError::text("ERR the replication factor is 1, 3 or 5"))
}
