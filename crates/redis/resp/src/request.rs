//! Incrementally parses requests, which may arrive split into arbitrary chunks.
//!
//! A request is either an array of bulk strings or an inline line of text. For an array, the
//! decoder records only the offset and length of each argument, so the arguments are used in place
//! without being copied.
//!
//! ```text
//!  *2\r\n $3\r\n GET\r\n $4\r\n name\r\n        an array of bulk strings
//!  ▲       ▲     ▲
//!  start   │     └ argument bytes, borrowed without copying
//!          └ argument length
//!  GET name\r\n                                 an inline request
//! ```
//!
//! # Invariants
//! - Input is not parsed twice, so a request that arrives byte by byte costs no more than one that
//!   arrives whole.
//! - No memory is allocated for data that has been declared but not received.
//! - Offsets are relative to the start of the request, so the caller may move its bytes between
//!   calls.

use memchr::memchr;

use super::args::{Args, ArgumentRange};
use super::inline;

/// Maximum length in bytes of a header line that declares a count or a length.
const MAX_HEADER_LINE: usize = 64 << 10;
/// Number of arguments for which the decoder retains capacity between requests.
const RANGES_KEPT: usize = 1024;

/// Size limits that the decoder enforces on each request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of arguments, including the command name.
    pub arguments: usize,
    /// Maximum length of one argument, in bytes.
    pub bulk: usize,
    /// Maximum length of an inline request, in bytes.
    pub inline: usize,
    /// Whether the client is authenticated, which selects the error message for an exceeded limit.
    pub caller: LoginStatus,
}

/// Whether the client has logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginStatus {
    /// The client has logged in, or needs no password.
    Known,
    /// The client must log in first.
    Unknown,
}

impl Limits {
    /// The limits for unauthenticated clients, which are sufficient for `HELLO` and `AUTH`.
    pub const UNAUTHENTICATED: Limits =
        Limits { arguments: 10, bulk: 16 << 10, inline: 16 << 10, caller: LoginStatus::Unknown };
    /// The limits for replaying commands that a server has already accepted. These are the highest
    /// values that any server can be configured with.
    pub const REPLAYED: Limits = Limits {
        arguments: i32::MAX as usize,
        bulk: 2 << 30,
        inline: 64 << 20,
        caller: LoginStatus::Known,
    };
}

/// A malformed request. The server must close the connection, because it cannot tell where the next
/// request starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The argument count is invalid or too large.
    #[error("invalid multibulk length")]
    Count,
    /// The argument count exceeds the limit for unauthenticated clients.
    #[error("unauthenticated multibulk length")]
    UnauthenticatedCount,
    /// An argument's length is invalid or too large.
    #[error("invalid bulk length")]
    Length,
    /// An argument's length exceeds the limit for unauthenticated clients.
    #[error("unauthenticated bulk length")]
    UnauthenticatedLength,
    /// An argument does not start with a `$` length header.
    #[error("expected '$', got '{}'", (*.0 as char).escape_default())]
    Word(u8),
    /// The line that declares the argument count is too long.
    #[error("too big mbulk count string")]
    CountLine,
    /// The line that declares an argument's length is too long.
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

/// The result of trying to parse one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeOutcome {
    /// A complete request of this many bytes. [`Decoder::args`] returns its argument list, which
    /// may be empty.
    Request(usize),
    /// The request is incomplete.
    Incomplete,
}

/// An incremental parser for client requests.
#[derive(Debug, Default)]
pub struct Decoder {
    /// Number of arguments still to be parsed in the current request, or 0 between requests.
    left: usize,
    /// The declared length of the argument at offset `at`, if it has only partly arrived.
    announced: Option<usize>,
    /// The byte offset up to which the current request has been parsed.
    at: usize,
    ranges: Vec<ArgumentRange>,
    /// The arguments of an inline request, after removing quotes and resolving escapes.
    line: Vec<u8>,
}

