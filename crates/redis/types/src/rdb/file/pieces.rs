//! Reads a list, set, sorted set, hash or suggestion dictionary in pieces of bounded size.
//!
//! ```text
//!  [first deadline] │ count │ element … │ element … │ element …
//!                             └ Entry ┘   └ More ┘    └ More, with the deadline of the key
//! ```
//!
//! Each piece is parsed as an independent value. [Streams](super::stream_pieces) and
//! [strings](super::string_pieces) are split differently.

use std::io::BufRead;

use super::extent::{LayoutPart, N, skip_parts};
use super::input::RdbInput;
use super::{RdbEntry, RdbError, RdbReader, RdbValue};
use crate::rdb::stream::StreamLayout;
use crate::rdb::string::LENGTH_64;
use crate::rdb::{module, read, suggestions};
use crate::validity::ValueValidationError;

/// When a value is read in pieces, the byte limit for a piece is at most `1 / PIECE_LENGTH_DIVISOR`
/// of the maximum value length.
const PIECE_LENGTH_DIVISOR: u64 = 2;
const PIECE_MEMORY_DIVISOR: u64 = 8;
/// Upper bound on the memory overhead of a decoded element, in bytes.
const ELEMENT_MEMORY: u64 = 256;
/// The size limit for each piece of a collection after the first. Each such piece is applied as an
/// ordinary write, so it must fit in one batch.
const LATER: ChunkLimits = ChunkLimits { bytes: 1 << 20, elements: 1000 };

/// The size limits for one piece of a collection, in bytes and in elements. A piece ends as soon as
/// it reaches either limit.
#[derive(Clone, Copy)]
pub(super) struct ChunkLimits {
    pub bytes: u64,
    pub elements: u64,
}

/// The text, weight and payload of a suggestion, each preceded by its module field type.
const SUGGESTION: &[LayoutPart] =
    &[N, LayoutPart::Text, N, LayoutPart::Bytes(8), N, LayoutPart::Text];

/// How the next piece of a collection is decoded.
#[derive(Clone, Copy)]
enum PieceEncoding {
    RdbType(u8),
    Suggestions { is_first: bool },
}

/// The part of a collection that is not read yet.
pub(super) struct RemainingCollection {
    key: Vec<u8>,
    expires_at: Option<u64>,
    encoding: PieceEncoding,
    /// The bytes that precede the element count in the file, which are prepended to every piece for
    /// parsing.
    header: Vec<u8>,
    element: &'static [LayoutPart],
    count: u64,
}

impl<R: BufRead> RdbReader<R> {
    /// Reads the first piece of a value with the given layout. Usually this is the entire value.
    pub(super) fn read_first_chunk(
        &mut self,
        (key, expires_at): (Vec<u8>, Option<u64>),
        kind: u8,
        parts: &'static [LayoutPart],
    ) -> Result<RdbEntry, RdbError> {
        let has_pieces = self.create_spool.is_some();
        let size = self.first_chunk_limits();
        if let Some(layout) = StreamLayout::from_rdb_type(kind).filter(|_| has_pieces) {
            return self.read_first_stream_chunk(
                (key, expires_at),
                (kind, layout),
                &parts[1..],
                size,
            );
        }
        if kind == read::kind::STRING {
            return self.read_first_string_chunk((key, expires_at), size.bytes);
        }
        let (header, element) = match parts {
            [LayoutPart::Each(element)] if has_pieces => (Vec::new(), *element),
            [LayoutPart::Bytes(8), LayoutPart::Each(element)] if has_pieces => {
                (self.input.read_array::<8>()?.to_vec(), *element)
            }
            _ => {
                self.input.start_capture(self.longest);
                skip_parts(parts, &mut self.input)?;
                let value = self.kept_value(|reader| read::read_object(kind, reader));
                return Ok(RdbEntry { key, value, expires_at });
            }
        };
        let rest = RemainingCollection {
            key,
            expires_at,
            encoding: PieceEncoding::RdbType(kind),
            header,
            element,
            count: self.input.read_length()?,
        };
        self.piece(rest, size)
    }

