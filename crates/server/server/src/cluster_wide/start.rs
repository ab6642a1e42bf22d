//! Delays new connections until a restarted node has the latest cluster-wide users. Otherwise, a
//! user that was deleted while the node was down could still log in.

use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::net::Workers;
use aryavarth_keyspace::Shutdown;
use aryavarth_node::ClusterHandle;
use aryavarth_replication::Timeout;
use aryavarth_topology::reserved::SHARED_SETTING;

use super::ClusterWideState;
use crate::topology_settings;

/// How long a starting node waits for the meta group's leader, if the node knows that cluster-wide
/// settings or users exist. The wait is bounded because operators must be able to connect when
/// there is no quorum.
const TIMEOUT: Timeout = Timeout::from_secs(5);
/// How long to wait for a current topology if the node does not know of any cluster-wide settings
/// or users. Any reachable voter of the meta group can supply its topology.
const TIMEOUT_WITHOUT_ENTRIES: Timeout = Timeout::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl ClusterWideState {
    /// Returns whether new connections are being left in the listen backlog instead of accepted.
    pub(crate) fn is_deferring_clients(&self) -> bool {
        self.holds_clients.load(Ordering::Acquire)
    }
}

/// Makes a cluster node defer accepting connections. Must be called before the workers start.
pub(crate) fn defer_accepting_clients(cluster: Option<&ClusterHandle>, shared: &ClusterWideState) {
    shared.holds_clients.store(cluster.is_some(), Ordering::Release);
}

/// Blocks until the newly started node's topology is current or the timeout expires, and then
/// starts accepting connections.
pub(crate) fn wait_then_accept_clients(
    cluster: &ClusterHandle,
    shared: &ClusterWideState,
    workers: &Workers,
    shutdown: &Shutdown,
) {
    let begun = clock::monotonic_now();
    while cluster.member().is_some_and(|member| !member.check_topology_current()) {
        let has_entries = topology_settings::get(cluster, SHARED_SETTING).is_some();
        let timeout = if has_entries { TIMEOUT } else { TIMEOUT_WITHOUT_ENTRIES };
        if clock::monotonic_now().saturating_sub(begun) >= cluster.timing.scale(timeout)
            || shutdown.wait_timeout(POLL_INTERVAL)
        {
            if has_entries {
                tracing::warn!("no leader is known: using the last known cluster-wide users");
            }
            break;
        }
    }
    shared.holds_clients.store(false, Ordering::Release);
    workers.wake_all();
}
