//! Defines everything that a connection can wait for, and how each wait ends.
//!
//! Some waits end with an event for that connection, such as the result of its job. The others are
//! [polled](WaitCondition::needs_polling): the worker calls [`WaitCondition::has_finished`] before
//! it sleeps, and a thread that changes the condition wakes the workers afterwards. No wake-up can
//! be lost in between, so only a [deadline](WaitCondition::deadline) needs a timer.
//!
//! Commands do not choose a [`WaitCondition`] themselves. A command either fails with a
//! [`RestartReason`](aryavarth_keyspace::error::RestartReason), and is rolled back and retried, or
//! succeeds and hands over [`DeferredWork`](aryavarth_keyspace::handles::context::DeferredWork).
//! Dispatch derives the wait from that.

use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::net::WorkerHandle;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::eviction::limit::WriteAdmission;
use aryavarth_write_path::{BatchNumber, QueueId};

use crate::server::Server;

/// The event that a suspended connection is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitCondition {
    /// Waits for the connection's background job to finish.
    Job,
    /// Waits for records to be read from disk. The caller must
    /// [take](crate::run::RequestExecutor::take_cache_misses) the list of cache misses and fetch
    /// those records.
    Disk,
    /// Waits until the given monotonic time.
    Until(Duration),
    /// Waits for `CLIENT PAUSE` to be lifted, at the latest until the given monotonic time.
    Pause(Duration),
    /// Waits for a write to one of the command's keys, with an optional deadline in monotonic time.
    Keys(Option<Duration>),
    /// Waits for a reply from the shard's leader, where the forwarded command may block on its
    /// keys.
    Leader,
    /// Waits for the tunnel to close, since the leader now serves the connection through it.
    Tunnel,
    /// The client has too many unsent replies, and must read some of them first.
    Output,
    /// Waits for the request's keys to become available. Another thread may have locked them or be
    /// proposing a large batch, or clients blocked on them may have to be served first.
    ///
    /// A counter is incremented whenever one of these conditions changes, and `changes` is its last
    /// observed value.
    Lock { changes: u64 },
    /// Waits for room in a write queue that has too many uncommitted writes. The worker is woken
    /// when the next batch completes. If the shard has lost its quorum, the wait instead ends when
    /// the worker notices that the leader's lease has expired.
    FullQueue { queue_id: QueueId, completed: BatchNumber, has_lease: bool },
    /// Too many messages are awaiting delivery to clients. The workers are woken when the
    /// congestion clears.
    Messages,
    /// The dataset exceeds a limit, or the server is a cache whose volume is low on space. The
    /// workers are woken when eviction succeeds or fails.
    Eviction { arrived: Duration },
    /// Another thread is loading the catalog's function libraries, and will wake the workers when
    /// it finishes.
    Catalog,
    /// Waits for a leader to become available. The wait ends at `until`, or as soon as the node's
    /// count of routing changes differs from `changes`.
    NoRoute { changes: u32, until: Duration },
}

impl WaitCondition {
    #[cold]
    pub(super) fn for_queue_capacity(data: &Data, queue_id: QueueId) -> WaitCondition {
        let completed = data.batch_outcomes(queue_id).last_completed_batch();
        let lease = data.cluster().and_then(|it| it.leased_term(queue_id.shard()));
        WaitCondition::FullQueue { queue_id, completed, has_lease: lease.is_some() }
    }

    /// Returns whether the worker has to call [`has_finished`](Self::has_finished) to detect the
    /// end of the wait.
    pub(crate) fn needs_polling(self) -> bool {
        !matches!(
            self,
            WaitCondition::Job
                | WaitCondition::Disk
                | WaitCondition::Keys(_)
                | WaitCondition::Leader
                | WaitCondition::Tunnel
                | WaitCondition::Output
        )
    }

    /// Returns the monotonic time at which a polled wait ends even if nothing wakes the worker.
    pub(crate) fn deadline(self) -> Option<Duration> {
        match self {
            WaitCondition::Until(until)
            | WaitCondition::Pause(until)
            | WaitCondition::NoRoute { until, .. } => Some(until),
            _ => None,
        }
    }

    /// Polls the condition and returns whether the wait has ended by `now`. If it has not, `worker`
    /// will be woken when it ends.
    pub(crate) fn has_finished(
        self,
        server: &Server,
        worker: &WorkerHandle,
        now: Duration,
    ) -> bool {
        let data = &server.data;
        match self {
            WaitCondition::Job
            | WaitCondition::Disk
            | WaitCondition::Keys(_)
            | WaitCondition::Leader
            | WaitCondition::Tunnel
            | WaitCondition::Output => false,
            WaitCondition::Until(until) => until <= now,
            WaitCondition::Pause(until) => {
                until <= now || !server.clients.pause_state().may_be_active()
            }
            WaitCondition::Lock { changes } => data.key_lock_change_count() != changes,
            WaitCondition::FullQueue { queue_id, .. } => {
                worker.request_completion_wakeup();
                WaitCondition::for_queue_capacity(data, queue_id) != self
            }
            WaitCondition::Messages => !server.notifier.is_congested(),
            WaitCondition::Eviction { arrived } => {
                data.write_admission_at(arrived) != WriteAdmission::Waiting
            }
            WaitCondition::Catalog => !server.catalog.is_loading(),
            WaitCondition::NoRoute { changes, until } => {
                until <= clock::monotonic_now()
                    || server
                        .cluster
                        .as_ref()
                        .is_none_or(|it| it.shards.route_change_signal().has_changed(changes))
            }
        }
    }
}
