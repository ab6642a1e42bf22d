//! Partial updates to strings, such as those made by `SETBIT` and `SETRANGE`.
//!
//! ```text
//!  SET key …          stored as one record, regardless of length
//!  SETBIT key 99 1    up to 900 bytes: rewritten as one record
//!                     longer: split into chunks, so later updates rewrite only some of them
//! ```
//!
//! A command loads the bytes that it needs, modifies them and saves them, so the same code works
//! however the string is stored.

use std::ops::Range;

use aryavarth::{UnixMillis, ValueTag, WriteEffect};
use aryavarth_settings::KeyEvents;
use aryavarth_topology::Slot;
use aryavarth_types::chunks::{self, ChangedChunk, EXTENT, PartiallyLoadedString, UNIT, fragments};
use aryavarth_types::elements::{CollectionId, CollectionPart, MAX_UNSPLIT_LENGTH};
use aryavarth_types::range::overwrite;
use aryavarth_types::types::ValueType;

use super::long_string::ChunkedString;
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::{self, ChangeCommands};
use crate::handles::collections::CollectionLookup;
use crate::handles::context::Value;
use crate::handles::copies::copy_within_budget;
use crate::random::random;

/// If a single update creates a string or grows a short one beyond this many bytes, the string is
/// split into chunks.
const LONGEST_CREATED: usize = 64 << 10;
/// Strings up to this many bytes are split directly into small chunks on their first in-place
/// write. If they were split into large chunks, further writes would soon split those again and
/// rewrite the string a second time.
const LONGEST_IN_UNITS: usize = 1 << 20;
/// Maximum number of chunks that a command writes on its worker.
const CHUNKS_ON_WORKER: usize = 1024;

#[derive(Debug)]
pub(in crate::handles) struct StringEditor {
    content: Content,
    /// The stored chunks or fragments that this change updates, or `None` if it replaces the key's
    /// record.
    stored: Option<ChunkedString>,
    /// The length of the string in the store. `None` if the key does not exist.
    stored_length: Option<usize>,
    /// The byte range of each stored fragment.
    fragments: Vec<Range<usize>>,
    expires_at: Option<UnixMillis>,
    /// The byte ranges that the command has written, or `None` if the change is replicated as a
    /// whole value.
    written: Option<Vec<Range<usize>>>,
}

#[derive(Debug)]
enum Content {
    Whole(Vec<u8>),
    Divided(PartiallyLoadedString),
    /// Bytes were inserted or removed, which shifted the rest of the string. `old` holds the string
    /// as it is currently stored in its fragments.
    Shifted {
        old: Vec<u8>,
        new: Vec<u8>,
    },
}

impl StringEditor {
    /// Opens the string at `key` for modification. A missing key is treated as an empty string.
    pub fn find(cx: &mut Context<'_, '_>, key: &[u8]) -> Result<StringEditor, CommandError> {
        let found = cx.with_memory_meter(|cx, memory| {
            cx.collections()
                .find_collection(key, ValueType::String, |entry| copy_within_budget(entry, memory))
        })?;
        let mut string = StringEditor {
            content: Content::Whole(Vec::new()),
            stored: None,
            stored_length: None,
            fragments: Vec::new(),
            expires_at: None,
            written: changes::is_change_capture_enabled(cx).then(Vec::new),
        };
        (string.content, string.expires_at) = match found {
            CollectionLookup::Missing => return Ok(string),
            CollectionLookup::Small(value) => {
                value.map(|it| (Content::Whole(it.bytes), it.expires_at))?
            }
            CollectionLookup::Large(root) => (string.open(cx, root.id)?, root.expires_at),
        };
        string.stored_length = Some(string.length());
        Ok(string)
    }

    fn open(
        &mut self,
        cx: &mut Context<'_, '_>,
        id: CollectionId,
    ) -> Result<Content, CommandError> {
        let stored = self.stored.insert(ChunkedString::open(cx, id)?);
        if !stored.has_fragments() {
            return Ok(Content::Divided(PartiallyLoadedString::new_unloaded(stored.length)));
        }
        let (bytes, fragments) = stored.read_fragments(cx)?;
        self.fragments = fragments;
        Ok(Content::Whole(bytes))
    }

