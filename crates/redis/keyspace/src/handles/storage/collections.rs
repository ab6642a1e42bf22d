//! Reads and writes whole collections, which are stored in one of two forms:
//!
//! ```text
//!  small collection   one record, tagged with the collection's type
//!  large collection   a root record plus blocks of elements (see `elements`)
//! ```
//!
//! Most functions here handle both forms. Commands that need only a few elements use the
//! collection map instead.

use aryavarth::{EntryRef, UnixMillis, WriteEffect};
use aryavarth_types::elements::{
    CollectionId, CollectionPart, ElementSink, ElementSplitStatus, MAX_UNSPLIT_LENGTH,
};
use aryavarth_types::json::Json;
use aryavarth_types::json::tree::DocumentCounters;
use aryavarth_types::module::{self, ModuleValueHeader};
use aryavarth_types::types::{
    self, Collection, StoredCollection, ValueSplitOutcome, ValueType, is_root,
};

use super::compact;
use super::split::WriteReason;
use crate::Context;
use crate::blocks::BlockReadError;
use crate::error::{CommandError, CommandResult, NO_MEMORY};
use crate::handles::changes::ChangeCommands;
use crate::handles::context::{RootFreshness, Value};
use crate::handles::elements::{CollectionRoot, Elements};
use crate::handles::types::long_string::ChunkedString;
use crate::handles::write::{DEL, Event};

/// The error for a value that this release cannot read, although its checksum matches.
pub(crate) const MALFORMED: CommandError = CommandError::text(
    "ERR the stored value is malformed, or has the format of another release: restore a \
     backup, or export the key with the build that wrote it",
);

impl From<BlockReadError> for CommandError {
    fn from(error: BlockReadError) -> CommandError {
        match error {
            BlockReadError::Store(error) => (*error).into(),
            BlockReadError::Malformed => MALFORMED,
        }
    }
}

/// The result of looking up a collection: missing, stored in one record, or split into elements.
#[derive(Debug)]
pub enum CollectionLookup<R> {
    Missing,
    Small(R),
    Large(CollectionRoot),
}

/// What a key's record holds: a small collection, the metadata of a large one, or a value of
/// another type.
enum Content<R> {
    Small(R),
    /// The metadata of a large collection, or `None` if it is malformed.
    Root(Option<CollectionRoot>),
    OtherType,
}

/// Reads and writes whole values, whether they are stored in one record or many.
///
/// Reads fail like `Context::read`, and with `WRONGTYPE` if the key holds an unexpected
/// type. Writes fail if they exceed the [limits](crate::handles::batch_limits::BatchLimits) of a
/// batch.
pub(crate) struct Collections<'h, 'c, 's> {
    pub(in crate::handles) cx: &'h mut Context<'c, 's>,
}

