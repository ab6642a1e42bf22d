//! Waits at shutdown until clients have moved to other nodes.
//!
//! ```text
//!  transfer leaderships ─▶ redirect clients with MOVED ─▶ wait until requests stop arriving
//!                       ─▶ close connections ─▶ deliver the last replies to other nodes
//! ```

use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::stats::Stats;
use aryavarth_node::{ClusterHandle, tasks};

use crate::proxy::replicated::ReplicatedServerState;
use crate::proxy::unblock_forwarded_commands;
use crate::server::Server;

/// If the node receives no requests for this long, all clients are assumed to have moved to other
/// nodes. `DEPARTURE` bounds the total wait.
const SILENCE: Duration = Duration::from_millis(50);
const DEPARTURE: Duration = Duration::from_millis(500);

/// Keeps serving clients until they have switched to the new leaders of this node's shards. This
/// avoids disconnecting a client in the middle of a request, in which case it could not know
/// whether the request was executed.
pub(crate) fn await_client_migration(cluster: Option<&ClusterHandle>, stats: &Stats) {
    if !has_handed_over(cluster) {
        return;
    }
    let begun = clock::monotonic_now();
    let mut seen = stats.server_totals().received;
    let mut since = begun;
    while clock::monotonic_now() < (since + SILENCE).min(begun + DEPARTURE) {
        std::thread::sleep(SILENCE / 10);
        let now_received = stats.server_totals().received;
        if now_received != seen {
            (seen, since) = (now_received, clock::monotonic_now());
        }
    }
}

/// Unblocks the forwarded commands that are waiting for keys on other nodes. The unblock request is
/// repeated until this node stops, because a forwarded command may still be in transit.
pub(crate) fn unblock_all_forwarded(server: &Server) {
    let Some(cluster) = server.sharded_cluster() else {
        return;
    };
    let Some(member) = cluster.member() else { return };
    let Some(topology) = member.topology() else { return };
    for node in topology.nodes().map(|node| node.id).filter(|node| *node != member.id()) {
        let member = Arc::clone(member);
        tasks::spawn_on(&cluster.runtime, async move {
            loop {
                unblock_forwarded_commands(&member, node).await;
                tokio::time::sleep(SILENCE).await;
            }
        });
    }
}

/// Waits for the last replies to other nodes, which may still be queued after the workers have
/// exited.
pub(crate) fn drain_peer_replies(
    cluster: Option<&ClusterHandle>,
    replicated: Option<&ReplicatedServerState>,
) {
    if has_handed_over(cluster) {
        std::thread::sleep(SILENCE);
        replicated.into_iter().for_each(ReplicatedServerState::wait_for_links_to_close);
    }
}

fn has_handed_over(cluster: Option<&ClusterHandle>) -> bool {
    cluster.is_some_and(|it| it.shards.locally_led_shards().next().is_none())
}
