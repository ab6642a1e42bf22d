//! Reads and modifies the elements of sets, hashes and sorted sets by name.

use aryavarth::UnixMillis;
use aryavarth_resp::{Args, Reply};
use aryavarth_types::elements::MAX_ELEMENT_NAME_LENGTH;
use aryavarth_types::hash::{Fields, Hash};
use aryavarth_types::map::NamedCollection;

use super::pending::{ElementKey, PendingChanges, WriteOutcome};
use super::view::{MapSource, expiry_time};
use super::{CollectionMap, MapView, Packed, Storage};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::{ChangeCommands, ChangeDescription};
use crate::handles::collections::MALFORMED;
use crate::handles::write::Event;

/// Maximum number of names for which a packed collection is searched without decoding it.
const MAX_LINEAR_SEARCHES: usize = 8;

impl<C: NamedCollection> MapView<'_, '_, '_, C> {
    /// Like [`read`](Self::read), but for a closure that calls [`get_each`](Self::get_each).
    /// `names` is the number of elements that the closure will look up. If there are many, this
    /// also reserves the memory for decoding a packed collection.
    #[inline]
    pub fn read_for_names<R>(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        names: usize,
        read: impl FnMut(&mut MapView<'_, '_, '_, C>) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        if names > MAX_LINEAR_SEARCHES {
            Self::read_copying(cx, key, read)
        } else {
            Self::read(cx, key, read)
        }
    }

    /// Replies with an array that has one entry for each of `names` in the collection at `key`.
    /// `show` writes the entry, given the element's value or `None` if it is absent.
    #[inline]
    pub fn reply_with_each(
        cx: &mut Context<'_, '_>,
        key: &[u8],
        names: Args<'_>,
        reply: &mut Reply<'_>,
        show: impl Fn(Option<C::Value<'_>>, &mut Reply<'_>),
    ) -> CommandResult {
        let start = reply.buffer().len();
        Self::read_for_names(cx, key, names.len(), |view| {
            // The store may repeat the read, in which case the earlier output is discarded.
            reply.buffer().truncate(start);
            reply.array_header(names.len());
            view.get_each(names.iter(), |value| show(value, reply))
        })
    }

    /// Calls `take` with the value of `name`, or returns `None` if there is no such element. If
    /// `take` is called twice, its last result is returned.
    #[inline]
    pub fn get<R>(
        &mut self,
        name: &[u8],
        mut take: impl FnMut(C::Value<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        match &mut self.source {
            MapSource::Packed(bytes, now) => Ok(C::packed_get(bytes, name, *now).map(take)),
            MapSource::Blocks(..) if name.len() > MAX_ELEMENT_NAME_LENGTH => Ok(None),
            MapSource::Blocks(cx, blocks) => {
                let now = expiry_time::<C>(cx);
                let key = ElementKey::new(blocks, name);
                let found = key.read(&mut blocks.elements::<C>(cx), |bytes, deadline| {
                    let is_live = deadline.is_none_or(|at| at > now);
                    is_live.then(|| C::decode_value(bytes, deadline).map(&mut take))
                })?;
                found.flatten().map(|taken| taken.ok_or(MALFORMED)).transpose()
            }
        }
    }

    /// Calls `visit` once for each of `names`, with its value or with `None` if it is absent.
    pub fn get_each<'n>(
        &mut self,
        names: impl ExactSizeIterator<Item = &'n [u8]>,
        mut visit: impl FnMut(Option<C::Value<'_>>),
    ) -> CommandResult {
        match &mut self.source {
            MapSource::Packed(bytes, now) if names.len() <= MAX_LINEAR_SEARCHES => {
                names.for_each(|name| visit(C::packed_get(bytes, name, *now)));
            }
            MapSource::Packed(bytes, now) => {
                let mut table = C::decode_table(bytes, *now).ok_or(MALFORMED)?;
                names.for_each(|name| visit(C::table_get(&mut table, name)));
            }
            MapSource::Blocks(cx, blocks) => {
                // Keep the loaded elements, so that repeating a name does not repeat its read.
                let mut loaded = PendingChanges::default();
                for name in names {
                    let row = loaded.load::<C>(cx, blocks, name)?;
                    cx.check_memory_budget()?;
                    visit(loaded.value::<C>(row));
                }
            }
        }
        Ok(())
    }
}

impl<C: NamedCollection> Packed<C> {
    /// Returns the decoded collection, dropping the fields that have expired at `now` when it is
    /// first decoded.
    fn table(&mut self, now: UnixMillis) -> Result<&mut C::Table, CommandError> {
        let table = match self.table.take() {
            Some(table) => table,
            None => Box::new(C::decode_table(self.bytes(), now).ok_or(MALFORMED)?),
        };
        self.prefers_table = true;
        Ok(self.table.insert(table))
    }

    #[inline]
    fn get(&mut self, name: &[u8], now: UnixMillis) -> Result<Option<C::Value<'_>>, CommandError> {
        Ok(match self.prefers_table {
            true => C::table_get(self.table(now)?, name),
            false => C::packed_get(self.bytes(), name, now),
        })
    }
}