    /// Returns the stored chunks, or `None` if the string is a single record.
    pub fn stored_chunks(&self) -> Option<ChunkedString> {
        self.stored
    }

    pub fn exists(&self) -> bool {
        self.stored_length.is_some()
    }

    pub fn length(&self) -> usize {
        match &self.content {
            Content::Whole(value) | Content::Shifted { new: value, .. } => value.len(),
            Content::Divided(chunks) => chunks.length(),
        }
    }

    /// Loads a byte range that the command is going to read or overwrite.
    pub fn load(&mut self, cx: &mut Context<'_, '_>, byte_range: &Range<usize>) -> CommandResult {
        let (Content::Divided(chunks), Some(stored)) = (&mut self.content, self.stored) else {
            return Ok(());
        };
        stored.for_each_chunk(cx, &chunks.unloaded_range(byte_range), |chunk, first| {
            chunks.insert(first, chunk)
        })
    }

    /// Returns the given byte range, truncated to the length of the string. The range must have
    /// been loaded.
    pub fn read(&self, bytes: Range<usize>) -> Vec<u8> {
        match &self.content {
            Content::Whole(value) | Content::Shifted { new: value, .. } => {
                value[bytes.start.min(value.len())..bytes.end.min(value.len())].to_vec()
            }
            Content::Divided(chunks) => chunks.read(bytes),
        }
    }

    /// Writes `bytes` at `offset`, padding with zeros if the string is shorter than that. The
    /// overwritten range must have been loaded.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        if let Some(written) = self.written.as_mut().filter(|_| !bytes.is_empty()) {
            written.push(offset..offset + bytes.len());
        }
        if let Content::Whole(value) = &self.content {
            // Only `replace_contents` preserves the fragment layout. Any other write replaces
            // it.
            (self.stored, self.fragments) = (None, Vec::new());
            if self.stored_length > Some(MAX_UNSPLIT_LENGTH)
                || offset + bytes.len() > LONGEST_CREATED
            {
                let needs_units = offset < value.len() && value.len() <= LONGEST_IN_UNITS;
                let length = if needs_units { UNIT } else { EXTENT };
                self.content = Content::Divided(PartiallyLoadedString::from_bytes(value, length));
            }
        }
        match &mut self.content {
            Content::Whole(value) | Content::Shifted { new: value, .. } => {
                overwrite(value, offset, bytes)
            }
            Content::Divided(chunks) => chunks.write(offset, bytes),
        }
    }

    /// Replaces the whole string with `new`. Use this if `new` is similar to the old contents, but
    /// many of the bytes have moved to different offsets.
    pub fn replace_contents(&mut self, new: Vec<u8>) {
        let old = match &mut self.content {
            Content::Whole(old) | Content::Shifted { old, .. } => std::mem::take(old),
            Content::Divided(_) => Vec::new(),
        };
        self.stored = self.stored.filter(|stored| stored.has_fragments());
        (self.content, self.written) = (Content::Shifted { old, new }, None);
    }

    /// Returns the total size of the chunks modified so far, in bytes.
    pub fn changed_bytes(&self) -> usize {
        match &self.content {
            Content::Whole(_) | Content::Shifted { .. } => 0,
            Content::Divided(chunks) => chunks.changed_byte_count(),
        }
    }

    /// Writes the changes and publishes `event`, keeping the key's deadline. Nothing is written on
    /// failure.
    pub fn save(self, cx: &mut Context<'_, '_>, key: &[u8], event: &'static str) -> CommandResult {
        let change = match &self.content {
            Content::Shifted { new: value, .. } => {
                let tag = ValueTag::PLAIN;
                let expires_at = self.expires_at;
                ChangeCommands::full_replacement(
                    cx,
                    key,
                    WriteEffect::Set { value, tag, expires_at },
                )
            }
            _ => ChangeCommands::partial_update(cx, key, |it| match &self.written {
                // `SETRANGE` cannot create an empty string, so an empty result is replicated by
                // sending the entire value instead.
                Some(written) if self.length() > 0 => {
                    for bytes in written {
                        it.set_range(bytes.start, &self.read(bytes.clone()));
                    }
                }
                _ => it.abandon(),
            }),
        };
        change.record_writes(cx, |cx| self.store(cx, key, event))
    }

    fn store(mut self, cx: &mut Context<'_, '_>, key: &[u8], event: &'static str) -> CommandResult {
        match &self.content {
            Content::Whole(value) => cx.string(key).set(value, self.expires_at, event),
            Content::Shifted { old, new } => {
                if self.stored_length > Some(MAX_UNSPLIT_LENGTH)
                    && let Some(changed) = fragments::changed_fragments(old, &self.fragments, new)
                    && self.has_room(cx, key, changed.iter().copied())?
                {
                    return self.store_chunks(cx, key, changed.into_iter(), event);
                }
                cx.string(key).set(new, self.expires_at, event)
            }
            Content::Divided(chunks) if self.has_room(cx, key, chunks.changed_chunks())? => {
                self.store_chunks(cx, key, chunks.changed_chunks(), event)
            }
            Content::Divided(chunks) => {
                // The changed chunks do not fit into the batch. The whole string may still fit as a
                // single record, because a batch's last record has a higher size limit.
                let length = chunks.length();
                cx.charge_write(length)?;
                self.load(cx, &(0..length))?;
                cx.string(key).set(&self.read(0..length), self.expires_at, event)
            }
        }
    }

    /// Returns whether the changed chunks fit into the batch. Fails if the string is too long.
    fn has_room<'a>(
        &self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        changed: impl Iterator<Item = ChangedChunk<'a>>,
    ) -> Result<bool, CommandError> {
        let sizes = changed.map(|chunk| chunk.bytes.len());
        let (count, bytes) = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
        if count == 0 {
            return Ok(true);
        }
        let length = self.length();
        let longest = cx.data().config.hot_settings().max_value_length();
        // A string that was written before the store joined a cluster may exceed the limit. It can
        // still change, but not grow.
        let keeps_length = cx.data().cluster.is_some() && Some(length) <= self.stored_length;
        // Only the changed chunks need room in the batch, so normally pass a length of 0. If the
        // string is too long, pass its full length so that `check_write` reports that error.
        cx.batch_limits()
            .check_write(key, if length > longest && !keeps_length { length } else { 0 })?;
        cx.work_budget().declare_bytes_to_copy(bytes)?;
        if count > CHUNKS_ON_WORKER {
            cx.work_budget().declare_slow_operation()?;
        }
        // Allow for the string's two metadata records (root and owner), both of which contain the
        // key.
        cx.batch_limits().has_room_for_elements(count + 2, bytes + 2 * key.len())
    }

    fn store_chunks<'a>(
        &self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        changed: impl Iterator<Item = ChangedChunk<'a>>,
        event: &'static str,
    ) -> CommandResult {
        let event = (KeyEvents::STRING, event);
        let Some(stored) = self.stored else {
            let root = stage_string(cx, key, changed.map(|it| (it.position, it.bytes)));
            return cx.put(key, &Value { expires_at: self.expires_at, ..root }, &[event]);
        };
        stored.write(cx, changed, self.length())?;
        cx.publish_element_change(key, stored.id, event);
        Ok(())
    }
}

