//! Reads a large collection or a long string in pieces.

use std::io;
use std::iter::from_fn;
use std::ops::Range;

use aryavarth::ValueTag;

use super::{PIECE, Reader, Value, invalid, malformed, too_long};
use crate::chunks;
use crate::elements::{CollectionId, Compact, Element, MainParts, Part, root};
use crate::rdb::{self, Object};
use crate::stream::{Block, ElementKey, Sent, Stream, StreamId, piece_of};
use crate::types::{self, Collection, Exchange, ValueType};
use crate::validity;

/// A collection or long string whose elements are stored in separate records and are read from the
/// snapshot on demand.
pub struct Large<'r> {
    reader: &'r Reader,
    pub value_type: ValueType,
    id: CollectionId,
    parts: MainParts,
    compact: Option<Compact>,
}

impl<'r> Large<'r> {
    pub(super) fn of(reader: &'r Reader, tag: ValueTag, root: &[u8]) -> io::Result<Large<'r>> {
        let large = || {
            let value_type = ValueType::of(tag, root)?;
            let id = CollectionId::of_root(root)?;
            Some(Large {
                reader,
                value_type,
                id,
                parts: types::main_parts(value_type)?,
                compact: root::compact(root),
            })
        };
        large().ok_or_else(malformed)
    }

    /// Loads the value immediately if it fits in one piece, and otherwise leaves it to be read
    /// lazily. Returns `None` if it has no elements.
    pub(super) fn into_value(self) -> io::Result<Option<Value<'r>>> {
        if let Some(compact) = self.compact {
            let Some(packed) = self.pack_compact(compact)? else { return Ok(None) };
            let object = types::unpack(self.value_type.tag(), &packed).ok_or_else(malformed)?;
            return Ok(self.reader.alive(object).map(Value::Whole));
        }
        let mut first = self.pieces().take(2).collect::<io::Result<Vec<_>>>()?;
        if first.len() > 1 {
            return Ok(Some(Value::Large(self)));
        }
        let whole = match (self.stream_state()?, first.pop()) {
            (Some(state), Some(Object::Stream(rdb::Stream { entries, .. }))) => {
                Some(Object::Stream(rdb::Stream { entries, ..state }))
            }
            (Some(state), _) => Some(Object::Stream(state)),
            (None, piece) => piece,
        };
        Ok(whole.map(Value::Whole))
    }

    /// Iterates over the collection's elements or the string's bytes in non-empty pieces, in order.
    /// For a stream, the pieces contain only entries, and the rest comes from
    /// [`stream_state`](Large::stream_state).
    pub fn pieces(&self) -> Box<dyn Iterator<Item = io::Result<Object>> + '_> {
        let range = match self.value_type {
            ValueType::String => return Box::new(self.bytes()),
            ValueType::Stream => self.blocks(),
            _ => self.id.range(self.parts),
        };
        let mut elements = self.reader.elements(range).peekable();
        let mut next = move || loop {
            let mut piece = Vec::new();
            let mut length = 0;
            let continues = |next: &io::Result<Element>| {
                next.as_ref().map_or(true, |it| later_piece(it).is_some())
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
            if let Some(object) = self.reader.alive(self.object(piece).ok_or_else(malformed)?) {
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
    pub fn stream_state(&self) -> io::Result<Option<rdb::Stream>> {
        if self.value_type != ValueType::Stream {
            return Ok(None);
        }
        let all = self.id.range(self.parts);
        let blocks = self.blocks();
        let before = self.reader.elements(all.start..blocks.start);
        let elements = before.chain(self.reader.elements(blocks.end..all.end));
        let state = self.object(elements.collect::<io::Result<_>>()?).ok_or_else(malformed)?;
        validity::check(&state).map_err(invalid)?;
        match self.reader.alive(state) {
            Some(Object::Stream(state)) => Ok(Some(state)),
            _ => Err(malformed()),
        }
    }

    /// Returns whether the stream has idempotent producers, reading at most two elements.
    pub(super) fn has_producers(&self) -> io::Result<bool> {
        let first = |(from, to): (Vec<u8>, Vec<u8>)| {
            let range = self.id.key(Part::Stream, &from)..self.id.key(Part::Stream, &to);
            self.reader.elements(range).next().transpose()
        };
        let state = first((ElementKey::State.suffix(), ElementKey::State.behind()))?;
        let state = state.and_then(|state| Stream::of_state(&state.value));
        let Some(producers) = state.and_then(|state| state.producers) else { return Ok(false) };
        let oldest = producers.retention.oldest(self.reader.time_of_day(self.reader.now.0));
        Ok(producers.is_used() || first(Sent::current(producers.epoch, oldest))?.is_some())
    }

    fn pack_compact(&self, compact: Compact) -> io::Result<Option<Vec<u8>>> {
        let all =
            self.reader.with_arrivals(self.id.range(self.parts)).collect::<io::Result<Vec<_>>>()?;
        let pack = |all| types::gather_compact(self.value_type, compact, all).ok_or_else(malformed);
        Some(all).filter(|all| !all.is_empty()).map(pack).transpose()
    }

    /// Packs all elements into one value of at most `limit` bytes. See [`Reader::pack`].
    pub(super) fn pack(&self, limit: usize) -> io::Result<Option<Vec<u8>>> {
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
        for element in self.reader.elements(self.id.range(self.parts)) {
            let element = element?;
            length += match later_piece(&element) {
                Some(piece) => piece.entries_length(),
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
            types::gather(self.value_type, &mut found.into_iter()).ok_or_else(malformed)?;
        if packed.len() > limit { Err(too_long()) } else { Ok(Some(packed)) }
    }

    /// Returns the key range that holds the stream's entry blocks.
    fn blocks(&self) -> Range<Vec<u8>> {
        let end = self.id.key(Part::Stream, &ElementKey::Block(StreamId::MAX).behind());
        ElementKey::Block(StreamId::MIN).key_in(self.id)..end
    }

    fn object(&self, elements: Vec<Element>) -> Option<Object> {
        let elements = &mut elements.into_iter();
        match self.value_type {
            // A partial stream has no packed representation, so convert it directly.
            ValueType::Stream => Stream::gather(elements).map(Exchange::into_object),
            other => types::unpack(other.tag(), &types::gather(other, elements)?),
        }
    }

    /// Iterates over a long string in pieces, filling in zeros for chunks that are not stored.
    fn bytes(&self) -> impl Iterator<Item = io::Result<Object>> {
        let mut chunks = self.reader.elements(self.id.range(self.parts));
        let mut start = 0;
        let mut later = None::<Element>;
        let mut next = move || {
            let mut piece = Vec::new();
            while let Some(chunk) = later.take().map(Ok).or_else(|| chunks.next()).transpose()? {
                let first = chunks::first(chunk.borrowed(), start + piece.len());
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
fn later_piece(element: &Element) -> Option<Block<'_>> {
    if !element.borrowed().is_in(Part::Stream) {
        return None;
    }
    piece_of(element.suffix(), &element.value).filter(|piece| !piece.begins_block())
}
