//! The settings in the topology of a cluster. Each node gets them with its heartbeats.

use aryavarth_keyspace::error::{CommandError, CommandResult, LOADING};
use aryavarth_node::{AdminRequest, Clustered};
use aryavarth_replication::Timeout;

use crate::cluster_adapters::command_error;

/// How long to wait until this node knows a new value.
const NEWS_TIMEOUT: Timeout = Timeout::from_secs(2);
/// Maximum number of attempts to change a value that other nodes change too.
const ATTEMPTS: usize = 8;

pub(crate) fn get(cluster: &Clustered, name: &str) -> Option<String> {
    cluster.views.newest().topology.as_ref()?.settings().get(name).cloned()
}

/// Has the leader of the meta group replace a value, and waits until this node knows of that.
///
/// # Errors
/// If the value is no longer `old`, or the meta group has no leader.
pub(crate) fn replace(
    cluster: &Clustered,
    name: &str,
    old: Option<String>,
    new: Option<String>,
) -> CommandResult {
    if old == new {
        return Ok(());
    }
    let node = cluster.node.get().ok_or(LOADING)?;
    let request = AdminRequest::SetSetting { name: name.to_owned(), old: old.clone(), new };
    node.request(request).map_err(command_error)?;
    await_other(cluster, name, old.as_deref());
    Ok(())
}

/// Asks the leader of the meta group whether a setting has this value.
///
/// # Errors
/// If it has another one, or the meta group has no leader.
pub(crate) fn confirm(cluster: &Clustered, name: &str, value: String) -> CommandResult {
    let old = Some(value.clone());
    let new = Some(value);
    let request = AdminRequest::SetSetting { name: name.to_owned(), old, new };
    cluster.node.get().ok_or(LOADING)?.request(request).map(drop).map_err(command_error)
}

/// Replaces a value by the one that `compute` returns. Starts again if another node has changed the
/// value meanwhile, or this node did not know the newest one.
///
/// # Errors
/// That of `compute`, or if the meta group has no leader.
pub(crate) fn update(
    cluster: &Clustered,
    name: &str,
    compute: impl Fn() -> Result<Option<String>, CommandError>,
) -> CommandResult {
    let mut outcome = Ok(());
    for _ in 0..ATTEMPTS {
        let old = get(cluster, name);
        outcome = replace(cluster, name, old.clone(), compute()?);
        if outcome.is_ok() || !await_other(cluster, name, old.as_deref()) {
            break;
        }
    }
    outcome
}

/// Sends the newest topology to all nodes that answer. The others get it with their heartbeats.
pub(crate) fn broadcast(cluster: &Clustered) {
    if let Some((node, member)) = cluster.node.get().and_then(|it| Some((it, it.member()?))) {
        node.handle().block_on(member.broadcast_topology());
    }
}

/// Waits until this node knows another value than `old`. Returns whether it does.
fn await_other(cluster: &Clustered, name: &str, old: Option<&str>) -> bool {
    cluster.views.await_view(cluster.timing.of(NEWS_TIMEOUT), |view| {
        let value = view.topology.as_ref().and_then(|topology| topology.settings().get(name));
        value.map(String::as_str) != old
    })
}
