//! State shared by consecutive commands from one client, such as the store reader and the write
//! queue lock.

use aryavarth::{Keyspace, Reader, Snapshot, SpaceClaim, Term, UnixMillis};
use aryavarth_base::containment::without_panic_containment;
use aryavarth_topology::Database;
use aryavarth_types::blocks::BlockEdit;
use aryavarth_write_path::{QueueGuard, QueueId, QueueState, RequestSavepoint, WriteQueue};

use super::attempt::NonBlockingAttempt;
use super::context::CommandMode;
use super::tally::RequestEventDeduplicator;
use crate::cluster::RecordsLock;
use crate::error::CommandError;
use crate::handles::changes::InProgressChange;
use crate::handles::work::{ElementReadCounter, ExecutionThread};
use crate::memory::MemoryMeter;
use crate::{Data, LookupCounters, RequestOrigin};

/// The replica from which a command reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadSource {
    /// This is a standalone server, which holds the only copy of the data.
    Single,
    /// This node is the shard's leader in the given term.
    Leader(Term),
    /// This node is a follower, so any uncommitted writes in its queue are left over from an
    /// earlier term.
    Follower,
}

/// The clock that decides whether a command sees keys and fields as expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadClock {
    /// The expiry clock, which the store uses to remove expired keys.
    Expiry,
    /// The clock that follows real time. A server that replicates from Redis uses it for client
    /// reads. Such a server holds its expiry clock back, so that expired keys are kept until the
    /// primary deletes them.
    Running,
}

/// Where a command looks up its keys while the entire dataset is being replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyView {
    /// Keys are looked up in the selected database, as in normal operation.
    Database,
    /// Keys are looked up in the [staged](Database::staged) database. This view is used while a
    /// dataset replacement removes the old keys.
    Staged,
    /// Keys are looked up first in the staged database and then in the regular one, while the new
    /// keys are being moved between them.
    StagedOrMoved,
}

/// Gives a client's commands access to the data, and holds the state that consecutive commands
/// share.
///
/// The server calls the methods in the order of a request's stages: it selects the replica and key
/// view, starts executing the request, starts each command, and finishes the request.
pub struct DataAccess<'s> {
    data: &'s Data,
    reader: Reader<'s>,
    clock: ReadClock,
    attempt: NonBlockingAttempt,
    /// The rollback point set by the current request's first write. The write queue stays locked
    /// from then on.
    first_write: Option<RequestSavepoint>,
    /// The snapshot that a long-running command reads instead of the latest state.
    snapshot: Option<Snapshot>,
    /// The database of the current command.
    database: Database,
    /// The keyspace of the selected database, which `reader` reads from.
    keyspace: &'s Keyspace,
    /// Where the current command looks up keys. Scans and writes always use `keyspace`.
    view: KeyView,
    /// Holds the write queue lock. `reader` must be suspended while waiting for the lock.
    guard: QueueGuard<'s>,
    lookups: &'s LookupCounters,
    /// Whether a command has encountered a large collection, which suggests that the following
    /// commands will too.
    has_found_collection: bool,
    tally: RequestEventDeduplicator,
    /// The replica that the current request reads.
    source: ReadSource,
    /// The lock held while a request reads several records on a follower.
    records_lock: Option<RecordsLock>,
    /// Bytes that `check_writes_fit` has approved but the current command has not written yet.
    unwritten: u64,
    /// Whether the open batch may be proposed to make room for the current command. `false` once
    /// the command may have written something, because all its effects must be in one batch.
    may_make_room: bool,
    /// Whether the current command has written anything yet. Before its first write, a command may
    /// commit the elements of a new collection in separate, earlier batches.
    has_written: bool,
    /// The minimum level of access to reserved disk space for the current command's writes. It is
    /// raised for scripts that Redis would allow to continue above `maxmemory`.
    least_claim: SpaceClaim,
    /// Whether the current command has looked up a key. Only set while eviction tracks uses of
    /// keys.
    has_looked_up: bool,
    /// Tracks and limits how many elements of large collections the current command reads.
    element_reads: ElementReadCounter,
    thread: ExecutionThread,
    /// Whether this thread's job keeps running after its client is killed.
    outlives_client: bool,
    editor: BlockEdit,
    /// Whether an element update has failed, leaving the command's writes incomplete.
    is_torn: bool,
    /// Measures the memory that the current command allocates.
    memory: MemoryMeter<'s>,
    /// The error that caused one of the current command's writes to be skipped.
    refused_write: Option<CommandError>,
    /// The change that the current command is writing, if it is being described for replicas.
    change: Option<InProgressChange>,
    /// The keys that commands have opened, recorded only when a test asks for them.
    #[cfg(any(test, feature = "simulation"))]
    opened: Option<Vec<(Vec<u8>, aryavarth_acl::KeyOpenMode)>>,
}

