//! The API for commands: opens keys, and starts long work. `read` and [`write`](super::write) have
//! its other parts.
//!
//! ```text
//!  read:   uncommitted effects, if the command must see them ─▶ the store
//!  write:  into the open batch of the write queue
//! ```
//!
//! A command must see uncommitted effects if it writes, if it is part of a transaction, or if its
//! connection has a reply that waits for a batch. Its reply then waits for these effects, too.

use std::time::Duration;

use aryavarth::{
    Effect, EntryRef, Keyspace, KeyspaceNumber, Operation, Sequence, UnixMillis, ValueTag,
};
use aryavarth_acl::spec::Spec;
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::LiveConfig;
use aryavarth_topology::{Database, NodeId};
use aryavarth_types::module::DataType;
use aryavarth_types::time_to_live::Now;
use aryavarth_write_path::{BatchError, BatchId, QueueId, QueueIds, State};

use super::awaited_keys::AwaitedKeys;
use super::batch_limits::BatchLimits;
use super::collections::Collections;
use super::copies::SHORT_REQUEST;
use super::hash::HashAt;
use super::key::KeyAt;
use super::list::ListAt;
use super::selection::Selections;
use super::set::SetAt;
use super::sorted_set::SortedSetAt;
use super::stream::StreamAt;
use super::string::StringAt;
use super::value::ValueAt;
use super::work::Work;
use crate::error::{CommandError, CommandResult, LOST, Needs};
use crate::eviction::Kept;
use crate::handles::access::{DataAccess, Source};
use crate::scope::{NEEDS_ALL_SHARDS, ReadFrom, Scope, key_with_slot_of};
use crate::{Caller, Data};

/// Minimum size of a value that another thread processes, in bytes.
pub(crate) const LARGE: usize = 4 << 20;

/// A copy of a value of any type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub bytes: Vec<u8>,
    /// The number of its type.
    pub tag: ValueTag,
    pub expires_at: Option<UnixMillis>,
}

impl Value {
    pub fn of(entry: EntryRef<'_>) -> Value {
        Value { bytes: entry.value.to_vec(), tag: entry.tag, expires_at: entry.expires_at }
    }

    /// The value as the entry of a key.
    pub fn entry<'a>(&'a self, keyspace: KeyspaceNumber, key: &'a [u8]) -> EntryRef<'a> {
        let Value { bytes, tag, expires_at } = self;
        let tag = *tag;
        let expires_at = *expires_at;
        EntryRef { keyspace, key, value: bytes, tag, version: Sequence(0), expires_at }
    }

    pub fn effect(&self) -> Effect<'_> {
        Effect::Set { value: &self.bytes, tag: self.tag, expires_at: self.expires_at }
    }
}

/// Whether a command is part of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Single,
    /// Between `MULTI` and `EXEC`. The command must not wait.
    Transaction,
}

/// Which writes a command sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    Committed,
    /// Also uncommitted writes of earlier commands.
    Uncommitted,
}

/// Whether the root of a large collection may have changed since it was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FoundRoot {
    Current,
    /// It must be read again.
    Outdated,
}

/// The function of a command: writes its reply, or returns why it cannot. The arguments begin with the
/// name, and there are as many as the arity asks for.
pub type Handler = fn(&mut Context<'_, '_>, Args<'_>, &mut Reply<'_>) -> CommandResult;

