//! State shared during a turn, in which a worker processes the requests that it has read from one
//! connection.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::Misses;
use aryavarth_base::clock;
use aryavarth_connections::net::{ColdReads, WorkerHandle};
use aryavarth_connections::session::Session;
use aryavarth_connections::stats::WorkerStats;
use aryavarth_keyspace::Sender;
use aryavarth_keyspace::handles::access::{DataAccess, ReadClock};
use aryavarth_write_path::TouchedQueues;

use super::unit::Unit;
use crate::jobs::PreparedJob;
use crate::server::Server;

pub struct Turn<'s> {
    pub(crate) server: &'s Arc<Server>,
    pub(crate) access: DataAccess<'s>,
    pub(crate) worker: usize,
    pub(crate) touched: &'s TouchedQueues,
    pub(crate) stats: &'s WorkerStats,
    pub(crate) cold_reads: &'s ColdReads,
    /// When the current request started executing, on the monotonic clock.
    pub(crate) began: Duration,
    /// When this turn's requests were read from the connection.
    pub(crate) read_at: Duration,
    /// Whether the current command was called by a script.
    pub(crate) runs_script: bool,
    /// Whether the current transaction holds no lock, so that `REPLICAOF` can wait for writes.
    pub(crate) may_change_role: bool,
    /// The input buffer containing this turn's requests, if a job may share it.
    pub(crate) received: Option<&'s Arc<Vec<u8>>>,
    /// The job of the last request, if it must wait for the earlier replies of its connection.
    pub(crate) postponed_job: Option<Box<PreparedJob>>,
    pub(crate) unit: Unit<'s>,
}

impl<'s> Turn<'s> {
    /// Begins a turn for requests from `sender` on the given worker. Any queue that a reply depends
    /// on is added to `touched`, and the caller must flush those queues.
    pub fn new(
        server: &'s Arc<Server>,
        worker: usize,
        sender: Sender,
        cold_reads: &'s ColdReads,
        touched: &'s TouchedQueues,
    ) -> Turn<'s> {
        let began = clock::monotonic();
        let stats = server.stats.worker(worker);
        let clock = match server.replica.refuses_writes() && !sender.is_trusted() {
            true => ReadClock::Running,
            false => ReadClock::Expiry,
        };
        Turn {
            server,
            access: DataAccess::new(&server.data, sender, clock, stats.lookups()),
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
            unit: Unit::on_worker(server.data.charge(sender)),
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
    pub fn is_cold(&self) -> bool {
        self.access.data().exceeds_memory() || self.cold_reads.is_active(self.began)
    }

    /// Takes this thread's recorded cache misses, so that they can be fetched before the request is
    /// retried.
    #[cold]
    pub(crate) fn take_misses(&self, session: &mut Session) -> Misses {
        if !session.waiting().has_fetched() {
            self.stats.waited_for_disk();
        }
        session.waiting_mut().note_fetch();
        self.cold_reads.missed(self.began);
        Misses::take()
    }

    /// Unwatches all of a session's keys.
    pub(crate) fn unwatch(&mut self, session: &mut Session) {
        let access = &mut self.access;
        self.server.unwatch_by(session.take_watched(), |queue_id, key, flag| {
            access.queue(queue_id).unwatch(key, flag);
        });
    }

    /// Prefetches the data needed to read `keys` in a single pass.
    pub fn warm<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        // Skip consecutive duplicates, because pipelined requests often use the same key.
        let mut last = None;
        self.access.reader().prefetch(keys.filter(|key| last.replace(*key) != Some(*key)));
    }
}
