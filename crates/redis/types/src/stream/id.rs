//! Stream entry IDs, which consist of a millisecond timestamp and a sequence number within that
//! millisecond.
//!
//! ```text
//!  1526919030474-55    a complete ID
//!  1526919030474       the first or last ID in that millisecond, depending on the command
//!  (1526919030474-55   an exclusive range bound
//!  -  +                the minimum and maximum IDs, as range bounds
//! ```

use std::fmt;

/// The ID of a stream entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    pub millis: u64,
    pub sequence: u64,
}

/// An error from parsing a stream ID argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    #[error("Invalid stream ID specified as stream command argument")]
    Invalid,
    /// The exclusive start of a range is the maximum ID, so no ID can follow it.
    #[error("invalid start ID for the interval")]
    Start,
    /// The exclusive end of a range is the minimum ID, so no ID can precede it.
    #[error("invalid end ID for the interval")]
    End,
}

impl StreamId {
    pub const MIN: StreamId = StreamId { millis: 0, sequence: 0 };
    pub const MAX: StreamId = StreamId { millis: u64::MAX, sequence: u64::MAX };
    /// Length of a stored id, in bytes.
    pub(super) const LENGTH: usize = 16;

    pub const fn new(millis: u64, sequence: u64) -> StreamId {
        StreamId { millis, sequence }
    }

    /// Adds signed deltas to both parts of the ID, wrapping on overflow.
    pub(super) fn wrapping_add_signed(self, millis: i64, sequence: i64) -> StreamId {
        StreamId {
            millis: self.millis.wrapping_add_signed(millis),
            sequence: self.sequence.wrapping_add_signed(sequence),
        }
    }

    /// Returns the next higher ID, or `None` if this is the maximum.
    pub fn next(self) -> Option<StreamId> {
        match self.sequence.checked_add(1) {
            Some(sequence) => Some(StreamId { sequence, ..self }),
            None => self.millis.checked_add(1).map(|millis| StreamId::new(millis, 0)),
        }
    }

    /// Returns the next lower ID, or `None` if this is the minimum.
    pub fn previous(self) -> Option<StreamId> {
        match self.sequence.checked_sub(1) {
            Some(sequence) => Some(StreamId { sequence, ..self }),
            None => self.millis.checked_sub(1).map(|millis| StreamId::new(millis, u64::MAX)),
        }
    }

    /// Parses a stream ID, using `default_sequence` as the default if the text contains only
    /// milliseconds.
    ///
    /// # Errors
    /// Returns [`IdError::Invalid`] if the text is malformed or is `-` or `+`.
    pub fn parse(text: &[u8], default_sequence: u64) -> Result<StreamId, IdError> {
        let id = match text.iter().position(|byte| *byte == b'-') {
            None => {
                parse_number(text).map(|millis| StreamId { millis, sequence: default_sequence })
            }
            Some(dash) => parse_number(&text[..dash])
                .zip(parse_number(&text[dash + 1..]))
                .map(|(millis, sequence)| StreamId { millis, sequence }),
        };
        id.ok_or(IdError::Invalid)
    }

    /// Like [`parse`](StreamId::parse), but also accepts `-` and `+` for the minimum and maximum
    /// IDs.
    ///
    /// # Errors
    /// Returns [`IdError::Invalid`] if the text is malformed.
    pub fn parse_bound(text: &[u8], default_sequence: u64) -> Result<StreamId, IdError> {
        match text {
            b"-" => Ok(StreamId::MIN),
            b"+" => Ok(StreamId::MAX),
            text => StreamId::parse(text, default_sequence),
        }
    }

    /// Parses the start of a range into an inclusive bound.
    ///
    /// # Errors
    /// Returns [`IdError::Invalid`] if the text is malformed, or [`IdError::Start`] if it is an
    /// exclusive bound at the maximum ID.
    pub fn parse_start(text: &[u8]) -> Result<StreamId, IdError> {
        match text {
            [b'(', excluded @ ..] if !excluded.is_empty() => {
                StreamId::parse(excluded, 0)?.next().ok_or(IdError::Start)
            }
            text => StreamId::parse_bound(text, 0),
        }
    }