/// Returns whether a record that expires at `expires_at` is [hidden](DataAccess::expiry_cutoff)
/// from the client.
#[inline]
pub(in crate::handles) fn is_hidden_by_expiry(
    expires_at: Option<UnixMillis>,
    until: Option<UnixMillis>,
) -> bool {
    until.zip(expires_at).is_some_and(|(until, deadline)| deadline <= until)
}

impl<'s> DataAccess<'s> {
    /// Creates the access state for a series of requests from `sender`.
    #[inline]
    pub fn new(
        data: &'s Data,
        sender: RequestOrigin,
        clock: ReadClock,
        lookups: &'s LookupCounters,
    ) -> DataAccess<'s> {
        DataAccess {
            data,
            reader: data.store.reader(),
            clock,
            attempt: NonBlockingAttempt::NONE,
            first_write: None,
            lookups,
            has_found_collection: false,
            tally: RequestEventDeduplicator::default(),
            snapshot: None,
            database: Database::FIRST,
            keyspace: &data.store,
            view: KeyView::Database,
            guard: QueueGuard::new(&data.write_queues),
            source: ReadSource::Single,
            records_lock: None,
            unwritten: 0,
            may_make_room: false,
            has_written: false,
            least_claim: SpaceClaim::Growth,
            has_looked_up: false,
            element_reads: ElementReadCounter::UNLIMITED,
            thread: ExecutionThread::Worker,
            outlives_client: false,
            editor: BlockEdit::default(),
            is_torn: false,
            memory: data.start_memory_meter(sender),
            refused_write: None,
            change: None,
            #[cfg(any(test, feature = "simulation"))]
            opened: None,
        }
    }

    /// Resets the per-command state. Called before each command that runs on a worker.
    #[inline]
    pub fn begin_command(&mut self, mode: CommandMode) {
        self.unwritten = 0;
        self.may_make_room = mode == CommandMode::Single;
        if mode == CommandMode::Single {
            self.first_write = None;
        }
        self.has_written = false;
        self.has_looked_up = false;
        self.element_reads = ElementReadCounter::ON_WORKER;
    }

    /// Releases the current replica after a request, because the next request may target a
    /// different shard.
    #[inline]
    pub fn release_replica(&mut self) {
        self.source = ReadSource::Single;
        self.records_lock = None;
    }

    /// Returns the timestamp against which the current command checks for expiration.
    #[inline]
    pub fn now(&self) -> UnixMillis {
        self.expiry_cutoff().unwrap_or_else(|| self.reader.now())
    }

    /// Returns the time up to which expired keys must be hidden even though the store still has
    /// them, or `None` if the store's own expiry check is sufficient.
    #[inline]
    pub(crate) fn expiry_cutoff(&self) -> Option<UnixMillis> {
        (self.clock == ReadClock::Running).then(|| self.reader.ttl_base_time())
    }

    /// Selects the database for the next command. A write command must lock its queue first, so
    /// that `SWAPDB` cannot run concurrently.
    #[inline]
    pub fn select(&mut self, database: Database) {
        let data = self.data;
        let keyspace = data.databases.keyspace(database);
        self.reader.select(keyspace);
        (self.database, self.keyspace) = (database, keyspace);
    }

    /// Locks a write queue. The lock is held until `self` is dropped or a different queue is
    /// requested.
    #[inline]
    pub fn lock_queue(&mut self, queue_id: QueueId) -> &mut QueueState {
        self.guard.lock_as_reader(queue_id, &mut self.reader)
    }

    /// Like [`lock_queue`](DataAccess::lock_queue), but also returns the block editor.
    #[inline]
    pub(in crate::handles) fn lock_queue_with_editor(
        &mut self,
        queue_id: QueueId,
    ) -> (&mut QueueState, &mut BlockEdit) {
        (self.guard.lock_as_reader(queue_id, &mut self.reader), &mut self.editor)
    }

    /// Like [`lock_queue`](DataAccess::lock_queue), but also returns the store reader.
    #[inline]
    pub(in crate::handles) fn lock_queue_with_reader(
        &mut self,
        queue_id: QueueId,
    ) -> (&mut QueueState, &Reader<'s>) {
        (self.guard.lock_as_reader(queue_id, &mut self.reader), &self.reader)
    }

    /// Locks a queue and runs `work`, which may propose a batch.
    ///
    /// The store reader is suspended to avoid a deadlock: on a full disk, proposing a batch first
    /// reclaims space, and reclaiming waits for all readers.
    pub fn with_queue_for_proposal<R>(
        &mut self,
        queue_id: QueueId,
        work: impl FnOnce(&mut QueueState) -> R,
    ) -> R {
        let state = self.guard.lock_as_reader(queue_id, &mut self.reader);
        without_panic_containment(|| self.reader.run_while_unpinned(|| work(state)))
    }

    /// Proposes the open batch of the locked queue if it is large. Returns whether it did. Call it
    /// only between requests.
    #[inline]
    pub fn propose_batch_if_large(&mut self) -> bool {
        let Some(state) = self.guard.locked_queue().filter(|state| state.is_open_batch_full())
        else {
            return false;
        };
        self.reader.run_while_unpinned(|| state.propose_now());
        true
    }

    #[inline]
    pub fn locked_queue(&mut self) -> Option<&mut QueueState> {
        self.guard.locked_queue()
    }

    pub fn release_queue(&mut self) {
        self.guard.release();
    }

    /// Sets the request's rollback point, and records how much of the reserved disk space the
    /// request may use. Must be called before adding anything to a queue's open batch.
    #[inline]
    pub(in crate::handles) fn begin_write(&mut self, queue_id: QueueId, claim: SpaceClaim) {
        if self.first_write.is_none() {
            self.first_write = Some(self.lock_queue(queue_id).begin_request());
        }
        let claim = claim.max(self.least_claim);
        self.lock_queue(queue_id).set_disk_space_claim(claim);
    }

    /// Clears the rollback point when the open batch is proposed. The request must not have made
    /// any visible writes yet.
    pub(in crate::handles) fn clear_rollback_point(&mut self) {
        self.first_write = None;
    }

    /// Rolls back the writes of the current request, and returns whether there were any.
    #[cold]
    pub fn undo_writes(&mut self) -> bool {
        let Some(start) = self.first_write.take() else { return false };
        self.lock_queue(start.batch.queue_id).roll_back_request(start);
        true
    }

    /// Finishes the current [`NonBlockingAttempt`], rolling back its writes if it needed a record
    /// that was not in memory.
    pub fn end_non_blocking_attempt(&mut self) {
        if std::mem::replace(&mut self.attempt, NonBlockingAttempt::NONE).had_cache_miss() {
            self.undo_writes();
        }
    }
}

