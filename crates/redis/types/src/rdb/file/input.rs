//! Reads an RDB file sequentially while computing its checksum.
//!
//! Memory is allocated only for bytes that have actually been read, never for a length that the
//! file declares.

use std::io::{BufRead, ErrorKind};

use super::RdbError;
use crate::rdb::crc64;
use crate::rdb::string::{Reader, StringEncoding};

/// Before the capture buffer is reused for the next value, its capacity is reduced to at most this
/// many bytes.
const SPARE_CAPACITY: usize = 1 << 20;
/// Maximum size of an encoded length field, in bytes.
const LONGEST_LENGTH: usize = 9;

pub(super) struct RdbInput<R> {
    from: R,
    offset: u64,
    checksum: u64,
    /// The bytes captured since the last call to [`start_capture`](RdbInput::start_capture).
    kept: Vec<u8>,
    /// How many more bytes may be captured. `None` if capturing is off or the limit was exceeded.
    room: Option<usize>,
}

impl<R: BufRead> RdbInput<R> {
    pub(super) fn new(source: R) -> RdbInput<R> {
        RdbInput { from: source, offset: 0, checksum: 0, kept: Vec::new(), room: None }
    }

    pub(super) fn into_inner(self) -> R {
        self.from
    }

    /// Returns the number of bytes read so far.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the checksum of all bytes read so far.
    pub(super) fn checksum(&self) -> u64 {
        self.checksum
    }

    /// Starts capturing up to `max_bytes` bytes of input, to be retrieved with
    /// [`finish_capture`](RdbInput::finish_capture).
    pub(super) fn start_capture(&mut self, max_bytes: usize) {
        self.kept.clear();
        self.kept.shrink_to(SPARE_CAPACITY);
        self.room = Some(max_bytes);
    }

    /// Inserts `bytes` at the front of the capture buffer.
    pub(super) fn prepend_to_capture(&mut self, bytes: &[u8]) {
        self.kept.splice(..0, bytes.iter().copied());
    }

    /// Stops capturing and returns the bytes read since [`start_capture`](RdbInput::start_capture),
    /// or `None` if they exceeded the limit.
    pub(super) fn finish_capture(&mut self) -> Option<&[u8]> {
        self.room.take().map(|_| self.kept.as_slice())
    }

    /// Reads `length` bytes, passing them to `each` one buffer at a time.
    fn read(&mut self, length: u64, mut each: impl FnMut(&[u8])) -> Result<(), RdbError> {
        let mut left = length;
        while left > 0 {
            let bytes = match self.from.fill_buf() {
                Ok([]) => return Err(RdbError::Truncated { offset: self.offset }),
                Ok(bytes) => bytes,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error.into()),
            };
            let length = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
            let part = &bytes[..length];
            self.checksum = crc64::update_checksum(self.checksum, part);
            self.room = self.room.and_then(|room| room.checked_sub(length));
            if self.room.is_some() {
                self.kept.extend_from_slice(part);
            }
            each(part);
            self.from.consume(length);
            self.offset += length as u64;
            left -= length as u64;
        }
        Ok(())
    }

    pub(super) fn skip_bytes(&mut self, length: u64) -> Result<(), RdbError> {
        self.read(length, |_| {})
    }

    pub(super) fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), RdbError> {
        let mut end = 0;
        self.read(bytes.len() as u64, |part| {
            bytes[end..end + part.len()].copy_from_slice(part);
            end += part.len();
        })
    }

    pub(super) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], RdbError> {
        let mut bytes = [0; N];
        self.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub(super) fn read_byte(&mut self) -> Result<u8, RdbError> {
        self.read_array::<1>().map(|[byte]| byte)
    }

    pub(super) fn read_length(&mut self) -> Result<u64, RdbError> {
        let offset = self.offset;
        let first = self.read_byte()?;
        match StringEncoding::from_first_byte(first) {
            Some(StringEncoding::Length(more)) => self.length_after(first, more),
            _ => Err(RdbError::Corrupt { offset }),
        }
    }

    /// Finishes reading an encoded length whose first byte has already been consumed.
    fn length_after(&mut self, first: u8, more: usize) -> Result<u64, RdbError> {
        let offset = self.offset;
        let mut bytes = [first; LONGEST_LENGTH];
        self.read_exact(&mut bytes[1..=more])?;
        Reader::new(&bytes, 0).read_length().ok_or(RdbError::Corrupt { offset })
    }

    pub(super) fn skip_string(&mut self) -> Result<(), RdbError> {
        self.read_string_header()?.map_or(Ok(()), |length| self.skip_bytes(length))
    }

    /// Reads a string header and returns the length of the raw bytes that follow. A compressed or
    /// integer-encoded string is consumed entirely and gives `None`.
    pub(super) fn read_string_header(&mut self) -> Result<Option<u64>, RdbError> {
        let offset = self.offset;
        let first = self.read_byte()?;
        let length = match StringEncoding::from_first_byte(first) {
            Some(StringEncoding::Length(more)) => return self.length_after(first, more).map(Some),
            Some(StringEncoding::Integer(length)) => length as u64,
            Some(StringEncoding::Compressed) => {
                let packed = self.read_length()?;
                self.read_length()?;
                packed
            }
            None => return Err(RdbError::Corrupt { offset }),
        };
        self.skip_bytes(length).map(|()| None)
    }
}
