//! What consecutive commands of one client share: a reader of the store, and the lock of a write queue.

use aryavarth::{Claim, Keyspace, Reader, Snapshot, Term, UnixMillis};
use aryavarth_base::containment::uncontained;
use aryavarth_replication::RecordsLock;
use aryavarth_topology::Database;
use aryavarth_write_path::{QueueGuard, QueueId, RequestStart, State, WriteQueue};

use super::attempt::Attempt;
use super::changes::OpenChange;
use super::context::Mode;
use super::tally::Tally;
use super::work::{ElementReads, Thread};
use crate::blocks::Editor;
use crate::error::CommandError;
use crate::memory::Metered;
use crate::{Data, Lookups, Sender};

/// The replica from which a command reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The only copy, on a server without a cluster.
    Single,
    /// The replica of the leader. This node leads in this term.
    Leader(Term),
    /// A replica that does not lead. The effects in its queue are of an earlier term.
    Follower,
}

/// The clock by which a command sees keys and fields as expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadClock {
    /// The clock by which the store removes them.
    Expiry,
    /// For the clients of a replica, whose expiry clock waits for the source.
    Running,
}

/// Where a command finds its keys while all data is being replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyView {
    /// In its database, as at all other times.
    Database,
    /// In the [staged](Database::staged) twin of its database, while the old keys are being removed.
    Staged,
    /// In the staged twin or else in the database, while the new keys are being moved from the one to the other.
    StagedOrMoved,
}

pub struct DataAccess<'s> {
    pub data: &'s Data,
    pub reader: Reader<'s>,
    pub clock: ReadClock,
    pub attempt: Attempt,
    /// Set by the first write of the current request. Its queue stays locked from then on.
    first_write: Option<RequestStart>,
    /// What a long command reads instead of the newest state.
    pub snapshot: Option<Snapshot>,
    /// The database of the current command.
    pub database: Database,
    /// The keyspace of that database, from which `reader` reads.
    pub keyspace: &'s Keyspace,
    /// Where the current command looks up keys. Scans and writes always use `keyspace`.
    pub view: KeyView,
    /// Private, because a thread must interrupt `reader` while it waits for a queue.
    guard: QueueGuard<'s>,
    pub lookups: &'s Lookups,
    /// Whether a command has found a large collection, so that the next ones may, too.
    pub has_found_collection: bool,
    pub tally: Tally,
    /// The replica that the current request reads.
    pub source: Source,
    /// Held while a request reads several records of a follower.
    pub records_lock: Option<RecordsLock>,
    /// Bytes that `check_all` has checked and the current command has yet to write.
    pub(crate) unwritten: u64,
    /// Whether the open batch may be proposed to make room for the current command. `false` once
    /// the command may have written something, because all its effects must be in one batch.
    pub may_make_room: bool,
    /// Whether the current command has written something. Until then, it may write elements of a new
    /// collection in batches before the one with its other effects.
    pub has_written: bool,
    /// The weakest claim that the writes of the current command get. A script raises it where Redis
    /// would let the script continue above `maxmemory`.
    pub least_claim: Claim,
    /// Whether the current command has looked up a key. Only set while eviction tracks uses of keys.
    pub(crate) has_looked_up: bool,
    /// The elements of large collections that the current command reads.
    pub element_reads: ElementReads,
    pub thread: Thread,
    /// Whether the job of this thread continues after its client was killed.
    pub(super) outlives_client: bool,
    pub(super) editor: Editor,
    /// Whether a change of an element has failed, so that the writes of the command are incomplete.
    pub(super) is_torn: bool,
    /// The memory of the current command.
    pub memory: Metered<'s>,
    /// Why a write of the current command was left out.
    pub(crate) refused_write: Option<CommandError>,
    /// The described change that the current command is writing.
    pub change: Option<OpenChange>,
    /// The keys that commands have opened, if a test wants to know them.
    #[cfg(any(test, feature = "simulation"))]
    pub opened: Option<Vec<(Vec<u8>, aryavarth_acl::Opening)>>,
}

/// Whether a record that expires at `expires_at` is [hidden](DataAccess::hidden_until).
#[inline]
pub(super) fn is_hidden(expires_at: Option<UnixMillis>, until: Option<UnixMillis>) -> bool {
    until.zip(expires_at).is_some_and(|(until, deadline)| deadline <= until)
}

