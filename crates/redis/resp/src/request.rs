//! Parses requests that arrive in any number of parts.
//!
//! ```text
//!  *2\r\n $3\r\n GET\r\n $4\r\n name\r\n        an array of bulk strings
//!  ▲       ▲     ▲
//!  start   │     └ a word's bytes, used where they stand
//!          └ its length
//!  GET name\r\n                                 or a line of words
//! ```
//!
//! # Invariants
//! - Parsed parts are not parsed again: a request that arrives byte by byte costs no more than a
//!   complete one.
//! - No memory is allocated for data that was only announced.
//! - Positions are relative to the start of the request, so its bytes may be moved.

use memchr::memchr;

use super::args::{Args, Range};
use super::inline;

/// Maximum length of a line that announces a count or a length, in bytes.
const MAX_HEADER_LINE: usize = 64 << 10;
/// Number of words for which memory is kept between requests.
const RANGES_KEPT: usize = 1024;

/// The limits of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of words.
    pub arguments: usize,
    /// Maximum length of a word, in bytes.
    pub bulk: usize,
    /// Maximum length of an inline request, in bytes.
    pub inline: usize,
    /// Determines the text of errors.
    pub caller: Caller,
}

/// Whether the client has logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The client has logged in, or needs no password.
    Known,
    /// The client must log in first.
    Unknown,
}

impl Limits {
    /// The limits before the login, which are sufficient for `HELLO` and `AUTH`.
    pub const UNAUTHENTICATED: Limits =
        Limits { arguments: 10, bulk: 16 << 10, inline: 16 << 10, caller: Caller::Unknown };
    /// The limits of commands that a server has already accepted: the highest that it can have.
    pub const REPLAYED: Limits = Limits {
        arguments: i32::MAX as usize,
        bulk: 2 << 30,
        inline: 64 << 20,
        caller: Caller::Known,
    };
}

/// An invalid request. The server must close the connection, as the start of the next request is
/// unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The number of words is invalid or too large.
    #[error("invalid multibulk length")]
    Count,
    /// The number of words is too large before the login.
    #[error("unauthenticated multibulk length")]
    UnauthenticatedCount,
    /// The length of a word is invalid or too large.
    #[error("invalid bulk length")]
    Length,
    /// The length of a word is too large before the login.
    #[error("unauthenticated bulk length")]
    UnauthenticatedLength,
    /// A word does not begin with its length.
    #[error("expected '$', got '{}'", (*.0 as char).escape_default())]
    Word(u8),
    /// The line with the number of words is too long.
    #[error("too big mbulk count string")]
    CountLine,
    /// The line with the length of a word is too long.
    #[error("too big bulk count string")]
    LengthLine,
    /// The inline request is too long.
    #[error("too big inline request")]
    InlineLine,
    /// A quote is not closed.
    #[error("unbalanced quotes in request")]
    Quotes,
    /// The line contains control characters, as a TLS handshake does. The bytes after it could be
    /// mistaken for commands.
    #[error("binary data instead of a command; if the client uses TLS, connect it to tls-port")]
    Binary,
}

/// The result of parsing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// A request with this length in bytes. [`Decoder::args`] returns its words, of which there may
    /// be none.
    Request(usize),
    /// The request is incomplete.
    Incomplete,
}

/// Parses requests.
#[derive(Debug, Default)]
pub struct Decoder {
    /// Number of words that the request still lacks. 0 at the start of a request.
    left: usize,
    /// The length of the word at `at`, if only a part of it has arrived.
    announced: Option<usize>,
    /// The position up to which the request is parsed.
    at: usize,
    ranges: Vec<Range>,
    /// The words of an inline request, without quotes and escapes.
    line: Vec<u8>,
}

impl Decoder {
    /// Parses the request at the beginning of `bytes`. After [`Decoded::Incomplete`], `bytes` must
    /// begin with the same bytes as before.
    pub fn decode(&mut self, bytes: &[u8], limits: &Limits) -> Result<Decoded, ProtocolError> {
        if self.left == 0 {
            match bytes.first() {
                None => return Ok(Decoded::Incomplete),
                Some(b'*') => {
                    if !self.begin(bytes, limits)? {
                        return Ok(Decoded::Incomplete);
                    }
                }
                Some(_) => return self.decode_line(bytes, limits),
            }
        }
        while self.left > 0 {
            let length = match self.announced.take() {
                None => self.word_length(bytes, limits)?,
                announced => announced,
            };
            let Some(length) = length else { return Ok(Decoded::Incomplete) };
            let end = self.at + length + 2;
            if bytes.len() < end {
                self.announced = Some(length);
                return Ok(Decoded::Incomplete);
            }
            self.ranges.push((self.at as u32, length as u32));
            self.at = end;
            self.left -= 1;
        }
        Ok(Decoded::Request(std::mem::take(&mut self.at)))
    }

    /// The words of the request that was parsed last, at the beginning of `bytes`.
    #[inline]
    pub fn args<'a>(&'a self, bytes: &'a [u8]) -> Args<'a> {
        let bytes = if self.line.is_empty() { bytes } else { &self.line };
        Args::new(bytes, &self.ranges)
    }

    /// The positions of the words of the request that was parsed last.
    pub(super) fn ranges(&self) -> &[Range] {
        &self.ranges
    }

    /// Whether the request that was parsed last is an inline request.
    pub(super) fn is_line(&self) -> bool {
        !self.line.is_empty()
    }

