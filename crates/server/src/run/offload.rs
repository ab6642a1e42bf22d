//! Runs work on large values on other threads, while the connection waits.
//!
//! ```text
//!  worker                      another thread
//!  how long is it? ── long ──▶ read ─▶ compute ─▶ committed? ─▶ reply
//!       └ short: computed by the worker
//! ```
//!
//! `BITOP` writes its result. Its sources may change meanwhile, so it watches them like `WATCH`,
//! and retries if they do. After some attempts it blocks all other writers of the shard.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{Effect, Entry, EntryRef, Keyspace, KeyspaceNumber, ValueTag};
use aryavarth_replication::RecordsLock;
use aryavarth_topology::{Database, Slot, is_root};

use crate::data::collections::{Found, MALFORMED};
use crate::data::context::{Context, LARGE, Mode, Value, Visibility};
use crate::data::open_string::LongString;
use crate::data::random::random;
use crate::data::write::stage_owner;
use crate::error::{CommandError, CommandResult, LOST};
use crate::resp::Reply;
use crate::resp::cmd;
use crate::server::Server;
use crate::value::bits::{self, Operation};
use crate::value::chunks::{self, Chunks};
use crate::value::elements::{CollectionId, Element, Part};
use crate::value::types::{self, ValueType};
use crate::write_path::Commands;
use crate::write_path::{Access, BatchId, QueueId, QueueIds, State, WatchFlag, WriteQueue};

/// Number of attempts of `BITOP` before it blocks all other writers of its shard.
const ATTEMPTS: usize = 3;
/// Number of attempts to lock the records of a shard, and the delay between them.
const LOCK_ATTEMPTS: u32 = 1000;
const LOCK_INTERVAL: Duration = Duration::from_micros(200);

/// How a whole value was processed.
enum Way {
    Answered(CommandResult),
    Copied(Value),
    ReadThere,
}

/// The bytes of a value, and the number of its type.
pub(crate) type Typed<'a> = (ValueTag, &'a [u8]);

