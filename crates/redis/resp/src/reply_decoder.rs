//! Incrementally parses replies, which may arrive split into arbitrary chunks.
//!
//! The decoder keeps a stack with one frame for each unfinished aggregate. Every completed value is
//! added to the innermost frame, and the reply is returned once the stack is empty.
//!
//! ```text
//!  *2\r\n                 array header: pushes a frame that expects two elements
//!    $5\r\n hello\r\n     first element
//!    :7\r\n               second element, which completes the array
//! ```
//!
//! # Invariants
//! - Each byte is read only once, regardless of how the input is split.
//! - Memory use depends on the bytes received, not on the declared lengths.
//! - Parsing is not recursive. Nesting is still limited, because code that traverses a [`Value`] is
//!   recursive.

use std::io::{self, BufRead};

use memchr::memchr;

use crate::value::{ErrorReply, Value};

/// Maximum nesting of arrays, maps and similar types.
const MAX_DEPTH: usize = 100;
/// Maximum length of a string in bytes. This is twice the largest value size, because `DUMP` adds
/// overhead.
const MAX_STRING_LENGTH: usize = 1 << 30;
/// Maximum number of elements of an array, a map or a similar type.
const MAX_ELEMENTS: usize = 1 << 30;
/// Maximum size in bytes of a line that contains a length prefix or a numeric value. The longest
/// `f64` has about 330 digits.
const MAX_NUMBER_LINE: usize = 1 << 10;
/// Maximum memory to allocate for a string before it arrives, in bytes.
const MAX_RESERVED: usize = 1 << 20;

/// A protocol error in a reply. The rest of the stream cannot be parsed after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    /// The first byte is not a known RESP type marker.
    #[error("a reply cannot begin with '{}'", .0.escape_ascii())]
    Type(u8),
    /// A line is too long.
    #[error("line too long")]
    Line,
    /// The length of a string is not a number, or exceeds 1 GiB.
    #[error("invalid length of a string")]
    StringLength,
    /// The element count of an aggregate is not a number or is too large.
    #[error("invalid number of elements")]
    Elements,
    /// A string is longer than its declared length.
    #[error("no line end after a string")]
    StringEnd,
    /// Arrays, maps and the like are nested too deeply.
    #[error("nested too deeply")]
    Depth,
    /// An integer, double, boolean or big number is malformed.
    #[error("invalid number or boolean")]
    Number,
    /// A verbatim string is missing its format prefix.
    #[error("verbatim string without a format")]
    Format,
    /// A push message does not begin with the name of its kind.
    #[error("push message without a kind")]
    Kind,
}

/// An incremental parser for RESP2 and RESP3 replies.
#[derive(Debug, Default)]
pub struct ReplyDecoder {
    /// The part of the current line received so far. Its first byte is the RESP type marker.
    line: Vec<u8>,
    /// The string currently being received, once its length header has been parsed.
    string: Option<PartialString>,
    /// The stack of unfinished aggregates, with the innermost last.
    frames: Vec<Frame>,
}

#[derive(Debug)]
struct PartialString {
    kind: u8,
    bytes: Vec<u8>,
    /// Number of bytes still to be received, including the trailing CRLF.
    missing: usize,
}

#[derive(Debug)]
struct Frame {
    kind: u8,
    values: Vec<Value>,
    /// Number of elements still to be received, which is always at least one.
    missing: usize,
}

/// An error encountered while reading a reply from a connection.
#[derive(Debug)]
pub enum ReadError {
    /// The server closed the connection.
    Closed,
    /// An I/O error occurred. If it was a timeout, the read can be retried.
    Io(io::Error),
    /// The received bytes are not a valid reply.
    Reply(ReplyError),
}

impl From<ReadError> for io::Error {
    fn from(error: ReadError) -> io::Error {
        match error {
            ReadError::Closed => io::ErrorKind::ConnectionAborted.into(),
            ReadError::Io(error) => error,
            ReadError::Reply(error) => io::Error::other(error),
        }
    }
}

