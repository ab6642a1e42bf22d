//! Reads and writes whole collections, which are stored in one of two forms:
//!
//! ```text
//!  small collection   one record, whose tag is the number of the type
//!  large collection   a root, and blocks of elements: see `elements`
//! ```
//!
//! Most functions here handle both forms. Commands that need only a few elements use `selection` or
//! `elements` instead.

use aryavarth::{Effect, EntryRef, UnixMillis};
use aryavarth_types::elements::{CollectionId, LONGEST_REWRITTEN, Part, Put};
use aryavarth_types::json::Json;
use aryavarth_types::json::tree::Totals;
use aryavarth_types::module::{self, Header};
use aryavarth_types::types::{self, Collection, Division, Stored, ValueType, is_root};

use super::changes::Change;
use super::compact;
use super::context::{FoundRoot, Value};
use super::division::Occasion;
use super::elements::{Elements, Root};
use super::long_string::LongString;
use super::write::{DEL, Event};
use crate::Context;
use crate::blocks::Unreadable;
use crate::error::{CommandError, CommandResult, NO_MEMORY};

/// The error for a value that this release cannot read, although its checksum matches.
pub(crate) const MALFORMED: CommandError = CommandError::text(
    "ERR the stored value is malformed, or has the format of another release: restore a \
     backup, or export the key with the build that wrote it",
);

impl From<Unreadable> for CommandError {
    fn from(error: Unreadable) -> CommandError {
        match error {
            Unreadable::Store(error) => (*error).into(),
            Unreadable::Malformed => MALFORMED,
        }
    }
}

/// The result of looking up a collection: missing, stored in one record, or split into elements.
#[derive(Debug)]
pub enum Found<R> {
    Missing,
    Small(R),
    Large(Root),
}

/// Classifies a key's record as a small collection, the root of a large one, or a value of another
/// type.
enum Content<R> {
    Small(R),
    /// The root of a large collection, or `None` if the root is malformed.
    Root(Option<Root>),
    OtherType,
}

/// Reads and writes whole values, whether they are stored in one record or many.
///
/// Reads fail like [`Context::read`], and with `WRONGTYPE` if the key holds an unexpected type.
/// Writes fail if they exceed the [limits](super::batch_limits::BatchLimits) of a batch.
pub(crate) struct Collections<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
}

