//! The handle for all [module types](aryavarth_types::module) except [JSON](super::document). Such
//! a value consists of a decoded state and an optional body of raw bytes.
//!
//! ```text
//!  let (state, mut value) = cx.open_module_value::<T>(key)?;   `state` is `None` for a missing key
//!  value.read(…)?;  value.write(…)?;                           access the raw bytes, if any
//!  value.save(&state, "event")?;                               nothing is written before this call
//! ```

use std::convert::Infallible;
use std::marker::PhantomData;

use aryavarth::UnixMillis;
use aryavarth_acl::spec::CommandProperties;
use aryavarth_resp::Command;
use aryavarth_settings::KeyEvents;
use aryavarth_topology::Slot;
use aryavarth_types::elements::{CollectionId, CollectionPart, encode_position_suffix};
use aryavarth_types::module::{
    BodyChunkCache, CHUNK, CHUNKS, Chunk, ChunkPatch, DataType, MAX_BODY, MAX_INLINE_BODY_LENGTH,
    ModuleBody, ModuleValueHeader, PATCH_OFFSET,
};
use aryavarth_types::types::{ModuleType, ValueType, is_root};

use super::open_string::stage_chunks;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::batch_limits::WRITE_TOO_LARGE;
use crate::handles::changes::ChangeCommands;
use crate::handles::collections::MALFORMED;
use crate::handles::context::Value;
use crate::handles::copies::copy_within_budget;
use crate::handles::elements::Elements;
use crate::random::random;

/// Number of reads and writes of a module value's raw bytes after which a command moves off its
/// worker thread.
const ACCESSES_ON_WORKER: u32 = 100_000;
/// Maximum number of accesses to a module value's raw bytes in one command. A limit is needed
/// because the number of accesses depends on the value's state and the command's arguments, both of
/// which the client controls.
const MAX_ACCESSES: u32 = 100_000_000;

const TOO_MANY_ACCESSES: CommandError = CommandError::limit(
    "ERR the command reads too many places of the value: send fewer arguments at once",
);
const BAD_LENGTH: CommandError =
    CommandError::limit("ERR a value of this type can neither shrink nor exceed 511 MiB");
const ABOVE_MAXMEMORY: CommandError =
    CommandError::limit("OOM command not allowed when the value alone would exceed 'maxmemory'.");

/// A handle to a key that either holds a value of the module type `T` or does not exist.
pub struct ModuleValueHandle<'h, 'c, 's, T> {
    cx: &'h mut Context<'c, 's>,
    key: &'h [u8],
    expires_at: Option<UnixMillis>,
    body: BodyChunkCache,
    /// The ID of the collection that holds the value's raw bytes, or `None` if they are not stored
    /// in chunks.
    id: Option<CollectionId>,
    /// The stored length of the module value's raw bytes, such as a Bloom filter's bit array.
    stored_length: usize,
    accesses: u32,
    state: PhantomData<T>,
}

impl<'h, 'c, 's, T: DataType> ModuleValueHandle<'h, 'c, 's, T> {
    const TYPE: ValueType = ValueType::Module(ModuleType::of::<T>());

    pub(in crate::handles) fn open(
        cx: &'h mut Context<'c, 's>,
        key: &'h [u8],
    ) -> Result<(Option<T>, Self), CommandError> {
        let found = find_record(cx, key, Self::TYPE)?;
        let (expires_at, body, id, stored_length, accesses, state) = Default::default();
        let mut value =
            ModuleValueHandle { cx, key, expires_at, body, id, stored_length, accesses, state };
        let Some(Value { bytes, tag, expires_at }) = found else { return Ok((None, value)) };
        value.cx.work_budget().declare_bytes_to_copy(bytes.len())?;
        // Reserve memory for the decoded copy of the record.
        value.cx.reserve_memory(bytes.len())?;
        let header = if is_root(tag) {
            value.id = CollectionId::from_root(&bytes);
            ModuleValueHeader::from_root(&bytes).ok_or(MALFORMED)?
        } else {
            let (header, body) = ModuleValueHeader::from_packed(&bytes).ok_or(MALFORMED)?;
            value.body = BodyChunkCache::from_packed_body(body);
            header
        };
        let state = T::decode_stored(header.state);
        let state = state.filter(|it| it.body_length() == header.body_length);
        let value = ModuleValueHandle { expires_at, stored_length: header.body_length, ..value };
        Ok((Some(state.ok_or(MALFORMED)?), value))
    }