/// Adds the chunks of a new string to the open batch. Returns the metadata record that the caller
/// must write under the string's key.
pub(in crate::handles) fn stage_string<'a>(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    chunks: impl Iterator<Item = (usize, &'a [u8])>,
) -> Value {
    let id = CollectionId::new(Slot::for_key(key), random());
    stage_chunks(
        cx,
        (id, CollectionPart::Chunks),
        chunks.map(|(at, bytes)| (chunks::chunk_key_suffix(at), bytes)),
    );
    Value {
        bytes: id.encode_plain_root().to_vec(),
        tag: ValueType::String.root_tag(),
        expires_at: None,
    }
}

/// Stages chunks in the open batch, each under the given key suffix.
pub(in crate::handles) fn stage_chunks<'a>(
    cx: &mut Context<'_, '_>,
    (id, part): (CollectionId, CollectionPart),
    chunks: impl Iterator<Item = ([u8; 8], &'a [u8])>,
) {
    cx.work_budget().mark_not_restartable();
    let state = cx.queue();
    for (suffix, value) in chunks {
        state.stage_element(&id.element_key(part, &suffix), Some(value));
    }
    // Invalidate the cached summary, because the number of chunks may have changed.
    state.close_collection(id);
    let batch = state.open_batch_id();
    cx.add_commit_dependency(batch);
}