    /// Reads the first piece of the suggestion dictionary that follows its module type ID.
    pub(super) fn read_first_suggestion_chunk(
        &mut self,
        (key, expires_at): (Vec<u8>, Option<u64>),
    ) -> Result<RdbEntry, RdbError> {
        self.expect_module_field(module::UNSIGNED)?;
        let rest = RemainingCollection {
            key,
            expires_at,
            encoding: PieceEncoding::Suggestions { is_first: true },
            header: Vec::new(),
            element: SUGGESTION,
            count: self.input.read_length()?,
        };
        // The members repeat each text up to three times, so they are larger than the input.
        let ChunkLimits { bytes, elements } = self.first_chunk_limits();
        self.piece(rest, ChunkLimits { bytes: bytes / 3, elements: elements / 3 })
    }

    fn expect_module_field(&mut self, kind: u64) -> Result<(), RdbError> {
        let offset = self.input.offset();
        if self.input.read_length()? == kind { Ok(()) } else { Err(RdbError::Corrupt { offset }) }
    }

    pub(super) fn read_next_collection_chunk(
        &mut self,
        rest: RemainingCollection,
    ) -> Result<RdbEntry, RdbError> {
        self.piece(rest, self.next_chunk_limits())
    }

    /// Returns the number of bytes above which a value is read in pieces.
    pub(super) fn chunking_threshold_bytes(&self) -> u64 {
        (self.longest as u64 / PIECE_LENGTH_DIVISOR).min(self.memory / PIECE_MEMORY_DIVISOR)
    }

    fn first_chunk_limits(&self) -> ChunkLimits {
        ChunkLimits {
            bytes: self.chunking_threshold_bytes(),
            elements: self.memory / ELEMENT_MEMORY,
        }
    }

    pub(super) fn next_chunk_limits(&self) -> ChunkLimits {
        ChunkLimits { bytes: LATER.bytes.min(self.longest as u64 / PIECE_LENGTH_DIVISOR), ..LATER }
    }

    fn piece(
        &mut self,
        mut rest: RemainingCollection,
        size: ChunkLimits,
    ) -> Result<RdbEntry, RdbError> {
        self.input.start_capture(self.longest);
        let count = consume_chunk(&mut self.input, rest.element, &mut rest.count, size)?;
        self.input.prepend_to_capture(&[&rest.header[..], &encode_count(count)].concat());
        let value = self.kept_value(|reader| match &mut rest.encoding {
            PieceEncoding::RdbType(kind) => read::read_object(*kind, reader),
            PieceEncoding::Suggestions { is_first } => {
                suggestions::read_piece(reader.read_length()?, std::mem::take(is_first), reader)
            }
        });
        if rest.count > 0 && matches!(value, RdbValue::Object(_)) {
            // Withhold the deadline until the last piece. Otherwise the key could expire midway and
            // be recreated by the next piece.
            let entry = RdbEntry { key: rest.key.clone(), value, expires_at: None };
            self.rest = Some(rest);
            return Ok(entry);
        }
        // If the first piece is empty but more elements follow, report the value as malformed
        // rather than empty, because callers silently skip empty values.
        let is_empty_start =
            rest.count > 0 && value == RdbValue::Invalid(ValueValidationError::Empty);
        let value = if is_empty_start { RdbValue::Malformed } else { value };
        // After an invalid piece, skip the rest of the value.
        (0..rest.count).try_for_each(|_| skip_parts(rest.element, &mut self.input))?;
        if matches!(rest.encoding, PieceEncoding::Suggestions { .. }) {
            self.expect_module_field(module::END)?;
        }
        Ok(RdbEntry { key: rest.key, value, expires_at: rest.expires_at })
    }
}

/// Advances `input` past one chunk of elements. Returns the number of elements in the chunk, and
/// subtracts that number from `left`.
pub(super) fn consume_chunk(
    input: &mut RdbInput<impl BufRead>,
    element: &[LayoutPart],
    left: &mut u64,
    size: ChunkLimits,
) -> Result<u64, RdbError> {
    let start = input.offset();
    let mut count = 0;
    while count < *left {
        skip_parts(element, input)?;
        count += 1;
        if count >= size.elements || input.offset() - start >= size.bytes {
            break;
        }
    }
    *left -= count;
    Ok(count)
}

/// Encodes `count` as a 64-bit RDB length.
pub(super) fn encode_count(count: u64) -> Vec<u8> {
    [&[LENGTH_64][..], &count.to_be_bytes()].concat()
}