/// Answers with the string at `key`, if there is one.
///
/// # Errors
/// [`CommandError::WRONG_TYPE`], or if the value cannot be read.
pub(crate) fn with_string(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    reply: &mut Reply<'_>,
    answer: impl Fn(Option<&[u8]>, &mut Reply<'_>) + Send + 'static,
) -> CommandResult {
    with_value(cx, key, reply, move |found, reply| answer_string(found, reply, &answer))
}

/// As [`with_string`], but does not answer if the string is stored in chunks. Then it returns the string.
///
/// # Errors
/// As [`with_string`].
pub(crate) fn with_undivided_string(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    reply: &mut Reply<'_>,
    answer: impl Fn(Option<&[u8]>, &mut Reply<'_>) + Send + 'static,
) -> Result<Option<LongString>, CommandError> {
    let answer = move |found: Option<Typed<'_>>, reply: &mut Reply<'_>| -> CommandResult {
        answer_string(found, reply, &answer)
    };
    let (start, place) = (reply.buffer().len(), (cx.mode, cx.visibility));
    let found = cx.find_collection(key, ValueType::String, |entry| {
        reply.buffer().truncate(start);
        answer_here(entry, place, reply, &answer)
    })?;
    match found {
        Found::Large(root) => return LongString::of_root(cx, root).map(Some),
        Found::Missing => answer(None, reply)?,
        Found::Small(way) => answer_there(cx, key, way, reply, answer)?,
    }
    Ok(None)
}

fn answer_string(
    found: Option<Typed<'_>>,
    reply: &mut Reply<'_>,
    answer: &impl Fn(Option<&[u8]>, &mut Reply<'_>),
) -> CommandResult {
    if found.is_some_and(|(tag, _)| tag != ValueTag::PLAIN) {
        return Err(CommandError::WRONG_TYPE);
    }
    answer(found.map(|(_, value)| value), reply);
    Ok(())
}

/// Answers with the value of `key`, if there is one.
///
/// # Errors
/// Those of `answer`, or if the value cannot be read.
pub(crate) fn with_value(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    reply: &mut Reply<'_>,
    answer: impl Fn(Option<Typed<'_>>, &mut Reply<'_>) -> CommandResult + Send + 'static,
) -> CommandResult {
    let (start, place) = (reply.buffer().len(), (cx.mode, cx.visibility));
    let found = cx.read(key, |entry| {
        if is_root(entry.tag) {
            return Err(Value::of(entry));
        }
        reply.buffer().truncate(start);
        Ok(answer_here(entry, place, reply, &answer))
    })?;
    match found {
        None => answer(None, reply),
        Some(Ok(way)) => answer_there(cx, key, way, reply, answer),
        // The elements of a large collection must be read first.
        Some(Err(root)) => match cx.whole_value_of(key, root)? {
            Some(value) if cx.mode == Mode::Single && value.bytes.len() >= LARGE => {
                run(cx, reply, move |_, reply| answer(Some((value.tag, &value.bytes[..])), reply))
            }
            value => answer(value.as_ref().map(|value| (value.tag, &value.bytes[..])), reply),
        },
    }
}

/// Answers with a value that is one record, unless it is so long that another thread must do that.
fn answer_here(
    entry: EntryRef<'_>,
    (mode, visibility): (Mode, Visibility),
    reply: &mut Reply<'_>,
    answer: &impl Fn(Option<Typed<'_>>, &mut Reply<'_>) -> CommandResult,
) -> Way {
    if mode == Mode::Transaction || entry.value.len() < LARGE {
        return Way::Answered(answer(Some((entry.tag, entry.value)), reply));
    }
    match visibility {
        // Before the job reads a collection, it may become a large one.
        Visibility::Committed if entry.tag == ValueTag::PLAIN => Way::ReadThere,
        _ => Way::Copied(Value::of(entry)),
    }
}

/// Answers on another thread, unless [`answer_here`] has answered.
fn answer_there(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    way: Way,
    reply: &mut Reply<'_>,
    answer: impl Fn(Option<Typed<'_>>, &mut Reply<'_>) -> CommandResult + Send + 'static,
) -> CommandResult {
    match way {
        Way::Answered(answered) => answered,
        Way::Copied(value) => {
            run(cx, reply, move |_, reply| answer(Some((value.tag, &value.bytes[..])), reply))
        }
        Way::ReadThere => {
            let (key, keyspace) = (key.to_vec(), cx.keyspace().clone());
            run(cx, reply, move |server, reply| {
                let start = reply.buffer().len();
                let found = keyspace.reader().read(&key, |entry| {
                    reply.buffer().truncate(start);
                    let is_whole = !is_root(entry.tag);
                    is_whole.then(|| answer(Some((entry.tag, entry.value)), reply))
                })?;
                match found {
                    None => answer(None, reply),
                    Some(Some(answered)) => answered,
                    // It was divided into chunks meanwhile, and other commands may change them.
                    Some(None) => {
                        let value = read_at_once(server, &keyspace, &key)?;
                        answer(value.as_ref().map(|value| (value.tag, &value.bytes[..])), reply)
                    }
                }
            })
        }
    }
}

/// Runs `work` on another thread. Its reply is sent once all writes that the command saw are
/// committed. Not for transactions, which hold the lock that this would wait for.
pub(crate) fn run(
    cx: &mut Context<'_, '_>,
    reply: &mut Reply<'_>,
    work: impl FnOnce(&Arc<Server>, &mut Reply<'_>) -> CommandResult + Send + 'static,
) -> CommandResult {
    debug_assert_eq!(cx.mode, Mode::Single);
    let depends = cx.depends;
    cx.offload(reply, move |server, reply| {
        work(server, reply)?;
        depends.map_or(Ok(()), |batch| await_commit(server, batch))
    })
}

/// Proposes a batch and waits until it is committed.
fn await_commit(server: &Server, batch: BatchId) -> CommandResult {
    server.write_queues.of(batch.queue_id).flush();
    Ok(server.await_commit(batch)?)
}

pub(crate) struct Combination {
    pub(crate) database: Database,
    pub(crate) operation: Operation,
    pub(crate) target: Vec<u8>,
    /// Without repetitions.
    pub(crate) sources: Vec<Vec<u8>>,
    /// For each operand, its place in `sources`.
    pub(crate) places: Vec<usize>,
}

impl Combination {
    /// Returns the length of the result in bytes.
    ///
    /// # Errors
    /// If a key cannot be read or written.
    pub(crate) fn perform(&self, server: &Server) -> Result<usize, CommandError> {
        for _ in 0..ATTEMPTS {
            let (flag, queue_id) =
                (WatchFlag::default(), server.write_queues.queue_of(&self.target));
            let done = self.attempt(server, &flag, queue_id);
            let mut state = server.write_queues.of(queue_id).lock();
            self.sources.iter().for_each(|key| state.unwatch(key, &flag));
            drop(state);
            if let Some((length, batch)) = done? {
                return await_commit(server, batch).map(|()| length);
            }
        }
        let queue_id = server.write_queues.queue_of(&self.target);
        let (length, batch) = server.exclusively(QueueIds::only(queue_id), || {
            let keyspace = server.databases.keyspace(self.database);
            let values = self.read(server, keyspace)?;
            let result = self.combine(&values);
            // A split of the shard may have moved some keys to a queue to which others write.
            let mut keys = self.sources.iter().chain([&self.target]);
            if !keys.all(|key| server.write_queues.queue_of(key) == queue_id) {
                return Err(LOST);
            }
            let mut state = server.write_queues.of(queue_id).lock();
            let batch = self.write(server, keyspace, &mut state, &result)?;
            Ok::<_, CommandError>((result.len(), batch))
        })?;
        await_commit(server, batch).map(|()| length)
    }

    /// The queue that contains all its keys.
    fn queue<'s>(&self, server: &'s Server) -> &'s WriteQueue {
        server.write_queues.of(server.write_queues.queue_of(&self.target))
    }

    /// Writes the result. Returns `None` if a source has changed meanwhile, if a split of the shard
    /// has moved the keys to another queue, or if `SWAPDB` has moved them to another database.
    fn attempt(
        &self,
        server: &Server,
        flag: &WatchFlag,
        queue_id: QueueId,
    ) -> Result<Option<(usize, BatchId)>, CommandError> {
        let keyspace = server.databases.keyspace(self.database);
        if let Some(batch) = self.watch(server, keyspace, flag, queue_id) {
            await_commit(server, batch)?;
        }
        // The chunks of a source may be removed while they are read. The last attempt returns errors.
        let Ok(values) = self.read(server, keyspace) else { return Ok(None) };
        let result = self.combine(&values);
        let queue = self.queue(server);
        let mut state = queue.lock_when(|state| state.access() == Access::Everyone);
        let now = server.store.now();
        let is_over = |value: &Value| value.expires_at.is_some_and(|at| at <= now);
        // A split of the shard may have moved the keys meanwhile.
        let is_there = server.write_queues.queue_of(&self.target) == queue_id;
        let is_watched = is_there && state.queue_id() == queue_id && !flag.is_raised();
        let is_same = std::ptr::eq(server.databases.keyspace(self.database), keyspace);
        if !is_watched || !is_same || values.iter().flatten().any(is_over) {
            return Ok(None);
        }
        let batch = self.write(server, keyspace, &mut state, &result)?;
        Ok(Some((result.len(), batch)))
    }

    /// Watches the sources. Returns the newest batch that may have changed them before.
    fn watch(
        &self,
        server: &Server,
        keyspace: &Keyspace,
        flag: &WatchFlag,
        queue_id: QueueId,
    ) -> Option<BatchId> {
        let mut state = server.write_queues.of(queue_id).lock();
        self.sources.iter().for_each(|key| state.watch(keyspace.number(), key, flag));
        state.newest_uncommitted()
    }

    /// The committed strings at the sources.
    fn read(
        &self,
        server: &Server,
        keyspace: &Keyspace,
    ) -> Result<Vec<Option<Value>>, CommandError> {
        let elements = server.databases.elements();
        self.sources.iter().map(|key| read_string(keyspace, elements, key)).collect()
    }

    fn combine(&self, values: &[Option<Value>]) -> Vec<u8> {
        let bytes = values.iter().map(|value| value.as_ref().map(|value| value.bytes.as_slice()));
        let sources: Vec<&[u8]> = bytes.map(Option::unwrap_or_default).collect();
        let operands: Vec<&[u8]> = self.places.iter().map(|place| sources[*place]).collect();
        bits::combine(self.operation, &operands)
    }

    fn write(
        &self,
        server: &Server,
        keyspace: &Keyspace,
        state: &mut State,
        result: &[u8],
    ) -> Result<BatchId, CommandError> {
        if let Some(error) = state.refusal() {
            return Err(error.into());
        }
        let root;
        let effect = match result {
            [] => Effect::Remove,
            value if chunks::is_sparse(value) => {
                let place = (keyspace.number(), self.target.as_slice());
                root = write_chunks(state, place, value).root();
                let tag = ValueType::String.root_tag();
                Effect::Set { value: &root, tag, expires_at: None }
            }
            value => Effect::Set { value, tag: ValueTag::PLAIN, expires_at: None },
        };
        state.stage(keyspace.number(), &self.target, effect);
        if server.feed.is_on() && !result.is_empty() {
            // The feed cannot describe a root by itself.
            let set = cmd("SET").arg(&self.target).arg(result);
            state.cover_last();
            state.describe(keyspace.number(), Some(Commands::of(&set)));
        }
        let (mut notes, written) = (Vec::new(), (self.target.as_slice(), effect));
        server.notifier.note_effect(&mut notes, "bitop", self.database, written, false);
        state.annotate(notes);
        let batch = state.open_batch();
        // The next write must find room.
        if state.has_much_gathered() {
            state.propose_gathered();
        }
        state.flush();
        Ok(batch)
    }
}

/// Writes the chunks of a new string, whose root the caller writes next.
fn write_chunks(
    state: &mut State,
    (keyspace, key): (KeyspaceNumber, &[u8]),
    string: &[u8],
) -> CollectionId {
    let id = CollectionId::new(Slot::of(key), random());
    if state.gathered().0 > 0 {
        state.propose_gathered();
    }
    for (suffix, chunk) in Chunks::of(string).changed() {
        state.change_element(&id.key(Part::Chunks, &suffix), Some(chunk), Some(false));
    }
    stage_owner(state, id, (keyspace, key));
    id
}

/// The committed collection with this root as one value, and its tag. `None` if it is malformed.
fn gather(
    elements: &Keyspace,
    tag: ValueTag,
    root: &[u8],
) -> aryavarth::Result<Option<(ValueTag, Vec<u8>)>> {
    let value_type = ValueType::of(tag);
    let (parts, id) = (value_type.and_then(types::main_parts), CollectionId::of_root(root));
    let (Some(value_type), Some(parts), Some(id)) = (value_type, parts, id) else {
        return Ok(None);
    };
    let found = elements.range(id.range(parts));
    let found = found.collect::<aryavarth::Result<Vec<Entry>>>()?;
    let mut found = found.into_iter().map(|Entry { key, value, .. }| Element { key, value });
    let bytes = types::gather(value_type, &mut found);
    Ok(bytes.map(|bytes| (value_type.tag(), bytes)))
}

/// The committed value of `key`. A large collection is packed into one value.
fn read_committed(
    keyspace: &Keyspace,
    elements: &Keyspace,
    key: &[u8],
) -> Result<Option<Value>, CommandError> {
    let found = keyspace.reader().read(key, Value::of)?;
    match found {
        Some(Value { bytes, tag, expires_at }) if is_root(tag) => {
            let (tag, bytes) = gather(elements, tag, &bytes)?.ok_or(MALFORMED)?;
            Ok(Some(Value { bytes, tag, expires_at }))
        }
        value => Ok(value),
    }
}

/// As [`read_committed`], but no write is applied between the reads of the root and the elements.
fn read_at_once(
    server: &Server,
    keyspace: &Keyspace,
    key: &[u8],
) -> Result<Option<Value>, CommandError> {
    let read = || read_committed(keyspace, server.databases.elements(), key);
    if server.cluster.is_none() {
        let queue_id = server.write_queues.queue_of(key);
        return server.exclusively(QueueIds::only(queue_id), read);
    }
    // On a follower, writes come from the log of the shard and not from a queue.
    let _lock = lock_records(server, server.write_queues.queue_of(key))?;
    read()
}

/// Stops this node from applying entries of a shard. For threads other than workers, as it waits.
///
/// # Errors
/// If the records cannot be locked in time, as during a snapshot.
pub(crate) fn lock_records(
    server: &Server,
    queue_id: QueueId,
) -> Result<RecordsLock, CommandError> {
    for _ in 0..LOCK_ATTEMPTS {
        let shards = server.cluster.as_ref().map(|cluster| &cluster.shards);
        if let Some(lock) = shards.and_then(|shards| shards.of(queue_id.shard()).lock_records()) {
            return Ok(lock);
        }
        std::thread::sleep(LOCK_INTERVAL);
    }
    Err(LOST)
}

/// The committed string at `key`, which may be stored in chunks.
fn read_string(
    keyspace: &Keyspace,
    elements: &Keyspace,
    key: &[u8],
) -> Result<Option<Value>, CommandError> {
    match read_committed(keyspace, elements, key)? {
        Some(value) if value.tag != ValueTag::PLAIN => Err(CommandError::WRONG_TYPE),
        value => Ok(value),
    }
}