impl Collections<'_, '_, '_> {
    /// Looks up the collection at `key`. A small collection's record is passed to `take`, while a
    /// large collection is locked and its root is returned. If `take` is called twice, its last
    /// result is used.
    #[inline]
    pub(in crate::handles) fn find_collection<R>(
        &mut self,
        key: &[u8],
        value_type: ValueType,
        take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Found<R>, CommandError> {
        self.find_any_of(key, [value_type], take)
    }

    /// Like [`find_collection`](Collections::find_collection), but accepts any of the given types.
    #[inline]
    pub(in crate::handles) fn find_any_of<const N: usize, R>(
        &mut self,
        key: &[u8],
        value_types: [ValueType; N],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Found<R>, CommandError> {
        let mut take = |entry: EntryRef<'_>| {
            if value_types.iter().any(|value_type| entry.tag == value_type.tag()) {
                return Content::Small(take(entry));
            }
            let root_type = value_types.iter().find(|it| entry.tag == it.root_tag());
            root_type.map_or(Content::OtherType, |value_type| {
                Content::Root(Root::read(*value_type, entry.value, entry.expires_at))
            })
        };
        let mut found = self.cx.read(key, &mut take)?;
        if matches!(found, Some(Content::Root(..)))
            && self.cx.lock_collection(key)? == FoundRoot::Outdated
        {
            found = self.cx.look_up(key, &mut take)?;
        }
        match found {
            None => Ok(Found::Missing),
            Some(Content::Small(taken)) => Ok(Found::Small(taken)),
            Some(Content::Root(Some(root))) => {
                self.cx.access.has_found_collection = true;
                Ok(Found::Large(root))
            }
            Some(Content::Root(None)) => Err(MALFORMED),
            Some(Content::OtherType) => Err(CommandError::WrongType),
        }
    }

    /// Like [`find_collection`](Collections::find_collection), but also decodes a small collection.
    pub(in crate::handles) fn find_decoded<C: Collection>(
        &mut self,
        key: &[u8],
    ) -> Result<Found<Stored<C>>, CommandError> {
        let found = self.cx.with_memory(|cx, memory| {
            cx.collections().find_collection(key, C::TYPE, |entry| {
                memory
                    .reserve(entry.value.len())
                    .then(|| (C::decode(entry.value), entry.expires_at))
            })
        })?;
        Ok(match found {
            Found::Missing => Found::Missing,
            Found::Small(None) => return Err(NO_MEMORY),
            Found::Small(Some((value, expires_at))) => {
                Found::Small(Stored { value: value.ok_or(MALFORMED)?, expires_at })
            }
            Found::Large(root) => Found::Large(root),
        })
    }

    /// Returns the number of elements in the collection at `key`, or 0 if it does not exist.
    /// `count` computes the length of a small collection from its record.
    pub(in crate::handles) fn length<C: Collection>(
        &mut self,
        key: &[u8],
        count: impl Fn(&[u8]) -> usize,
    ) -> Result<usize, CommandError> {
        match self.find_collection(key, C::TYPE, |entry| count(entry.value))? {
            Found::Missing => Ok(0),
            Found::Small(count) => Ok(count),
            Found::Large(Root { id, .. }) => Ok(Elements::of::<C>(self.cx, id).len()? as usize),
        }
    }

    /// Returns a copy of the value at `key`, whatever its type. A large collection is packed into a
    /// single value.
    pub(in crate::handles) fn whole_value(
        &mut self,
        key: &[u8],
    ) -> Result<Option<Value>, CommandError> {
        match self.cx.stored_value(key)? {
            Some(root) if is_root(root.tag) => self.whole_value_of(key, root),
            value => Ok(value),
        }
    }

    /// Locks the large collection whose `root` was just read from `key`. If the root may be stale,
    /// reads the key again, which can yield a different kind of value.
    pub(in crate::handles) fn lock_root(
        &mut self,
        key: &[u8],
        root: Value,
    ) -> Result<Option<Value>, CommandError> {
        match self.cx.lock_collection(key)? {
            FoundRoot::Current => Ok(Some(root)),
            FoundRoot::Outdated => self.cx.look_up(key, Value::of),
        }
    }

    /// Packs the large collection whose `root` was just read from `key` into a single value. Reads
    /// the key again if the root may be stale.
    pub(in crate::handles) fn whole_value_of(
        &mut self,
        key: &[u8],
        root: Value,
    ) -> Result<Option<Value>, CommandError> {
        let root = match self.lock_root(key, root)? {
            Some(root) if is_root(root.tag) => root,
            latest => return Ok(latest),
        };
        self.packed(&root).map(Some)
    }

    /// Packs a large value into its single-record form, for a `DUMP` payload. The collection must
    /// be locked.
    pub(in crate::handles) fn packed(&mut self, value: &Value) -> Result<Value, CommandError> {
        let root = Root::of(value).ok_or(MALFORMED)?;
        let ValueType::Module(_) = root.value_type else { return self.packed_by_root(root) };
        let header = Header::of_root(&value.bytes).ok_or(MALFORMED)?;
        // Budget for the full length, even if few chunks are stored. There will be three copies:
        // the packed value, the unpacked value and the payload.
        self.cx.work().expect_bytes(header.body_length)?;
        if !self.cx.access.memory.reserve(3 * header.body_length) {
            return Err(NO_MEMORY);
        }
        if let Some((id, totals)) = Totals::of_record(value.tag, &value.bytes) {
            let bytes = Json::record(&super::document::gather(self.cx, id, totals)?);
            return Ok(Value { bytes, tag: root.value_type.tag(), expires_at: root.expires_at });
        }
        let chunks = Elements::in_parts(self.cx, root.id, module::CHUNKS).all()?;
        let bytes = header.gather(chunks.into_iter()).ok_or(MALFORMED)?;
        Ok(Value { bytes, tag: root.value_type.tag(), expires_at: root.expires_at })
    }

    pub(in crate::handles) fn packed_by_root(&mut self, root: Root) -> Result<Value, CommandError> {
        let Root { value_type, id, expires_at, .. } = root;
        if value_type == ValueType::String {
            let bytes = LongString::open(self.cx, id)?.read(self.cx, &(0..usize::MAX))?;
            return Ok(Value { bytes, tag: value_type.tag(), expires_at });
        }
        let parts = types::main_parts(value_type).ok_or(MALFORMED)?;
        if let Some(compact) = root.compact {
            let all = compact::copies(&Elements::in_parts(self.cx, id, parts).stretch()?);
            let bytes = types::gather_compact(value_type, compact, all).ok_or(MALFORMED)?;
            return Ok(Value { bytes, tag: value_type.tag(), expires_at });
        }
        let elements = Elements::in_parts(self.cx, id, parts).all()?;
        self.cx.work().expect_bytes(elements.iter().map(|element| element.value.len()).sum())?;
        let bytes = types::gather(value_type, &mut elements.into_iter()).ok_or(MALFORMED)?;
        Ok(Value { bytes, tag: value_type.tag(), expires_at })
    }

    /// Like [`read`](Context::read), but passes a large collection to `take` as a single packed
    /// value.
    pub(crate) fn read_whole<R>(
        &mut self,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let found = self.cx.read(key, |entry| match is_root(entry.tag) {
            true => Err(Value::of(entry)),
            false => Ok(take(entry)),
        })?;
        match found {
            None => Ok(None),
            Some(Ok(taken)) => Ok(Some(taken)),
            Some(Err(root)) => {
                let value = self.whole_value_of(key, root)?;
                Ok(value.map(|value| take(value.entry(self.cx.keyspace().number(), key))))
            }
        }
    }

    /// Writes a whole collection and publishes `event`. If the collection is empty, the key is
    /// removed and `del` is published as well.
    pub(in crate::handles) fn store<C: Collection>(
        &mut self,
        key: &[u8],
        value: &C,
        expires_at: Option<UnixMillis>,
        event: Event,
    ) -> CommandResult {
        if !value.is_empty() {
            return self.store_even_empty(key, value, expires_at, &[event]);
        }
        self.cx.remove_noting(key, &[event, DEL]);
        Ok(())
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
            return self.write(key, (value, None), Occasion::Whole, &[event]);
        }
        if self.cx.look_up_start(key, |_, _| ())?.is_some() {
            self.cx.remove(key);
        }
        Ok(())
    }

    /// Like [`store`](Collections::store), but keeps the key even if the collection is empty.
    pub(in crate::handles) fn store_even_empty<C: Collection>(
        &mut self,
        key: &[u8],
        value: &C,
        expires_at: Option<UnixMillis>,
        events: &[Event],
    ) -> CommandResult {
        self.write(key, (value, expires_at), Occasion::Change, events)
    }

    fn write<C: Collection>(
        &mut self,
        key: &[u8],
        (value, expires_at): (&C, Option<UnixMillis>),
        occasion: Occasion,
        events: &[Event],
    ) -> CommandResult {
        let mut bytes = Vec::with_capacity(LONGEST_REWRITTEN);
        value.encode(&mut bytes);
        let mut scatter = |put: &mut Put<'_>| Division::of(value, put);
        match self.divide(key, C::TYPE, (bytes.len(), occasion), &mut scatter)? {
            Some(root) => {
                let packed = Effect::Set { value: &bytes, tag: C::TYPE.tag(), expires_at };
                Change::whole(self.cx, key, packed)
                    .write(self.cx, |cx| cx.put(key, &Value { expires_at, ..root }, events))
            }
            None => self.cx.put(key, &Value { bytes, tag: C::TYPE.tag(), expires_at }, events),
        }
    }

    /// Finishes an update to the elements of the collection at `key`: publishes `event`, and
    /// removes the key if no elements remain. If the collection cannot be read, this fails and
    /// leaves the changes in the batch.
    pub(in crate::handles) fn changed<C: Collection>(
        &mut self,
        key: &[u8],
        id: CollectionId,
        event: Event,
    ) -> Result<(), CommandError> {
        if Elements::of::<C>(self.cx, id).is_empty()? {
            let state = self.cx.queue();
            state.stage_element(&id.key(Part::Owner, &[]), None);
            state.drop_summary(id);
            self.cx.remove_noting(key, &[event, DEL]);
        } else {
            self.cx.note_change(key, id, event);
        }
        Ok(())
    }
}