/// The saved read state of a request that is paused while blocked commands run.
#[must_use = "the request must be resumed"]
pub struct SuspendedRequest {
    source: ReadSource,
    records_lock: Option<RecordsLock>,
}

/// Methods that the server calls to execute a request.
impl<'s> DataAccess<'s> {
    /// Chooses where the current request looks up its keys while all data is being replaced.
    #[inline(always)]
    pub fn set_key_view(&mut self, view: KeyView) {
        self.view = view;
    }

    /// Chooses the replica that the current request reads, until
    /// [`release_replica`](Self::release_replica).
    #[inline(always)]
    pub fn set_read_source(&mut self, source: ReadSource) {
        self.source = source;
    }

    /// Stores the guard of the lock that keeps a follower from applying entries. Passing `None`
    /// releases the lock.
    #[inline(always)]
    pub fn set_apply_lock(&mut self, lock: Option<RecordsLock>) {
        self.records_lock = lock;
    }

    /// Starts executing a request on its worker thread, at the current time. If the request was
    /// restarted, `counted_events` holds the events that earlier executions already counted. A
    /// write request must already have locked its queue.
    #[inline(always)]
    pub fn begin_execution(
        &mut self,
        database: Database,
        counted_events: RequestEventDeduplicator,
    ) {
        self.reader.refresh_time();
        self.select(database);
        self.tally = counted_events;
    }

