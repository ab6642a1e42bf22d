//! The handle through which commands read and modify a stream.
//!
//! ```text
//!  cx.stream(key).add(&entry)?                   modifies the entries
//!  cx.stream(key).group(name).acknowledge(ids)?  modifies a consumer group
//!  GroupReader { … }.read(cx, keys, …)?          reads several streams as a consumer
//!  cx.stream(key).with_loaded_parts(…)?          performs any other read
//! ```
//!
//! A small stream is stored as one record. A large stream groups its entries into blocks, each
//! stored as several pieces, and has a separate element for each piece, group, consumer and pending
//! entry. A write therefore opens the stream, loads only the parts that it needs (see
//! [`StreamLoadScope`]), modifies them and saves them.

mod append;
mod claim;
mod delivery;
mod entries;
mod group;
mod group_parts;
mod merge;
mod needed;
mod open;
mod pending_range;
mod producers;
mod read;
mod release;
mod removal;
mod stored_pieces;
mod trim;

use std::borrow::Cow;

use aryavarth_settings::KeyEvents;
use aryavarth_types::list::ListEnd;
use aryavarth_types::stream::{
    DeletionPolicy, Groups, Stream, StreamBlockEntry, StreamId, TrimOptions,
};
use aryavarth_types::types::ValueType;
use aryavarth_write_path::planted;

pub use self::append::{MissingStreamPolicy, NewEntry, block_size_limits};
pub use self::claim::ClaimOptions;
pub use self::group::{ConsumerGroupHandle, no_such_group_error, no_such_key_or_group_error};
pub use self::needed::{EntryRange, StreamLoadScope};
pub(in crate::handles) use self::open::OriginalStream;
use self::open::{StreamEditor, read_stream_metadata};
pub use self::pending_range::PendingRange;
use self::pending_range::is_idle;
pub use self::read::{DeliveredEntry, DeliveryMode, GroupReader, RequestedEntries};
pub use self::release::{DeliveryCountUpdate, NackRequest};
pub use self::removal::EntryDeletionOutcome;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::{CollectionLookup, MALFORMED};
use crate::handles::elements::Elements;

const BELOW_DELETED: CommandError = CommandError::text(
    "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
);
const BELOW_LAST: CommandError =
    CommandError::text("ERR The ID specified in XSETID is smaller than the target stream top item");
const BELOW_LENGTH: CommandError = CommandError::text(
    "ERR The entries_added specified in XSETID is smaller than the target stream length",
);

/// A handle to the stream at a key, which may not exist. Unlike other collections, a stream is kept
/// when it becomes empty.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect. A method may call its `take` callback twice, in which case the
/// second result is used. Each method publishes the keyspace event of the equivalent Redis command.
pub struct StreamHandle<'h, 'c, 's> {
    pub(in crate::handles) cx: &'h mut Context<'c, 's>,
    pub(in crate::handles) key: &'h [u8],
}

