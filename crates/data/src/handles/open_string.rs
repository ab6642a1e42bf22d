//! Strings of which a command reads or changes only a part.
//!
//! ```text
//!  SET key …                one record, however long it is
//!  SETBIT key 99999999 1    up to 64 KiB: one record again
//!                           longer: a root and chunks; later changes write single chunks
//! ```
//!
//! The bytes that a command needs are loaded, changed and saved. So the same code works for both forms.

use std::ops::Range;

use aryavarth::UnixMillis;
use aryavarth_settings::KeyEvents;
use aryavarth_topology::Slot;
use aryavarth_values::chunks::{self, Chunks};
use aryavarth_values::elements::{CollectionId, MainParts, Part};
use aryavarth_values::list::End;
use aryavarth_values::range::overwrite;
use aryavarth_values::types::ValueType;

use super::changes::{self, Change};
use super::collections::{Found, MALFORMED};
use super::context::Value;
use super::copies::copy;
use super::elements::{Elements, Root};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::random::random;

/// Maximum length of a string that remains one record when a part of it changes, in bytes.
const LONGEST_WHOLE: usize = 64 << 10;
const CHUNKS: MainParts = MainParts::only(Part::Chunks);

#[derive(Debug)]
pub(super) struct OpenString {
    content: Content,
    /// The length of the string in the store.
    stored_length: usize,
    expires_at: Option<UnixMillis>,
    /// The bytes that the command has written. `None` if changes are not described.
    written: Option<Vec<Range<usize>>>,
}

#[derive(Debug)]
enum Content {
    Whole(Vec<u8>),
    /// A string in chunks. `id` is `None` if the store does not contain the chunks yet.
    Divided {
        chunks: Chunks,
        id: Option<CollectionId>,
    },
}

/// A long string, whose chunks are read one by one.
pub(super) struct LongString {
    root: Root,
    /// Length in bytes.
    pub length: usize,
}

impl LongString {
    pub fn of_root(cx: &mut Context<'_, '_>, root: Root) -> Result<LongString, CommandError> {
        Ok(LongString { root, length: OpenString::of_root(cx, root)?.length() })
    }

    /// Calls `take` with each chunk that contains some of `bytes`, in order, until it returns a result.
    /// `take` gets the content of the chunk, and the position in the string at which the chunk begins.
    /// Bytes that are in no chunk are zeros.
    pub fn search<R>(
        &self,
        cx: &mut Context<'_, '_>,
        bytes: &Range<usize>,
        mut take: impl FnMut(&[u8], usize) -> Option<R>,
    ) -> Result<Option<R>, CommandError> {
        let (from, to) = chunks::suffixes(bytes);
        let mut elements = Elements::in_parts(cx, self.root.id, CHUNKS);
        let mut walk = elements.walk(Part::Chunks, &from, Some(&to), End::Left);
        while let Some(chunk) = walk.next(&mut elements)? {
            let first = chunks::first(chunk).ok_or(MALFORMED)?;
            if let Some(result) = take(chunk.value, first) {
                return Ok(Some(result));
            }
        }
        Ok(None)
    }

    /// As [`search`](LongString::search), but always calls `take` with all these chunks. If there are many,
    /// the command runs again on another thread.
    pub fn each(
        &self,
        cx: &mut Context<'_, '_>,
        bytes: &Range<usize>,
        mut take: impl FnMut(&[u8], usize),
    ) -> CommandResult {
        let (from, to) = chunks::suffixes(bytes);
        let mut elements = Elements::in_parts(cx, self.root.id, CHUNKS);
        let count = elements.count_between(Part::Chunks, &from, Some(&to))?;
        cx.work().expect_elements(count)?;
        self.search(cx, bytes, |chunk, first| {
            take(chunk, first);
            None::<()>
        })
        .map(drop)
    }
}

impl OpenString {
    /// The string at `key`; an empty one if the key does not exist.
    pub fn find(cx: &mut Context<'_, '_>, key: &[u8]) -> Result<OpenString, CommandError> {
        let found = cx.with_memory(|cx, memory| {
            cx.collections().find_collection(key, ValueType::String, |entry| copy(entry, memory))
        })?;
        let (bytes, expires_at) = match found {
            Found::Missing => (Vec::new(), None),
            Found::Small(value) => value.map(|value| (value.bytes, value.expires_at))?,
            Found::Large(root) => return OpenString::of_root(cx, root),
        };
        let stored_length = bytes.len();
        let written = changes::are_wanted(cx).then(Vec::new);
        Ok(OpenString { content: Content::Whole(bytes), stored_length, expires_at, written })
    }

    /// The long string with this root.
    pub fn of_root(cx: &mut Context<'_, '_>, root: Root) -> Result<OpenString, CommandError> {
        let Root { id, expires_at, .. } = root;
        let last = Elements::in_parts(cx, id, CHUNKS).outermost(Part::Chunks, End::Right)?;
        let chunks = last.and_then(Chunks::ending_with).ok_or(MALFORMED)?;
        let stored_length = chunks.length();
        let content = Content::Divided { chunks, id: Some(id) };
        let written = changes::are_wanted(cx).then(Vec::new);
        Ok(OpenString { content, stored_length, expires_at, written })
    }

    pub fn length(&self) -> usize {
        match &self.content {
            Content::Whole(value) => value.len(),
            Content::Divided { chunks, .. } => chunks.length(),
        }
    }

