//! The cluster commands for clients and operators: `CLUSTER`, `READONLY`, `READWRITE` and `ASKING`.
//!
//! ```text
//!  SLOTS SHARDS NODES INFO MYID …   answered immediately from this node's view of the cluster
//!  COUNTKEYSINSLOT GETKEYSINSLOT    run as a background job that scans all keys
//!  DRAIN REMOVE TRANSFER …          run as a background job that contacts other nodes
//! ```
//!
//! A standalone server supports only `CLUSTER KEYSLOT` and `CLUSTER HELP`. It answers the rest like
//! a Redis server with cluster support disabled.

mod admin;
mod refused;
mod replies;
mod slots;

use std::sync::Arc;
use std::time::Duration;

use admin::{
    drain, enable_sharding, finalize, init, meet, rebalance, recover, remove, replication_factor,
    set_address, transfer, undrain,
};
use aryavarth_acl::spec::{CommandProperties, ExecutingNode, SpecialCommand, arg};
use aryavarth_commands::help;
use aryavarth_keyspace::ReadPreference;
use aryavarth_keyspace::error::{
    CommandError, CommandResult, LOADING, parse_integer, truncate_for_error,
};
use aryavarth_node::{ClusterHandle, ClusterNode, ClusterView};
use aryavarth_resp::{Args, Reply};
use aryavarth_topology::{NodeId, NodeName, RedisView, Slot};
pub(crate) use refused::unsupported_reason;
use slots::{count_keys_in_slot, get_keys_in_slot};

use crate::cluster_adapters::command_error;
use crate::cluster_wide::compare;
use crate::command::Command;
use crate::command::server::followers::FollowerReport;
use crate::replicated_status;
use crate::run::ServerContext;

pub(super) const COMMANDS: &[Command] = &[
    Command::container("cluster", SUBCOMMANDS).property(CommandProperties::MANAGES_CLUSTER).docs(
        "Shows and changes the nodes and shards of a cluster",
        "3.0.0",
        "See each subcommand",
    ),
    Command::new("readonly", read_only)
        .special_case(SpecialCommand::ReadOnly)
        .runs_on(ExecutingNode::Node)
        .property(CommandProperties::CHANGES_SESSION)
        .arity(-1)
        .flags("fast loading stale")
        .categories("connection")
        .docs(
            "Lets followers answer this connection's reads, with bounded staleness",
            "3.0.0",
            "O(1)",
        )
        .arguments(&[arg::integer("milliseconds").token("MAXSTALENESS").optional()]),
    Command::new("readwrite", read_write)
        .special_case(SpecialCommand::ReadWrite)
        .runs_on(ExecutingNode::Node)
        .property(CommandProperties::CHANGES_SESSION)
        .arity(1)
        .flags("fast loading stale")
        .categories("connection")
        .docs("Ends READONLY, so that only leaders answer this connection", "3.0.0", "O(1)"),
    Command::new("asking", asking).arity(1).flags("fast").categories("connection").docs(
        "Has no effect, as slots never migrate between two nodes",
        "3.0.0",
        "O(1)",
    ),
];

