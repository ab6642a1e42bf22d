//! The leader's side of tunnelling: accepts links from followers and assigns new tunnels to
//! workers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth_connections::net::tunnel::TunnelLink;
use aryavarth_connections::net::{WorkerHandle, WorkerMessage, Workers};
use aryavarth_node::{ClusterHandle, tasks};
use aryavarth_replication::{MessageStream, Timing};

use super::{ReplicatedServerState, pipe, wake};

/// Starts serving a follower's link and returns the stream of outgoing messages, or `None` if this
/// node is not the leader.
pub(crate) fn accept_link(
    cluster: &ClusterHandle,
    replicated: &ReplicatedServerState,
    workers: &Workers,
    incoming: MessageStream,
) -> Option<MessageStream> {
    replicated.leadership.term()?;
    let counted = Arc::clone(&replicated.links);
    let link = Arc::<TunnelLink>::default();
    let workers = workers.all().to_vec();
    let outgoing = pipe::outgoing_messages(Arc::clone(&link));
    let timing = cluster.timing;
    tasks::spawn_on(&cluster.runtime, async move {
        serve(&link, incoming, &workers, timing).await;
        wake(&workers, link.close());
        drop(counted);
    });
    Some(outgoing)
}

/// Processes a follower's messages until the link fails.
async fn serve(
    link: &Arc<TunnelLink>,
    mut incoming: MessageStream,
    workers: &[Arc<WorkerHandle>],
    timing: Timing,
) {
    while let Some(received) = pipe::receive(link, &mut incoming, timing).await {
        for (tunnel, session) in received.opened {
            let Some(worker) = WorkerHandle::least_busy(workers) else { return };
            worker.connection_count().fetch_add(1, Ordering::Relaxed);
            worker.send(WorkerMessage::Tunnel(tunnel, session));
        }
        wake(workers, received.ready);
    }
}
