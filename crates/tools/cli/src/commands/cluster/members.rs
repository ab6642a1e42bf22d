//! The subcommands that change a cluster's membership, leadership and replication.

use std::time::{Duration, Instant};

use aryavarth_client::NodeAddress;
use aryavarth_resp::{Command, Value, cmd};
use aryavarth_topology::Mode;
use aryavarth_topology::status::{ClusterStatus, NodeStatus};
use serde_json::json;

use super::connect;
use super::report::fetch_status;
use crate::arguments::{
    AddNodeArgs, DrainArgs, InitArgs, NodeSelection, RecoverArgs, RemoveNodeArgs,
    ReplicationFactorArgs, SetAddressArgs, TransferLeaderArgs,
};
use crate::command_line::CommandLine;
use crate::commands::Context;
use crate::exit::Exit;
use crate::failure::{Failure, Result, print_to_stderr};
use crate::output::{Output, pluralize};
use crate::remote::{CommandAccess, Endpoint, ServerConnection};

/// Polling interval while waiting for a cluster operation to finish.
const INTERVAL: Duration = Duration::from_millis(500);

/// Runs `cluster init`, which bootstraps a cluster and waits for its nodes to join and receive
/// their replicas. Until then, a write is stored on one node only, and the others may not know the
/// leader.
#[expect(clippy::disallowed_methods, reason = "a timeout of a client is no part of the store")]
pub(super) fn init(arguments: &InitArgs, context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    let mut command = cmd("CLUSTER").arg("INIT");
    if let Some(shards) = arguments.shards {
        command = command.arg("SHARDS").arg(shards.to_string());
    }
    if let Some(factor) = &arguments.replication_factor {
        command = command.arg("REPLICATION-FACTOR").arg(factor.as_str());
    }
    let Value::Integer(listed) = link.query(&command, CommandAccess::Writes)? else {
        return Err(Failure::new(Exit::Io, "unexpected reply to CLUSTER INIT"));
    };
    let mut joined = None;
    let begun = Instant::now();
    loop {
        if let Ok(status) = fetch_status(&mut link) {
            let active = status.nodes.iter().filter(|node| node.state == "active").count() as u64;
            joined = (active >= listed.unsigned_abs()).then_some(active);
            if joined.is_some() && status.is_stable() {
                let text = format!("cluster founded with {}", pluralize(active, "node"));
                return output.print_result(&json!({"nodes": active}), &text);
            }
        }
        if begun.elapsed() >= arguments.within {
            break;
        }
        std::thread::sleep(INTERVAL);
    }
    // Copying the data of an existing server may legitimately take longer than `--within`.
    if let Some(active) = joined {
        let text = format!(
            "cluster founded with {}, but its replicas are still being copied; {} shows when that is done",
            pluralize(active, "node"),
            show_status(context)
        );
        return output.print_result(&json!({"nodes": active}), &text);
    }
    let text = format!(
        "the cluster is founded, but not all nodes have joined within {:?}. They keep trying: see their \
         logs and {}",
        arguments.within,
        show_status(context)
    );
    Err(Failure::new(Exit::Io, text))
}