impl Decoder {
    /// Parses the request at the beginning of `bytes`. After [`DecodeOutcome::Incomplete`], `bytes`
    /// must begin with the same bytes as before.
    pub fn decode(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
    ) -> Result<DecodeOutcome, ProtocolError> {
        if self.left == 0 {
            match bytes.first() {
                None => return Ok(DecodeOutcome::Incomplete),
                Some(b'*') => {
                    if !self.begin(bytes, limits)? {
                        return Ok(DecodeOutcome::Incomplete);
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
            let Some(length) = length else { return Ok(DecodeOutcome::Incomplete) };
            let end = self.at + length + 2;
            if bytes.len() < end {
                self.announced = Some(length);
                return Ok(DecodeOutcome::Incomplete);
            }
            self.ranges.push((self.at as u32, length as u32));
            self.at = end;
            self.left -= 1;
        }
        Ok(DecodeOutcome::Request(std::mem::take(&mut self.at)))
    }

    /// Returns the arguments of the most recently parsed request, which must be at the start of
    /// `bytes`.
    #[inline]
    pub fn args<'a>(&'a self, bytes: &'a [u8]) -> Args<'a> {
        let bytes = if self.line.is_empty() { bytes } else { &self.line };
        Args::new(bytes, &self.ranges)
    }

    /// Returns the offset and length of each argument in the most recently parsed request.
    pub(super) fn argument_ranges(&self) -> &[ArgumentRange] {
        &self.ranges
    }

    /// Returns whether the most recently parsed request was an inline request.
    pub(super) fn is_inline(&self) -> bool {
        !self.line.is_empty()
    }

    /// Discards any partially parsed request, so that the next input is treated as the start of a
    /// new one.
    pub fn restart(&mut self) {
        self.left = 0;
        self.announced = None;
        self.at = 0;
        self.reset();
    }

    /// Returns a lower bound on the incomplete request's length in bytes, if the length of its
    /// pending argument is known.
    pub fn min_request_length(&self) -> Option<usize> {
        self.announced.map(|length| self.at + length + 2)
    }

    /// Clears the parsed arguments and releases excess capacity left by an unusually large request.
    fn reset(&mut self) {
        self.ranges.clear();
        self.ranges.shrink_to(RANGES_KEPT);
        self.line.clear();
    }

    /// Parses the array header that holds the argument count. Returns `false` if it is incomplete.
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
                LoginStatus::Known => ProtocolError::Count,
                LoginStatus::Unknown => ProtocolError::UnauthenticatedCount,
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
                LoginStatus::Known => ProtocolError::Length,
                LoginStatus::Unknown => ProtocolError::UnauthenticatedLength,
            });
        }
        self.at += 1 + line_length + 2;
        Ok(Some(length))
    }

    fn decode_line(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
    ) -> Result<DecodeOutcome, ProtocolError> {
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
                Ok(DecodeOutcome::Incomplete)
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
        inline::split_arguments(line, |word| {
            ranges.push((text.len() as u32, word.len() as u32));
            text.extend_from_slice(word);
        })
        .map_err(|_| ProtocolError::Quotes)?;
        if ranges.len() > limits.arguments {
            return Err(ProtocolError::Count);
        }
        // Append a newline so that `line` is never empty, because a non-empty `line` is what marks
        // a request as inline.
        text.push(b'\n');
        Ok(DecodeOutcome::Request(end + 1))
    }
}

/// The result of parsing a header line that should contain a count or a length.
enum Line {
    Number {
        number: i64,
        /// Length of the number's text in bytes, excluding the CRLF.
        length: usize,
    },
    Incomplete,
    Invalid,
    TooLong,
}

/// Parses the count or length on the header line at offset `start`.
#[inline(always)]
fn line_at(bytes: &[u8], start: usize) -> Line {
    let digit = |byte: u8| i64::from(byte - b'0');
    let rest = bytes.get(start..).unwrap_or_default();
    // Fast path: most counts and lengths have only one or two digits.
    let (number, length) = match *rest {
        [ones @ b'0'..=b'9', b'\r', _, ..] => (digit(ones), 1),
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', _, ..] => {
            (10 * digit(tens) + digit(ones), 2)
        }
        _ => return any_line(rest),
    };
    Line::Number { number, length }
}

/// Parses a header line of any length at the start of `rest`. This is the slow path of [`line_at`].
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