impl<'c, 's> StreamHandle<'_, 'c, 's> {
    /// Returns the number of entries, or 0 if the stream does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        Ok(self.with_loaded_parts(&[], |stream| stream.count())?.unwrap_or(0))
    }

    /// Returns the highest ID that the stream has ever used, or `0-0`.
    pub fn last_id(&mut self) -> Result<StreamId, CommandError> {
        Ok(self.with_loaded_parts(&[], |stream| stream.last_id)?.unwrap_or_default())
    }

    /// Returns the ID of the last entry, if there is one.
    pub fn last_entry_id(&mut self) -> Result<Option<StreamId>, CommandError> {
        Ok(self
            .with_loaded_parts(&[StreamLoadScope::LastEntry], |stream| {
                stream.last().map(|entry| entry.id)
            })?
            .flatten())
    }

    /// Calls `take` with the entries in `range`, or returns `None` if the stream does not exist.
    pub fn range(
        &mut self,
        range: EntryRange,
        mut take: impl FnMut(&[StreamBlockEntry<'_>]),
    ) -> Result<Option<()>, CommandError> {
        let EntryRange { from, to, count, end } = range;
        self.with_loaded_parts(&[StreamLoadScope::Range(range)], |stream| match end {
            ListEnd::Left => take(&stream.range(from, to).take(count).collect::<Vec<_>>()),
            ListEnd::Right => take(&stream.range_rev(from, to).take(count).collect::<Vec<_>>()),
        })
    }

    /// Appends an entry, trims the stream, and returns the entry's ID. Returns `None` if the stream
    /// does not exist and [`MissingStreamPolicy::Leave`] was requested. Fails if the ID is too low.
    pub fn add(&mut self, entry: &NewEntry<'_>) -> Result<Option<StreamId>, CommandError> {
        let cx = &mut *self.cx;
        let key = self.key;
        let found = match cx.collections().find_decoded::<Stream<'static>>(key)? {
            CollectionLookup::Large(root) => {
                let state = read_stream_metadata(cx, root.id)?;
                if let Some(last) =
                    append::last_chunk_for_append(cx, root.id, state.count(), entry)?
                {
                    return append::append(cx, (key, root.id), state, last, entry).map(Some);
                }
                Some(StreamEditor::from_metadata(root, state).into_writable(cx))
            }
            found => StreamEditor::from_lookup(cx, found)?,
        };
        let mut found = match found {
            None if entry.missing == MissingStreamPolicy::Leave => return Ok(None),
            found => found.unwrap_or_default(),
        };
        let id = next_id(cx, &mut found, entry)?;
        self.append(found, id, entry).map(Some)
    }

    /// Appends an entry under the ID returned by [`next_id`], then trims and saves the stream.
    fn append(
        &mut self,
        mut found: StreamEditor,
        id: StreamId,
        entry: &NewEntry<'_>,
    ) -> Result<StreamId, CommandError> {
        let cx = &mut *self.cx;
        let key = self.key;
        found.value.append_with_block_size(block_size_limits(cx), id, entry.fields);
        let trimmed = found.trim(cx, entry.trim, entry.policy)?;
        if let Some(unchanged) = &mut found.unchanged
            && trimmed > 0
            && found.value.producers.is_some()
            && found.value.entry(id).is_none()
        {
            let fields = entry.fields.iter().map(|field| field.to_vec());
            unchanged.trimmed_new_entry = Some((id, fields.collect()));
        }
        if !(planted::stream_entry_is_lost() && found.is_large()) {
            found.cache_last_chunk_id(cx)?;
            found.save(cx, key, Some("xadd"))?;
        }
        if trimmed > 0 {
            cx.add_event(key, (KeyEvents::STREAM, "xtrim"));
        }
        Ok(id)
    }

    /// Deletes entries and returns how many existed. As in Redis, `ids` are parsed only if the
    /// stream exists.
    pub fn remove(
        &mut self,
        ids: impl FnOnce() -> Result<Vec<StreamId>, CommandError>,
    ) -> Result<usize, CommandError> {
        let Some(mut found) = self.open()? else { return Ok(0) };
        let ids = ids()?;
        found.load(self.cx, StreamLoadScope::Deleted(&ids))?;
        let removed = ids.into_iter().filter(|id| found.value.delete(*id)).count();
        if removed > 0 {
            found.save(self.cx, self.key, Some("xdel"))?;
        }
        Ok(removed)
    }

    /// Removes the oldest entries, and returns how many were removed.
    pub fn trim(
        &mut self,
        trim: Option<TrimOptions>,
        policy: DeletionPolicy,
    ) -> Result<usize, CommandError> {
        let found = match self.cx.collections().find_decoded::<Stream<'static>>(self.key)? {
            CollectionLookup::Large(root) => {
                let state = read_stream_metadata(self.cx, root.id)?;
                let mut elements = Elements::open_stream(self.cx, root.id);
                // First do a cheap check for whether anything could be trimmed. Applications that
                // use a stream as a job queue trim it after every job, and usually nothing is
                // removed.
                trim::may_trim(&mut elements, trim, policy, state.count())?
                    .then(|| StreamEditor::from_metadata(root, state).into_writable(self.cx))
            }
            found => StreamEditor::from_lookup(self.cx, found)?,
        };
        let Some(mut found) = found else { return Ok(0) };
        let trimmed = found.trim(self.cx, trim, policy)?;
        if trimmed > 0 {
            found.save(self.cx, self.key, Some("xtrim"))?;
        }
        Ok(trimmed)
    }

    /// Sets the stream's last ID and counters, as `XSETID` does. Passing `None` for `entries_added`
    /// or `0-0` for `max_deleted_id` leaves that counter unchanged. Fails if the stream does not
    /// exist, or if a new value is too low to be consistent with the stream's entries.
    pub fn set_last_id(
        &mut self,
        last_id: StreamId,
        entries_added: Option<u64>,
        max_deleted_id: StreamId,
    ) -> CommandResult {
        let mut found = self.open()?.ok_or(CommandError::NoSuchKey)?;
        found.load_last_entry(self.cx)?;
        let stream = &mut found.value;
        if stream.last().is_some_and(|entry| last_id < entry.id) {
            return Err(BELOW_LAST);
        }
        // Skip these checks for trusted senders. A restored payload can give a stream arbitrary
        // counters, and replaying a backup must be able to reproduce them.
        let is_replayed = self.cx.caller.sender.is_trusted();
        if last_id < stream.max_deleted_id && !is_replayed {
            return Err(BELOW_DELETED);
        }
        if entries_added.is_some_and(|added| added < stream.count() as u64) && !is_replayed {
            return Err(BELOW_LENGTH);
        }
        stream.set_last_id(last_id);
        stream.entries_added = entries_added.unwrap_or(stream.entries_added);
        if max_deleted_id != StreamId::MIN {
            stream.max_deleted_id = max_deleted_id;
        }
        if let Some(id) = found.id() {
            // Invalidate the cached first piece and first block of the stream, because new entries
            // may now get lower IDs.
            Elements::open_stream(self.cx, id)
                .update_summary(|it| (it.first_piece, it.first_block) = (None, None))?;
        }
        found.save(self.cx, self.key, Some("xsetid"))
    }

    /// Returns a handle to the consumer group with the given name.
    pub fn group<'g>(&'g mut self, name: &'g [u8]) -> ConsumerGroupHandle<'g, 'c, 's> {
        ConsumerGroupHandle { cx: self.cx, key: self.key, name }
    }

    /// Calls `take` with the stream after loading at least the `needed` parts, or returns `None` if
    /// it does not exist.
    pub fn with_loaded_parts<R>(
        &mut self,
        needed: &[StreamLoadScope<'_>],
        mut take: impl FnMut(&Stream<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let found =
            self.cx.collections().find_collection(self.key, ValueType::Stream, |entry| {
                Stream::parse(entry.value).map(|stream| take(&stream))
            })?;
        match found {
            CollectionLookup::Missing => Ok(None),
            CollectionLookup::Small(taken) => taken.map(Some).ok_or(MALFORMED),
            CollectionLookup::Large(root) => {
                let mut stream =
                    StreamEditor::from_metadata(root, read_stream_metadata(self.cx, root.id)?);
                needed.iter().try_for_each(|needed| stream.load(self.cx, *needed))?;
                Ok(Some(take(&stream.value)))
            }
        }
    }

    /// Opens the stream for modification, without [loading](StreamLoadScope) any parts yet.
    /// Returns `None` if it does not exist.
    fn open(&mut self) -> Result<Option<StreamEditor>, CommandError> {
        let found = self.cx.collections().find_decoded::<Stream<'static>>(self.key)?;
        StreamEditor::from_lookup(self.cx, found)
    }
}

/// Returns the ID for a new entry. Also loads the record that holds the stream's newest entries, so
/// that the new entry can be appended to that record.
fn next_id(
    cx: &mut Context<'_, '_>,
    found: &mut StreamEditor,
    entry: &NewEntry<'_>,
) -> Result<StreamId, CommandError> {
    found.load_chunk_at(cx, StreamId::MAX)?;
    found.value.next_id(entry.id, entry.now).map_err(CommandError::from_reason)
}

/// Decodes the consumer groups of a stream that was passed to a
/// [view](StreamHandle::with_loaded_parts) callback.
pub fn decode_groups<'s>(stream: &'s Stream<'_>) -> Result<Cow<'s, Groups>, CommandError> {
    stream.decoded_groups().ok_or(MALFORMED)
}