    /// Starts executing a request on a dedicated thread. Its writes go to the queue `private`
    /// instead of the shared queue with the same ID, and it reads from `snapshot` if one is given.
    pub fn begin_offloaded_execution(
        &mut self,
        private: &'s WriteQueue,
        snapshot: Option<Snapshot>,
        database: Database,
        tally: RequestEventDeduplicator,
    ) {
        self.guard = QueueGuard::with_private_queue(&self.data.write_queues, private);
        self.thread = ExecutionThread::Own;
        self.tally = tally;
        self.snapshot = snapshot;
        self.select(database);
        // Pin the timestamp used for expiry now, so that it matches the snapshot.
        self.reader.now();
    }

    /// Begins a [`NonBlockingAttempt`], during which reads fail instead of waiting for the disk.
    #[inline(always)]
    pub fn begin_non_blocking_attempt(&mut self) {
        self.attempt.begin();
    }

    /// Starts a script or transaction that can be moved off its worker thread if it turns out to be
    /// slow. Pass the returned value to
    /// [`end_offloadable_transaction`](Self::end_offloadable_transaction).
    #[inline(always)]
    pub fn begin_offloadable_transaction(&mut self) -> ExecutionThread {
        std::mem::replace(&mut self.thread, ExecutionThread::WorkerInMovableUnit)
    }

    /// Finishes a script or transaction. `previous_thread` is the value returned by
    /// [`begin_offloadable_transaction`](Self::begin_offloadable_transaction).
    #[inline(always)]
    pub fn end_offloadable_transaction(&mut self, previous_thread: ExecutionThread) {
        self.thread = previous_thread;
    }

    /// Pauses the current request so that blocked commands can run.
    ///
    /// The blocked commands write to the locked queue and must see its uncommitted writes. They
    /// cannot share the paused request's read state, because that request may be reading from a
    /// follower of another shard.
    pub fn suspend_request(&mut self) -> SuspendedRequest {
        SuspendedRequest {
            source: std::mem::replace(&mut self.source, ReadSource::Single),
            records_lock: self.records_lock.take(),
        }
    }

    /// Resumes a request that was suspended so that blocked commands could run.
    pub fn resume_request(&mut self, request: SuspendedRequest) {
        self.source = request.source;
        self.records_lock = request.records_lock;
    }

    /// Gives subsequent writes at least the level of access to reserved disk space that `claim`
    /// specifies.
    #[inline(always)]
    pub fn allow_reserved_disk_space(&mut self, claim: SpaceClaim) {
        self.least_claim = claim;
    }

    /// Runs `work` with the reader paused, so that the store can free space while `work` blocks.
    #[inline(always)]
    pub fn with_paused_reader<R>(&mut self, work: impl FnOnce() -> R) -> R {
        self.reader.run_while_unpinned(work)
    }

    /// Counts an event for the statistics. Returns `false` if the request already counted it before
    /// being restarted.
    #[inline(always)]
    pub fn register_stats_event(&mut self) -> bool {
        self.tally.register_event()
    }

    /// Returns whether a command has found a large collection since the last call.
    #[inline(always)]
    pub fn take_large_collection_flag(&mut self) -> bool {
        if !self.has_found_collection {
            return false;
        }
        self.has_found_collection = false;
        true
    }

    /// Releases the memory charged to the current command and resets its memory meter.
    #[inline(always)]
    pub fn reset_memory_meter(&mut self) {
        self.memory.restart();
    }

    /// Starts to record the keys that commands open.
    #[cfg(any(test, feature = "simulation"))]
    pub fn start_tracking_opened_keys(&mut self) {
        self.opened = Some(Vec::new());
    }

    /// Stops recording, and returns the keys that commands have opened.
    #[cfg(any(test, feature = "simulation"))]
    pub fn take_opened_keys(&mut self) -> Vec<(Vec<u8>, aryavarth_acl::KeyOpenMode)> {
        self.opened.take().unwrap_or_default()
    }

    /// Allows the open batch to be proposed when it is full, as for a command outside a
    /// transaction. Used by tests that call the handles directly.
    #[cfg(any(test, feature = "simulation"))]
    pub fn enable_auto_propose(&mut self) {
        self.may_make_room = true;
    }
}

