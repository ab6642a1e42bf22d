//! The leader's side of tunnelling: accepts links from followers and assigns new tunnels to
//! workers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth_connections::net::tunnel::Link;
use aryavarth_connections::net::{Message, WorkerHandle, Workers};
use aryavarth_node::{Clustered, tasks};
use aryavarth_replication::{Messages, Timing};

use super::{Replicated, pipe, wake};

/// Starts serving a follower's link and returns the stream of outgoing messages, or `None` if this
/// node is not the leader.
pub(crate) fn accept_link(
    cluster: &Clustered,
    replicated: &Replicated,
    workers: &Workers,
    incoming: Messages,
) -> Option<Messages> {
    replicated.leadership.term()?;
    let counted = Arc::clone(&replicated.links);
    let link = Arc::<Link>::default();
    let workers = workers.all().to_vec();
    let outgoing = pipe::outgoing(Arc::clone(&link));
    let timing = cluster.timing;
    tasks::begin(&cluster.runtime, async move {
        serve(&link, incoming, &workers, timing).await;
        wake(&workers, link.close());
        drop(counted);
    });
    Some(outgoing)
}

/// Processes a follower's messages until the link fails.
async fn serve(
    link: &Arc<Link>,
    mut incoming: Messages,
    workers: &[Arc<WorkerHandle>],
    timing: Timing,
) {
    while let Some(received) = pipe::receive(link, &mut incoming, timing).await {
        for (tunnel, session) in received.opened {
            let Some(worker) = WorkerHandle::least_busy(workers) else { return };
            worker.connections().fetch_add(1, Ordering::Relaxed);
            worker.send(Message::Tunnel(tunnel, session));
        }
        wake(workers, received.ready);
    }
}