/// Long work for another thread. It writes the reply.
pub type Job = Box<dyn FnOnce(&Data, &mut Reply<'_>) -> CommandResult + Send>;

/// The work that a command leaves unfinished when its handler returns. Its connection waits for it.
///
/// `J` is the type of a job. The server has its own, whose jobs can reach more than the data.
pub enum Deferred<J = Job> {
    /// A job has to run on another thread, and writes the reply.
    Job(J),
    /// An asynchronous task is running already, and writes the reply.
    Task,
    /// The reply is written, but the connection stays blocked until this monotonic time.
    Until(Duration),
    /// The command runs again after a write to one of its keys.
    Keys(Box<AwaitedKeys>),
}

impl<J> Deferred<J> {
    /// Converts the job, if the deferred work is one.
    #[cold]
    pub fn map_job<T>(self, convert: impl FnOnce(J) -> T) -> Deferred<T> {
        match self {
            Deferred::Job(job) => Deferred::Job(convert(job)),
            Deferred::Task => Deferred::Task,
            Deferred::Until(until) => Deferred::Until(until),
            Deferred::Keys(keys) => Deferred::Keys(keys),
        }
    }
}

/// The state of one call of a command. The server reads it afterwards.
pub struct CallState {
    pub visibility: Visibility,
    /// The queue of its keys.
    pub queue_id: QueueId,
    /// Number of operations in the open batch before those of its transaction.
    pub first_own: usize,
    /// The batch that must be committed before the reply is sent.
    pub depends: Option<BatchId>,
    pub deferred: Option<Deferred>,
}

impl CallState {
    #[inline]
    pub fn new(queue_id: QueueId, visibility: Visibility) -> CallState {
        CallState { visibility, queue_id, first_own: usize::MAX, depends: None, deferred: None }
    }

    /// Makes the reply wait for a batch of its queue.
    #[inline]
    pub fn depend_on(&mut self, batch: BatchId) {
        self.depends = Some(self.depends.map_or(batch, |other| other.later(batch)));
    }
}

/// One call of a command, and its way to the data. The store and the write queues are private.
///
/// A function that reads a key fails if the record is unreadable, or the caller lacks permission.
pub struct Context<'c, 's> {
    pub(crate) access: &'c mut DataAccess<'s>,
    pub(crate) call: &'c mut CallState,
    pub caller: Caller<'c>,
    pub spec: &'static Spec,
    pub mode: Mode,
}

/// The doors to the data: one for each type.
impl<'c, 's> Context<'c, 's> {
    pub fn string<'h>(&'h mut self, key: &'h [u8]) -> StringAt<'h, 'c, 's> {
        StringAt { cx: self, key }
    }

    pub fn list<'h>(&'h mut self, key: &'h [u8]) -> ListAt<'h, 'c, 's> {
        ListAt { cx: self, key }
    }

    pub fn hash<'h>(&'h mut self, key: &'h [u8]) -> HashAt<'h, 'c, 's> {
        HashAt { cx: self, key }
    }

    /// The set at a key. To write a string, see [`StringAt::set`].
    pub fn set<'h>(&'h mut self, key: &'h [u8]) -> SetAt<'h, 'c, 's> {
        SetAt { cx: self, key }
    }

    pub fn sorted_set<'h>(&'h mut self, key: &'h [u8]) -> SortedSetAt<'h, 'c, 's> {
        SortedSetAt { cx: self, key }
    }

    pub fn key<'h>(&'h mut self, key: &'h [u8]) -> KeyAt<'h, 'c, 's> {
        KeyAt { cx: self, key }
    }

    pub fn stream<'h>(&'h mut self, key: &'h [u8]) -> StreamAt<'h, 'c, 's> {
        StreamAt { cx: self, key }
    }

    /// The state of a value of a module type, if the key exists, and the handle that changes the value.
    pub fn value<'h, T: DataType>(
        &'h mut self,
        key: &'h [u8],
    ) -> Result<(Option<T>, ValueAt<'h, 'c, 's, T>), CommandError> {
        ValueAt::open(self, key)
    }

    #[inline]
    pub fn limits(&mut self) -> BatchLimits<'_, 'c, 's> {
        BatchLimits { cx: self }
    }

    #[inline]
    pub fn work(&mut self) -> Work<'_, 'c, 's> {
        Work { cx: self }
    }

    #[inline]
    pub(super) fn collections(&mut self) -> Collections<'_, 'c, 's> {
        Collections { cx: self }
    }

    #[inline]
    pub(super) fn selections(&mut self) -> Selections<'_, 'c, 's> {
        Selections { cx: self }
    }
}

impl<'c, 's> Context<'c, 's> {
    #[inline]
    pub fn new(
        access: &'c mut DataAccess<'s>,
        call: &'c mut CallState,
        caller: Caller<'c>,
        spec: &'static Spec,
        mode: Mode,
    ) -> Context<'c, 's> {
        access.editor.forget();
        Context { access, call, caller, spec, mode }
    }

    /// Called before the function of the command.
    ///
    /// # Errors
    /// If the copies of a long request exceed the memory of clients.
    #[inline]
    pub fn begin(&mut self, args: Args<'_>) -> CommandResult {
        self.access.refused_write = None;
        self.access.editor.forget();
        self.access.memory.restart();
        match self.spec.may_write() && args.bytes() > SHORT_REQUEST {
            true => self.charge_request(args),
            false => Ok(()),
        }
    }

    /// Called with the result of the function. Returns an error, too, if a write was refused and left out.
    #[inline]
    pub fn finish(&mut self, result: CommandResult) -> CommandResult {
        match self.access.refused_write.take() {
            None => result,
            Some(error) if self.access.is_torn => self.recover(error),
            Some(error) => Err(error),
        }
    }

