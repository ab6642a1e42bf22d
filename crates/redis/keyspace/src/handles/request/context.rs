//! The API through which commands open keys and start long-running work. Further methods are
//! defined in `read` and [`write`](super::write).
//!
//! ```text
//!  read:   checks uncommitted writes (if visible to the command), then the store
//!  write:  is added to the open batch of the write queue
//! ```
//!
//! A command must see uncommitted writes if it writes, if it is part of a transaction, or if an
//! earlier reply on its connection is still waiting for a batch. Its own reply is then held until
//! the writes that it saw have committed.

use aryavarth::{
    EntryRef, Keyspace, KeyspaceNumber, Operation, Sequence, UnixMillis, ValueTag, WriteEffect,
};
use aryavarth_acl::spec::CommandSpec;
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::LiveConfig;
use aryavarth_topology::{Database, NodeId};
use aryavarth_types::module::DataType;
use aryavarth_types::time_to_live::CurrentTime;
use aryavarth_write_path::{BatchError, BatchId, QueueId, QueueIds, QueueState};

use super::awaited_keys::AwaitedKeys;
use crate::error::{CommandError, CommandResult, LEADERSHIP_LOST, RestartReason};
use crate::eviction::AccessTrackingMode;
use crate::handles::access::{DataAccess, ReadSource};
use crate::handles::batch_limits::BatchLimits;
use crate::handles::collections::Collections;
use crate::handles::copies::MAX_SMALL_REQUEST_BYTES;
use crate::handles::hash::HashHandle;
use crate::handles::key::KeyHandle;
use crate::handles::list::ListHandle;
use crate::handles::set::SetHandle;
use crate::handles::sorted_set::SortedSetHandle;
use crate::handles::stream::StreamHandle;
use crate::handles::string::StringHandle;
use crate::handles::value::ModuleValueHandle;
use crate::handles::work::WorkBudget;
use crate::scope::{KeyScope, NEEDS_ALL_SHARDS, ReadPreference, routing_key_for_pattern};
use crate::{CallerState, Data};

/// Minimum size in bytes at which a value is processed off the worker thread.
pub(crate) const LARGE_VALUE_BYTES: usize = 4 << 20;

/// A copy of a value of any type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub bytes: Vec<u8>,
    /// The tag that identifies the value's type.
    pub tag: ValueTag,
    pub expires_at: Option<UnixMillis>,
}

impl Value {
    pub fn from_entry(entry: EntryRef<'_>) -> Value {
        Value { bytes: entry.value.to_vec(), tag: entry.tag, expires_at: entry.expires_at }
    }

    /// Borrows this value as a store entry for `key`.
    pub fn entry<'a>(&'a self, keyspace: KeyspaceNumber, key: &'a [u8]) -> EntryRef<'a> {
        let Value { bytes, tag, expires_at } = self;
        let tag = *tag;
        let expires_at = *expires_at;
        EntryRef { keyspace, key, value: bytes, tag, version: Sequence(0), expires_at }
    }

    pub fn as_write_effect(&self) -> WriteEffect<'_> {
        WriteEffect::Set { value: &self.bytes, tag: self.tag, expires_at: self.expires_at }
    }
}

/// Whether a command is part of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandMode {
    Single,
    /// The command runs inside a transaction, so it must not block.
    Transaction,
}

/// Determines whether a command can see uncommitted writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    Committed,
    /// The command also sees the uncommitted writes of earlier commands.
    Uncommitted,
}

/// Whether a large collection's metadata record may have changed since it was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RootFreshness {
    Current,
    /// The collection's metadata record may have changed and must be read again.
    Outdated,
}

/// A command handler, which either writes its reply or returns an error. The arguments start with
/// the command name and have already been checked against its arity.
pub type Handler = fn(&mut Context<'_, '_>, Args<'_>, &mut Reply<'_>) -> CommandResult;