    /// Returns a copy of `length` bytes of the value's raw data, charging it to the client memory
    /// budget.
    pub fn read_bytes(&mut self, offset: usize, length: usize) -> Result<Vec<u8>, CommandError> {
        self.cx.work_budget().declare_bytes_to_copy(length)?;
        self.cx.reserve_memory(length)?;
        let mut bytes = vec![0; length];
        self.read(offset, &mut bytes).map(|()| bytes)
    }

    /// Returns whether the command is being replayed from a primary or a file. Redis modules
    /// propagate some commands even if they failed. When such a command is replayed it must not
    /// return an error, which would abort the load.
    pub fn is_replaying(&self) -> bool {
        self.cx.caller.sender.is_trusted()
    }

    /// Writes the module value's state and any changes to its raw bytes, and publishes `event`. The
    /// key keeps its deadline, and replicas and the change stream receive the whole value. Nothing
    /// is written on failure.
    pub fn save(self, state: &T, event: &'static str) -> CommandResult {
        self.store(state, event, ChangeCommands::UNDESCRIBED)
    }

    /// Like [`save`](ModuleValueHandle::save), but sends the commands from `describe` to replicas
    /// and the change stream. These commands must be deterministic and must not fail.
    pub fn save_and_replicate_as(
        self,
        state: &T,
        event: &'static str,
        describe: impl FnOnce() -> Vec<Command>,
    ) -> CommandResult {
        // A replica that lacks the module would ignore module commands, so this server must be able
        // to recognize those commands in the replication stream. If it cannot, replicate the whole
        // value instead.
        if !self.cx.spec.has_property(CommandProperties::REPLICATES_AS_MODULE) {
            return self.save(state, event);
        }
        let change = ChangeCommands::partial_update(self.cx, self.key, |it| {
            describe().into_iter().for_each(|command| it.add(command));
        });
        self.store(state, event, change)
    }

    fn store(self, state: &T, event: &'static str, change: ChangeCommands) -> CommandResult {
        let ModuleValueHandle { cx, key, expires_at, mut body, id, stored_length, .. } = self;
        let body_length = state.body_length();
        let state = &state.encode();
        if !(stored_length..=MAX_BODY).contains(&body_length) {
            return Err(BAD_LENGTH);
        }
        if body_length > stored_length && !cx.caller.sender.is_trusted() {
            // Reject a value larger than `maxmemory`, because eviction would remove all other keys
            // and then this one.
            let limit = cx.data().config.snapshot().maxmemory.0;
            if limit > 0 && body_length as u64 > limit {
                return Err(ABOVE_MAXMEMORY);
            }
        }
        let header = ModuleValueHeader { module_type: ModuleType::of::<T>(), body_length, state };
        let events = [(KeyEvents::MODULE, event)];
        if id.is_some() || body_length > MAX_INLINE_BODY_LENGTH {
            // A long value is normally split into chunks, but `RESTORE` inside a transaction may
            // have stored it as a single record.
            let may_stay_packed = id.is_none() && stored_length > MAX_INLINE_BODY_LENGTH;
            let has_root = id.is_some();
            let id = id.unwrap_or_else(|| CollectionId::new(Slot::for_key(key), random()));
            let root =
                Value { bytes: header.encode_root(id), tag: Self::TYPE.root_tag(), expires_at };
            if has_room(cx, key, &root, body.changed_chunks(body_length))? {
                cx.batch_limits().check_write(key, root.bytes.len())?;
                let chunks = body
                    .changed_chunks(body_length)
                    .map(|(at, it)| (encode_position_suffix(at as u64), it));
                return change.record_writes(cx, |cx| {
                    stage_chunks(cx, (id, CollectionPart::Body), chunks);
                    if has_root {
                        cx.rewrite_root_record(key, root, events[0])
                    } else {
                        cx.put(key, &root, &events)
                    }
                });
            }
            if !may_stay_packed {
                return Err(WRITE_TOO_LARGE);
            }
        }
        cx.batch_limits().check_write(key, state.len() + body_length)?;
        let Ok(bytes) =
            header.pack(|all| body.read(0, all, |_| Ok::<_, Infallible>(Chunk::MISSING)));
        let packed = Value { bytes, tag: Self::TYPE.tag(), expires_at };
        change.record_writes(cx, |cx| cx.put(key, &packed, &events))
    }

