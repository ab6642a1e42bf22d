//! Reads a large collection or a long string in pieces.

use std::io;
use std::iter::from_fn;
use std::ops::Range;

use aryavarth::ValueTag;

use super::{
    DumpReader, DumpedValue, PIECE, StreamState, StreamStateReader, invalid, malformed, too_long,
};
use crate::chunks;
use crate::elements::{
    CollectionId, CollectionPart, CompactEncodingState, Element, PrimaryPartRange, root,
};
use crate::rdb::{self, Object};
use crate::stream::{
    Block, ElementKey, Stream, StreamId, TrackedMessage, decode_block_piece, piece_key,
};
use crate::types::{self, Collection, RedisConvertible, ValueType};
use crate::validity;

/// A collection or long string whose elements are stored in separate records and are read from the
/// snapshot on demand.
pub struct LargeValueReader<'r> {
    reader: &'r DumpReader,
    pub value_type: ValueType,
    id: CollectionId,
    parts: PrimaryPartRange,
    compact: Option<CompactEncodingState>,
}

impl<'r> LargeValueReader<'r> {
    pub(super) fn from_root(
        reader: &'r DumpReader,
        tag: ValueTag,
        root: &[u8],
    ) -> io::Result<LargeValueReader<'r>> {
        let large = || {
            let value_type = ValueType::from_record(tag, root)?;
            let id = CollectionId::from_root(root)?;
            Some(LargeValueReader {
                reader,
                value_type,
                id,
                parts: types::primary_part_range(value_type)?,
                compact: root::compact_state_from_root(root),
            })
        };
        large().ok_or_else(malformed)
    }

    /// Loads the value immediately if it is small enough to be read in one step. A larger value is
    /// read lazily. Returns `None` if it has no elements.
    pub(super) fn into_value(self) -> io::Result<Option<DumpedValue<'r>>> {
        if let Some(compact) = self.compact {
            let Some(packed) = self.pack_compact(compact)? else { return Ok(None) };
            let object = types::unpack(self.value_type.tag(), &packed).ok_or_else(malformed)?;
            return Ok(self.reader.without_expired(object).map(DumpedValue::Whole));
        }
        let mut first = self.pieces().take(2).collect::<io::Result<Vec<_>>>()?;
        if first.len() > 1 {
            return Ok(Some(DumpedValue::Large(self)));
        }
        let whole = match (self.stream_state()?, first.pop()) {
            (Some(StreamState::Stored(_)), _) => return Ok(Some(DumpedValue::Large(self))),
            (
                Some(StreamState::Loaded(state)),
                Some(Object::Stream(rdb::Stream { entries, .. })),
            ) => Some(Object::Stream(rdb::Stream { entries, ..state })),
            (Some(StreamState::Loaded(state)), _) => Some(Object::Stream(state)),
            (None, piece) => piece,
        };
        Ok(whole.map(DumpedValue::Whole))
    }

    /// Iterates over the collection's elements or the string's bytes in non-empty pieces, in order.
    /// For a stream, the pieces contain only entries, and the rest comes from
    /// `stream_state`.
    pub fn pieces(&self) -> Box<dyn Iterator<Item = io::Result<Object>> + '_> {
        let range = match self.value_type {
            ValueType::String => return Box::new(self.bytes()),
            ValueType::Stream => self.blocks(),
            _ => self.id.key_range(self.parts),
        };
        let mut elements = self.reader.elements(range).peekable();
        let mut next = move || loop {
            let mut piece = Vec::new();
            let mut length = 0;
            let continues = |next: &io::Result<Element>| {
                next.as_ref().map_or(true, |it| block_continuation(it).is_some())
            };
            while (length < PIECE || elements.peek().is_some_and(continues))
                && let Some(element) = elements.next().transpose()?
            {
                length += element.key.len() + element.value.len();
                piece.push(element);
            }
            if piece.is_empty() {
                return Ok(None);
            }
            if let Some(object) =
                self.reader.without_expired(self.object(piece).ok_or_else(malformed)?)
            {
                // Only streams need checking here. For other types, the storage layout already
                // guarantees valid elements.
                if let Object::Stream(stream) = &object {
                    stream.entries.checked_last_id().map_err(invalid)?;
                }
                return Ok(Some(object));
            }
        };
        Box::new(from_fn(move || next().transpose()))
    }

    /// Returns a stream's counters and consumer groups without its entries, or `None` if the value
    /// is not a stream.
    pub(crate) fn stream_state(&self) -> io::Result<Option<StreamState<'r>>> {
        if self.value_type != ValueType::Stream {
            return Ok(None);
        }
        let all = self.id.key_range(self.parts);
        let blocks = self.blocks();
        let before = self.reader.elements(all.start..blocks.start);
        let mut elements = Vec::new();
        let mut length = 0;
        for element in before.chain(self.reader.elements(blocks.end..all.end)) {
            let element = element?;
            length += element.key.len() + element.value.len();
            elements.push(element);
            if length > PIECE {
                let first = elements
                    .first()
                    .filter(|it| ElementKey::parse(it.suffix()) == Some(ElementKey::State));
                let stored =
                    first.and_then(|it| StreamStateReader::new(self.reader, self.id, &it.value));
                return Ok(Some(StreamState::Stored(stored.ok_or_else(malformed)?)));
            }
        }
        let state = self.object(elements).ok_or_else(malformed)?;
        validity::validate_object(&state).map_err(invalid)?;
        match self.reader.without_expired(state) {
            Some(Object::Stream(state)) => Ok(Some(StreamState::Loaded(state))),
            _ => Err(malformed()),
        }
    }

    /// Returns whether the stream has idempotent producers, reading at most two elements.
    pub(crate) fn has_idempotent_producers(&self) -> io::Result<bool> {
        let first = |(from, to): (Vec<u8>, Vec<u8>)| {
            let range = self.id.element_key(CollectionPart::Stream, &from)
                ..self.id.element_key(CollectionPart::Stream, &to);
            self.reader.elements(range).next().transpose()
        };
        let state =
            first((ElementKey::State.key_suffix(), ElementKey::State.exclusive_end_suffix()))?;
        let state = state.and_then(|state| Stream::from_encoded_state(&state.value));
        let Some(producers) = state.and_then(|state| state.producers) else { return Ok(false) };
        let oldest =
            producers.retention.oldest_retained_id(self.reader.to_wall_clock(self.reader.now.0));
        Ok(producers.has_non_default_state()
            || first(TrackedMessage::unexpired_key_range(producers.epoch, oldest))?.is_some())
    }

    fn pack_compact(&self, compact: CompactEncodingState) -> io::Result<Option<Vec<u8>>> {
        let all = self
            .reader
            .elements_with_insertion_order(self.id.key_range(self.parts))
            .collect::<io::Result<Vec<_>>>()?;
        let pack =
            |all| types::pack_compact_elements(self.value_type, compact, all).ok_or_else(malformed);
        Some(all).filter(|all| !all.is_empty()).map(pack).transpose()
    }

    /// Packs all elements into one value of at most `limit` bytes. See [`DumpReader::read_packed_value`].
    pub(super) fn read_packed_value(&self, limit: usize) -> io::Result<Option<Vec<u8>>> {
        let too_long = || too_long(self.value_type, limit);
        if let Some(compact) = self.compact {
            let packed = self.pack_compact(compact)?;
            return if packed.as_ref().is_some_and(|it| it.len() > limit) {
                Err(too_long())
            } else {
                Ok(packed)
            };
        }
        let mut found = Vec::new();
        let mut length = 0;
        for element in self.reader.elements(self.id.key_range(self.parts)) {
            let element = element?;
            length += match block_continuation(&element) {
                Some(piece) => piece.encoded_entries_length(),
                // Each key suffix includes 8 bytes that do not appear in the packed value.
                None => (element.suffix().len() + element.value.len()).saturating_sub(8),
            };
            if length > limit {
                return Err(too_long());
            }
            found.push(element);
        }
        if found.is_empty() {
            return Ok(None);
        }
        let packed =
            types::pack_elements(self.value_type, &mut found.into_iter()).ok_or_else(malformed)?;
        if packed.len() > limit { Err(too_long()) } else { Ok(Some(packed)) }
    }

    /// Returns the key range that holds the stream's entry blocks.
    fn blocks(&self) -> Range<Vec<u8>> {
        let end = self.id.element_key(
            CollectionPart::Stream,
            &ElementKey::Block(StreamId::MAX).exclusive_end_suffix(),
        );
        piece_key(self.id, StreamId::MIN).to_vec()..end
    }

    fn object(&self, elements: Vec<Element>) -> Option<Object> {
        let elements = &mut elements.into_iter();
        match self.value_type {
            // A partial stream has no packed representation, so convert it directly.
            ValueType::Stream => Stream::gather(elements).map(RedisConvertible::into_object),
            other => types::unpack(other.tag(), &types::pack_elements(other, elements)?),
        }
    }

    /// Iterates over a long string in pieces, filling in zeros for chunks that are not stored.
    fn bytes(&self) -> impl Iterator<Item = io::Result<Object>> {
        let mut chunks = self.reader.elements(self.id.key_range(self.parts));
        let mut start = 0;
        let mut later = None::<Element>;
        let mut next = move || {
            let mut piece = Vec::new();
            while let Some(chunk) = later.take().map(Ok).or_else(|| chunks.next()).transpose()? {
                let first = chunks::chunk_start_offset(chunk.as_element_ref(), start + piece.len());
                let at = first.ok_or_else(malformed)? - start;
                piece.resize(at.min(PIECE), 0);
                if at >= PIECE {
                    later = Some(chunk);
                    break;
                }
                piece.extend(chunk.value);
            }
            start += piece.len();
            Ok((!piece.is_empty()).then_some(Object::String(piece)))
        };
        from_fn(move || next().transpose())
    }
}

/// Parses the element if it continues a stream block that started in an earlier element, and
/// returns `None` otherwise.
fn block_continuation(element: &Element) -> Option<Block<'_>> {
    if !element.as_element_ref().belongs_to_part(CollectionPart::Stream) {
        return None;
    }
    decode_block_piece(element.suffix(), &element.value).filter(|piece| !piece.is_first_piece())
}
