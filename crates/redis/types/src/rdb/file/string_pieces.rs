//! Reads a string of any length, in pieces of bounded size.
//!
//! A sparse bitmap takes little memory in the store, but an RDB file contains all of its bytes.
//! Without reading it in pieces, a server with little memory could not load a file that it had
//! saved itself.

use std::io::BufRead;

use super::{RdbEntry, RdbError, RdbReader, RdbValue};
use crate::rdb::{Object, read};

/// The part of a string that has not been read yet.
pub(super) struct RemainingString {
    key: Vec<u8>,
    expires_at: Option<u64>,
    /// Number of bytes that have been read.
    offset: u64,
    length: u64,
}

impl<R: BufRead> RdbReader<R> {
    /// Reads a string value. `longest_whole` is a length threshold in bytes. If reading in pieces
    /// is enabled and an uncompressed string exceeds the threshold, only its first piece is
    /// returned.
    pub(super) fn read_first_string_chunk(
        &mut self,
        (key, expires_at): (Vec<u8>, Option<u64>),
        longest_whole: u64,
    ) -> Result<RdbEntry, RdbError> {
        self.input.start_capture(self.longest);
        let Some(length) = self.input.read_string_header()? else {
            let value = self.kept_value(|reader| read::read_object(read::kind::STRING, reader));
            return Ok(RdbEntry { key, value, expires_at });
        };
        let rest = RemainingString { key, expires_at, offset: 0, length };
        let is_whole = self.create_spool.is_none() || length <= longest_whole;
        if is_whole { self.string_piece(rest, length) } else { self.read_next_string_chunk(rest) }
    }

    pub(super) fn read_next_string_chunk(
        &mut self,
        rest: RemainingString,
    ) -> Result<RdbEntry, RdbError> {
        let length = self.next_chunk_limits().bytes.max(1).min(rest.length - rest.offset);
        self.string_piece(rest, length)
    }

    fn string_piece(&mut self, rest: RemainingString, length: u64) -> Result<RdbEntry, RdbError> {
        self.input.start_capture(self.longest);
        self.input.skip_bytes(length)?;
        let value = match (self.input.finish_capture(), rest.offset) {
            (None, _) => RdbValue::TooLong,
            (Some(bytes), 0) => RdbValue::Object(Object::String(bytes.to_vec())),
            (Some(bytes), offset) => RdbValue::Substring { offset, bytes: bytes.to_vec() },
        };
        let offset = rest.offset + length;
        if offset == rest.length {
            return Ok(RdbEntry { key: rest.key, value, expires_at: rest.expires_at });
        }
        // Withhold the deadline until the last piece. Otherwise the key could expire midway and be
        // recreated by the next piece.
        let entry = RdbEntry { key: rest.key.clone(), value, expires_at: None };
        self.rest_of_string = Some(RemainingString { offset, ..rest });
        Ok(entry)
    }
}