/// Runs `cluster add`, which tells a waiting node to join and waits until it is active.
pub(super) fn add(arguments: &AddNodeArgs, context: &Context, output: &mut Output) -> Result<()> {
    let mut member = connect(context)?;
    let status = fetch_status(&mut member)?;
    let known = status.nodes.iter().find(|node| node.myself).or(status.nodes.first());
    let peer =
        known.map(|node| node.peer.clone()).ok_or_else(|| usage("the cluster has no nodes"))?;
    let (host, port) =
        peer.rsplit_once(':').ok_or_else(|| usage("the node has no address for other nodes"))?;
    let address =
        crate::commands::parse_address_option("HOST:PORT", &arguments.node, output.style())?;
    let endpoint = Endpoint::from_args(context.connection_args(), address, output.style())?;
    let mut waiting = ServerConnection::open(&endpoint)?;
    let host = host.trim_matches(['[', ']']);
    waiting.query(&cmd("CLUSTER").arg("MEET").arg(host).arg(port), CommandAccess::Writes)?;
    for _ in 0..arguments.within.as_millis().div_ceil(INTERVAL.as_millis()) {
        std::thread::sleep(INTERVAL);
        if waiting.query(&cmd("PING"), CommandAccess::Reads).is_err() {
            let text = format!("{} has exited or was refused: see its log", arguments.node);
            return Err(Failure::new(Exit::Refused, text));
        }
        // Poll the new node itself, because other nodes may be joining concurrently. It reports
        // `myself` only once it is a member.
        let nodes = fetch_status(&mut waiting).map_or(Vec::new(), |status| status.nodes);
        if let Some(node) = nodes.iter().find(|node| node.myself && node.state == "active") {
            let text = format!("node {} has joined; replicas are being copied to it", node.id);
            return output.print_result(&json!({"node": node.id}), &text);
        }
    }
    let text = format!(
        "{} has not joined within {:?}, and keeps trying: see its log and {}",
        arguments.node,
        arguments.within,
        show_status(context)
    );
    Err(Failure::new(Exit::Io, text))
}

/// Runs `cluster drain`, which moves all replicas off a node.
pub(super) fn drain(arguments: &DrainArgs, context: &Context, output: &mut Output) -> Result<()> {
    let chosen = &arguments.chosen;
    let mut link = connect(context)?;
    let how = arguments.force.then_some("FORCE");
    let id = send_node_command(&mut link, "DRAIN", &chosen.node, how)?;
    if chosen.until_done {
        wait(&mut link, |status| describe_remaining_replicas(status, id))
            .map_err(mention_committed)?;
    }
    output.print_result(&json!({"node": id}), &progress(id, "drained", chosen, context))
}

/// Runs `cluster undrain`, which lets a node accept replicas again.
pub(super) fn undrain(
    chosen: &NodeSelection,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    let mut link = connect(context)?;
    let id = send_node_command(&mut link, "UNDRAIN", &chosen.node, None)?;
    output.print_result(&json!({"node": id}), &format!("node {id} takes replicas again"))
}

/// Runs `cluster remove`, which drains a node and removes it from the cluster.
pub(super) fn remove(
    arguments: &RemoveNodeArgs,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    let mut link = connect(context)?;
    let how = match (arguments.force, arguments.lost) {
        (true, _) => Some("FORCE"),
        (_, true) => Some("LOST"),
        _ => None,
    };
    let before = fetch_status(&mut link)?;
    let id = send_node_command(&mut link, "REMOVE", &arguments.chosen.node, how)?;
    if arguments.chosen.until_done {
        connect_to_remaining_node(&mut link, &before, id);
        wait(&mut link, |status| {
            let left = describe_remaining_replicas(status, id);
            status.nodes.iter().any(|node| node.id == id).then(|| {
                left.unwrap_or_else(|| {
                    format!("node {id} has no replicas any more, and is removed next")
                })
            })
        })
        .map_err(mention_committed)?;
    }
    let text = progress(id, "removed", &arguments.chosen, context);
    output.print_result(&json!({"node": id}), &text)
}

/// Reconnects `link` to a node other than `leaving`, because a node exits as soon as it has been
/// removed.
fn connect_to_remaining_node(link: &mut ServerConnection, status: &ClusterStatus, leaving: u64) {
    let stays = |node: &&NodeStatus| node.id != leaving && node.state == "active";
    for node in status.nodes.iter().filter(stays) {
        if NodeAddress::parse(&node.client).is_some_and(|place| link.switch_to_node(&place).is_ok())
        {
            return;
        }
    }
}

