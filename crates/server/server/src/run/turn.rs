//! The state that a worker uses while it executes the requests that it has read from one
//! connection. One such pass is called a turn.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::CacheMisses;
use aryavarth_base::clock;
use aryavarth_connections::net::{ColdReadDetector, WorkerHandle};
use aryavarth_connections::session::Session;
use aryavarth_connections::stats::WorkerStats;
use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::handles::access::{DataAccess, ReadClock};
use aryavarth_write_path::TouchedQueues;

use super::unit::UnitOfWork;
use crate::jobs::PreparedJob;
use crate::server::Server;

pub struct RequestExecutor<'s> {
    pub(crate) server: &'s Arc<Server>,
    pub(crate) access: DataAccess<'s>,
    pub(crate) worker: usize,
    pub(crate) touched: &'s TouchedQueues,
    pub(crate) stats: &'s WorkerStats,
    pub(crate) cold_reads: &'s ColdReadDetector,
    /// When the current request started executing, on the monotonic clock.
    pub(crate) began: Duration,
    /// When this turn's requests were read from the connection.
    pub(crate) read_at: Duration,
    /// Whether the current command was called by a script.
    pub(crate) runs_script: bool,
    /// Whether `REPLICAOF` may run in the current transaction. This requires that the transaction
    /// holds no lock, because `REPLICAOF` waits for pending writes.
    pub(crate) may_change_role: bool,
    /// The input buffer that holds the requests being executed. It is set only if a background job
    /// may share the buffer.
    pub(crate) received: Option<&'s Arc<Vec<u8>>>,
    /// The last request's background job, if it cannot start until the connection's earlier replies
    /// are ready to be sent.
    pub(crate) postponed_job: Option<Box<PreparedJob>>,
    pub(crate) unit: UnitOfWork<'s>,
}

impl<'s> RequestExecutor<'s> {
    /// Creates an executor that runs a series of requests from `sender` on the given worker. Any
    /// write queue that a reply depends on is added to `touched`, and the caller must flush those
    /// queues.
    pub fn new(
        server: &'s Arc<Server>,
        worker: usize,
        sender: RequestOrigin,
        cold_reads: &'s ColdReadDetector,
        touched: &'s TouchedQueues,
    ) -> RequestExecutor<'s> {
        let began = clock::monotonic_now();
        let stats = server.stats.worker(worker);
        let clock = match server.replica.is_read_only() && !sender.is_trusted() {
            true => ReadClock::Running,
            false => ReadClock::Expiry,
        };
        RequestExecutor {
            server,
            access: DataAccess::new(&server.data, sender, clock, stats.lookup_counters()),
            worker,
            touched,
            stats,
            cold_reads,
            began,
            read_at: began,
            runs_script: false,
            may_change_role: false,
            received: None,
            postponed_job: None,
            unit: UnitOfWork::for_worker(server.data.new_memory_charge(sender)),
        }
    }

    pub(crate) fn worker(&self) -> &'s Arc<WorkerHandle> {
        &self.server.workers.all()[self.worker]
    }

    pub fn server(&self) -> &'s Arc<Server> {
        self.server
    }

    /// Returns whether reads are likely to need the disk.
    #[inline(always)]
    pub fn expects_disk_reads(&self) -> bool {
        self.access.data().is_larger_than_memory() || self.cold_reads.is_active(self.began)
    }

    /// Takes this thread's recorded cache misses, so that they can be fetched before the request is
    /// retried.
    #[cold]
    pub(crate) fn take_cache_misses(&self, session: &mut Session) -> CacheMisses {
        if !session.wait_state().has_fetched_from_disk() {
            self.stats.record_disk_wait();
        }
        session.wait_state_mut().record_disk_fetch();
        self.cold_reads.record_miss(self.began);
        CacheMisses::take()
    }

    /// Unwatches all of a session's keys.
    pub(crate) fn unwatch(&mut self, session: &mut Session) {
        let access = &mut self.access;
        self.server.unwatch_with_held_lock(session.take_watched_keys(), |queue_id, key, flag| {
            access.lock_queue(queue_id).unwatch(key, flag);
        });
    }

    /// Prefetches the data needed to read `keys` in a single pass.
    pub fn prefetch_keys<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        // Skip consecutive duplicates, because pipelined requests often use the same key.
        let mut last = None;
        self.access.reader().prefetch(keys.filter(|key| last.replace(*key) != Some(*key)));
    }
}
