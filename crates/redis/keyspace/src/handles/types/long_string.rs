//! Reads and writes a long string that is split into [`chunks`].
//!
//! The string's length is cached in its collection summary. Most commands can therefore look up
//! their chunks directly by key, without searching for the last chunk or sorting the uncommitted
//! changes.

use std::ops::Range;

use aryavarth_base::buffer::resize_with_zeros;
use aryavarth_types::chunks::{
    self, ChangedChunk, EXTENT, UNIT, align_to_unit, chunk_key_suffix, fragments,
};
use aryavarth_types::elements::{CollectionId, CollectionPart, ElementRef, PrimaryPartRange};
use aryavarth_types::list::ListEnd;

use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;
use crate::handles::elements::Elements;

/// Maximum number of chunks to read by individual zero-copy lookups. Longer ranges are fetched with
/// a scan.
const MAX_POINT_LOOKUPS: usize = 4;

#[derive(Clone, Copy, Debug)]
pub(in crate::handles) struct ChunkedString {
    pub id: CollectionId,
    /// The length of the string in bytes.
    pub length: usize,
    /// The position encoded in the key of the string's last chunk.
    last: usize,
}

fn elements<'e, 'c, 's>(cx: &'e mut Context<'c, 's>, id: CollectionId) -> Elements<'e, 'c, 's> {
    Elements::open_parts(cx, id, PrimaryPartRange::only(CollectionPart::Chunks))
}

impl ChunkedString {
    /// Opens a chunked string. The command must already have found and locked its root.
    pub fn open(cx: &mut Context<'_, '_>, id: CollectionId) -> Result<ChunkedString, CommandError> {
        if let Some((last, length)) = elements(cx, id).cached_end_positions() {
            return Ok(ChunkedString { id, length: length as usize, last: last as usize });
        }
        let chunk = elements(cx, id)
            .boundary_element(CollectionPart::Chunks, ListEnd::Right)?
            .ok_or(MALFORMED)?;
        let last = chunks::chunk_position(chunk.as_element_ref()).ok_or(MALFORMED)?;
        let length = chunks::chunk_start_offset(chunk.as_element_ref(), 0).ok_or(MALFORMED)?
            + chunk.value.len();
        let mut string = ChunkedString { id, length, last };
        if string.has_fragments() {
            string.length = string.read_fragments(cx)?.0.len();
        }
        if string.is_cacheable(cx) {
            string.cache(cx)?;
        }
        Ok(string)
    }

    /// Returns whether the write queue may cache this string's metadata. Single-chunk strings are
    /// not cached, because a large number of them would push collections out of the cache.
    pub fn is_cacheable(self, cx: &Context<'_, '_>) -> bool {
        cx.sees_uncommitted_writes() && self.last > 0
    }

    fn cache(self, cx: &mut Context<'_, '_>) -> CommandResult {
        elements(cx, self.id).cache_end_positions(Some((self.last as u64, self.length as u64)))
    }

    /// Returns the HyperLogLog estimate that was cached since the string last changed, if any.
    pub fn cached_cardinality(self, cx: &mut Context<'_, '_>) -> Result<Option<u64>, CommandError> {
        Ok(elements(cx, self.id).summary()?.cardinality)
    }

    /// Caches a HyperLogLog estimate until the string changes.
    pub fn cache_cardinality(self, cx: &mut Context<'_, '_>, estimate: u64) -> CommandResult {
        elements(cx, self.id).update_summary(|summary| summary.cardinality = Some(estimate))
    }

    pub fn has_fragments(self) -> bool {
        fragments::FRAGMENT_POSITIONS.contains(&self.last)
    }

    /// Reads a string that is stored as fragments. Returns its contents and the byte range of each
    /// fragment.
    pub fn read_fragments(
        self,
        cx: &mut Context<'_, '_>,
    ) -> Result<(Vec<u8>, Vec<Range<usize>>), CommandError> {
        let positions = fragments::FRAGMENT_POSITIONS.start..self.last + 1;
        let mut bytes = Vec::with_capacity(self.length);
        let mut ranges = Vec::with_capacity(positions.len());
        for position in positions {
            let start = bytes.len();
            let found = self.read_chunk(cx, position, |fragment| {
                bytes.truncate(start);
                bytes.extend_from_slice(fragment);
            })?;
            ranges.push(start..start + found.ok_or(MALFORMED)?);
        }
        Ok((bytes, ranges))
    }

    /// Calls `take` with the chunk at `position`, and returns the chunk's length. `take` may be
    /// called twice.
    fn read_chunk(
        self,
        cx: &mut Context<'_, '_>,
        position: usize,
        mut take: impl FnMut(&[u8]),
    ) -> Result<Option<usize>, CommandError> {
        cx.work_budget().record_element_read()?;
        let key = &self.id.element_key(CollectionPart::Chunks, &chunk_key_suffix(position));
        let read = |value: &[u8]| {
            chunks::chunk_start_offset(ElementRef { key, value }, 0).ok_or(MALFORMED)?;
            take(value);
            Ok(value.len())
        };
        elements(cx, self.id).read(key, read)?.transpose()
    }

