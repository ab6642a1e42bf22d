//! Reads a complete reply part by part, without a copy.
//!
//! ```text
//!  *2\r\n $2\r\nhi\r\n :7\r\n   ─▶   Array(2), Bulk("hi"), Integer(7)
//! ```

use memchr::memchr;

/// A scalar, or the header of an array, a map or a set. Its elements follow as further parts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Part<'a> {
    Null,
    Simple(&'a [u8]),
    Error(&'a [u8]),
    Integer(i64),
    Bulk(&'a [u8]),
    Double(f64),
    Boolean(bool),
    /// The digits of an integer of any length.
    BigNumber(&'a [u8]),
    Verbatim {
        format: &'a [u8],
        text: &'a [u8],
    },
    /// The number of elements.
    Array(usize),
    /// The number of pairs.
    Map(usize),
    /// The number of elements.
    Set(usize),
}

impl<'a> Part<'a> {
    /// Removes the first part from `bytes`. Returns `None` if it is incomplete or invalid, and for
    /// push messages and attributes, which no command returns.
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

/// Removes a string from `bytes`. `length` is the text of its length.
fn take_string<'a>(length: &[u8], bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (text, rest) = bytes.split_at_checked(number(length)?)?;
    *bytes = rest.strip_prefix(b"\r\n")?;
    Some(text)
}

fn number<N: std::str::FromStr>(text: &[u8]) -> Option<N> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
