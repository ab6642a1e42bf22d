//! The subcommands that change a cluster's membership, leadership and replication.

use std::time::Duration;

use aryavarth_client::NodeAddress;
use aryavarth_resp::{Command, Value, cmd};
use aryavarth_topology::Mode;
use aryavarth_topology::status::{ClusterStatus, NodeStatus};
use serde_json::json;

use super::connect;
use super::report::look;
use crate::arguments::{Add, Chosen, Drain, Factor, Init, Recover, Remove, SetAddress, Transfer};
use crate::command_line::CommandLine;
use crate::commands::Context;
use crate::exit::Exit;
use crate::failure::{Failure, Result, print_to_stderr};
use crate::output::{Output, counted};
use crate::remote::{Effect, Endpoint, Link};

/// Polling interval while waiting for a cluster operation to finish.
const INTERVAL: Duration = Duration::from_millis(500);

/// Runs `cluster init`, which bootstraps a cluster and waits for its nodes to join.
pub(super) fn init(arguments: &Init, context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    let mut command = cmd("CLUSTER").arg("INIT");
    if let Some(shards) = arguments.shards {
        command = command.arg("SHARDS").arg(shards.to_string());
    }
    if let Some(factor) = &arguments.replication_factor {
        command = command.arg("REPLICATION-FACTOR").arg(factor.as_str());
    }
    let Value::Integer(listed) = link.ask(&command, Effect::Writes)? else {
        return Err(Failure::new(Exit::Io, "unexpected reply to CLUSTER INIT"));
    };
    for _ in 0..=arguments.within.as_millis().div_ceil(INTERVAL.as_millis()) {
        let nodes = look(&mut link).map_or(Vec::new(), |status| status.nodes);
        let active = nodes.iter().filter(|node| node.state == "active").count() as u64;
        if active >= listed.unsigned_abs() {
            let text = format!(
                "cluster founded with {}; {} shows when all replicas are copied",
                counted(active, "node"),
                show_status(context)
            );
            return output.result(&json!({"nodes": active}), &text);
        }
        std::thread::sleep(INTERVAL);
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
pub(super) fn add(arguments: &Add, context: &Context, output: &mut Output) -> Result<()> {
    let mut member = connect(context)?;
    let status = look(&mut member)?;
    let known = status.nodes.iter().find(|node| node.myself).or(status.nodes.first());
    let peer =
        known.map(|node| node.peer.clone()).ok_or_else(|| usage("the cluster has no nodes"))?;
    let (host, port) =
        peer.rsplit_once(':').ok_or_else(|| usage("the node has no address for other nodes"))?;
    let address = crate::commands::address("HOST:PORT", &arguments.node, output.style())?;
    let endpoint = Endpoint::of(context.server(), address, output.style())?;
    let mut waiting = Link::open(&endpoint)?;
    let host = host.trim_matches(['[', ']']);
    waiting.ask(&cmd("CLUSTER").arg("MEET").arg(host).arg(port), Effect::Writes)?;
    for _ in 0..arguments.within.as_millis().div_ceil(INTERVAL.as_millis()) {
        std::thread::sleep(INTERVAL);
        if waiting.ask(&cmd("PING"), Effect::Reads).is_err() {
            let text = format!("{} has exited or was refused: see its log", arguments.node);
            return Err(Failure::new(Exit::Refused, text));
        }
        // Poll the new node itself, because other nodes may be joining concurrently. It reports
        // `myself` only once it is a member.
        let nodes = look(&mut waiting).map_or(Vec::new(), |status| status.nodes);
        if let Some(node) = nodes.iter().find(|node| node.myself && node.state == "active") {
            let text = format!("node {} has joined; replicas are being copied to it", node.id);
            return output.result(&json!({"node": node.id}), &text);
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
pub(super) fn drain(arguments: &Drain, context: &Context, output: &mut Output) -> Result<()> {
    let chosen = &arguments.chosen;
    let mut link = connect(context)?;
    let how = arguments.force.then_some("FORCE");
    let id = order(&mut link, "DRAIN", &chosen.node, how)?;
    if chosen.until_done {
        wait(&mut link, |status| node_left(status, id)).map_err(ordered)?;
    }
    output.result(&json!({"node": id}), &progress(id, "drained", chosen, context))
}

/// Runs `cluster undrain`, which lets a node accept replicas again.
pub(super) fn undrain(chosen: &Chosen, context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    let id = order(&mut link, "UNDRAIN", &chosen.node, None)?;
    output.result(&json!({"node": id}), &format!("node {id} takes replicas again"))
}

/// Runs `cluster remove`, which drains a node and removes it from the cluster.
pub(super) fn remove(arguments: &Remove, context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    let how = match (arguments.force, arguments.lost) {
        (true, _) => Some("FORCE"),
        (_, true) => Some("LOST"),
        _ => None,
    };
    let before = look(&mut link)?;
    let id = order(&mut link, "REMOVE", &arguments.chosen.node, how)?;
    if arguments.chosen.until_done {
        stay_beside(&mut link, &before, id);
        wait(&mut link, |status| {
            let left = node_left(status, id);
            status.nodes.iter().any(|node| node.id == id).then(|| {
                left.unwrap_or_else(|| {
                    format!("node {id} has no replicas any more, and is removed next")
                })
            })
        })
        .map_err(ordered)?;
    }
    let text = progress(id, "removed", &arguments.chosen, context);
    output.result(&json!({"node": id}), &text)
}

/// Reconnects `link` to a node other than `leaving`, because a node exits as soon as it has been
/// removed.
fn stay_beside(link: &mut Link, status: &ClusterStatus, leaving: u64) {
    let stays = |node: &&NodeStatus| node.id != leaving && node.state == "active";
    for node in status.nodes.iter().filter(stays) {
        if NodeAddress::parse(&node.client).is_some_and(|place| link.go_to(&place).is_ok()) {
            return;
        }
    }
}

/// Runs `cluster recover`, which shows the plan for recovering from a lost quorum or, with
/// `--confirm`, executes it.
pub(super) fn recover(arguments: &Recover, context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    let mode = mode_of(&mut link);
    // Disable the client timeout, because the server waits for the lost nodes and applies its own
    // timeout to each step.
    link.set_timeout(None);
    let command = cmd("CLUSTER").arg("RECOVER");
    let reply = match &arguments.confirm {
        Some(code) => link.ask(&command.arg("CONFIRM").arg(code), Effect::Writes)?,
        None => link.ask(&command, Effect::Reads)?,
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
            context.command_line().words(&format!("cluster recover --confirm {code}"))
        ),
        None => format!(
            "Recovered. {} one copy until enough nodes have joined: see {}",
            mode.choose("These shards have", "The server has"),
            show_status(context)
        ),
    };
    let result = json!({"plan": plan, "code": code, "done": code.is_none()});
    output.result(&result, &format!("{}\n\n{advice}", plan.join("\n")))
}

/// Runs `cluster set-address`, which confirms a node's new peer address.
pub(super) fn set_address(
    arguments: &SetAddress,
    context: &Context,
    output: &mut Output,
) -> Result<()> {
    let SetAddress { node, peer } = *arguments;
    let command = cmd("CLUSTER").arg("SET-ADDRESS").number(node).arg(peer.to_string());
    connect(context)?.ask(&command, Effect::Writes)?;
    let text = format!(
        "node {node} is accepted at {peer} as soon as it runs there; {} shows when it is back",
        show_status(context)
    );
    output.result(&json!({"node": node, "peer": peer.to_string()}), &text)
}

/// Runs `cluster rebalance`, which unpins leaders and redistributes them across the nodes.
pub(super) fn rebalance(context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    link.ask(&cmd("CLUSTER").arg("REBALANCE"), Effect::Writes)?;
    let text = mode_of(&mut link)
        .choose("leaders are spread over the nodes again", "the leader is no longer pinned");
    output.result(&json!({"done": true}), text)
}

/// Runs `cluster enable-sharding`, which converts a replicated server into a sharded cluster.
pub(super) fn enable_sharding(context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    link.ask(&cmd("CLUSTER").arg("ENABLE-SHARDING"), Effect::Writes)?;
    output
        .result(&json!({"done": true}), "the cluster is sharded: it has a shard for each host soon")
}

/// Runs `cluster finalize`, which raises the cluster version after an upgrade.
pub(super) fn finalize(context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    let before = look(&mut link)?.cluster_version;
    link.ask(&cmd("CLUSTER").arg("FINALIZE"), Effect::Writes)?;
    let version = look(&mut link)?.cluster_version;
    let text = match version > before {
        true => format!("upgrade finalized: the cluster has version {version}"),
        false => {
            format!(
                "nothing to finalize: the cluster has version {version}, and no running node has a newer one"
            )
        }
    };
    output.result(&json!({"cluster_version": version, "changed": version > before}), &text)
}

/// Runs `cluster transfer`, which moves leadership to the given node.
pub(super) fn transfer(arguments: &Transfer, context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    let status = look(&mut link)?;
    let id = find(&status, &arguments.node)?.id;
    let shard = arguments.shard.to_ascii_uppercase();
    if shard != "ALL" && shard.parse::<u16>().is_err() {
        return Err(usage(status.mode.choose(
            "the shard must be a number or `all`",
            "a replicated server has one leader: name only the node",
        )));
    }
    link.ask(&cmd("CLUSTER").arg("TRANSFER").arg(&shard).number(id), Effect::Writes)?;
    output.result(&json!({"node": id}), &format!("node {id} leads"))
}

/// Runs `cluster replication-factor`, which sets the desired number of replicas.
pub(super) fn factor(arguments: &Factor, context: &Context, output: &mut Output) -> Result<()> {
    let mut link = connect(context)?;
    let factor = &arguments.factor;
    link.ask(&cmd("CLUSTER").arg("REPLICATION-FACTOR").arg(factor), Effect::Writes)?;
    let subject = mode_of(&mut link).choose("each shard", "the server");
    let text = format!("{subject} will have {factor} replicas if there are enough nodes");
    output.result(&json!({"replication_factor": factor}), &text)
}

/// Returns whether the node is replicated or sharded, to choose the wording of a message. Unlike
/// `CLUSTER STATUS`, this query does not depend on other nodes.
fn mode_of(link: &mut Link) -> Mode {
    match link.info("cluster") {
        Ok(info) if info.get("cluster_enabled") == Some("0") => Mode::Replicated,
        _ => Mode::Sharded,
    }
}

/// Sends the `CLUSTER` subcommand `what` for a node, and returns the node's id. `how` is an
/// optional trailing argument such as `FORCE`.
fn order(link: &mut Link, what: &str, node: &str, how: Option<&str>) -> Result<u64> {
    let id = find(&look(link)?, node)?.id;
    let order = cmd("CLUSTER").arg(what).number(id);
    let order = how.into_iter().fold(order, Command::arg);
    link.ask(&order, Effect::Writes)?;
    Ok(id)
}

/// Adds a note to `failure` that the operation was already committed, so the cluster will complete
/// it even though this process exits.
fn ordered(failure: Failure) -> Failure {
    failure.after_part("the order was committed, so the cluster carries it out")
}

fn progress(id: u64, goal: &str, chosen: &Chosen, context: &Context) -> String {
    if chosen.until_done {
        return format!("node {id} is {goal}");
    }
    format!("node {id} is being {goal}; {} shows when that is done", show_status(context))
}

/// Returns the `cluster status` command line to suggest to the user.
fn show_status(context: &Context) -> CommandLine {
    context.command_line().words("cluster status")
}

/// Returns a message saying how many replicas remain on a node, or `None` if there are none.
fn node_left(status: &ClusterStatus, id: u64) -> Option<String> {
    let node = status.nodes.iter().find(|node| node.id == id)?;
    (node.shards > 0).then(|| {
        let replicas = counted(status.mode.choose(node.shards as u64, 1), "replica");
        format!("node {id} still has {replicas}")
    })
}

/// Polls the cluster status until `left` returns `None`, printing each new progress message that it
/// returns.
fn wait(link: &mut Link, left: impl Fn(&ClusterStatus) -> Option<String>) -> Result<()> {
    let mut said = String::new();
    while let Some(text) = left(&look(link)?) {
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