    /// Loads bytes that the command reads or overwrites.
    pub fn load(&mut self, cx: &mut Context<'_, '_>, bytes: &Range<usize>) -> CommandResult {
        let Content::Divided { chunks, id: Some(id) } = &mut self.content else { return Ok(()) };
        // The last chunk is always loaded, and none follows it.
        if bytes.start >= self.stored_length || chunks.has(bytes) {
            return Ok(());
        }
        let (from, to) = chunks::suffixes(bytes);
        let found = Elements::in_parts(cx, *id, CHUNKS).between(Part::Chunks, &from, Some(&to))?;
        found.into_iter().try_for_each(|chunk| chunks.insert(chunk).ok_or(MALFORMED))
    }

    /// The bytes in this range, up to the end of the string. They must be loaded.
    pub fn read(&self, bytes: Range<usize>) -> Vec<u8> {
        match &self.content {
            Content::Whole(value) => {
                value[bytes.start.min(value.len())..bytes.end.min(value.len())].to_vec()
            }
            Content::Divided { chunks, .. } => chunks.read(bytes),
        }
    }

    /// Writes `bytes` from byte `at` on. If the string ends before `at`, zeros fill the gap. The bytes
    /// that are overwritten must be loaded.
    pub fn write(&mut self, at: usize, bytes: &[u8]) {
        if let Some(written) = self.written.as_mut().filter(|_| !bytes.is_empty()) {
            written.push(at..at + bytes.len());
        }
        if let Content::Whole(value) = &self.content
            && value.len().max(at + bytes.len()) > LONGEST_WHOLE
        {
            self.content = Content::Divided { chunks: Chunks::of(value), id: None };
        }
        match &mut self.content {
            Content::Whole(value) => overwrite(value, at, bytes),
            Content::Divided { chunks, .. } => chunks.write(at, bytes),
        }
    }

    /// Bytes of the chunks that were changed so far.
    pub fn changed_bytes(&self) -> usize {
        match &self.content {
            Content::Whole(_) => 0,
            Content::Divided { chunks, .. } => chunks.changed_bytes(),
        }
    }

    /// Writes the changes, and publishes `event`. The deadline of the key remains.
    /// If it fails, nothing was written.
    pub fn save(self, cx: &mut Context<'_, '_>, key: &[u8], event: &'static str) -> CommandResult {
        let change = Change::partial(cx, key, |it| match &self.written {
            // `SETRANGE` creates no empty string.
            Some(written) if self.length() > 0 => {
                written
                    .iter()
                    .for_each(|bytes| it.set_range(bytes.start, &self.read(bytes.clone())));
            }
            _ => it.give_up(),
        });
        change.write(cx, |cx| self.store(cx, key, event))
    }

    fn store(mut self, cx: &mut Context<'_, '_>, key: &[u8], event: &'static str) -> CommandResult {
        let (chunks, id) = match &self.content {
            Content::Whole(value) => return cx.string(key).set(value, self.expires_at, event),
            Content::Divided { chunks, id } => (chunks, *id),
        };
        if let Some(id) = id
            && chunks.changed().next().is_none()
        {
            // After `APPEND key ""`. This needs no room in the batch.
            cx.note_change(key, id, (KeyEvents::STRING, event));
            return Ok(());
        }
        let (length, longest) = (chunks.length(), cx.data().config.hot().max_value_length());
        // A string that was written before the store joined a cluster may exceed the limit. It can
        // still change, but not grow.
        let keeps_length = cx.data().cluster.is_some() && length <= self.stored_length;
        // Only the changed chunks need room in the batch, so the length matters only if it is refused.
        cx.limits().check(key, if length > longest && !keeps_length { length } else { 0 })?;
        let sizes = chunks.changed().map(|(_, chunk)| chunk.len());
        let (count, bytes) = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
        cx.work().expect_bytes(bytes)?;
        // Two more records: the root and the owner.
        if !cx.limits().has_room_for_elements(count + 2, bytes + 2 * key.len())? {
            // As one record the string may fit: the last record of a batch has a higher limit.
            cx.charge_write(length)?;
            self.load(cx, &(0..length))?;
            return cx.string(key).set(&self.read(0..length), self.expires_at, event);
        }
        match id {
            Some(id) => {
                stage_chunks(cx, (id, Part::Chunks), chunks.changed());
                cx.note_change(key, id, (KeyEvents::STRING, event));
                Ok(())
            }
            None => {
                let id = CollectionId::new(Slot::of(key), random());
                stage_chunks(cx, (id, Part::Chunks), chunks.changed());
                let (bytes, tag) = (id.root().to_vec(), ValueType::String.root_tag());
                let root = Value { bytes, tag, expires_at: self.expires_at };
                cx.put(key, &root, &[(KeyEvents::STRING, event)])
            }
        }
    }
}

/// Adds chunks, which have these suffixes, to the open batch.
pub(super) fn stage_chunks<'a>(
    cx: &mut Context<'_, '_>,
    (id, part): (CollectionId, Part),
    chunks: impl Iterator<Item = ([u8; 8], &'a [u8])>,
) {
    cx.work().stay_on_thread();
    let state = cx.queue();
    for (suffix, value) in chunks {
        state.stage_element(&id.key(part, &suffix), Some(value));
    }
    // The number of chunks may have changed.
    state.drop_summary(id);
    let batch = state.open_batch();
    cx.depend_on(batch);
}