/// Long-running work that runs on another thread and writes the command's reply.
pub type Job = Box<dyn FnOnce(&Data, &mut Reply<'_>) -> CommandResult + Send>;

/// Work that is still outstanding when a command's handler returns. The client's connection waits
/// until it completes.
///
/// `J` is the job type. The server uses its own job type, which can access server state as well as
/// the data.
pub enum DeferredWork<J = Job> {
    /// A job must be run on another thread. That job writes the reply.
    Job(J),
    /// An asynchronous task is already running and will write the reply.
    Task,
    /// The command is blocked, and runs again after a write to one of its keys.
    Keys(Box<AwaitedKeys>),
}

impl<J> DeferredWork<J> {
    /// Applies `convert` to the job in a `Job` variant, leaving other variants unchanged.
    #[cold]
    pub fn map_job<T>(self, convert: impl FnOnce(J) -> T) -> DeferredWork<T> {
        match self {
            DeferredWork::Job(job) => DeferredWork::Job(convert(job)),
            DeferredWork::Task => DeferredWork::Task,
            DeferredWork::Keys(keys) => DeferredWork::Keys(keys),
        }
    }
}

/// The state of one command invocation, which the server inspects after the handler returns.
pub struct CallState {
    pub visibility: Visibility,
    /// The write queue that the command's keys belong to.
    pub queue_id: QueueId,
    /// Number of operations that were in the open batch before the command's transaction began.
    pub first_own: usize,
    /// The batch that must be committed before the reply is sent.
    pub depends: Option<BatchId>,
    pub deferred: Option<DeferredWork>,
}

impl CallState {
    #[inline]
    pub fn new(queue_id: QueueId, visibility: Visibility) -> CallState {
        CallState { visibility, queue_id, first_own: usize::MAX, depends: None, deferred: None }
    }

    /// Holds the reply until `batch`, which must belong to the command's queue, has committed.
    #[inline]
    pub fn add_commit_dependency(&mut self, batch: BatchId) {
        self.depends = Some(self.depends.map_or(batch, |other| other.newest(batch)));
    }
}

/// One command invocation and its access to the data. The store and the write queues stay private.
///
/// Any method that reads a key fails if the record is unreadable or the caller lacks permission.
pub struct Context<'c, 's> {
    pub(crate) access: &'c mut DataAccess<'s>,
    pub(crate) call: &'c mut CallState,
    pub caller: CallerState<'c>,
    pub spec: &'static CommandSpec,
    pub mode: CommandMode,
}

/// Constructors for the handle of each data type.
impl<'c, 's> Context<'c, 's> {
    pub fn string<'h>(&'h mut self, key: &'h [u8]) -> StringHandle<'h, 'c, 's> {
        StringHandle { cx: self, key }
    }

    pub fn list<'h>(&'h mut self, key: &'h [u8]) -> ListHandle<'h, 'c, 's> {
        ListHandle { cx: self, key }
    }

    pub fn hash<'h>(&'h mut self, key: &'h [u8]) -> HashHandle<'h, 'c, 's> {
        HashHandle { cx: self, key }
    }

    /// Returns a handle to the set at `key`. To write a string, see [`StringHandle::set`].
    pub fn set<'h>(&'h mut self, key: &'h [u8]) -> SetHandle<'h, 'c, 's> {
        SetHandle { cx: self, key }
    }

    pub fn sorted_set<'h>(&'h mut self, key: &'h [u8]) -> SortedSetHandle<'h, 'c, 's> {
        SortedSetHandle { cx: self, key }
    }

    pub fn key<'h>(&'h mut self, key: &'h [u8]) -> KeyHandle<'h, 'c, 's> {
        KeyHandle { cx: self, key }
    }

    pub fn stream<'h>(&'h mut self, key: &'h [u8]) -> StreamHandle<'h, 'c, 's> {
        StreamHandle { cx: self, key }
    }

    /// Opens a value of a module type. Returns its state, or `None` if the key does not exist, and
    /// a handle for modifying it.
    pub fn open_module_value<'h, T: DataType>(
        &'h mut self,
        key: &'h [u8],
    ) -> Result<(Option<T>, ModuleValueHandle<'h, 'c, 's, T>), CommandError> {
        ModuleValueHandle::open(self, key)
    }

    #[inline]
    pub fn batch_limits(&mut self) -> BatchLimits<'_, 'c, 's> {
        BatchLimits { cx: self }
    }

    #[inline]
    pub fn work_budget(&mut self) -> WorkBudget<'_, 'c, 's> {
        WorkBudget { cx: self }
    }

    #[inline]
    pub(in crate::handles) fn collections(&mut self) -> Collections<'_, 'c, 's> {
        Collections { cx: self }
    }
}