    /// Parses the end of a range into an inclusive bound.
    ///
    /// # Errors
    /// Returns [`IdError::Invalid`] if the text is malformed, or [`IdError::End`] if it is an
    /// exclusive bound at the minimum ID.
    pub fn parse_end(text: &[u8]) -> Result<StreamId, IdError> {
        match text {
            [b'(', excluded @ ..] if !excluded.is_empty() => {
                StreamId::parse(excluded, u64::MAX)?.previous().ok_or(IdError::End)
            }
            text => StreamId::parse_bound(text, u64::MAX),
        }
    }

    /// Decodes the ID at the start of `bytes` and returns it with the remaining bytes.
    pub(super) fn decode(bytes: &[u8]) -> Option<(StreamId, &[u8])> {
        let (millis, rest) = bytes.split_first_chunk()?;
        let (sequence, rest) = rest.split_first_chunk()?;
        Some((StreamId::new(u64::from_le_bytes(*millis), u64::from_le_bytes(*sequence)), rest))
    }

    pub(super) fn encode(self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.millis.to_le_bytes());
        into.extend_from_slice(&self.sequence.to_le_bytes());
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis, self.sequence)
    }
}

/// Parses a part of an id. Unlike other integers, it may have leading spaces, a plus sign and
/// leading zeros, as in Redis.
pub(super) fn parse_number(text: &[u8]) -> Option<u64> {
    let text = text.trim_ascii_start();
    let digits = text.strip_prefix(b"+").unwrap_or(text);
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0u64, |sum, byte| {
        let digit = byte.is_ascii_digit().then(|| u64::from(byte - b'0'))?;
        sum.checked_mul(10)?.checked_add(digit)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(millis: u64, sequence: u64) -> StreamId {
        StreamId::new(millis, sequence)
    }

    #[test]
    fn texts_of_ids() {
        assert_eq!(StreamId::parse(b"5-3", 9), Ok(id(5, 3)));
        assert_eq!(StreamId::parse(b"5", 9), Ok(id(5, 9)));
        assert_eq!(StreamId::parse(b" 005-+3", 9), Ok(id(5, 3)));
        let highest = b"18446744073709551615-18446744073709551615";
        assert_eq!(StreamId::parse(highest, 0), Ok(StreamId::MAX));
        assert_eq!(StreamId::MAX.to_string().as_bytes(), highest);
        let others: [&[u8]; 10] = [
            b"",
            b"-",
            b"+",
            b"5-",
            b"-5",
            b"x",
            b"5-x",
            b"5-*",
            b"5-3-1",
            b"18446744073709551616",
        ];
        for text in others {
            assert_eq!(StreamId::parse(text, 0), Err(IdError::Invalid), "{}", text.escape_ascii());
        }
    }

    #[test]
    fn ends_of_ranges() {
        assert_eq!(StreamId::parse_start(b"-"), Ok(StreamId::MIN));
        assert_eq!(StreamId::parse_end(b"+"), Ok(StreamId::MAX));
        assert_eq!(StreamId::parse_start(b"5"), Ok(id(5, 0)));
        assert_eq!(StreamId::parse_end(b"5"), Ok(id(5, u64::MAX)));
        assert_eq!(StreamId::parse_start(b"(5-3"), Ok(id(5, 4)));
        assert_eq!(StreamId::parse_end(b"(5-0"), Ok(id(4, u64::MAX)));
        assert_eq!(StreamId::parse_start(b"("), Err(IdError::Invalid));
        assert_eq!(StreamId::parse_start(b"(-"), Err(IdError::Invalid));
        assert_eq!(StreamId::parse_end(b"(0-0"), Err(IdError::End));
        let highest = format!("({}", StreamId::MAX);
        assert_eq!(StreamId::parse_start(highest.as_bytes()), Err(IdError::Start));
    }

    #[test]
    fn neighbours() {
        for one in [id(0, 0), id(0, 5), id(3, u64::MAX)] {
            assert_eq!(one.next().and_then(StreamId::previous), Some(one));
        }
        assert_eq!(StreamId::MAX.next(), None);
        assert_eq!(StreamId::MIN.previous(), None);
    }
}
