//! The settings in the topology of a cluster. Each node gets them with its heartbeats.

use std::time::Duration;

use crate::clock;
use crate::cluster::{AdminRequest, Clustered};
use crate::error::{CommandError, CommandResult, LOADING};

/// How long to wait until this node knows a new value.
const NEWS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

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
    node.request(request).map_err(CommandError::of_node)?;
    let begun = clock::monotonic();
    while get(cluster, name) == old && clock::monotonic().saturating_sub(begun) < NEWS_TIMEOUT {
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