impl<'c, 's> Context<'c, 's> {
    #[inline]
    pub fn new(
        access: &'c mut DataAccess<'s>,
        call: &'c mut CallState,
        caller: CallerState<'c>,
        spec: &'static CommandSpec,
        mode: CommandMode,
    ) -> Context<'c, 's> {
        Context { access, call, caller, spec, mode }
    }

    /// Resets the per-command state before the handler runs.
    ///
    /// # Errors
    /// Fails if the copies of a long request would exceed the client memory budget.
    #[inline]
    pub fn begin_command(&mut self, args: Args<'_>) -> CommandResult {
        self.access.clear_refused_write();
        self.access.reset_memory_meter();
        match self.spec.may_write() && args.total_bytes() > MAX_SMALL_REQUEST_BYTES {
            true => self.charge_request(args),
            false => Ok(()),
        }
    }

    /// Returns the handler's `result`, or an error if one of the command's writes was rejected and
    /// skipped.
    #[inline]
    pub fn finish_command(&mut self, result: CommandResult) -> CommandResult {
        match self.access.take_refused_write() {
            None => result,
            Some(error) if self.access.is_command_aborted() => self.discard_failed_command(error),
            Some(error) => Err(error),
        }
    }

    #[inline]
    pub(crate) fn data(&self) -> &'s Data {
        self.access.data()
    }

    #[inline]
    pub fn config(&self) -> &'s LiveConfig {
        &self.data().config
    }

    pub fn is_sharded(&self) -> bool {
        self.data().is_sharded()
    }

    /// Returns this node's ID if it is part of a replicated, unsharded server.
    pub fn node_id_in_replicated_mode(&self) -> Option<NodeId> {
        self.data().replicated_node_id()
    }

    /// Returns the set of keys that a keyspace-wide command, such as `SCAN`, covers on this node.
    ///
    /// # Errors
    /// Fails inside a transaction or script if the client expects to see the keys of all shards.
    pub fn key_scope(&self) -> Result<KeyScope, CommandError> {
        self.key_scope_for_pattern(b"*")
    }

    /// Like [`key_scope`](Context::key_scope), but for the keys that match `pattern`. A script may
    /// list keys if its pattern can only match keys in the script's own shard, as with `{queue}:*`.
    pub fn key_scope_for_pattern(&self, pattern: &[u8]) -> Result<KeyScope, CommandError> {
        let flags = self.caller.flags;
        let scope = flags
            .restricted_scope()
            .cloned()
            .unwrap_or_else(|| KeyScope::for_reads(self.data(), *self.caller.reads));
        let is_here = |key: &[u8]| {
            scope.contains(key) && self.data().write_queues.queue_for_key(key) == self.call.queue_id
        };
        if self.mode == CommandMode::Transaction
            && !self.caller.sender.is_trusted()
            && flags.expects_single_server_view(self.data())
            && !routing_key_for_pattern(pattern).is_some_and(is_here)
        {
            return Err(NEEDS_ALL_SHARDS);
        }
        // This node's leader lease on a shard may have expired since the command was routed. The
        // scope would then exclude that shard, and the command would silently miss its keys.
        let covers_led_shards = flags.restricted_scope().is_none()
            && *self.caller.reads == ReadPreference::Leader
            && !self.caller.sender.is_trusted()
            && !routing_key_for_pattern(pattern).is_some_and(is_here);
        if covers_led_shards
            && (KeyScope::leads_unavailable_shard(self.data())
                || KeyScope::leader_shards(self.data()) != scope)
        {
            return Err(LEADERSHIP_LOST);
        }
        Ok(scope)
    }

    /// Returns the kind of key access statistics that the eviction policy tracks.
    pub fn access_tracking_mode(&self) -> AccessTrackingMode {
        self.data().eviction.uses.tracking_mode()
    }

    /// Returns the command's selected database.
    pub fn database(&self) -> Database {
        self.access.database()
    }

    pub fn find_database(&self, number: i64) -> Option<Database> {
        self.data().databases.find(number)
    }

    /// Returns the keyspace of the command's selected database.
    #[inline]
    pub(crate) fn keyspace(&self) -> &'s Keyspace {
        self.access.keyspace()
    }

    /// Runs `work` with `database` selected, and then restores the previous selection.
    pub fn with_database<R>(&mut self, database: Database, work: impl FnOnce(&mut Self) -> R) -> R {
        let before = self.access.database();
        self.access.select(database);
        let done = work(self);
        self.access.select(before);
        done
    }

    /// Returns the timestamp used for expiration checks, which is fixed throughout a command or
    /// transaction.
    pub fn now(&self) -> UnixMillis {
        self.access.now()
    }

    /// Returns the timestamp from which relative expiration times are measured.
    pub fn ttl_base_time(&self) -> CurrentTime {
        let time = i64::try_from(self.access.reader().ttl_base_time().0).unwrap_or(i64::MAX);
        CurrentTime { time, deviation: self.data().store.clock().wall_time_offset() }
    }

    /// Locks the command's write queue. The lock is held until the worker finishes serving this
    /// connection's current requests, or until the command locks another queue.
    #[inline]
    pub(crate) fn queue(&mut self) -> &mut QueueState {
        self.access.lock_queue(self.call.queue_id)
    }

    /// Holds the reply until `batch`, which must belong to the command's queue, has committed.
    #[inline]
    pub fn add_commit_dependency(&mut self, batch: BatchId) {
        self.call.add_commit_dependency(batch);
    }

    /// Switches to the write queue of `key`, for accessing a key that is not declared in the
    /// command's key specifications. This has no effect in a transaction, which must keep its own
    /// queue and therefore sees only the committed writes of other queues.
    pub fn switch_to_key_queue(&mut self, key: &[u8]) {
        if self.mode == CommandMode::Single {
            self.call.queue_id = self.access.data().write_queues.queue_for_key(key);
        }
    }

    /// Returns the write queues that a keyspace-wide command locks, one after another. A
    /// transaction cannot release the lock on its own queue, so only that queue is returned for it.
    /// The transaction therefore does not see uncommitted writes in other queues.
    fn queue_ids(&self) -> QueueIds {
        match self.mode {
            CommandMode::Single => self.access.data().write_queues.queue_ids(),
            CommandMode::Transaction => QueueIds::single(self.call.queue_id),
        }
    }

    /// Returns whether the uncommitted writes that this command must see may span several queues.
    pub fn spans_multiple_queues(&self) -> bool {
        self.mode == CommandMode::Single
            && self.sees_uncommitted_writes()
            && self.access.data().write_queues.has_multiple_queues()
    }

    /// Returns whether all writes in the command's queues have been committed.
    pub fn all_writes_committed(&mut self) -> bool {
        self.queue_ids().all(|queue_id| self.access.lock_queue(queue_id).is_quiescent())
    }

    /// Returns the number of keys on which clients are blocked.
    pub fn blocking_key_count(&mut self) -> usize {
        self.queue_ids()
            .map(|queue_id| self.access.lock_queue(queue_id).waiters().key_count())
            .sum()
    }

    /// Returns the number of streams on which a consumer group read is blocked.
    pub fn count_streams_with_blocked_groups(&mut self) -> usize {
        self.queue_ids()
            .map(|queue_id| {
                self.access.lock_queue(queue_id).waiters().blocked_group_read_key_count()
            })
            .sum()
    }

    /// Returns the error that a command adding data would currently get, if any.
    pub fn write_rejection_reason(&mut self) -> Option<BatchError> {
        self.queue_ids()
            .find_map(|queue_id| self.access.lock_queue(queue_id).write_admission_error())
    }

    /// Makes the command see uncommitted writes from now on, so that it gets a consistent view of
    /// several keys. The reply is held until those writes commit.
    pub fn enable_uncommitted_reads(&mut self) {
        self.call.visibility = Visibility::Uncommitted;
    }

    /// Locks the large collection whose root was just read from `key`, so that the root and its
    /// elements are consistent. This normally takes the write queue's lock. On a follower, the lock
    /// on the shard's records must be held instead.
    ///
    /// # Errors
    /// Fails on a follower if the records lock is not held yet. The command is then restarted with
    /// the lock.
    pub(crate) fn lock_collection(&mut self, key: &[u8]) -> Result<RootFreshness, CommandError> {
        if self.access.holds_apply_lock() {
            return Ok(RootFreshness::Current);
        }
        if self.access.read_source() == ReadSource::Follower && self.access.snapshot().is_none() {
            return Err(RestartReason::RecordsLock.into());
        }
        let is_current = self.sees_uncommitted_writes() || self.was_locked_and_unchanged(key);
        let root = if is_current { RootFreshness::Current } else { RootFreshness::Outdated };
        self.enable_uncommitted_reads();
        if let ReadSource::Leader(term) = self.access.read_source()
            && !self.queue().is_ready_for_term(term)
        {
            self.queue().close_all_collections();
        }
        Ok(root)
    }

    /// Returns whether the queue is still locked from an earlier request of this connection, and
    /// `key` has no uncommitted write. If so, the key's committed value cannot change until the
    /// queue is unlocked.
    fn was_locked_and_unchanged(&mut self, key: &[u8]) -> bool {
        let queue_id = self.call.queue_id;
        let keyspace = self.access.keyspace().number();
        let locked = self.access.locked_queue().filter(|state| state.queue_id() == queue_id);
        locked.is_some_and(|state| state.find_uncommitted_write(keyspace, key).is_none())
    }

    // --- Uncommitted writes ---

    /// Returns whether the command sees uncommitted writes. This is false while the command holds
    /// the records lock on a follower, because any writes in a follower's queue are left over from
    /// an earlier term.
    #[inline]
    pub fn sees_uncommitted_writes(&self) -> bool {
        self.call.visibility == Visibility::Uncommitted && !self.access.holds_apply_lock()
    }

    /// Calls `visit` for each uncommitted operation on the command's database, oldest first. The
    /// command's reply is then held back until the queue's writes commit.
    ///
    /// A command that spans [several queues](Context::spans_multiple_queues) must not call this. It
    /// must wait for the writes to commit instead.
    pub fn for_each_uncommitted_write(&mut self, mut visit: impl FnMut(Operation<'_>)) {
        debug_assert!(!self.spans_multiple_queues(), "a reply depends on batches of one queue");
        let keyspace = self.access.keyspace().number();
        let state = self.queue();
        let newest = state.newest_uncommitted_batch();
        state.for_each_uncommitted_write(|operation| {
            if operation.keyspace == keyspace {
                visit(operation);
            }
        });
        if let Some(newest) = newest {
            self.add_commit_dependency(newest);
        }
    }

    /// Proposes all open batches, and returns the newest uncommitted batch of each queue. Only
    /// read-only commands outside of transactions may call this.
    pub fn propose_open_batches(&mut self) -> Vec<BatchId> {
        debug_assert_eq!(self.mode, CommandMode::Single);
        let queue_ids = self.queue_ids();
        let flush = |state: &mut QueueState| {
            state.flush();
            state.newest_uncommitted_batch()
        };
        queue_ids
            .filter_map(|queue_id| self.access.with_queue_for_proposal(queue_id, flush))
            .collect()
    }

    // --- Long-running work ---

    /// Runs `job` on another thread while the connection waits. Inside a transaction, the job runs
    /// inline instead.
    ///
    /// # Errors
    /// Returns the job's error if it ran inline.
    pub(crate) fn offload(
        &mut self,
        reply: &mut Reply<'_>,
        job: impl FnOnce(&Data, &mut Reply<'_>) -> CommandResult + Send + 'static,
    ) -> CommandResult {
        match self.mode {
            CommandMode::Single => {
                self.call.deferred = Some(DeferredWork::Job(Box::new(job)));
                Ok(())
            }
            CommandMode::Transaction => job(self.data(), reply),
        }
    }

    /// Runs a long computation that accesses no keys on another thread, or inline inside a
    /// transaction.
    pub fn offload_computation(
        &mut self,
        reply: &mut Reply<'_>,
        job: impl FnOnce(&mut Reply<'_>) -> CommandResult + Send + 'static,
    ) -> CommandResult {
        self.offload(reply, |_, reply| job(reply))
    }
}