    #[inline]
    pub(crate) fn data(&self) -> &'s Data {
        self.access.data
    }

    #[inline]
    pub fn config(&self) -> &'s LiveConfig {
        &self.data().config
    }

    pub fn is_sharded(&self) -> bool {
        self.data().is_sharded()
    }

    /// This node, if it belongs to a replicated server.
    pub fn replicated_node(&self) -> Option<NodeId> {
        self.data().replicated_node()
    }

    /// The keys that a command about all keys covers.
    ///
    /// # Errors
    /// In a transaction or a script of a client that expects the keys of all shards.
    pub fn scope(&self) -> Result<Scope, CommandError> {
        self.scope_of_pattern(b"*")
    }

    /// As [`scope`](Context::scope), for the keys that match a pattern. A script may list those of its
    /// own shard, such as `{queue}:*`.
    pub fn scope_of_pattern(&self, pattern: &[u8]) -> Result<Scope, CommandError> {
        let flags = self.caller.flags;
        let scope =
            flags.part().cloned().unwrap_or_else(|| Scope::of(self.data(), *self.caller.reads));
        let is_here = |key: &[u8]| {
            scope.has(key) && self.data().write_queues.queue_of(key) == self.call.queue_id
        };
        if self.mode == Mode::Transaction
            && !self.caller.sender.is_trusted()
            && flags.expects_all_shards(self.data())
            && !key_with_slot_of(pattern).is_some_and(is_here)
        {
            return Err(NEEDS_ALL_SHARDS);
        }
        // A lease may have lapsed since the command was routed. The scope then lacks that shard, and
        // the command would silently miss its keys.
        let covers_led_shards = flags.part().is_none()
            && *self.caller.reads == ReadFrom::Leader
            && !self.caller.sender.is_trusted()
            && !key_with_slot_of(pattern).is_some_and(is_here);
        if covers_led_shards
            && (Scope::is_hindered(self.data()) || Scope::led(self.data()) != scope)
        {
            return Err(LOST);
        }
        Ok(scope)
    }

    /// What the eviction policy records of the uses of keys.
    pub fn kept_uses(&self) -> Kept {
        self.data().eviction.uses.kept()
    }

    /// The database that the command uses.
    pub fn database(&self) -> Database {
        self.access.database
    }

    pub fn find_database(&self, number: i64) -> Option<Database> {
        self.data().databases.find(number)
    }

    /// The keyspace of the database that the command uses.
    #[inline]
    pub(crate) fn keyspace(&self) -> &'s Keyspace {
        self.access.keyspace
    }

    /// Runs `work`, a part of the command, in another database.
    pub fn in_database<R>(&mut self, database: Database, work: impl FnOnce(&mut Self) -> R) -> R {
        let before = self.access.database;
        self.access.select(database);
        let done = work(self);
        self.access.select(before);
        done
    }

    /// The time by which keys expire. It is the same throughout a command or a transaction.
    pub fn now(&self) -> UnixMillis {
        self.access.now()
    }

    /// The time from which lifetimes are counted.
    pub fn beginning(&self) -> Now {
        let time = i64::try_from(self.access.reader.beginning().0).unwrap_or(i64::MAX);
        Now { time, deviation: self.data().store.clock().time_of_day_deviation() }
    }

    /// Locks the queue of its keys until the end of the turn, or until the command locks another
    /// one.
    #[inline]
    pub(crate) fn queue(&mut self) -> &mut State {
        self.access.queue(self.call.queue_id)
    }

    /// Makes the reply wait for a batch of its queue.
    #[inline]
    pub fn depend_on(&mut self, batch: BatchId) {
        self.call.depend_on(batch);
    }

    /// Switches to the queue of `key`, which the key specifications do not declare. A transaction
    /// stays with its queue, and sees only committed writes in others.
    pub fn turn_to(&mut self, key: &[u8]) {
        if self.mode == Mode::Single {
            self.call.queue_id = self.access.data.write_queues.queue_of(key);
        }
    }

    /// The queues that a command on all keys locks, one after the other. A transaction must keep
    /// its own queue locked, so it sees only committed writes in others.
    fn queue_ids(&self) -> QueueIds {
        match self.mode {
            Mode::Single => self.access.data.write_queues.queue_ids(),
            Mode::Transaction => QueueIds::only(self.call.queue_id),
        }
    }

    /// Whether uncommitted effects may be in several queues.
    pub fn is_spread(&self) -> bool {
        self.mode == Mode::Single
            && self.sees_uncommitted()
            && self.access.data.write_queues.are_several()
    }

    /// Whether all writes are committed.
    pub fn is_quiet(&mut self) -> bool {
        self.queue_ids().all(|queue_id| self.access.queue(queue_id).is_quiet())
    }

    /// Number of keys that commands wait for.
    pub fn awaited_keys(&mut self) -> usize {
        self.queue_ids().map(|queue_id| self.access.queue(queue_id).waiters().key_count()).sum()
    }

    /// Returns the number of streams on which a consumer group waits.
    pub fn keys_awaited_by_groups(&mut self) -> usize {
        self.queue_ids()
            .map(|queue_id| self.access.queue(queue_id).waiters().group_key_count())
            .sum()
    }

    /// Why a command that adds data would fail, if so.
    pub fn refusal(&mut self) -> Option<BatchError> {
        self.queue_ids().find_map(|queue_id| self.access.queue(queue_id).refusal())
    }

    /// From now on, the command sees uncommitted effects, so that it reads several keys as of the
    /// same moment. The reply waits for these effects.
    pub fn see_uncommitted(&mut self) {
        self.call.visibility = Visibility::Uncommitted;
    }

    /// Called when the command has just read the root of a large collection at `key`. Locks the queue,
    /// or on a follower the records, so that the root and the elements belong to the same moment.
    ///
    /// # Errors
    /// On a follower whose records are not locked yet. The command then runs again with the lock.
    pub(crate) fn lock_collection(&mut self, key: &[u8]) -> Result<FoundRoot, CommandError> {
        if self.access.records_lock.is_some() {
            return Ok(FoundRoot::Current);
        }
        if self.access.source == Source::Follower && self.access.snapshot.is_none() {
            return Err(Needs::RecordsLock.into());
        }
        let is_current = self.sees_uncommitted() || self.was_locked_and_unchanged(key);
        let root = if is_current { FoundRoot::Current } else { FoundRoot::Outdated };
        self.see_uncommitted();
        if let Source::Leader(term) = self.access.source
            && !self.queue().is_in_term(term)
        {
            self.queue().clear_summaries();
        }
        Ok(root)
    }

    /// Whether an earlier request of the turn has locked the queue, and the queue has no uncommitted
    /// effect on `key`. Then the committed value cannot change before the queue is released.
    fn was_locked_and_unchanged(&mut self, key: &[u8]) -> bool {
        let queue_id = self.call.queue_id;
        let keyspace = self.access.keyspace.number();
        let locked = self.access.locked_queue().filter(|state| state.queue_id() == queue_id);
        locked.is_some_and(|state| state.find(keyspace, key).is_none())
    }

    // --- uncommitted effects ---

    /// Whether the command sees uncommitted effects. On a follower whose records are locked, it does
    /// not: the effects in its queue are of an earlier term.
    #[inline]
    pub fn sees_uncommitted(&self) -> bool {
        self.call.visibility == Visibility::Uncommitted && self.access.records_lock.is_none()
    }

    /// Calls `show` for every uncommitted effect in its queue on a key of its database, oldest
    /// first. The reply waits for all effects of the queue. With [several
    /// queues](Context::is_spread), wait until they are committed instead.
    pub fn each_uncommitted(&mut self, mut show: impl FnMut(Operation<'_>)) {
        debug_assert!(!self.is_spread(), "a reply depends on batches of one queue");
        let keyspace = self.access.keyspace.number();
        let state = self.queue();
        let newest = state.newest_uncommitted();
        state.each_uncommitted(|operation| {
            if operation.keyspace == keyspace {
                show(operation);
            }
        });
        if let Some(newest) = newest {
            self.depend_on(newest);
        }
    }

    /// Proposes all open batches. Returns the newest batch of each queue with uncommitted effects.
    /// Only for commands outside of transactions that write nothing themselves.
    pub fn propose_gathered(&mut self) -> Vec<BatchId> {
        debug_assert_eq!(self.mode, Mode::Single);
        let queue_ids = self.queue_ids();
        let flush = |state: &mut State| {
            state.flush();
            state.newest_uncommitted()
        };
        queue_ids.filter_map(|queue_id| self.access.proposing(queue_id, flush)).collect()
    }

    // --- long work ---

    /// Runs `job` on another thread while the connection waits. In a transaction, runs it at once.
    ///
    /// # Errors
    /// The error of the job, if it ran at once.
    pub(crate) fn offload(
        &mut self,
        reply: &mut Reply<'_>,
        job: impl FnOnce(&Data, &mut Reply<'_>) -> CommandResult + Send + 'static,
    ) -> CommandResult {
        match self.mode {
            Mode::Single => {
                self.call.deferred = Some(Deferred::Job(Box::new(job)));
                Ok(())
            }
            Mode::Transaction => job(self.data(), reply),
        }
    }

    /// Runs a long computation that needs no keys on another thread. In a transaction, runs it at once.
    pub fn compute(
        &mut self,
        reply: &mut Reply<'_>,
        job: impl FnOnce(&mut Reply<'_>) -> CommandResult + Send + 'static,
    ) -> CommandResult {
        self.offload(reply, |_, reply| job(reply))
    }
}