/// Methods that the handles call to track the current command's writes.
impl DataAccess<'_> {
    /// Records that the current command has started writing.
    #[inline]
    pub(in crate::handles) fn mark_written(&mut self) {
        self.has_written = true;
    }

    /// Returns whether the current command has started writing.
    #[inline]
    pub(in crate::handles) fn has_written(&self) -> bool {
        self.has_written
    }

    /// Records that the current command is about to add `bytes` bytes in total to the open batch.
    #[inline]
    pub(in crate::handles) fn reserve_batch_bytes(&mut self, bytes: u64) {
        self.unwritten = bytes;
    }

    /// Subtracts a write of `bytes` bytes from the command's reservation in the open batch, and
    /// returns how many bytes remain reserved.
    #[inline]
    pub(in crate::handles) fn consume_batch_bytes(&mut self, bytes: u64) -> u64 {
        self.unwritten = self.unwritten.saturating_sub(bytes);
        self.unwritten
    }

    /// Returns whether the open batch may be proposed to make room for the current command. Later
    /// calls for the same command return `false`, because it may have written by then.
    #[inline]
    pub(in crate::handles) fn take_permission_to_make_room(&mut self) -> bool {
        std::mem::take(&mut self.may_make_room)
    }

    /// Forbids proposing the open batch to make room for the rest of the current command.
    #[inline]
    pub(in crate::handles) fn keep_writes_in_one_batch(&mut self) {
        self.may_make_room = false;
    }

    /// Returns the minimum level of access to reserved disk space that writes currently have.
    #[inline]
    pub(in crate::handles) fn minimum_space_claim(&self) -> SpaceClaim {
        self.least_claim
    }

    /// Records that a write was skipped, so that the command fails with `error` when it finishes.
    #[inline]
    pub(in crate::handles) fn refuse_write(&mut self, error: CommandError) {
        self.refused_write = Some(error);
    }

    /// Records that the command's writes are incomplete, so that it is rolled back and fails with
    /// `error` when it finishes.
    #[inline]
    pub(in crate::handles) fn abort_command(&mut self, error: CommandError) {
        self.refuse_write(error);
        self.is_torn = true;
    }

    /// Returns whether one of the current command's writes was skipped or left incomplete.
    #[inline]
    pub(in crate::handles) fn has_refused_write(&self) -> bool {
        self.refused_write.is_some()
    }

    /// Returns whether the current command's writes are incomplete and must be rolled back.
    #[inline]
    pub(in crate::handles) fn is_command_aborted(&self) -> bool {
        self.is_torn
    }

    /// Removes and returns the error of a write that was skipped or left incomplete.
    #[inline]
    pub(in crate::handles) fn take_refused_write(&mut self) -> Option<CommandError> {
        self.refused_write.take()
    }

    /// Discards the error of a refused write, so that the next command does not report it.
    #[inline]
    pub(in crate::handles) fn clear_refused_write(&mut self) {
        self.refused_write = None;
    }

    /// Discards the write error and the unfinished replication description of a command that is
    /// being rolled back.
    #[inline]
    pub(in crate::handles) fn clear_failed_command(&mut self) {
        self.change = None;
        self.clear_refused_write();
        self.is_torn = false;
    }

    /// Starts a group of writes that will be replicated as commands instead of as whole values.
    #[inline]
    pub(in crate::handles) fn begin_change(&mut self, change: InProgressChange) {
        self.change = Some(change);
    }

    /// Returns the change that is currently being described for replicas, if any.
    #[inline]
    pub(in crate::handles) fn current_change(&mut self) -> Option<&mut InProgressChange> {
        self.change.as_mut()
    }

    /// Ends and returns the change that was being described for replicas, if any.
    #[inline]
    pub(in crate::handles) fn end_change(&mut self) -> Option<InProgressChange> {
        self.change.take()
    }
}

