//! What keeps a request from running on this node, and what wakes its worker.
//!
//! The worker asks [`Obstacle::is_gone`] before it sleeps, and the thread that ends an obstacle wakes the
//! workers afterwards. So no wake-up is lost, and only a deadline needs a timer.

use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::net::WorkerHandle;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::eviction::limit::Storing;
use aryavarth_write_path::{BatchNumber, QueueId};

use crate::server::Server;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Another thread has locked its keys or proposes a long batch, or blocked commands on its keys come
    /// first. All announce their progress. `changes` is the number of earlier announcements.
    Lock { changes: u64 },
    /// The queue has too many uncommitted writes. The log wakes the worker when another batch completes.
    /// Without a majority none may complete; the worker's next tick then finds the lease expired.
    FullQueue { queue_id: QueueId, completed: BatchNumber, has_lease: bool },
    /// Too many messages wait for their delivery. The delivery that ends this wakes the workers.
    Messages,
    /// The data exceeds a limit, or the volume of a cache is short. The eviction wakes the workers when it has succeeded or failed.
    Eviction { arrived: Duration },
    /// Another thread loads the libraries of the catalog, and then wakes the workers.
    Catalog,
    /// No leader takes the request. The node announces each change of its routes; `changes` is their
    /// number before the request was routed. The wait ends at `until` in any case.
    NoRoute { changes: u32, until: Duration },
}

impl Obstacle {
    #[cold]
    pub(super) fn full_queue(data: &Data, queue_id: QueueId) -> Obstacle {
        let completed = data.outcomes(queue_id).completed();
        let lease = data.cluster().and_then(|it| it.shards.of(queue_id.shard()).lease());
        Obstacle::FullQueue { queue_id, completed, has_lease: lease.is_some() }
    }

    /// Whether the request should try again. If not, `worker` is woken when that changes.
    pub(crate) fn is_gone(self, server: &Server, worker: &WorkerHandle) -> bool {
        let data = &server.data;
        match self {
            Obstacle::Lock { changes } => data.lock_changes() != changes,
            Obstacle::FullQueue { queue_id, .. } => {
                worker.wake_on_completion();
                Obstacle::full_queue(data, queue_id) != self
            }
            Obstacle::Messages => !server.notifier.is_congested(),
            Obstacle::Eviction { arrived } => data.storing_since(arrived) != Storing::Waiting,
            Obstacle::Catalog => !server.catalog.is_loading(),
            Obstacle::NoRoute { changes, until } => {
                until <= clock::monotonic()
                    || data
                        .cluster()
                        .is_none_or(|it| it.shards.route_changes().has_changed(changes))
            }
        }
    }
}
