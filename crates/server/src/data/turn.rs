//! A turn: the requests of one connection that were read together. It holds what they share: a
//! reader of the store, and the lock of a write queue.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{Keyspace, Reader, Snapshot, Term, UnixMillis};
use aryavarth_replication::RecordsLock;
use aryavarth_topology::Database;

use super::changes::OpenChange;
use super::known_ranks::{KnownRank, KnownRanks};
use super::work::ElementReads;
use crate::clients::Publication;
use crate::clients::memory::Charge;
use crate::clock;
use crate::error::CommandError;
use crate::net::{ColdReads, WorkerHandle};
use crate::scripting::running::Allowance;
use crate::server::Server;
use crate::session::Sender;
use crate::stats::WorkerStats;
use crate::write_path::{QueueGuard, QueueId, State, TouchedQueues};

/// The replica from which a command reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The only copy, on a server without a cluster.
    Single,
    /// The replica of the leader. This node leads in this term.
    Leader(Term),
    /// A replica that does not lead. The effects in its queue are of an earlier term.
    Follower,
}

/// The clock by which a command sees keys and fields as expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadClock {
    /// The clock by which the store removes them.
    Expiry,
    /// For the clients of a replica, whose expiry clock waits for the source.
    Running,
}

pub struct Turn<'s> {
    pub(crate) server: &'s Arc<Server>,
    pub(crate) reader: Reader<'s>,
    pub(crate) clock: ReadClock,
    /// What a long command reads instead of the newest state.
    pub(crate) snapshot: Option<Snapshot>,
    /// The database of the current command.
    pub(crate) database: Database,
    /// The keyspace of that database, from which `reader` reads.
    pub(crate) keyspace: &'s Keyspace,
    pub(crate) worker: usize,
    pub(crate) guard: QueueGuard<'s>,
    pub(crate) touched: &'s TouchedQueues,
    pub(crate) stats: &'s WorkerStats,
    pub(crate) cold_reads: &'s ColdReads,
    /// When the request began.
    pub(crate) began: Duration,
    /// When the requests of the turn were read.
    pub(crate) read_at: Duration,
    /// The replica that the current request reads.
    pub(crate) source: Source,
    /// Held while a request reads several records of a follower.
    pub(crate) records_lock: Option<RecordsLock>,
    /// Bytes that `check_all` has checked and the current command has yet to write.
    pub(crate) unwritten: u64,
    /// Whether the open batch may be proposed to make room for the current command. `false` once
    /// the command may have written something, because all its effects must be in one batch.
    pub(crate) may_make_room: bool,
    /// Whether the current command has written something. Until then, it may write elements of a new
    /// collection in batches before the one with its other effects.
    pub(crate) has_written: bool,
    /// Whether the current command has looked up a key. Only known while uses of keys are.
    pub(crate) has_looked_up: bool,
    /// The elements of large collections that the current command reads.
    pub(crate) element_reads: ElementReads,
    /// The ranks of the collection from which a command last drew random elements.
    pub(crate) known_ranks: KnownRanks,
    /// The rank of the start of the range whose elements a command last counted.
    pub(crate) known_start: KnownRank,
    /// Memory for what the current command copies out of the store.
    pub(crate) copies: Charge<'s>,
    /// Whether a script runs the current command.
    pub(crate) runs_script: bool,
    /// Whether the current transaction holds no lock, so that `REPLICAOF` can wait for writes.
    pub(crate) may_change_role: bool,
    /// For the scripts of the current transaction.
    pub(crate) allowance: Allowance,
    /// Messages that the current command publishes.
    pub(crate) published: Vec<Publication>,
    /// Memory that outlives a command: writes and messages of transactions and scripts, new subscriptions.
    pub(crate) held_back: Charge<'s>,
    /// Why a write of the current command was left out.
    pub(crate) refused_write: Option<CommandError>,
    /// The described change that the current command is writing.
    pub(crate) change: Option<OpenChange>,
    /// The keys that commands have opened.
    #[cfg(test)]
    pub(crate) opened: Vec<(Vec<u8>, crate::acl::Opening)>,
}

/// Whether a record that expires at `expires_at` is [hidden](Turn::hidden_until).
#[inline]
pub(super) fn is_hidden(expires_at: Option<UnixMillis>, until: Option<UnixMillis>) -> bool {
    until.zip(expires_at).is_some_and(|(until, deadline)| deadline <= until)
}

impl<'s> Turn<'s> {
    /// Begins a turn on worker number `worker`, for requests of `sender`. Adds the queues on whose
    /// batches replies depend to `touched`. The caller must flush these.
    pub fn new(
        server: &'s Arc<Server>,
        worker: usize,
        sender: Sender,
        cold_reads: &'s ColdReads,
        touched: &'s TouchedQueues,
    ) -> Turn<'s> {
        let began = clock::monotonic();
        Turn {
            server,
            reader: server.store.reader(),
            clock: match server.replica.refuses_writes() && !sender.is_trusted() {
                true => ReadClock::Running,
                false => ReadClock::Expiry,
            },
            snapshot: None,
            database: Database::FIRST,
            keyspace: &server.store,
            worker,
            guard: QueueGuard::new(&server.write_queues),
            touched,
            stats: server.stats.worker(worker),
            cold_reads,
            began,
            read_at: began,
            source: Source::Single,
            records_lock: None,
            unwritten: 0,
            may_make_room: false,
            has_written: false,
            has_looked_up: false,
            element_reads: ElementReads::UNLIMITED,
            known_ranks: KnownRanks::default(),
            known_start: KnownRank::default(),
            copies: server.charge(sender),
            runs_script: false,
            may_change_role: false,
            allowance: Allowance::default(),
            published: Vec::new(),
            held_back: server.charge(sender),
            refused_write: None,
            change: None,
            #[cfg(test)]
            opened: Vec::new(),
        }
    }

    pub(crate) fn worker(&self) -> &'s Arc<WorkerHandle> {
        &self.server.workers()[self.worker]
    }

    pub fn server(&self) -> &'s Arc<Server> {
        self.server
    }

    /// The time by which the current command sees keys as expired.
    #[inline]
    pub(crate) fn now(&self) -> UnixMillis {
        self.hidden_until().unwrap_or_else(|| self.reader.now())
    }

    /// The latest deadline that hides a key which the store still has. `None` if the store decides.
    #[inline]
    pub(crate) fn hidden_until(&self) -> Option<UnixMillis> {
        (self.clock == ReadClock::Running).then(|| self.reader.beginning())
    }

    /// Selects the database of the next command. A write has locked its queue before, so that
    /// `SWAPDB` cannot run at the same time.
    #[inline]
    pub(crate) fn select(&mut self, database: Database) {
        let server = self.server;
        let keyspace = server.databases.keyspace(database);
        self.reader.select(keyspace);
        (self.database, self.keyspace) = (database, keyspace);
    }

    /// Prefetches what reading these keys will need, all at once.
    pub fn warm<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        // Prefetching might wait for the disk.
        if !self.cold_reads.is_active(self.began) {
            // The requests of a pipeline often have the same key.
            let mut last = None;
            self.reader.prefetch(keys.filter(|key| last.replace(*key) != Some(*key)));
        }
    }

    /// Locks a queue until the end of the turn, or until another one is asked for.
    #[inline]
    pub(crate) fn queue(&mut self, queue_id: QueueId) -> &mut State {
        self.guard.lock(queue_id)
    }
}
