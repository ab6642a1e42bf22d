//! A partially loaded stream, which tracks the elements that were read and writes back those that
//! changed.

use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use aryavarth::UnixMillis;
use aryavarth_settings::KeyEvents;
use aryavarth_types::elements::{CollectionId, CollectionPart, Element, suffix};
use aryavarth_types::stream::{
    Block, DeletionPolicy, ElementKey, Groups, LoadedElement, Stream, StreamId, state_key,
};
use aryavarth_types::types::StoredCollection;

use super::stored_pieces::{cache_last_chunk_id, cached_last_chunk_id};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::{self, ChangeCommands};
use crate::handles::collections::{CollectionLookup, MALFORMED};
use crate::handles::elements::{CollectionRoot, Elements};
use crate::handles::storage::element_writes::{ElementWrites, WriteKind};
use crate::handles::storage::remainder::{self, MIN_REMOVALS_FOR_REWRITE, TOMBSTONE_BYTES};

/// A stream with more elements than this is sent to replicas as a whole only if no commands can
/// describe its change. Even a stream without entries can have millions of pending entries.
const MAX_RESENT_ELEMENTS: u64 = 10_000;

/// A stream opened for modification. Call [`load`](StreamEditor::load), modify `value`, and then
/// call [`save`](StreamEditor::save). The default is a new, empty stream.
#[derive(Debug, Default)]
pub(super) struct StreamEditor {
    /// The in-memory stream, which may lack any part that has not been loaded. See
    /// [`StreamLoadScope`](super::StreamLoadScope).
    pub value: Stream<'static>,
    expires_at: Option<UnixMillis>,
    /// Tracks the loaded elements of a large stream. `None` if the stream is small or new.
    pub(super) large: Option<LargeStreamElements>,
    /// Whether the stream existed before this command.
    exists: bool,
    /// A copy of the stream before the command, which is compared with the result to generate
    /// replication commands. `None` if the stream is new or no such commands are needed.
    pub(super) unchanged: Option<Box<OriginalStream>>,
}

/// The loaded parts of a stream as they were before the command modified them.
#[derive(Debug, Default)]
pub(in crate::handles) struct OriginalStream {
    pub stream: Stream<'static>,
    /// The deletion policy with which the command trims the stream, or `None` if it does not trim.
    /// The trimmed entries must be loaded only if the policy may keep some entries and leave gaps
    /// between them.
    pub trimming: Option<DeletionPolicy>,
    /// The ID and fields of an entry that the command has both added and trimmed.
    pub trimmed_new_entry: Option<(StreamId, Vec<Vec<u8>>)>,
    /// Whether the stream is known to have more than [`MAX_RESENT_ELEMENTS`] elements.
    pub is_costly_to_resend: bool,
}

#[derive(Debug)]
pub(super) struct LargeStreamElements {
    pub id: CollectionId,
    /// The stored values of the loaded elements, by key suffix. Blocks map to an empty value,
    /// because the stream itself holds their contents and tracks changes to them.
    pub loaded: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The key suffixes of additional marker elements, with empty values, that the command writes.
    pub added: BTreeSet<Vec<u8>>,
}

impl LargeStreamElements {
    /// Returns the elements to store in place of those that were loaded, sorted by key suffix.
    /// Returns `None` if the stream must be stored as a single record.
    fn new_elements<'s>(&self, stream: &'s Stream<'static>) -> Option<Vec<LoadedElement<'s>>> {
        let mut elements = stream.loaded_elements()?;
        elements.extend(self.added.iter().map(|suffix| (suffix.clone(), Cow::default())));
        elements.sort_unstable();
        Some(elements)
    }

    /// Returns the writes that turn the loaded elements into the sorted elements `new`.
    fn difference<'e>(&'e self, new: &'e [LoadedElement<'_>]) -> ElementWrites<'e> {
        let mut writes = ElementWrites::default();
        let mut write = |kind, (suffix, value): (&'e [u8], &'e [u8])| {
            writes.push(kind, CollectionPart::Stream, suffix.into(), value.into());
        };
        let mut old =
            self.loaded.iter().map(|(suffix, value)| (&suffix[..], &value[..])).peekable();
        for element in new.iter().map(|(suffix, value)| (&suffix[..], &value[..])) {
            while let Some(removed) = old.next_if(|(suffix, _)| *suffix < element.0) {
                write(WriteKind::Remove, removed);
            }
            match old.next_if(|(suffix, _)| *suffix == element.0) {
                Some((_, value)) if value == element.1 => {}
                Some((_, value)) => write(WriteKind::Replace { old_length: value.len() }, element),
                None => write(WriteKind::ADD, element),
            }
        }
        old.for_each(|removed| write(WriteKind::Remove, removed));
        writes
    }

    /// Returns whether to rewrite the rest of the stream instead of writing `removals` tombstones.
    /// This is done if disk space is low and the rewrite is smaller.
    fn should_rewrite_remainder(
        &self,
        cx: &mut Context<'_, '_>,
        removals: usize,
    ) -> Result<bool, CommandError> {
        if !remainder::is_disk_space_low(cx.data()) {
            return Ok(false);
        }
        let mut elements = Elements::open_stream(cx, self.id);
        let mut walk = elements.full_scan_cursor();
        let mut bytes = 0;
        while bytes < removals * TOMBSTONE_BYTES {
            let Some(element) = walk.next_buffered(&mut elements)? else { return Ok(true) };
            let key = element.key();
            if !self.loaded.contains_key(suffix(&key)) {
                bytes += suffix(&key).len() + element.value().len();
            }
        }
        Ok(false)
    }
}