/// Methods that the handles call to read, and to account for the current command's work.
impl<'s> DataAccess<'s> {
    /// Returns the snapshot that the request reads, or `None` if it reads the latest state.
    #[inline]
    pub(in crate::handles) fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_ref()
    }

    /// Prefetches element records into the CPU cache, given the prefixes of their keys.
    #[inline]
    pub(in crate::handles) fn prefetch_element_records<'k>(
        &mut self,
        prefixes: impl Iterator<Item = &'k [u8]>,
    ) {
        self.reader.select(self.data.databases.elements_keyspace());
        self.reader.prefetch(prefixes);
        self.reader.select(self.keyspace);
    }

    /// Counts a key lookup as a hit or a miss. Returns `false`, and counts nothing, if the request
    /// already counted it before being restarted.
    #[inline]
    pub(in crate::handles) fn count_lookup<T>(&mut self, found: &Option<T>) -> bool {
        let is_new = self.tally.register_event();
        if is_new {
            self.lookups.record_lookup(found);
        }
        is_new
    }

    /// Records that the current command has looked up a key, so that eviction does not count a
    /// subsequent write as a second access.
    #[inline]
    pub(in crate::handles) fn mark_looked_up(&mut self) {
        self.has_looked_up = true;
    }

    /// Returns whether the current command has looked up a key while eviction tracks accesses.
    #[inline]
    pub(in crate::handles) fn has_looked_up(&self) -> bool {
        self.has_looked_up
    }

    /// Records that a command has encountered a large collection.
    #[inline]
    pub(in crate::handles) fn mark_large_collection_found(&mut self) {
        self.has_found_collection = true;
    }

    /// Returns the counter to which the current command's element reads are charged.
    #[inline]
    pub(in crate::handles) fn element_reads_mut(&mut self) -> &mut ElementReadCounter {
        &mut self.element_reads
    }

    /// Returns the meter to which the current command's memory is charged.
    #[inline]
    pub(in crate::handles) fn memory_meter(&mut self) -> &mut MemoryMeter<'s> {
        &mut self.memory
    }

    /// Lets a request on a dedicated thread keep running after its client is killed.
    #[inline]
    pub(in crate::handles) fn ignore_client_kill(&mut self) {
        self.outlives_client = self.thread == ExecutionThread::Own;
    }

    /// Returns whether this thread's job keeps running after its client is killed.
    #[inline]
    pub(in crate::handles) fn outlives_client(&self) -> bool {
        self.outlives_client
    }

    /// Records that a command has opened `key`, if a test is tracking opened keys.
    #[cfg(any(test, feature = "simulation"))]
    pub(in crate::handles) fn track_opened_key(
        &mut self,
        key: &[u8],
        mode: aryavarth_acl::KeyOpenMode,
    ) {
        if let Some(opened) = &mut self.opened {
            opened.push((key.to_vec(), mode));
        }
    }
}

/// Accessors for the state of the current request.
impl<'s> DataAccess<'s> {
    /// Returns the data of the whole server.
    #[inline(always)]
    pub fn data(&self) -> &'s Data {
        self.data
    }

    /// Returns the reader of the committed keys in the selected database.
    #[inline(always)]
    pub fn reader(&self) -> &Reader<'s> {
        &self.reader
    }

    /// Returns the clock that commands use to decide whether a key has expired.
    #[inline(always)]
    pub fn clock(&self) -> ReadClock {
        self.clock
    }

    /// Returns the selected database.
    #[inline(always)]
    pub fn database(&self) -> Database {
        self.database
    }

    /// Returns the keyspace of the selected database.
    #[inline(always)]
    pub fn keyspace(&self) -> &'s Keyspace {
        self.keyspace
    }

    /// Returns where the current request looks up its keys.
    #[inline(always)]
    pub fn key_view(&self) -> KeyView {
        self.view
    }

    /// Returns the replica that the current request reads.
    #[inline(always)]
    pub fn read_source(&self) -> ReadSource {
        self.source
    }

    /// Returns whether the request holds the lock that stops this follower from applying log
    /// entries.
    #[inline(always)]
    pub fn holds_apply_lock(&self) -> bool {
        self.records_lock.is_some()
    }

    /// Returns the kind of thread on which the request runs.
    #[inline(always)]
    pub fn execution_thread(&self) -> ExecutionThread {
        self.thread
    }

    /// Returns the state of the request's attempt to run without blocking on disk reads.
    #[inline(always)]
    pub fn non_blocking_attempt(&self) -> &NonBlockingAttempt {
        &self.attempt
    }

    /// Returns the statistics events counted for this request so far, including before any
    /// restarts.
    #[inline(always)]
    pub fn event_deduplicator(&self) -> RequestEventDeduplicator {
        self.tally
    }

    /// Returns the counters that track how much the current command has read from large
    /// collections.
    #[inline(always)]
    pub fn element_reads(&self) -> ElementReadCounter {
        self.element_reads
    }

    /// Returns the memory charged to the current command, in bytes.
    #[inline(always)]
    pub fn charged_memory_bytes(&self) -> usize {
        self.memory.charged_bytes()
    }
}