const SUBCOMMANDS: &[Command] = &[
    Command::new("cluster|slots", slots)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("loading stale")
        .tips(&["nondeterministic_output"])
        .docs(
            "Lists each range of slots with its leader and followers",
            "3.0.0",
            "O(N) for N nodes and shards",
        )
        .deprecated("7.0.0", "`CLUSTER SHARDS`"),
    Command::new("cluster|shards", shards)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("loading stale")
        .tips(&["nondeterministic_output"])
        .docs(
            "Describes the slots of each leader, with the roles and health of their nodes",
            "7.0.0",
            "O(N) for N nodes and shards",
        ),
    Command::new("cluster|nodes", nodes)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("stale")
        .tips(&["nondeterministic_output"])
        .docs(
            "Describes each node in a line, with the slots that it leads",
            "3.0.0",
            "O(N) for N nodes and shards",
        ),
    Command::new("cluster|info", info)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("stale")
        .tips(&["nondeterministic_output"])
        .docs(
            "Reports the cluster's health, and counts its slots and nodes",
            "3.0.0",
            "O(N) for N nodes and shards",
        ),
    Command::new("cluster|myid", my_id)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("stale")
        .docs("Names this node", "3.0.0", "O(1)"),
    Command::new("cluster|myshardid", my_id).arity(2).flags("stale").docs(
        "Works as CLUSTER MYID, as each node leads its own choice of shards",
        "7.2.0",
        "O(1)",
    ),
    Command::new("cluster|keyslot", key_slot)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(3)
        .flags("stale")
        .docs("Computes the slot to which a key belongs", "3.0.0", "O(N) for N bytes of the key")
        .arguments(&[arg::string("key")]),
    Command::new("cluster|countkeysinslot", count_keys_in_slot)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(3)
        .flags("stale")
        .docs(
            "Counts this node's keys of one slot",
            "3.0.0",
            "O(N) for N keys of this node, in all slots",
        )
        .arguments(&[arg::integer("slot")]),
    Command::new("cluster|getkeysinslot", get_keys_in_slot)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(4)
        .flags("stale")
        .tips(&["nondeterministic_output"])
        .docs(
            "Lists this node's keys of one slot",
            "3.0.0",
            "O(N) for N keys of this node, in all slots",
        )
        .arguments(&[arg::integer("slot"), arg::integer("count")]),
    Command::new("cluster|links", links)
        .arity(2)
        .flags("stale")
        .tips(&["nondeterministic_output"])
        .docs("Describes this node's connections to its peers", "7.0.0", "O(N) for N nodes"),
    Command::new("cluster|count-failure-reports", count_failure_reports)
        .arity(3)
        .flags("admin stale")
        .tips(&["nondeterministic_output"])
        .docs("Replies 1 if a node is unreachable, and otherwise 0", "3.0.0", "O(N) for N nodes")
        .arguments(&[arg::string("node-id")]),
    Command::new("cluster|replicas", replicas)
        .arity(3)
        .flags("admin stale")
        .tips(&["nondeterministic_output"])
        .docs(
            "Returns an empty list, because clients see every node as a master",
            "5.0.0",
            "O(N) for N nodes and shards",
        )
        .arguments(&[arg::string("node-id")]),
    Command::new("cluster|slaves", replicas)
        .arity(3)
        .flags("admin stale")
        .tips(&["nondeterministic_output"])
        .docs("The older name of CLUSTER REPLICAS", "3.0.0", "O(N) for N nodes and shards")
        .deprecated("5.0.0", "`CLUSTER REPLICAS`")
        .arguments(&[arg::string("node-id")]),
    Command::new("cluster|repair", repair)
        .property(CommandProperties::AUDITED)
        .arity(3)
        .flags("write admin noscript")
        .key(2, "RW access update")
        .docs(
            "Writes a key's value again, so that each replica has an intact record",
            "7.2.0",
            "O(N) for a value of N bytes",
        )
        .arguments(&[arg::KEY]),
    Command::new("cluster|status", status)
        .arity(-2)
        .flags("admin stale no_multi")
        .docs(
            "Reports all nodes and shards for operators, as JSON",
            "7.2.0",
            "O(N) for N nodes and shards",
        )
        .arguments(&[arg::token("groups", "GROUPS").optional()]),
    Command::new("cluster|drain", drain)
        .property(CommandProperties::AUDITED)
        .arity(-3)
        .flags("admin noscript stale no_multi")
        .docs(
            "Moves all replicas off a node; with FORCE, even if shards lose a copy",
            "7.2.0",
            "O(1); the moves take as long as copying the data",
        )
        .arguments(&[arg::integer("id"), arg::token("force", "FORCE").optional()]),
    Command::new("cluster|undrain", undrain)
        .property(CommandProperties::AUDITED)
        .arity(3)
        .flags("admin noscript stale no_multi")
        .docs("Ends the drain of a node, which stays in the cluster", "7.2.0", "O(1)")
        .arguments(&[arg::integer("id")]),
    Command::new("cluster|set-address", set_address)
        .property(CommandProperties::AUDITED)
        .arity(4)
        .flags("admin noscript stale no_multi")
        .docs(
            "Confirms that a stopped node has moved to another peer address",
            "7.2.0",
            "O(N) for N nodes",
        )
        .arguments(&[arg::integer("id"), arg::string("peer-address")]),
    Command::new("cluster|recover", recover)
        .property(CommandProperties::AUDITED)
        .arity(-2)
        .flags("admin noscript stale no_multi")
        .docs(
            "Shows what is lost if shards without a majority continue, or confirms that",
            "7.2.0",
            "O(N) for N shards; waits some seconds for nodes that do not answer",
        )
        .arguments(&[arg::string("code").token("CONFIRM").optional()]),
    Command::new("cluster|remove", remove)
        .property(CommandProperties::AUDITED)
        .arity(-3)
        .flags("admin noscript stale no_multi")
        .docs(
            "Drains a node and then removes it; LOST removes one that will not return",
            "7.2.0",
            "O(1); replicas of a lost node are rebuilt from others",
        )
        .arguments(&[
            arg::integer("id"),
            arg::one_of("how", &[arg::token("force", "FORCE"), arg::token("lost", "LOST")])
                .optional(),
        ]),
    Command::new("cluster|rebalance", rebalance)
        .property(CommandProperties::AUDITED)
        .arity(2)
        .flags("admin noscript stale no_multi")
        .docs(
            "Forgets earlier transfers, and balances the leaders again",
            "7.2.0",
            "O(N) for N shards",
        ),
    Command::new("cluster|finalize", finalize)
        .property(CommandProperties::AUDITED)
        .arity(2)
        .flags("admin noscript stale no_multi")
        .docs(
            "Ends an upgrade: enables the new release's features, and refuses the old one",
            "7.2.0",
            "O(N) for N nodes",
        ),
    Command::new("cluster|transfer", transfer)
        .property(CommandProperties::AUDITED)
        .arity(4)
        .flags("admin noscript stale no_multi")
        .docs(
            "Makes a node the leader of one shard, or of all in which it votes",
            "7.2.0",
            "O(N) for N shards",
        )
        .arguments(&[
            arg::one_of("which", &[arg::integer("shard"), arg::token("all", "ALL")]),
            arg::integer("id"),
        ]),
    Command::new("cluster|init", init)
        .property(CommandProperties::AUDITED)
        .arity(-2)
        .flags("admin noscript stale no_multi")
        .docs(
            "Creates a cluster of the nodes in `join`; INIT ALONE, of this node only",
            "7.2.0",
            "O(N) for N nodes",
        )
        .arguments(&[
            arg::block("shards", &[arg::token("shards", "SHARDS"), arg::integer("count")])
                .optional(),
            arg::block(
                "replicas",
                &[arg::token("replication-factor", "REPLICATION-FACTOR"), arg::integer("nodes")],
            )
            .optional(),
        ]),
    Command::new("cluster|meet", meet)
        .property(CommandProperties::AUDITED)
        .arity(4)
        .flags("admin noscript stale no_multi")
        .docs(
            "Lets this new node join the cluster of the member at this peer address",
            "3.0.0",
            "O(1)",
        )
        .arguments(&[arg::block("member", &[arg::string("host"), arg::integer("port")])]),
    Command::new("cluster|replication-factor", replication_factor)
        .property(CommandProperties::AUDITED)
        .arity(3)
        .flags("admin noscript stale no_multi")
        .docs(
            "Sets how many nodes keep each shard: 1, 3 or 5",
            "7.2.0",
            "O(1); the moves take as long as copying the data",
        )
        .arguments(&[arg::integer("nodes")]),
    Command::new("cluster|enable-sharding", enable_sharding)
        .property(CommandProperties::AUDITED)
        .arity(2)
        .flags("admin noscript stale no_multi")
        .docs("Turns a replicated server into a sharded cluster, permanently", "7.2.0", "O(1)"),
    Command::new("cluster|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of CLUSTER", "5.0.0", "O(1)"),
];