impl ReplyDecoder {
    /// Reads the next reply from a connection.
    pub fn read(&mut self, reader: &mut impl BufRead) -> Result<Value, ReadError> {
        loop {
            let mut bytes = reader.fill_buf().map_err(ReadError::Io)?;
            if bytes.is_empty() {
                return Err(ReadError::Closed);
            }
            let available = bytes.len();
            let decoded = self.decode(&mut bytes);
            let used = available - bytes.len();
            reader.consume(used);
            if let Some(value) = decoded.map_err(ReadError::Reply)? {
                return Ok(value);
            }
        }
    }

    /// Consumes `bytes` up to the end of the next reply and returns that reply. If it is
    /// incomplete, consumes all input and returns `None`. The connection is unusable after an
    /// error.
    pub fn decode(&mut self, bytes: &mut &[u8]) -> Result<Option<Value>, ReplyError> {
        while let Some(value) = self.next_value(bytes)? {
            if let Some(reply) = self.add(value)? {
                return Ok(Some(reply));
            }
        }
        Ok(None)
    }

    /// Parses up to the next leaf value, which is a scalar or an empty aggregate.
    fn next_value(&mut self, bytes: &mut &[u8]) -> Result<Option<Value>, ReplyError> {
        loop {
            if self.string.is_some() {
                return self.take_string(bytes);
            }
            if !self.take_line(bytes)? {
                return Ok(None);
            }
            let value = self.read_line()?;
            self.line.clear();
            if value.is_some() {
                return Ok(value);
            }
        }
    }