/// Runs `cluster recover`, which shows the plan for recovering from a lost quorum or, with
/// `--confirm`, executes it.
pub(super) fn recover(
    arguments: &RecoverArgs,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    let mut link = connect(context)?;
    let mode = mode_of(&mut link);
    // Disable the client timeout, because the server waits for the lost nodes and applies its own
    // timeout to each step.
    link.set_timeout(None);
    let command = cmd("CLUSTER").arg("RECOVER");
    let reply = match &arguments.confirm {
        Some(code) => link.query(&command.arg("CONFIRM").arg(code), CommandAccess::Writes)?,
        None => link.query(&command, CommandAccess::Reads)?,
    };
    let unexpected = || Failure::new(Exit::Io, "unexpected reply to CLUSTER RECOVER");
    let Value::Array(lines) = reply else { return Err(unexpected()) };
    let text = |line: Value| match line {
        Value::Bulk(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        _ => Err(unexpected()),
    };
    let mut plan = lines.into_iter().map(text).collect::<Result<Vec<_>>>()?;
    let last = plan.pop().ok_or_else(unexpected)?;
    let code = last.rsplit_once("CONFIRM ").map(|(_, code)| code);
    let advice = match code {
        Some(code) => format!(
            "Nothing was changed. If these nodes can be started again, do that instead: it loses nothing.\n\
             Otherwise make sure that they are stopped, and run {}",
            context.command_line().append_unquoted(&format!("cluster recover --confirm {code}"))
        ),
        None => format!(
            "Recovered. {} one copy until enough nodes have joined: see {}",
            mode.select_by_mode("These shards have", "The server has"),
            show_status(context)
        ),
    };
    let result = json!({"plan": plan, "code": code, "done": code.is_none()});
    output.print_result(&result, &format!("{}\n\n{advice}", plan.join("\n")))
}

/// Runs `cluster set-address`, which confirms a node's new peer address.
pub(super) fn set_address(
    arguments: &SetAddressArgs,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    let SetAddressArgs { node, peer } = *arguments;
    let command = cmd("CLUSTER").arg("SET-ADDRESS").number_arg(node).arg(peer.to_string());
    connect(context)?.query(&command, CommandAccess::Writes)?;
    let text = format!(
        "node {node} is accepted at {peer} as soon as it runs there; {} shows when it is back",
        show_status(context)
    );
    output.print_result(&json!({"node": node, "peer": peer.to_string()}), &text)
}

/// Runs `cluster rebalance`, which unpins leaders and redistributes them across the nodes.
pub(super) fn rebalance(context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    link.query(&cmd("CLUSTER").arg("REBALANCE"), CommandAccess::Writes)?;
    let text = mode_of(&mut link).select_by_mode(
        "leaders are spread over the nodes again",
        "the leader is no longer pinned",
    );
    output.print_result(&json!({"done": true}), text)
}

/// Runs `cluster enable-sharding`, which converts a replicated server into a sharded cluster.
pub(super) fn enable_sharding(context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    link.query(&cmd("CLUSTER").arg("ENABLE-SHARDING"), CommandAccess::Writes)?;
    output.print_result(
        &json!({"done": true}),
        "the cluster is sharded: it has a shard for each host soon",
    )
}

/// Runs `cluster finalize`, which raises the cluster version after an upgrade.
pub(super) fn finalize(context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    let before = fetch_status(&mut link)?.cluster_version;
    link.query(&cmd("CLUSTER").arg("FINALIZE"), CommandAccess::Writes)?;
    let version = fetch_status(&mut link)?.cluster_version;
    let text = match version > before {
        true => format!("upgrade finalized: the cluster has version {version}"),
        false => {
            format!(
                "nothing to finalize: the cluster has version {version}, and no running node has a newer one"
            )
        }
    };
    output.print_result(&json!({"cluster_version": version, "changed": version > before}), &text)
}

/// Runs `cluster transfer`, which moves leadership to the given node.
pub(super) fn transfer_leadership(
    arguments: &TransferLeaderArgs,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    let mut link = connect(context)?;
    let status = fetch_status(&mut link)?;
    let id = find(&status, &arguments.node)?.id;
    let shard = arguments.shard.to_ascii_uppercase();
    if shard != "ALL" && shard.parse::<u16>().is_err() {
        return Err(usage(status.mode.select_by_mode(
            "the shard must be a number or `all`",
            "a replicated server has one leader: name only the node",
        )));
    }
    link.query(&cmd("CLUSTER").arg("TRANSFER").arg(&shard).number_arg(id), CommandAccess::Writes)?;
    output.print_result(&json!({"node": id}), &format!("node {id} leads"))
}

/// Runs `cluster replication-factor`, which sets the desired number of replicas.
pub(super) fn set_replication_factor(
    arguments: &ReplicationFactorArgs,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    let mut link = connect(context)?;
    let factor = &arguments.factor;
    link.query(&cmd("CLUSTER").arg("REPLICATION-FACTOR").arg(factor), CommandAccess::Writes)?;
    let subject = mode_of(&mut link).select_by_mode("each shard", "the server");
    let text = format!("{subject} will have {factor} replicas if there are enough nodes");
    output.print_result(&json!({"replication_factor": factor}), &text)
}

/// Returns whether the node is replicated or sharded, to choose the wording of a message. Unlike
/// `CLUSTER STATUS`, this query does not depend on other nodes.
fn mode_of(link: &mut ServerConnection) -> Mode {
    match link.info("cluster") {
        Ok(info) if info.get("cluster_enabled") == Some("0") => Mode::Replicated,
        _ => Mode::Sharded,
    }
}

/// Sends a `CLUSTER` subcommand that acts on a node, and returns the node's id. `what` is the name
/// of the subcommand, and `how` is an optional trailing argument such as `FORCE`.
fn send_node_command(
    link: &mut ServerConnection,
    what: &str,
    node: &str,
    how: Option<&str>,
) -> Result<u64> {
    let id = find(&fetch_status(link)?, node)?.id;
    let order = cmd("CLUSTER").arg(what).number_arg(id);
    let order = how.into_iter().fold(order, Command::arg);
    link.query(&order, CommandAccess::Writes)?;
    Ok(id)
}

/// Adds a note to `failure` that the operation was already committed, so the cluster will complete
/// it even though this process exits.
fn mention_committed(failure: Failure) -> Failure {
    failure.with_partial_progress("the order was committed, so the cluster carries it out")
}

fn progress(id: u64, goal: &str, chosen: &NodeSelection, context: &Context) -> String {
    if chosen.until_done {
        return format!("node {id} is {goal}");
    }
    format!("node {id} is being {goal}; {} shows when that is done", show_status(context))
}

/// Returns the `cluster status` command line to suggest to the user.
fn show_status(context: &Context) -> CommandLine {
    context.command_line().append_unquoted("cluster status")
}

/// Returns a message saying how many replicas remain on a node, or `None` if there are none.
fn describe_remaining_replicas(status: &ClusterStatus, id: u64) -> Option<String> {
    let node = status.nodes.iter().find(|node| node.id == id)?;
    (node.shards > 0).then(|| {
        let replicas = pluralize(status.mode.select_by_mode(node.shards as u64, 1), "replica");
        format!("node {id} still has {replicas}")
    })
}

/// Polls the cluster status until an operation has finished. The `left` callback describes the
/// remaining work, or returns `None` when there is none. The description is printed whenever it
/// changes.
fn wait(
    link: &mut ServerConnection,
    left: impl Fn(&ClusterStatus) -> Option<String>,
) -> Result<()> {
    let mut said = String::new();
    while let Some(text) = left(&fetch_status(link)?) {
        if text != said {
            print_to_stderr(&text);
            said = text;
        }
        std::thread::sleep(INTERVAL);
    }
    Ok(())
}

/// Finds a node by its id, a prefix of its name, or its client address.
fn find<'s>(status: &'s ClusterStatus, named: &str) -> Result<&'s NodeStatus> {
    let exact = |node: &&NodeStatus| node.id.to_string() == named || node.client == named;
    if let Some(node) = status.nodes.iter().find(exact) {
        return Ok(node);
    }
    let named_so: Vec<&NodeStatus> = status
        .nodes
        .iter()
        .filter(|node| named.len() >= 4 && node.name.starts_with(named))
        .collect();
    match named_so[..] {
        [node] => Ok(node),
        [] => Err(usage(&format!("there is no node {named}; `cluster status` lists the nodes"))),
        _ => Err(usage(&format!("several nodes have names that begin with {named}"))),
    }
}

fn usage(text: &str) -> Failure {
    Failure::new(Exit::Usage, text.to_owned())
}