    fn count_access(&mut self, at: usize, length: usize) -> CommandResult {
        self.accesses += 1;
        match self.accesses {
            _ if at.saturating_add(length) > MAX_BODY => Err(BAD_LENGTH),
            ACCESSES_ON_WORKER => self.cx.work_budget().declare_slow_operation(),
            MAX_ACCESSES.. => Err(TOO_MANY_ACCESSES),
            _ => Ok(()),
        }
    }
}

impl<T: DataType> ModuleBody for ModuleValueHandle<'_, '_, '_, T> {
    type Error = CommandError;

    fn read(&mut self, at: usize, into: &mut [u8]) -> CommandResult {
        self.count_access(at, into.len())?;
        self.body.read(at, into, |start| load_chunk(self.cx, self.id, start))
    }

    fn write(&mut self, at: usize, bytes: &[u8]) -> CommandResult {
        self.count_access(at, bytes.len())?;
        self.body.write(at, bytes, |start| load_chunk(self.cx, self.id, start))
    }
}

/// Returns a copy of the record at `key`. If the value is stored in several records, this also
/// locks the value.
pub(in crate::handles) fn find_record(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    value_type: ValueType,
) -> Result<Option<Value>, CommandError> {
    let check = |tag, bytes: &[u8]| match ValueType::from_record(tag, bytes) == Some(value_type) {
        true => Ok(()),
        false => Err(CommandError::WrongType),
    };
    let found = cx.with_memory_meter(|cx, memory| {
        cx.read(key, |entry| {
            check(entry.tag, entry.value).and_then(|()| copy_within_budget(entry, memory))
        })
    })?;
    match found.transpose()? {
        Some(root) if is_root(root.tag) => {
            cx.access.mark_large_collection_found();
            let latest = cx.collections().lock_root(key, root)?;
            latest.map(|value| check(value.tag, &value.bytes).map(|()| value)).transpose()
        }
        found => Ok(found),
    }
}

fn load_chunk(
    cx: &mut Context<'_, '_>,
    id: Option<CollectionId>,
    start: usize,
) -> Result<Chunk, CommandError> {
    cx.work_budget().record_element_read()?;
    let Some(id) = id else { return Ok(Chunk::MISSING) };
    let key = id.element_key(CollectionPart::Body, &encode_position_suffix(start as u64));
    let found = Elements::open_parts(cx, id, CHUNKS).read(&key, |chunk| chunk.try_into().ok())?;
    let bytes = found.unwrap_or(Some([0; CHUNK])).ok_or(MALFORMED)?;
    let key = id
        .element_key(CollectionPart::Body, &encode_position_suffix((start + PATCH_OFFSET) as u64));
    let patch = Elements::open_parts(cx, id, CHUNKS).read(&key, ChunkPatch::decode)?;
    Ok(Chunk::from_stored(bytes, patch.unwrap_or(Some(ChunkPatch::EMPTY)).ok_or(MALFORMED)?))
}

/// Returns whether the given chunks and the value's two metadata records fit into one batch.
fn has_room<'a>(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    root: &Value,
    chunks: impl Iterator<Item = (usize, &'a [u8])>,
) -> Result<bool, CommandError> {
    let (chunks, bytes) =
        chunks.fold((0, 0), |(count, bytes), (_, it)| (count + 1, bytes + it.len()));
    let bytes = bytes + root.bytes.len() + 2 * key.len();
    cx.work_budget().declare_bytes_to_copy(bytes)?;
    cx.batch_limits().has_room_for_elements(chunks + 2, bytes)
}
