//! Defines everything that a connection can wait for, and how each wait ends.
//!
//! Some waits end with an event for that connection, such as the result of its job. The others are
//! [polled](Wait::is_polled): the worker calls [`Wait::is_over`] before it sleeps, and a thread that
//! changes the condition wakes the workers afterwards. No wake-up can be lost in between, so only a
//! [deadline](Wait::deadline) needs a timer.
//!
//! Commands do not choose a [`Wait`] themselves. A command either fails with what it
//! [`Needs`](aryavarth_keyspace::error::Needs), and is rolled back and retried, or succeeds and hands over
//! [`Deferred`](aryavarth_keyspace::handles::context::Deferred) work. Dispatch derives the wait from that.

use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::net::WorkerHandle;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::eviction::limit::Storing;
use aryavarth_write_path::{BatchNumber, QueueId};

use crate::server::Server;

/// What a connection waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The end of its job.
    Job,
    /// The records that its request has missed. The caller [takes](crate::run::Turn::take_misses) and fetches them.
    Disk,
    /// This moment of the monotonic clock.
    Until(Duration),
    /// The end of `CLIENT PAUSE`: this moment, or earlier.
    Pause(Duration),
    /// A write to one of its keys, until this moment of the monotonic clock.
    Keys(Option<Duration>),
    /// The leader of its keys' shard, where the command may wait for a write.
    Leader,
    /// The end of the tunnel through which the leader serves the connection from now on.
    Tunnel,
    /// The client has too many unsent replies, and must read some of them first.
    Output,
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

impl Wait {
    #[cold]
    pub(super) fn full_queue(data: &Data, queue_id: QueueId) -> Wait {
        let completed = data.outcomes(queue_id).completed();
        let lease = data.cluster().and_then(|it| it.leased_term(queue_id.shard()));
        Wait::FullQueue { queue_id, completed, has_lease: lease.is_some() }
    }

    /// Returns whether the worker has to call [`is_over`](Self::is_over) to detect the end of the wait.
    pub(crate) fn is_polled(self) -> bool {
        !matches!(
            self,
            Wait::Job | Wait::Disk | Wait::Keys(_) | Wait::Leader | Wait::Tunnel | Wait::Output
        )
    }

    /// Returns the monotonic time at which a polled wait ends even if nothing wakes the worker.
    pub(crate) fn deadline(self) -> Option<Duration> {
        match self {
            Wait::Until(until) | Wait::Pause(until) | Wait::NoRoute { until, .. } => Some(until),
            _ => None,
        }
    }

    /// Returns whether a polled wait has ended by `now`. If not, `worker` is woken when that changes.
    pub(crate) fn is_over(self, server: &Server, worker: &WorkerHandle, now: Duration) -> bool {
        let data = &server.data;
        match self {
            Wait::Job | Wait::Disk | Wait::Keys(_) | Wait::Leader | Wait::Tunnel | Wait::Output => {
                false
            }
            Wait::Until(until) => until <= now,
            Wait::Pause(until) => until <= now || !server.clients.pause().is_on(),
            Wait::Lock { changes } => data.lock_changes() != changes,
            Wait::FullQueue { queue_id, .. } => {
                worker.wake_on_completion();
                Wait::full_queue(data, queue_id) != self
            }
            Wait::Messages => !server.notifier.is_congested(),
            Wait::Eviction { arrived } => data.storing_since(arrived) != Storing::Waiting,
            Wait::Catalog => !server.catalog.is_loading(),
            Wait::NoRoute { changes, until } => {
                until <= clock::monotonic()
                    || server
                        .cluster
                        .as_ref()
                        .is_none_or(|it| it.shards.route_changes().has_changed(changes))
            }
        }
    }
}