impl Collections<'_, '_, '_> {
    /// Looks up the collection at `key`. If the collection is small, its record is passed to
    /// `take`. If it is large, it is locked and its root record is returned. `take` may be called
    /// twice, in which case the result of the second call is used.
    #[inline]
    pub(in crate::handles) fn find_collection<R>(
        &mut self,
        key: &[u8],
        value_type: ValueType,
        take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<CollectionLookup<R>, CommandError> {
        self.find_collection_of_types(key, [value_type], take)
    }

    /// Like [`find_collection`](Collections::find_collection), but accepts any of the given types.
    #[inline]
    pub(in crate::handles) fn find_collection_of_types<const N: usize, R>(
        &mut self,
        key: &[u8],
        value_types: [ValueType; N],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<CollectionLookup<R>, CommandError> {
        let mut take = |entry: EntryRef<'_>| {
            if value_types.iter().any(|value_type| entry.tag == value_type.tag()) {
                return Content::Small(take(entry));
            }
            let root_type = value_types.iter().find(|it| entry.tag == it.root_tag());
            root_type.map_or(Content::OtherType, |value_type| {
                Content::Root(CollectionRoot::read(*value_type, entry.value, entry.expires_at))
            })
        };
        let mut found = self.cx.read(key, &mut take)?;
        if matches!(found, Some(Content::Root(..)))
            && self.cx.lock_collection(key)? == RootFreshness::Outdated
        {
            found = self.cx.look_up(key, &mut take)?;
        }
        match found {
            None => Ok(CollectionLookup::Missing),
            Some(Content::Small(taken)) => Ok(CollectionLookup::Small(taken)),
            Some(Content::Root(Some(root))) => {
                self.cx.access.mark_large_collection_found();
                Ok(CollectionLookup::Large(root))
            }
            Some(Content::Root(None)) => Err(MALFORMED),
            Some(Content::OtherType) => Err(CommandError::WrongType),
        }
    }

    /// Like [`find_collection`](Collections::find_collection), but also decodes a small collection.
    pub(in crate::handles) fn find_decoded<C: Collection>(
        &mut self,
        key: &[u8],
    ) -> Result<CollectionLookup<StoredCollection<C>>, CommandError> {
        let found = self.cx.with_memory_meter(|cx, memory| {
            cx.collections().find_collection(key, C::TYPE, |entry| {
                memory
                    .reserve(entry.value.len())
                    .then(|| (C::decode(entry.value), entry.expires_at))
            })
        })?;
        Ok(match found {
            CollectionLookup::Missing => CollectionLookup::Missing,
            CollectionLookup::Small(None) => return Err(NO_MEMORY),
            CollectionLookup::Small(Some((value, expires_at))) => {
                CollectionLookup::Small(StoredCollection {
                    value: value.ok_or(MALFORMED)?,
                    expires_at,
                })
            }
            CollectionLookup::Large(root) => CollectionLookup::Large(root),
        })
    }

    /// Returns a copy of the value at `key`, whatever its type. A large collection is packed into a
    /// single value.
    pub(in crate::handles) fn whole_value(
        &mut self,
        key: &[u8],
    ) -> Result<Option<Value>, CommandError> {
        match self.cx.stored_value(key)? {
            Some(root) if is_root(root.tag) => self.whole_value_from_root(key, root),
            value => Ok(value),
        }
    }

    /// Locks a large collection. `root` is its metadata record, which was just read from `key`. If
    /// that record may be stale, the key is read again, so the returned value may be of a different
    /// kind.
    pub(in crate::handles) fn lock_root(
        &mut self,
        key: &[u8],
        root: Value,
    ) -> Result<Option<Value>, CommandError> {
        match self.cx.lock_collection(key)? {
            RootFreshness::Current => Ok(Some(root)),
            RootFreshness::Outdated => self.cx.look_up(key, Value::from_entry),
        }
    }

    /// Packs the large collection whose `root` was just read from `key` into a single value. Reads
    /// the key again if the root may be stale.
    pub(in crate::handles) fn whole_value_from_root(
        &mut self,
        key: &[u8],
        root: Value,
    ) -> Result<Option<Value>, CommandError> {
        let root = match self.lock_root(key, root)? {
            Some(root) if is_root(root.tag) => root,
            latest => return Ok(latest),
        };
        self.pack_large_value(&root).map(Some)
    }

    /// Packs a large value into its single-record form, for a `DUMP` payload. The collection must
    /// be locked.
    pub(in crate::handles) fn pack_large_value(
        &mut self,
        value: &Value,
    ) -> Result<Value, CommandError> {
        let root = CollectionRoot::from_value(value).ok_or(MALFORMED)?;
        let ValueType::Module(_) = root.value_type else { return self.packed_by_root(root) };
        let header = ModuleValueHeader::from_root(&value.bytes).ok_or(MALFORMED)?;
        // Reserve memory for the value's full length, even if only a few of its chunks are stored.
        // The value will exist in three copies: the packed value, the unpacked value and the
        // serialized payload.
        self.cx.work_budget().declare_bytes_to_copy(header.body_length)?;
        if !self.cx.access.memory_meter().reserve(3 * header.body_length) {
            return Err(NO_MEMORY);
        }
        if let Some((id, totals)) = DocumentCounters::from_record(value.tag, &value.bytes) {
            let bytes =
                Json::encode_record(&crate::handles::document::assemble_text(self.cx, id, totals)?);
            return Ok(Value { bytes, tag: root.value_type.tag(), expires_at: root.expires_at });
        }
        let chunks = Elements::open_parts(self.cx, root.id, module::CHUNKS).read_all()?;
        let bytes = header.pack_from_chunks(chunks.into_iter()).ok_or(MALFORMED)?;
        Ok(Value { bytes, tag: root.value_type.tag(), expires_at: root.expires_at })
    }

    pub(in crate::handles) fn packed_by_root(
        &mut self,
        root: CollectionRoot,
    ) -> Result<Value, CommandError> {
        let CollectionRoot { value_type, id, expires_at, .. } = root;
        if value_type == ValueType::String {
            let bytes = ChunkedString::open(self.cx, id)?.read(self.cx, &(0..usize::MAX))?;
            return Ok(Value { bytes, tag: value_type.tag(), expires_at });
        }
        let parts = types::primary_part_range(value_type).ok_or(MALFORMED)?;
        if let Some(compact) = root.compact {
            let all = compact::copy_with_insertion_order(
                &Elements::open_parts(self.cx, id, parts).read_into_buffer()?,
            );
            let bytes = types::pack_compact_elements(value_type, compact, all).ok_or(MALFORMED)?;
            return Ok(Value { bytes, tag: value_type.tag(), expires_at });
        }
        let elements = Elements::open_parts(self.cx, id, parts).read_all()?;
        self.cx
            .work_budget()
            .declare_bytes_to_copy(elements.iter().map(|element| element.value.len()).sum())?;
        let bytes = types::pack_elements(value_type, &mut elements.into_iter()).ok_or(MALFORMED)?;
        Ok(Value { bytes, tag: value_type.tag(), expires_at })
    }

    /// Like [`Context::read`], but passes a large collection to `take` as a
    /// single packed value.
    pub(crate) fn read_whole_value<R>(
        &mut self,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let found = self.cx.read(key, |entry| match is_root(entry.tag) {
            true => Err(Value::from_entry(entry)),
            false => Ok(take(entry)),
        })?;
        match found {
            None => Ok(None),
            Some(Ok(taken)) => Ok(Some(taken)),
            Some(Err(root)) => {
                let value = self.whole_value_from_root(key, root)?;
                Ok(value.map(|value| take(value.entry(self.cx.keyspace().number(), key))))
            }
        }
    }

    /// Writes a modified, non-empty collection from its packed `bytes`, and publishes `event`. The
    /// bytes are decoded only if the collection has grown large enough to be split into blocks.
    pub(in crate::handles) fn store_packed(
        &mut self,
        key: &[u8],
        value_type: ValueType,
        bytes: &[u8],
        expires_at: Option<UnixMillis>,
        event: Event,
    ) -> CommandResult {
        let mut scatter = |put: &mut ElementSink<'_>| {
            types::split_into_elements(value_type.tag(), bytes, put)
                .unwrap_or(ValueSplitOutcome::new(ElementSplitStatus::No, None))
        };
        let root =
            self.split_value(key, value_type, (bytes.len(), WriteReason::Change), &mut scatter)?;
        self.write_root_or_packed(key, root, (value_type, bytes), expires_at, &[event])
    }

    /// Overwrites `key`, whatever its type, with a collection that does not expire. If the
    /// collection is empty, the key is removed and only `del` is published.
    pub(in crate::handles) fn replace<C: Collection>(
        &mut self,
        key: &[u8],
        value: &C,
        event: Event,
    ) -> CommandResult {
        if !value.is_empty() {
            return self.write(key, (value, None), WriteReason::Whole, &[event]);
        }
        if self.cx.look_up_value_prefix(key, |_, _| ())?.is_some() {
            self.cx.remove(key);
        }
        Ok(())
    }

    /// Writes a modified collection and publishes `events`. The key is kept even if it is empty.
    pub(in crate::handles) fn store_allowing_empty<C: Collection>(
        &mut self,
        key: &[u8],
        value: &C,
        expires_at: Option<UnixMillis>,
        events: &[Event],
    ) -> CommandResult {
        self.write(key, (value, expires_at), WriteReason::Change, events)
    }

    fn write<C: Collection>(
        &mut self,
        key: &[u8],
        (value, expires_at): (&C, Option<UnixMillis>),
        occasion: WriteReason,
        events: &[Event],
    ) -> CommandResult {
        let mut bytes = Vec::with_capacity(MAX_UNSPLIT_LENGTH);
        value.encode(&mut bytes);
        let mut scatter =
            |put: &mut ElementSink<'_>| ValueSplitOutcome::from_collection(value, put);
        let root = self.split_value(key, C::TYPE, (bytes.len(), occasion), &mut scatter)?;
        self.write_root_or_packed(key, root, (C::TYPE, &bytes), expires_at, events)
    }

    /// Writes the record of `key`, which is `root` if the collection has been split into blocks and
    /// its packed bytes otherwise.
    fn write_root_or_packed(
        &mut self,
        key: &[u8],
        root: Option<Value>,
        (value_type, bytes): (ValueType, &[u8]),
        expires_at: Option<UnixMillis>,
        events: &[Event],
    ) -> CommandResult {
        let packed = WriteEffect::Set { value: bytes, tag: value_type.tag(), expires_at };
        match root {
            Some(root) => ChangeCommands::full_replacement(self.cx, key, packed)
                .record_writes(self.cx, |cx| cx.put(key, &Value { expires_at, ..root }, events)),
            None => self.cx.write(key, packed, events),
        }
    }

    /// Removes the key and the owner record of a large collection whose last element has been
    /// removed, and publishes `event` followed by `del`.
    pub(in crate::handles) fn remove_emptied(
        &mut self,
        key: &[u8],
        id: CollectionId,
        event: Event,
    ) {
        let state = self.cx.queue();
        state.stage_element(&id.element_key(CollectionPart::Owner, &[]), None);
        state.close_collection(id);
        self.cx.remove_with_events(key, &[event, DEL]);
    }
}