    /// Moves the rest of a line from `bytes` to `self.line`. Returns whether the line is complete.
    fn take_line(&mut self, bytes: &mut &[u8]) -> Result<bool, ReplyError> {
        while !bytes.is_empty() {
            let kind = *self.line.first().unwrap_or(&bytes[0]);
            let max_length = match kind {
                b'+' | b'-' | b'(' => MAX_STRING_LENGTH,
                b':' | b'$' | b'*' | b'_' | b'#' | b',' | b'!' | b'=' | b'%' | b'~' | b'|'
                | b'>' => MAX_NUMBER_LINE,
                other => return Err(ReplyError::Type(other)),
            };
            let length = memchr(b'\n', bytes).map_or(bytes.len(), |end| end + 1);
            if self.line.len() + length > max_length {
                return Err(ReplyError::Line);
            }
            let (part, rest) = bytes.split_at(length);
            self.line.extend_from_slice(part);
            *bytes = rest;
            if self.line.ends_with(b"\r\n") {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Parses the complete line in `self.line`. Returns `None` if it is a header whose string or
    /// elements are still to come.
    fn read_line(&mut self) -> Result<Option<Value>, ReplyError> {
        let kind = self.line[0];
        let text = &self.line[1..self.line.len() - 2];
        let value = match kind {
            b'+' => Value::Simple(lossy(text)),
            b'-' => Value::Error(ErrorReply::new(lossy(text))),
            b':' => Value::Integer(number(text).ok_or(ReplyError::Number)?),
            b',' => Value::Double(number(text).ok_or(ReplyError::Number)?),
            b'(' => Value::BigNumber(big_number(text).ok_or(ReplyError::Number)?),
            b'#' => match text {
                b"t" => Value::Boolean(true),
                b"f" => Value::Boolean(false),
                _ => return Err(ReplyError::Number),
            },
            b'_' => Value::Null,
            b'$' | b'*' if text == b"-1" => Value::Null,
            b'$' | b'!' | b'=' => {
                let length = number::<usize>(text).filter(|length| *length <= MAX_STRING_LENGTH);
                let missing = length.ok_or(ReplyError::StringLength)? + 2;
                let bytes = Vec::with_capacity(missing.min(MAX_RESERVED));
                self.string = Some(PartialString { kind, bytes, missing });
                return Ok(None);
            }
            _ => {
                let count = number::<usize>(text).filter(|count| *count <= MAX_ELEMENTS);
                return self.begin(kind, count.ok_or(ReplyError::Elements)?);
            }
        };
        Ok(Some(value))
    }

    /// Starts parsing an aggregate of `count` entries. An empty aggregate is returned immediately.
    fn begin(&mut self, kind: u8, count: usize) -> Result<Option<Value>, ReplyError> {
        let missing = match kind {
            b'%' => count * 2,
            // The attribute pairs are followed by one more element, the reply that they describe.
            b'|' => count * 2 + 1,
            _ => count,
        };
        let frame = Frame { kind, values: Vec::new(), missing };
        if missing == 0 {
            return frame.finish().map(Some);
        }
        if self.frames.len() == MAX_DEPTH {
            return Err(ReplyError::Depth);
        }
        self.frames.push(frame);
        Ok(None)
    }

    /// Moves the rest of a string from `bytes` to `self.string`. Returns the string if it is
    /// complete.
    fn take_string(&mut self, bytes: &mut &[u8]) -> Result<Option<Value>, ReplyError> {
        let Some(string) = &mut self.string else { return Ok(None) };
        let (part, rest) = bytes.split_at(string.missing.min(bytes.len()));
        string.bytes.extend_from_slice(part);
        string.missing -= part.len();
        *bytes = rest;
        if string.missing > 0 {
            return Ok(None);
        }
        self.string.take().map(PartialString::finish).transpose()
    }

    /// Adds a value to the innermost unfinished aggregate. Returns the whole reply if this
    /// completes it.
    fn add(&mut self, mut value: Value) -> Result<Option<Value>, ReplyError> {
        while let Some(mut frame) = self.frames.pop() {
            frame.values.push(value);
            frame.missing -= 1;
            if frame.missing > 0 {
                self.frames.push(frame);
                return Ok(None);
            }
            value = frame.finish()?;
        }
        Ok(Some(value))
    }
}

impl PartialString {
    fn finish(self) -> Result<Value, ReplyError> {
        let mut bytes = self.bytes;
        if !bytes.ends_with(b"\r\n") {
            return Err(ReplyError::StringEnd);
        }
        bytes.truncate(bytes.len() - 2);
        Ok(match self.kind {
            b'!' => Value::Error(ErrorReply::new(lossy(&bytes))),
            b'=' => {
                let text = lossy(&bytes);
                let (format, text) = text.split_once(':').ok_or(ReplyError::Format)?;
                Value::Verbatim { format: format.to_owned(), text: text.to_owned() }
            }
            _ => Value::Bulk(bytes),
        })
    }
}

impl Frame {
    fn finish(self) -> Result<Value, ReplyError> {
        let mut values = self.values.into_iter();
        Ok(match self.kind {
            b'%' => Value::Map(pairs(values)),
            b'~' => Value::Set(values.collect()),
            b'|' => {
                let data = Box::new(values.next_back().unwrap_or_default());
                Value::Attribute { data, attributes: pairs(values) }
            }
            b'>' => {
                let kind = match values.next() {
                    Some(Value::Simple(kind)) => kind,
                    Some(Value::Bulk(kind)) => lossy(&kind),
                    _ => return Err(ReplyError::Kind),
                };
                Value::Push { kind, data: values.collect() }
            }
            _ => Value::Array(values.collect()),
        })
    }
}

fn pairs(mut values: impl Iterator<Item = Value>) -> Vec<(Value, Value)> {
    std::iter::from_fn(|| values.next().zip(values.next())).collect()
}

fn lossy(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}

fn number<N: std::str::FromStr>(text: &[u8]) -> Option<N> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn big_number(text: &[u8]) -> Option<String> {
    let digits = text.strip_prefix(b"-").or(text.strip_prefix(b"+")).unwrap_or(text);
    let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    is_number.then(|| lossy(text))
}