    /// Calls `take` with each chunk and its byte offset, in order, until `take` returns `Some`. The
    /// search covers the range `bytes`, extended at both ends to a multiple of the smallest chunk
    /// size. Bytes not covered by any chunk are zero.
    pub fn find_map_chunks<R>(
        self,
        cx: &mut Context<'_, '_>,
        bytes: &Range<usize>,
        mut take: impl FnMut(&[u8], usize) -> Option<R>,
    ) -> Result<Option<R>, CommandError> {
        if bytes.is_empty() {
            return Ok(None);
        }
        if self.has_fragments() {
            return Ok(take(&self.read_fragments(cx)?.0, 0));
        }
        let mut at = align_to_unit(bytes.start);
        // An earlier chunk in the same extent may overlap the start of the range.
        if !at.is_multiple_of(EXTENT)
            && let Some(chunk) = elements(cx, self.id).adjacent_element(
                CollectionPart::Chunks,
                &chunk_key_suffix(at),
                ListEnd::Right,
            )?
            && chunks::chunk_position(chunk.as_element_ref()).ok_or(MALFORMED)? + chunk.value.len()
                > at
        {
            let first = chunks::chunk_start_offset(chunk.as_element_ref(), 0).ok_or(MALFORMED)?;
            if let Some(result) = take(&chunk.value, first) {
                return Ok(Some(result));
            }
            at = first + chunk.value.len();
        }
        self.walk(cx, at..bytes.end, take)
    }

    /// Like [`find_map_chunks`](ChunkedString::find_map_chunks), but visits only the chunks that
    /// start within `bytes`.
    fn walk<R>(
        self,
        cx: &mut Context<'_, '_>,
        bytes: Range<usize>,
        mut take: impl FnMut(&[u8], usize) -> Option<R>,
    ) -> Result<Option<R>, CommandError> {
        if bytes.is_empty() {
            return Ok(None);
        }
        let from = chunk_key_suffix(bytes.start);
        let to = chunk_key_suffix(bytes.end);
        let mut walk = elements(cx, self.id).range_cursor(
            CollectionPart::Chunks,
            &from,
            Some(&to),
            ListEnd::Left,
        );
        let mut end = 0;
        let mut total = 0;
        while let Some(chunk) = walk.next(&mut elements(cx, self.id))? {
            let first = chunks::chunk_start_offset(chunk, end).ok_or(MALFORMED)?;
            (end, total) = (first + chunk.value.len(), total + chunk.value.len());
            cx.work_budget().declare_bytes_to_copy(total)?;
            if let Some(result) = take(chunk.value, first) {
                return Ok(Some(result));
            }
        }
        Ok(None)
    }

    /// Like [`find_map_chunks`](ChunkedString::find_map_chunks), but visits every chunk and is
    /// faster for short ranges. If `take` is called twice for a chunk, the second call supersedes
    /// the first.
    pub fn for_each_chunk(
        self,
        cx: &mut Context<'_, '_>,
        bytes: &Range<usize>,
        mut take: impl FnMut(&[u8], usize),
    ) -> CommandResult {
        let start = align_to_unit(bytes.start);
        let end = bytes.end.min(self.length);
        let mut at = start;
        let mut step = EXTENT;
        while at < end
            && end - at <= MAX_POINT_LOOKUPS * step
            && let Some(length) = self.read_chunk(cx, at, |chunk| take(chunk, at))?
        {
            step = length.next_multiple_of(UNIT);
            at += step;
        }
        let take = |chunk: &[u8], first| {
            take(chunk, first);
            None::<()>
        };
        match at == start {
            true => self.find_map_chunks(cx, &(at..end), take).map(drop),
            false => self.walk(cx, at..end, take).map(drop),
        }
    }

    /// Appends the given byte range of the string to `into`.
    pub fn copy_range_into(
        self,
        cx: &mut Context<'_, '_>,
        bytes: &Range<usize>,
        into: &mut Vec<u8>,
    ) -> CommandResult {
        let before = into.len();
        self.for_each_chunk(cx, bytes, |chunk, first| {
            let from = first.max(bytes.start);
            let to = bytes.end.min(first + chunk.len());
            if from < to {
                resize_with_zeros(into, before + from - bytes.start);
                into.extend_from_slice(&chunk[from - first..to - first]);
            }
        })?;
        resize_with_zeros(into, before + bytes.len());
        Ok(())
    }

    /// Returns the given byte range, truncated to the length of the string.
    pub fn read(
        self,
        cx: &mut Context<'_, '_>,
        bytes: &Range<usize>,
    ) -> Result<Vec<u8>, CommandError> {
        let bytes = bytes.start.min(self.length)..bytes.end.min(self.length);
        cx.work_budget().declare_bytes_to_copy(bytes.len())?;
        cx.reserve_memory(bytes.len())?;
        let mut read = Vec::with_capacity(bytes.len());
        self.copy_range_into(cx, &bytes, &mut read).map(|()| read)
    }

    /// Writes the changed chunks and records the string's new `length`. The caller must have
    /// checked that they fit into the batch.
    pub fn write<'a>(
        self,
        cx: &mut Context<'_, '_>,
        changed: impl Iterator<Item = ChangedChunk<'a>>,
        length: usize,
    ) -> CommandResult {
        let mut elements = elements(cx, self.id);
        let mut last = self.last;
        for ChangedChunk { position, bytes, is_stored } in changed {
            match is_stored {
                true => {
                    elements.replace(CollectionPart::Chunks, &chunk_key_suffix(position), bytes)?
                }
                false => {
                    elements.add(CollectionPart::Chunks, &chunk_key_suffix(position), bytes)?
                }
            }
            last = last.max(position);
        }
        ChunkedString { length, last, ..self }.cache(cx)
    }
}