    /// Discards an incomplete request: the next bytes begin with a new one.
    pub fn restart(&mut self) {
        self.left = 0;
        self.announced = None;
        self.at = 0;
        self.reset();
    }

    /// The minimum length of the incomplete request in bytes, if it has announced a word.
    pub fn expected(&self) -> Option<usize> {
        self.announced.map(|length| self.at + length + 2)
    }

    /// Frees memory that only an unusually large request needed.
    fn reset(&mut self) {
        self.ranges.clear();
        self.ranges.shrink_to(RANGES_KEPT);
        self.line.clear();
    }

    /// Parses the number of words.
    fn begin(&mut self, bytes: &[u8], limits: &Limits) -> Result<bool, ProtocolError> {
        let (count, line_length) = match line_at(bytes, 1) {
            Line::Number { number, length } => (number, length),
            Line::Incomplete => return Ok(false),
            Line::Invalid => return Err(ProtocolError::Count),
            Line::TooLong => return Err(ProtocolError::CountLine),
        };
        self.reset();
        self.at = 1 + line_length + 2;
        let count = usize::try_from(count).unwrap_or(0);
        if count > limits.arguments {
            return Err(match limits.caller {
                Caller::Known => ProtocolError::Count,
                Caller::Unknown => ProtocolError::UnauthenticatedCount,
            });
        }
        self.left = count;
        Ok(true)
    }

    #[inline(always)]
    fn word_length(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
    ) -> Result<Option<usize>, ProtocolError> {
        match bytes.get(self.at) {
            None => return Ok(None),
            Some(b'$') => {}
            Some(other) => return Err(ProtocolError::Word(*other)),
        }
        let (number, line_length) = match line_at(bytes, self.at + 1) {
            Line::Number { number, length } => (number, length),
            Line::Incomplete => return Ok(None),
            Line::Invalid => return Err(ProtocolError::Length),
            Line::TooLong => return Err(ProtocolError::LengthLine),
        };
        let Ok(length) = usize::try_from(number) else { return Err(ProtocolError::Length) };
        if length > limits.bulk {
            return Err(match limits.caller {
                Caller::Known => ProtocolError::Length,
                Caller::Unknown => ProtocolError::UnauthenticatedLength,
            });
        }
        self.at += 1 + line_length + 2;
        Ok(Some(length))
    }

    fn decode_line(&mut self, bytes: &[u8], limits: &Limits) -> Result<Decoded, ProtocolError> {
        let found = memchr(b'\n', &bytes[self.at..]);
        let arrived = &bytes[self.at..found.map_or(bytes.len(), |found| self.at + found)];
        let is_binary = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
        if arrived.iter().position(is_binary).is_some_and(|at| self.at + at <= limits.inline) {
            return Err(ProtocolError::Binary);
        }
        let Some(found) = found else {
            self.at = bytes.len();
            return if self.at > limits.inline {
                Err(ProtocolError::InlineLine)
            } else {
                Ok(Decoded::Incomplete)
            };
        };
        let end = std::mem::take(&mut self.at) + found;
        if end > limits.inline {
            return Err(ProtocolError::InlineLine);
        }
        self.reset();
        let line = bytes[..end].strip_suffix(b"\r").unwrap_or(&bytes[..end]);
        let ranges = &mut self.ranges;
        let text = &mut self.line;
        inline::split(line, |word| {
            ranges.push((text.len() as u32, word.len() as u32));
            text.extend_from_slice(word);
        })
        .map_err(|_| ProtocolError::Quotes)?;
        if ranges.len() > limits.arguments {
            return Err(ProtocolError::Count);
        }
        // Makes `line` non-empty, which marks an inline request.
        text.push(b'\n');
        Ok(Decoded::Request(end + 1))
    }
}

/// A line that should hold a count or a length.
enum Line {
    Number {
        number: i64,
        /// Bytes, without the end of the line.
        length: usize,
    },
    Incomplete,
    Invalid,
    TooLong,
}

/// The line that begins at `start`.
#[inline(always)]
fn line_at(bytes: &[u8], start: usize) -> Line {
    let digit = |byte: u8| i64::from(byte - b'0');
    let rest = bytes.get(start..).unwrap_or_default();
    // Most of these lines have one or two digits.
    let (number, length) = match *rest {
        [ones @ b'0'..=b'9', b'\r', _, ..] => (digit(ones), 1),
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', _, ..] => {
            (10 * digit(tens) + digit(ones), 2)
        }
        _ => return any_line(rest),
    };
    Line::Number { number, length }
}

/// As [`line_at`], for a line of any length at the beginning of `rest`.
#[inline(always)]
fn any_line(rest: &[u8]) -> Line {
    let short = rest.iter().take(8).position(|byte| *byte == b'\r');
    match short.or_else(|| memchr(b'\r', &rest[..rest.len().min(MAX_HEADER_LINE)])) {
        Some(length) if length + 1 < rest.len() => {
            number(&rest[..length]).map_or(Line::Invalid, |number| Line::Number { number, length })
        }
        None if rest.len() > MAX_HEADER_LINE => Line::TooLong,
        _ => Line::Incomplete,
    }
}

/// Parses a decimal number without a plus sign or spaces.
#[inline]
fn number(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || digits.len() > 18 {
        return None;
    }
    let mut value: i64 = 0;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        value = value * 10 + i64::from(digit - b'0');
    }
    Some(if negative { -value } else { value })
}