impl<'k, C: NamedCollection> CollectionMap<'k, C> {
    /// Opens the collection at `key` for access by element name. `names` is the maximum number of
    /// elements that the command will access, which determines whether a packed collection is worth
    /// indexing.
    #[inline]
    pub fn open_for_names(
        cx: &mut Context<'_, '_>,
        key: &'k [u8],
        names: usize,
    ) -> Result<Self, CommandError> {
        let mut opened = Self::open(cx, key);
        if let Ok(map) = &mut opened {
            map.expect_names(names);
        }
        opened
    }

    /// Declares how many elements the command will access by name. Call this before the first one.
    #[inline]
    pub fn expect_names(&mut self, names: usize) {
        if let Storage::Packed(packed) = &mut self.storage {
            packed.prefers_table = names > MAX_LINEAR_SEARCHES;
        }
    }

    /// Returns the value of `name`, including any unsaved change to it.
    #[inline]
    pub fn get(
        &mut self,
        cx: &mut Context<'_, '_>,
        name: &[u8],
    ) -> Result<Option<C::Value<'_>>, CommandError> {
        match &mut self.storage {
            Storage::Packed(packed) => packed.get(name, expiry_time::<C>(cx)),
            Storage::Blocks(blocks, pending) => {
                let row = pending.load::<C>(cx, blocks, name)?;
                Ok(pending.value::<C>(row))
            }
        }
    }

    /// Sets the value of `name`, and returns whether the element is new.
    #[inline]
    pub fn put(
        &mut self,
        cx: &mut Context<'_, '_>,
        name: &[u8],
        value: C::Value<'_>,
    ) -> Result<bool, CommandError> {
        self.update(cx, name, Some(value)).map(|existed| !existed)
    }

    /// Removes `name`, and returns whether it existed.
    #[inline]
    pub fn remove(&mut self, cx: &mut Context<'_, '_>, name: &[u8]) -> Result<bool, CommandError> {
        self.update(cx, name, None)
    }

    fn update(
        &mut self,
        cx: &mut Context<'_, '_>,
        name: &[u8],
        value: Option<C::Value<'_>>,
    ) -> Result<bool, CommandError> {
        match &mut self.storage {
            Storage::Packed(packed) if packed.prefers_table => {
                Ok(C::table_update(packed.table(expiry_time::<C>(cx))?, name, value))
            }
            Storage::Packed(packed) if packed.bytes.is_empty() && value.is_none() => Ok(false),
            Storage::Packed(packed) => match C::packed_update(packed.bytes_mut(), name, value) {
                Some(existed) => Ok(existed),
                None => Ok(C::table_update(packed.table(expiry_time::<C>(cx))?, name, value)),
            },
            Storage::Blocks(blocks, pending) => {
                let row = pending.load::<C>(cx, blocks, name)?;
                Ok(pending.update::<C>(row, name, value))
            }
        }
    }

    /// Writes the changes and publishes `event`. If no elements remain, the key is removed and
    /// `del` is published as well. The map must not be used afterwards.
    ///
    /// `describe` supplies the commands that reproduce the changes, and is called only if there is
    /// a replica or a change stream.
    #[inline]
    pub fn save(
        &mut self,
        cx: &mut Context<'_, '_>,
        event: Event,
        describe: impl FnOnce(&mut ChangeDescription<'_>),
    ) -> CommandResult {
        ChangeCommands::partial_update(cx, self.key, describe)
            .record_writes(cx, |cx| self.write(cx, event))
    }

    fn write(&mut self, cx: &mut Context<'_, '_>, event: Event) -> CommandResult {
        let (blocks, pending) = match &mut self.storage {
            Storage::Packed(packed) => return packed.store(cx, self.key, self.expires_at, event),
            Storage::Blocks(blocks, pending) => (blocks, pending),
        };
        if pending.write::<C>(cx, self.key, blocks, event)? == WriteOutcome::Written {
            return Ok(());
        }
        let mut packed = Packed::<C>::load(cx, blocks)?;
        // Keep the expired fields that the command did not name, because replicas learn of their
        // removal from the background sweep.
        std::mem::take(pending).apply_to::<C>(packed.table(UnixMillis(0))?);
        packed.store(cx, self.key, self.expires_at, event)
    }
}

impl CollectionMap<'_, Hash> {
    /// Changes the deadline of a field, if it exists, without copying its value.
    pub fn set_deadline(
        &mut self,
        cx: &mut Context<'_, '_>,
        name: &[u8],
        deadline: Option<UnixMillis>,
    ) -> CommandResult {
        match &mut self.storage {
            Storage::Packed(packed) => packed.table(cx.now())?.set_deadline(name, deadline),
            Storage::Blocks(blocks, pending) => {
                let row = pending.load::<Hash>(cx, blocks, name)?;
                pending.set_deadline(row, deadline);
            }
        }
        Ok(())
    }

    /// Returns the names of the expired fields that will be dropped when the hash is saved. A hash
    /// stored in one record drops all of its expired fields. A hash stored in blocks drops only
    /// those that the command accessed.
    pub fn expired_names(&self, now: UnixMillis) -> Vec<Vec<u8>> {
        match &self.storage {
            Storage::Packed(packed) => Fields::from_packed(packed.bytes(), UnixMillis(0))
                .filter(|field| field.deadline.is_some_and(|at| at <= now))
                .map(|field| field.name.to_vec())
                .collect(),
            Storage::Blocks(_, pending) => pending.expired_names(now),
        }
    }
}
