//! Reads and updates the settings stored in the cluster topology, which reaches every node through
//! heartbeats.

use aryavarth_keyspace::error::{CommandError, CommandResult, LOADING};
use aryavarth_node::{AdminRequest, ClusterHandle};
use aryavarth_replication::Timeout;

use crate::cluster_adapters::command_error;

/// How long to wait for an updated value to become visible on this node.
const NEWS_TIMEOUT: Timeout = Timeout::from_secs(2);
/// Maximum number of attempts to update a value that other nodes are changing concurrently.
const ATTEMPTS: usize = 8;

pub(crate) fn get(cluster: &ClusterHandle, name: &str) -> Option<String> {
    cluster.views.latest_view().topology.as_ref()?.settings().get(name).cloned()
}

/// Asks the leader of the meta group to compare and swap a value, and waits for the change to
/// become visible on this node.
///
/// # Errors
/// Fails if the value is no longer `old`, or if the meta group has no leader.
pub(crate) fn compare_and_swap(
    cluster: &ClusterHandle,
    name: &str,
    old: Option<String>,
    new: Option<String>,
) -> CommandResult {
    if old == new {
        return Ok(());
    }
    let node = cluster.node.get().ok_or(LOADING)?;
    let request = AdminRequest::SetSetting { name: name.to_owned(), old: old.clone(), new };
    node.execute_admin_request(request).map_err(command_error)?;
    await_other(cluster, name, old.as_deref());
    Ok(())
}

/// Confirms with the leader of the meta group that a setting has the given value.
///
/// # Errors
/// Fails if the value is different, or if the meta group has no leader.
pub(crate) fn confirm_with_leader(
    cluster: &ClusterHandle,
    name: &str,
    value: String,
) -> CommandResult {
    let old = Some(value.clone());
    let new = Some(value);
    let request = AdminRequest::SetSetting { name: name.to_owned(), old, new };
    cluster
        .node
        .get()
        .ok_or(LOADING)?
        .execute_admin_request(request)
        .map(drop)
        .map_err(command_error)
}

/// Replaces a value with the result of `compute`, retrying if it was changed concurrently or this
/// node's copy was stale.
///
/// # Errors
/// Fails if `compute` fails, or if the meta group has no leader.
pub(crate) fn update(
    cluster: &ClusterHandle,
    name: &str,
    compute: impl Fn() -> Result<Option<String>, CommandError>,
) -> CommandResult {
    let mut outcome = Ok(());
    for _ in 0..ATTEMPTS {
        let old = get(cluster, name);
        outcome = compare_and_swap(cluster, name, old.clone(), compute()?);
        if outcome.is_ok() || !await_other(cluster, name, old.as_deref()) {
            break;
        }
    }
    outcome
}

/// Sends the latest topology to all reachable nodes. The others receive it later through
/// heartbeats.
pub(crate) fn broadcast_topology(cluster: &ClusterHandle) {
    if let Some((node, member)) = cluster.node.get().and_then(|it| Some((it, it.member()?))) {
        node.runtime_handle().block_on(member.broadcast_topology());
    }
}

/// Waits until this node sees a value other than `old`. Returns `false` on timeout.
fn await_other(cluster: &ClusterHandle, name: &str, old: Option<&str>) -> bool {
    cluster.views.await_view(cluster.timing.scale(NEWS_TIMEOUT), |view| {
        let value = view.topology.as_ref().and_then(|topology| topology.settings().get(name));
        value.map(String::as_str) != old
    })
}
