//! `--cluster create`: bootstraps a cluster on the first node and makes the others join it.

use std::time::Duration;

use aryavarth_resp::{Command, ErrorReason, Value, cmd};
use aryavarth_topology::status::ClusterStatus;

use super::failure;
use crate::failure::Result;
use crate::output::Output;
use crate::remote::{CommandAccess, Endpoint};

/// Polling interval while waiting for a new cluster to settle.
pub(super) const INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of polls before giving up, which amounts to two minutes.
pub(super) const MAX_POLLS: usize = 600;
/// The cluster is assumed to have finished splitting shards once this many consecutive polls show
/// no topology or leader change.
const STABLE_CHECKS: usize = 5;

/// Creates a cluster from `nodes`, and waits until all replicas are in place.
pub(super) fn create(nodes: &[Endpoint], output: &mut Output) -> Result<()> {
    let Some((first, others)) = nodes.split_first() else {
        return Err(failure("[ERR] --cluster create needs at least one HOST:PORT"));
    };
    nodes.iter().try_for_each(refuse_member)?;
    output.write_line(">>> Nodes of Aryavarth place slots and replicas by themselves")?;
    let peer = match ask(first, cmd("CONFIG").arg("GET").arg("peer-address"))? {
        Value::Array(pair) => pair.get(1).map(text).unwrap_or_default(),
        _ => String::new(),
    };
    let (host, port) = peer.rsplit_once(':').ok_or_else(|| cluster_disabled_error(first))?;
    ask(first, cmd("CLUSTER").arg("INIT").arg("ALONE"))?;
    output.write_line(">>> The first node has founded the cluster; adding the others")?;
    for node in others {
        ask(node, cmd("CLUSTER").arg("MEET").arg(host.trim_matches(['[', ']'])).arg(port))?;
    }
    output.write_line(">>> Waiting until each shard has its replicas")?;
    await_replicas(first, nodes.len())
}

fn refuse_member(node: &Endpoint) -> Result<()> {
    match text(&ask(node, cmd("CLUSTER").arg("INFO"))?).contains("cluster_slots_assigned:0\r") {
        true => Ok(()),
        false => Err(failure(format!(
            "[ERR] Node {} is not empty: it belongs to a cluster already.",
            node.address
        ))),
    }
}

fn await_replicas(first: &Endpoint, count: usize) -> Result<()> {
    let mut before = None;
    let mut stable = 0;
    for _ in 0..MAX_POLLS {
        let status = text(&ask(first, cmd("CLUSTER").arg("STATUS"))?);
        let now = serde_json::from_str(&status).ok().and_then(|status: ClusterStatus| {
            let active = status.nodes.iter().filter(|node| node.state == "active").count();
            let leaders: Vec<_> = status.shards.iter().map(|shard| shard.leader).collect();
            (active >= count && status.is_stable()).then_some((status.epoch, leaders))
        });
        stable = if now.is_some() && now == before { stable + 1 } else { 0 };
        if stable == STABLE_CHECKS {
            return Ok(());
        }
        before = now;
        std::thread::sleep(INTERVAL);
    }
    Err(failure("[ERR] Not all nodes have joined: see their logs, and `aryavarth cluster status`"))
}

fn ask(node: &Endpoint, command: Command) -> Result<Value> {
    match node.connect()?.try_query(&command, CommandAccess::Reads)? {
        Value::Error(error) if error.reason() == ErrorReason::ClusterDisabled => {
            Err(cluster_disabled_error(node))
        }
        Value::Error(error) => Err(failure(format!("[ERR] Node {}: {error}", node.address))),
        reply => Ok(reply),
    }
}

fn text(reply: &Value) -> String {
    match reply {
        Value::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    }
}

/// Builds the error for a server that is running without cluster support.
pub(super) fn cluster_disabled_error(server: &Endpoint) -> crate::failure::Failure {
    failure(format!("[ERR] Node {} runs without cluster support.", server.address))
}