/// The error that Redis returns when cluster support is disabled.
const DISABLED: CommandError = CommandError::text("ERR This instance has cluster support disabled");
/// The error returned by a node that has not joined a cluster yet.
const NOT_IN_CLUSTER: CommandError = CommandError::retry(
    "CLUSTERDOWN This node belongs to no cluster yet: start it with --join, or use CLUSTER MEET",
);
/// The error returned by a node that has a `join` list but is still waiting for its cluster to be
/// initialized.
const AWAITS_INIT: CommandError = CommandError::retry(
    "CLUSTERDOWN This node belongs to no cluster yet: it waits for the nodes of `join`. For a new cluster, \
     run `aryavarth cluster init` once. If a cluster exists, ask one of its members for `cluster status`",
);

/// Returns the cluster state, or an error on a standalone server.
fn cluster<'s>(cx: &ServerContext<'_, 's>) -> Result<&'s ClusterHandle, CommandError> {
    cx.server().cluster.as_deref().ok_or(DISABLED)
}

/// Returns the cluster state, or an error on a standalone or replicated server, whose clients do
/// not use slots.
fn sharded<'s>(cx: &ServerContext<'_, 's>) -> Result<&'s ClusterHandle, CommandError> {
    if cx.server().data.is_sharded() { cluster(cx) } else { Err(DISABLED) }
}