/// Reads only the metadata of a large stream, without any entries or groups.
pub(super) fn read_stream_metadata(
    cx: &mut Context<'_, '_>,
    id: CollectionId,
) -> Result<Stream<'static>, CommandError> {
    let key = state_key(id);
    Elements::open_stream(cx, id).read(&key, Stream::from_encoded_state)?.flatten().ok_or(MALFORMED)
}

/// Updates the cached ID of the stream's last piece, which is the record that holds its newest
/// entries. This is needed after a write, because the write may have split that piece.
fn follow_split(
    elements: &mut Elements<'_, '_, '_>,
    written: &[LoadedElement<'_>],
) -> CommandResult {
    let last = written.iter().rev().find_map(|(suffix, _)| match ElementKey::parse(suffix) {
        Some(ElementKey::Block(first_id)) => Some(first_id),
        _ => None,
    });
    match last.zip(cached_last_chunk_id(elements)) {
        Some((last, cached)) if last > cached => cache_last_chunk_id(elements, last),
        _ => Ok(()),
    }
}

impl StreamEditor {
    pub(super) fn from_lookup(
        cx: &mut Context<'_, '_>,
        found: CollectionLookup<StoredCollection<Stream<'static>>>,
    ) -> Result<Option<StreamEditor>, CommandError> {
        let found = match found {
            CollectionLookup::Missing => return Ok(None),
            CollectionLookup::Small(StoredCollection { value, expires_at }) => {
                StreamEditor { value, expires_at, ..StreamEditor::default() }
            }
            CollectionLookup::Large(root) => {
                StreamEditor::from_metadata(root, read_stream_metadata(cx, root.id)?)
            }
        };
        Ok(Some(found.into_writable(cx)))
    }

    /// Opens a large stream read-only, from its [metadata](read_stream_metadata).
    pub(super) fn from_metadata(root: CollectionRoot, value: Stream<'static>) -> StreamEditor {
        let CollectionRoot { id, expires_at, .. } = root;
        let large =
            Some(LargeStreamElements { id, loaded: BTreeMap::new(), added: BTreeSet::new() });
        StreamEditor { value, expires_at, large, ..StreamEditor::default() }
    }

    /// Prepares the stream to be modified and saved, by recording its current stored state for
    /// later comparison.
    pub(super) fn into_writable(mut self, cx: &Context<'_, '_>) -> StreamEditor {
        self.exists = true;
        if let Some(large) = &mut self.large {
            large.loaded.insert(ElementKey::State.key_suffix(), self.value.encode_state());
        }
        if changes::is_change_capture_enabled(cx) {
            self.unchanged = Some(Box::new(OriginalStream {
                stream: self.value.clone(),
                ..OriginalStream::default()
            }));
        }
        self
    }

    /// Returns whether the stream is split into elements rather than stored as one record.
    pub(super) fn is_large(&self) -> bool {
        self.large.is_some()
    }

    pub(super) fn id(&self) -> Option<CollectionId> {
        self.large.as_ref().map(|large| large.id)
    }

    /// Loads an element, if it exists.
    pub(super) fn load_element(
        &mut self,
        cx: &mut Context<'_, '_>,
        key: ElementKey<'_>,
    ) -> CommandResult {
        let Some(LargeStreamElements { id, loaded, .. }) = &self.large else { return Ok(()) };
        let suffix = key.key_suffix();
        if loaded.contains_key(&suffix) {
            return Ok(());
        }
        match Elements::open_stream(cx, *id).get(CollectionPart::Stream, &suffix)? {
            Some(value) => self.insert_value(suffix, value),
            None => Ok(()),
        }
    }

    /// Adds an element read from the store. An element that is already loaded is ignored, because
    /// the command may have modified it.
    pub(super) fn insert(&mut self, element: Element) -> CommandResult {
        self.insert_value(element.suffix().to_vec(), element.value)
    }

    /// Like [`insert`](StreamEditor::insert), but takes the element's key suffix and value
    /// separately.
    pub(super) fn insert_value(&mut self, suffix: Vec<u8>, mut value: Vec<u8>) -> CommandResult {
        let Some(large) = &mut self.large else { return Ok(()) };
        if let Entry::Vacant(place) = large.loaded.entry(suffix) {
            if let Some(unchanged) = &mut self.unchanged {
                unchanged.stream.load_element(place.key(), &mut value.clone()).ok_or(MALFORMED)?;
            }
            self.value.load_element(place.key(), &mut value).ok_or(MALFORMED)?;
            let delivery = self.value.delivery_index_suffix(place.key(), &value);
            place.insert(value);
            // Mark the pending entry's record in the delivery index as loaded, since that record is
            // already stored. The exception is when this command is itself building the index.
            if let Some(delivery) = delivery.filter(|delivery| !large.added.remove(delivery)) {
                large.loaded.insert(delivery, Vec::new());
            }
        }
        Ok(())
    }

    /// Like [`insert`](StreamEditor::insert), but for a piece of a block of entries.
    pub(super) fn insert_chunk(&mut self, piece: Block<'_>) {
        let Some(large) = &mut self.large else { return };
        if large.loaded.insert(ElementKey::Block(piece.first_id).key_suffix(), Vec::new()).is_none()
        {
            let piece = piece.into_owned();
            if let Some(unchanged) = &mut self.unchanged {
                unchanged.stream.insert_block_piece(piece.clone());
            }
            self.value.insert_block_piece(piece);
        }
    }

    /// Takes the loaded groups out of the stream. The caller must put them back with
    /// [`Stream::restore_groups`] before saving the stream or loading more group data.
    pub fn take_groups(&mut self) -> Result<Groups, CommandError> {
        self.value.take_groups().ok_or(MALFORMED)
    }

    /// Returns a copy of the loaded groups. Use [`Stream::set_groups`] to apply changes made to the
    /// copy.
    pub fn groups(&self) -> Result<Groups, CommandError> {
        self.value.groups().ok_or(MALFORMED)
    }

    /// Writes the stream's changes and publishes `event`, which is `None` for some group
    /// operations. Nothing is written on failure.
    pub fn save(
        mut self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        event: Option<&'static str>,
    ) -> CommandResult {
        let mut change = self.describe(cx, key);
        // Count the elements only in the rare case that the whole stream is about to be sent.
        if change.is_undescribed()
            && let Some(id) = self.id()
            && let Some(unchanged) = &mut self.unchanged
            && Elements::open_stream(cx, id).len()? > MAX_RESENT_ELEMENTS
        {
            unchanged.is_costly_to_resend = true;
            change = self.describe(cx, key);
        }
        self.unchanged = None;
        change.record_writes(cx, |cx| self.store(cx, key, event))
    }

    fn describe(&self, cx: &mut Context<'_, '_>, key: &[u8]) -> ChangeCommands {
        ChangeCommands::partial_update(cx, key, |it| match &self.unchanged {
            Some(loaded) => it.describe_stream_changes(loaded, &self.value),
            None if !self.exists && self.value.count() > 0 => {
                it.describe_stream_changes(&OriginalStream::default(), &self.value)
            }
            None => it.abandon(),
        })
    }

    fn store(
        mut self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        event: Option<&'static str>,
    ) -> CommandResult {
        let event = event.map(|event| (KeyEvents::STREAM, event));
        if let Some(large) = &self.large {
            let id = large.id;
            if let Some(new) = large.new_elements(&self.value)
                && let difference = large.difference(&new)
            {
                // Rewriting the whole stream can be cheaper than writing its changes only if there
                // are many removals.
                let removals = difference.net_removals();
                if removals < MIN_REMOVALS_FOR_REWRITE
                    || (!large.should_rewrite_remainder(cx, removals)?
                        && difference.fit_into_batch(cx, key, id)?)
                {
                    if difference.len() > 0 {
                        cx.batch_limits().check_elements_fit(
                            difference.len() + 2,
                            difference.bytes() + key.len(),
                        )?;
                    }
                    difference.apply::<Stream<'static>>(cx, id)?;
                    cx.publish_element_change(key, id, event);
                    return follow_split(&mut Elements::open_stream(cx, id), &new);
                }
            }
            // Fall back to rewriting the whole stream. Either a group or consumer name is too long
            // to fit in an element key, or removing the elements individually would need too much
            // space.
            let mut elements = Elements::open_stream(cx, id);
            let mut walk = elements.full_scan_cursor();
            while let Some(element) = walk.next_buffered(&mut elements)? {
                self.insert(element.to_element())?;
            }
            self.value.merge_block_pieces().ok_or(MALFORMED)?;
        }
        cx.collections().store_allowing_empty(key, &self.value, self.expires_at, event.as_slice())
    }

    /// Estimates how many bytes [`save`](StreamEditor::save) will add to the write batch.
    pub fn pending_write_bytes(&self) -> usize {
        match &self.large {
            Some(large) => {
                let new = large.new_elements(&self.value).unwrap_or_default();
                large.difference(&new).estimated_write_bytes()
            }
            None => self.value.encoded_length(),
        }
    }
}
