//! Reads a list, set, sorted set or hash of any size, in pieces of bounded size.
//!
//! ```text
//!  [first deadline] │ count │ element … │ element … │ element …
//!                             └ Entry ┘   └ More ┘    └ More, with the deadline of the key
//! ```
//!
//! Each piece is parsed as a value of its own. A stream has no pieces, as its groups follow its entries.

use std::io::BufRead;

use super::extent::{Part, pass};
use super::{Entry, RdbError, RdbReader, Value};
use crate::rdb::read;
use crate::rdb::string::LENGTH_64;

/// The first piece has at most this part of the longest value, and this part of its memory.
const PART_OF_LONGEST: u64 = 2;
const PART_OF_MEMORY: u64 = 8;
/// More than the memory of an element besides its bytes.
const ELEMENT_MEMORY: u64 = 256;
/// A later piece becomes an ordinary write, which must fit into a batch.
const LATER: Size = Size { bytes: 1 << 20, elements: 1000 };

/// A piece ends with the element that reaches one of these.
#[derive(Clone, Copy)]
struct Size {
    bytes: u64,
    elements: u64,
}

/// The part of a collection that is not read yet.
pub(super) struct Rest {
    key: Vec<u8>,
    expires_at: Option<u64>,
    kind: u8,
    /// The bytes before the count.
    header: Vec<u8>,
    element: &'static [Part],
    count: u64,
}

impl<R: BufRead> RdbReader<R> {
    /// Reads the first piece of a value with these parts. Usually that is all of it.
    pub(super) fn first_piece(
        &mut self,
        (key, expires_at): (Vec<u8>, Option<u64>),
        kind: u8,
        parts: &'static [Part],
    ) -> Result<Entry, RdbError> {
        let (header, element) = match parts {
            [Part::Each(element)] if self.has_pieces => (Vec::new(), *element),
            [Part::Bytes(8), Part::Each(element)] if self.has_pieces => {
                (self.input.array::<8>()?.to_vec(), *element)
            }
            _ => {
                self.input.keep(self.longest);
                pass(parts, &mut self.input)?;
                let value = self.kept_value(|reader| read::object(kind, reader));
                return Ok(Entry { key, value, expires_at });
            }
        };
        let rest = Rest { key, expires_at, kind, header, element, count: self.input.length()? };
        let bytes = (self.longest as u64 / PART_OF_LONGEST).min(self.memory / PART_OF_MEMORY);
        self.piece(rest, Size { bytes, elements: self.memory / ELEMENT_MEMORY })
    }

    pub(super) fn later_piece(&mut self, rest: Rest) -> Result<Entry, RdbError> {
        self.piece(rest, LATER)
    }

    fn piece(&mut self, mut rest: Rest, size: Size) -> Result<Entry, RdbError> {
        let (start, mut count) = (self.input.offset(), 0_u64);
        self.input.keep(self.longest);
        while count < rest.count {
            pass(rest.element, &mut self.input)?;
            count += 1;
            if count >= size.elements || self.input.offset() - start >= size.bytes {
                break;
            }
        }
        rest.count -= count;
        self.input.prepend(&[&rest.header[..], &[LENGTH_64], &count.to_be_bytes()].concat());
        let value = self.kept_value(|reader| read::object(rest.kind, reader));
        if rest.count > 0 && matches!(value, Value::Object(_)) {
            // With the deadline, the next piece could create an expired key again.
            let entry = Entry { key: rest.key.clone(), value, expires_at: None };
            self.rest = Some(rest);
            return Ok(entry);
        }
        // The pieces after a bad one are passed over.
        (0..rest.count).try_for_each(|_| pass(rest.element, &mut self.input))?;
        Ok(Entry { key: rest.key, value, expires_at: rest.expires_at })
    }
}