/// Returns this cluster node, or a `LOADING` error if it has not started yet.
fn running_node(cluster: Option<&ClusterHandle>) -> Result<&Arc<ClusterNode>, CommandError> {
    cluster.and_then(|cluster| cluster.node.get()).ok_or(LOADING)
}

/// Returns the error that explains why this node has no cluster view: it is either starting or has
/// not joined a cluster.
pub(crate) fn no_cluster_error(cluster: Option<&ClusterHandle>) -> CommandError {
    match cluster {
        Some(cluster) if cluster.is_starting() => LOADING,
        Some(cluster) if cluster.is_awaiting_init() => AWAITS_INIT,
        _ => NOT_IN_CLUSTER,
    }
}

/// Calls `write` with the latest view of the cluster to produce a reply.
fn answer(
    cx: &ServerContext<'_, '_>,
    write: impl FnOnce(&RedisView<'_>) -> CommandResult,
) -> CommandResult {
    let view = sharded(cx)?.views.latest_view();
    write(&view.redis_view().ok_or_else(|| no_cluster_error(cx.server().cluster.as_deref()))?)
}

/// Resolves an argument to a node, accepting either its 40-digit Redis-style name or its numeric
/// ID.
fn node(view: &RedisView<'_>, word: &[u8]) -> Result<NodeId, CommandError> {
    let unknown = || CommandError::new(format!("ERR Unknown node {}", truncate_for_error(word)));
    let text = std::str::from_utf8(word).map_err(|_| unknown())?.to_ascii_lowercase();
    let cluster = view.topology.cluster_id();
    let mut ids = view.topology.nodes().map(|node| node.id);
    ids.find(|id| NodeName::from_ids(cluster, *id).to_string() == text || id.to_string() == text)
        .ok_or_else(unknown)
}

/// `CLUSTER SLOTS`
fn slots(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.session.client().flags().record_cluster_command();
    answer(cx, |view| {
        replies::write_slots_reply(view, reply);
        Ok(())
    })
}

/// `CLUSTER SHARDS`
fn shards(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.session.client().flags().record_cluster_command();
    answer(cx, |view| {
        let server = cx.server();
        let following = FollowerReport::collect(server.cluster.as_deref(), &server.primary.feed);
        replies::write_shards_reply(view, following.offset, reply);
        Ok(())
    })
}

/// `CLUSTER NODES`
fn nodes(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.session.client().flags().record_cluster_command();
    answer(cx, |view| {
        reply.verbatim(&view.nodes_text());
        Ok(())
    })
}

/// `CLUSTER INFO`
fn info(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let view = sharded(cx)?.views.latest_view();
    reply.verbatim(&info_text(&view));
    Ok(())
}

/// Returns the text of `CLUSTER INFO`. A node without a cluster replies like a Redis node that has
/// no slots.
fn info_text(view: &ClusterView) -> String {
    view.redis_view().map_or_else(replies::unjoined_cluster_info, |view| view.info_text())
}

/// `CLUSTER MYID` and `CLUSTER MYSHARDID`, which both reply with the node's name. In Redis, a
/// master and its replicas share a shard ID. That has no equivalent here, because leaders are
/// chosen per shard rather than per node.
fn my_id(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    answer(cx, |view| {
        reply.bulk(
            NodeName::from_ids(view.topology.cluster_id(), view.myself).to_string().as_bytes(),
        );
        Ok(())
    })
}

/// `CLUSTER KEYSLOT key`
fn key_slot(_: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(i64::from(Slot::for_key(&args[2]).number()));
    Ok(())
}

/// `CLUSTER LINKS`
fn links(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    answer(cx, |view| {
        replies::write_links_reply(view, reply);
        Ok(())
    })
}

/// Returns the number of links that `CLUSTER LINKS` lists.
pub(crate) fn link_count(cluster: &ClusterHandle) -> usize {
    let view = cluster.views.latest_view();
    view.redis_view().map_or(0, |view| replies::reachable_peers(&view).len())
}

/// `CLUSTER COUNT-FAILURE-REPORTS node-id`: replies 0 or 1, because only the meta group's leader
/// decides whether a node has failed.
fn count_failure_reports(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    answer(cx, |view| {
        let node = node(view, &args[2])?;
        reply.integer(i64::from(!replies::is_node_reachable(view, node)));
        Ok(())
    })
}

/// `CLUSTER REPLICAS node-id` and `CLUSTER SLAVES node-id`. The list is always empty because
/// clients see every node as a master.
fn replicas(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    answer(cx, |view| {
        node(view, &args[2])?;
        reply.array_header(0);
        Ok(())
    })
}

/// `READONLY [MAXSTALENESS milliseconds]`
fn read_only(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cluster(cx)?;
    let max_staleness = match args.len() {
        1 => None,
        3 if args.matches_keyword(1, "MAXSTALENESS") => Some(parse_staleness(&args[2])?),
        _ => return Err(CommandError::Syntax),
    };
    cx.session.client().flags().record_cluster_command();
    cx.session.set_read_preference(ReadPreference::Replicas { max_staleness });
    reply.ok();
    Ok(())
}

fn parse_staleness(word: &[u8]) -> Result<Duration, CommandError> {
    let millis = parse_integer(word)?;
    let millis =
        u64::try_from(millis).map_err(|_| CommandError::text("ERR MAXSTALENESS is negative"))?;
    Ok(Duration::from_millis(millis))
}

/// `READWRITE`
fn read_write(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cluster(cx)?;
    cx.session.set_read_preference(ReadPreference::Leader);
    reply.ok();
    Ok(())
}

/// `ASKING`. A slot is never split between two nodes, so the command only serves as a hint that the
/// client is cluster-aware.
fn asking(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.session.client().flags().record_cluster_command();
    sharded(cx)?;
    reply.ok();
    Ok(())
}

/// `CLUSTER REPAIR key`: rewrites the leader's value to the log, without comparing replicas. A
/// replica with a corrupt record receives an intact one, or removes the key if it no longer exists.
fn repair(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cluster(cx)?;
    reply.integer(i64::from(cx.data_context().key(&args[2]).rewrite()?));
    Ok(())
}

/// `CLUSTER STATUS [GROUPS]`. With `GROUPS`, a replicated server lists its Raft groups as a sharded
/// cluster does.
fn status(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cluster(cx)?;
    let lists_groups = match args.len() {
        2 => false,
        3 if args.matches_keyword(2, "GROUPS") => true,
        _ => return Err(CommandError::Syntax),
    };
    cx.offload(reply, move |server, reply| {
        let node = running_node(server.cluster.as_deref())?;
        let mut status = node.status().map_err(command_error)?;
        status.configuration = Some(compare::cluster_config_status(
            server.cluster.as_deref(),
            &node.collect_config_profiles(&status),
        ));
        let json = if lists_groups {
            serde_json::to_value(&status)
        } else {
            replicated_status::cluster_status(&status)
        };
        reply.bulk(json.map_err(CommandError::from_reason)?.to_string().as_bytes());
        Ok(())
    })
}

#[cfg(test)]
mod tests;