impl<'s> DataAccess<'s> {
    /// Begins to serve requests of `sender`.
    #[inline]
    pub fn new(
        data: &'s Data,
        sender: Sender,
        clock: ReadClock,
        lookups: &'s Lookups,
    ) -> DataAccess<'s> {
        DataAccess {
            data,
            reader: data.store.reader(),
            clock,
            attempt: Attempt::NONE,
            first_write: None,
            lookups,
            has_found_collection: false,
            tally: Tally::default(),
            snapshot: None,
            database: Database::FIRST,
            keyspace: &data.store,
            view: KeyView::Database,
            guard: QueueGuard::new(&data.write_queues),
            source: Source::Single,
            records_lock: None,
            unwritten: 0,
            may_make_room: false,
            has_written: false,
            least_claim: Claim::Growth,
            has_looked_up: false,
            element_reads: ElementReads::UNLIMITED,
            thread: Thread::Worker,
            outlives_client: false,
            editor: Editor::default(),
            is_torn: false,
            memory: data.metered(sender),
            refused_write: None,
            change: None,
            #[cfg(any(test, feature = "simulation"))]
            opened: None,
        }
    }

    /// Called before each command that runs on a worker.
    #[inline]
    pub fn begin_command(&mut self, mode: Mode) {
        self.unwritten = 0;
        self.may_make_room = mode == Mode::Single;
        if mode == Mode::Single {
            self.first_write = None;
        }
        self.has_written = false;
        self.has_looked_up = false;
        self.element_reads = ElementReads::ON_WORKER;
    }

    /// Called after each request: the next one may have another shard.
    #[inline]
    pub fn leave_replica(&mut self) {
        self.source = Source::Single;
        self.records_lock = None;
    }

    /// The time by which the current command sees keys as expired.
    #[inline]
    pub fn now(&self) -> UnixMillis {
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
    pub fn select(&mut self, database: Database) {
        let data = self.data;
        let keyspace = data.databases.keyspace(database);
        self.reader.select(keyspace);
        (self.database, self.keyspace) = (database, keyspace);
    }

    /// Locks a queue until this is dropped, or until the caller asks for another queue.
    #[inline]
    pub fn queue(&mut self, queue_id: QueueId) -> &mut State {
        self.guard.lock_as_reader(queue_id, &mut self.reader)
    }

    /// As [`queue`](DataAccess::queue), for a caller that changes blocks.
    #[inline]
    pub(super) fn queue_and_editor(&mut self, queue_id: QueueId) -> (&mut State, &mut Editor) {
        (self.guard.lock_as_reader(queue_id, &mut self.reader), &mut self.editor)
    }

    /// As [`queue`](DataAccess::queue), for a caller that needs the reader, too.
    #[inline]
    pub(super) fn queue_and_reader(&mut self, queue_id: QueueId) -> (&mut State, &Reader<'s>) {
        (self.guard.lock_as_reader(queue_id, &mut self.reader), &self.reader)
    }

    /// Locks a queue for `work`, which may propose a batch. On a full disk that frees space first, which
    /// waits for all readers.
    pub fn proposing<R>(&mut self, queue_id: QueueId, work: impl FnOnce(&mut State) -> R) -> R {
        let state = self.guard.lock_as_reader(queue_id, &mut self.reader);
        uncontained(|| self.reader.interrupted(|| work(state)))
    }

    /// Proposes the open batch of the locked queue if it is large. Returns whether it did. Call it only
    /// between requests.
    #[inline]
    pub fn propose_if_large(&mut self) -> bool {
        let Some(state) = self.guard.locked().filter(|state| state.has_much_gathered()) else {
            return false;
        };
        self.reader.interrupted(|| state.propose_gathered());
        true
    }

    #[inline]
    pub fn locked_queue(&mut self) -> Option<&mut State> {
        self.guard.locked()
    }

    pub fn release_queue(&mut self) {
        self.guard.release();
    }

    /// Uses `private` in place of the queue with the same id, so that no other client sees the writes.
    pub fn use_private_queue(&mut self, private: &'s WriteQueue) {
        self.guard = QueueGuard::holding(&self.data.write_queues, private);
    }

    /// Called before anything is added to the open batch of a queue.
    #[inline]
    pub(super) fn note_write(&mut self, queue_id: QueueId, claim: Claim) {
        if self.first_write.is_none() {
            self.first_write = Some(self.queue(queue_id).begin_request());
        }
        let claim = claim.max(self.least_claim);
        self.queue(queue_id).declare(claim);
    }

    /// Called when the open batch is proposed. The request has written nothing visible until then.
    pub(super) fn note_proposed(&mut self) {
        self.first_write = None;
    }

    /// Takes back the writes of the current request. Returns whether it had any.
    #[cold]
    pub fn undo_writes(&mut self) -> bool {
        let Some(start) = self.first_write.take() else { return false };
        self.queue(start.batch.queue_id).undo_request(start);
        true
    }

    /// Ends the [`Attempt`]. Takes its writes back if it has missed a record.
    pub fn end_attempt(&mut self) {
        if std::mem::replace(&mut self.attempt, Attempt::NONE).has_missed() {
            self.undo_writes();
        }
    }
}
