//! Splits a complete reply into tokens without copying it.
//!
//! ```text
//!  *2\r\n $2\r\nhi\r\n :7\r\n   ─▶   Array(2), Bulk("hi"), Integer(7)
//! ```

use memchr::memchr;

/// One token of a reply: a scalar, or the header of an array, map or set, whose elements follow as
/// further tokens.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Part<'a> {
    Null,
    Simple(&'a [u8]),
    Error(&'a [u8]),
    Integer(i64),
    Bulk(&'a [u8]),
    Double(f64),
    Boolean(bool),
    /// The decimal digits of an arbitrary-precision integer.
    BigNumber(&'a [u8]),
    Verbatim {
        format: &'a [u8],
        text: &'a [u8],
    },
    /// An array header with the number of elements that follow.
    Array(usize),
    /// A map header with the number of key-value pairs that follow.
    Map(usize),
    /// A set header with the number of elements that follow.
    Set(usize),
}

impl<'a> Part<'a> {
    /// Consumes the next token from `bytes`. Returns `None` if it is incomplete or invalid, or if
    /// it is a push message or attribute, which no command returns.
    #[inline]
    pub fn take(bytes: &mut &'a [u8]) -> Option<Part<'a>> {
        let (kind, rest) = bytes.split_first()?;
        let end = memchr(b'\n', rest)?;
        let line = rest[..end].strip_suffix(b"\r")?;
        *bytes = &rest[end + 1..];
        Some(match kind {
            b'$' | b'*' if line == b"-1" => Part::Null,
            b'$' => Part::Bulk(take_string(line, bytes)?),
            b':' => Part::Integer(number(line)?),
            b'+' => Part::Simple(line),
            b'-' => Part::Error(line),
            b'*' => Part::Array(number(line)?),
            b'%' => Part::Map(number(line)?),
            b'~' => Part::Set(number(line)?),
            b'_' => Part::Null,
            b',' => Part::Double(number(line)?),
            b'#' if line == b"t" => Part::Boolean(true),
            b'#' if line == b"f" => Part::Boolean(false),
            b'(' => Part::BigNumber(line),
            b'!' => Part::Error(take_string(line, bytes)?),
            b'=' => {
                let (format, text) = take_string(line, bytes)?.split_at_checked(3)?;
                Part::Verbatim { format, text: text.strip_prefix(b":")? }
            }
            _ => return None,
        })
    }
}

/// Consumes a string from `bytes`, given its `length` as decimal text.
fn take_string<'a>(length: &[u8], bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (text, rest) = bytes.split_at_checked(number(length)?)?;
    *bytes = rest.strip_prefix(b"\r\n")?;
    Some(text)
}

fn number<N: std::str::FromStr>(text: &[u8]) -> Option<N> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
