//! Splits a complete reply into tokens without copying it.
//!
//! ```text
//!  *2\r\n $2\r\nhi\r\n :7\r\n   ─▶   Array(2), Bulk("hi"), Integer(7)
//! ```

use memchr::memchr;

/// One token of a reply: a scalar, or the header of an array, map or set, whose elements follow as
/// further tokens.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ReplyToken<'a> {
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

impl<'a> ReplyToken<'a> {
    /// Consumes the next token from `bytes`. Returns `None` if it is incomplete or invalid, or if
    /// it is a push message or attribute, which no command returns.
    #[inline]
    pub fn parse_next(bytes: &mut &'a [u8]) -> Option<ReplyToken<'a>> {
        let (kind, rest) = bytes.split_first()?;
        let end = memchr(b'\n', rest)?;
        let line = rest[..end].strip_suffix(b"\r")?;
        *bytes = &rest[end + 1..];
        Some(match kind {
            b'$' | b'*' if line == b"-1" => ReplyToken::Null,
            b'$' => ReplyToken::Bulk(take_string(line, bytes)?),
            b':' => ReplyToken::Integer(number(line)?),
            b'+' => ReplyToken::Simple(line),
            b'-' => ReplyToken::Error(line),
            b'*' => ReplyToken::Array(number(line)?),
            b'%' => ReplyToken::Map(number(line)?),
            b'~' => ReplyToken::Set(number(line)?),
            b'_' => ReplyToken::Null,
            b',' => ReplyToken::Double(number(line)?),
            b'#' if line == b"t" => ReplyToken::Boolean(true),
            b'#' if line == b"f" => ReplyToken::Boolean(false),
            b'(' => ReplyToken::BigNumber(line),
            b'!' => ReplyToken::Error(take_string(line, bytes)?),
            b'=' => {
                let (format, text) = take_string(line, bytes)?.split_at_checked(3)?;
                ReplyToken::Verbatim { format, text: text.strip_prefix(b":")? }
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
