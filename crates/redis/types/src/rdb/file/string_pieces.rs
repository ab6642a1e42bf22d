//! Reads a string of any length, in pieces of bounded size.
//!
//! A sparse bitmap takes little memory in the store, but an RDB file contains all of its bytes.
//! Without reading it in pieces, a server with little memory could not load a file that it had
//! saved itself.

use std::io::BufRead;

use super::{Entry, RdbError, RdbReader, Value};
use crate::rdb::{Object, read};

/// The part of a string that has not been read yet.
pub(super) struct RestOfString {
    key: Vec<u8>,
    expires_at: Option<u64>,
    /// Number of bytes that have been read.
    offset: u64,
    length: u64,
}

impl<R: BufRead> RdbReader<R> {
    /// Reads a string value. When reading in pieces is enabled, an uncompressed string longer than
    /// `longest_whole` bytes yields only its first piece.
    pub(super) fn first_string_piece(
        &mut self,
        (key, expires_at): (Vec<u8>, Option<u64>),
        longest_whole: u64,
    ) -> Result<Entry, RdbError> {
        self.input.keep(self.longest);
        let Some(length) = self.input.begin_string()? else {
            let value = self.kept_value(|reader| read::object(read::kind::STRING, reader));
            return Ok(Entry { key, value, expires_at });
        };
        let rest = RestOfString { key, expires_at, offset: 0, length };
        let is_whole = self.create_spool.is_none() || length <= longest_whole;
        if is_whole { self.string_piece(rest, length) } else { self.next_string_piece(rest) }
    }

    pub(super) fn next_string_piece(&mut self, rest: RestOfString) -> Result<Entry, RdbError> {
        let length = self.later_size().bytes.max(1).min(rest.length - rest.offset);
        self.string_piece(rest, length)
    }

    fn string_piece(&mut self, rest: RestOfString, length: u64) -> Result<Entry, RdbError> {
        self.input.keep(self.longest);
        self.input.pass(length)?;
        let value = match (self.input.kept(), rest.offset) {
            (None, _) => Value::TooLong,
            (Some(bytes), 0) => Value::Object(Object::String(bytes.to_vec())),
            (Some(bytes), offset) => Value::Substring { offset, bytes: bytes.to_vec() },
        };
        let offset = rest.offset + length;
        if offset == rest.length {
            return Ok(Entry { key: rest.key, value, expires_at: rest.expires_at });
        }
        // Withhold the deadline until the last piece. Otherwise the key could expire midway and be
        // recreated by the next piece.
        let entry = Entry { key: rest.key.clone(), value, expires_at: None };
        self.rest_of_string = Some(RestOfString { offset, ..rest });
        Ok(entry)
    }
}
