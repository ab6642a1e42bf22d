//! The bytes of an RDB file, front to back, with their checksum.
//!
//! Memory is allocated only for bytes that were read, never for a length that the file states.

use std::io::{BufRead, ErrorKind};

use super::RdbError;
use crate::rdb::crc64;
use crate::rdb::string::{Opening, Reader};

/// Maximum capacity of the buffer that is reused for the next value, in bytes.
const SPARE_CAPACITY: usize = 1 << 20;
/// Maximum length of an encoded length, in bytes.
const LONGEST_LENGTH: usize = 9;

pub(super) struct Input<R> {
    from: R,
    offset: u64,
    checksum: u64,
    /// The bytes since [`keep`](Input::keep).
    kept: Vec<u8>,
    /// Maximum number of further bytes to keep. `None` if nothing is kept, or there were too many.
    room: Option<usize>,
}

impl<R: BufRead> Input<R> {
    pub(super) fn new(from: R) -> Input<R> {
        Input { from, offset: 0, checksum: 0, kept: Vec::new(), room: None }
    }

    pub(super) fn into_rest(self) -> R {
        self.from
    }

    /// Number of bytes that were read.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// The checksum of all bytes that were read.
    pub(super) fn checksum(&self) -> u64 {
        self.checksum
    }

    /// Keeps the next bytes until [`kept`](Input::kept) returns them, but at most `longest`.
    pub(super) fn keep(&mut self, longest: usize) {
        self.kept.clear();
        self.kept.shrink_to(SPARE_CAPACITY);
        self.room = Some(longest);
    }

    /// Puts bytes before those that are kept.
    pub(super) fn prepend(&mut self, bytes: &[u8]) {
        self.kept.splice(..0, bytes.iter().copied());
    }

    /// The bytes that were read since [`keep`](Input::keep). `None` if there were too many.
    pub(super) fn kept(&mut self) -> Option<&[u8]> {
        self.room.take().map(|_| self.kept.as_slice())
    }

    /// Reads `length` bytes, and calls `each` with their parts.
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
            self.checksum = crc64::extend(self.checksum, part);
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

    pub(super) fn pass(&mut self, length: u64) -> Result<(), RdbError> {
        self.read(length, |_| {})
    }

    pub(super) fn fill(&mut self, bytes: &mut [u8]) -> Result<(), RdbError> {
        let mut end = 0;
        self.read(bytes.len() as u64, |part| {
            bytes[end..end + part.len()].copy_from_slice(part);
            end += part.len();
        })
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], RdbError> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    pub(super) fn byte(&mut self) -> Result<u8, RdbError> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(super) fn length(&mut self) -> Result<u64, RdbError> {
        let offset = self.offset;
        let first = self.byte()?;
        match Opening::of(first) {
            Some(Opening::Length(more)) => self.length_after(first, more),
            _ => Err(RdbError::Corrupt { offset }),
        }
    }

    /// Reads the remaining bytes of a length.
    fn length_after(&mut self, first: u8, more: usize) -> Result<u64, RdbError> {
        let offset = self.offset;
        let mut bytes = [first; LONGEST_LENGTH];
        self.fill(&mut bytes[1..=more])?;
        Reader::new(&bytes, 0).length().ok_or(RdbError::Corrupt { offset })
    }

    pub(super) fn pass_string(&mut self) -> Result<(), RdbError> {
        self.begin_string()?.map_or(Ok(()), |length| self.pass(length))
    }

    /// Reads the length of a string whose bytes follow as they are. If the string is compressed or
    /// an integer, reads all of it and returns `None`.
    pub(super) fn begin_string(&mut self) -> Result<Option<u64>, RdbError> {
        let offset = self.offset;
        let first = self.byte()?;
        let length = match Opening::of(first) {
            Some(Opening::Length(more)) => return self.length_after(first, more).map(Some),
            Some(Opening::Integer(length)) => length as u64,
            Some(Opening::Compressed) => {
                let packed = self.length()?;
                self.length()?;
                packed
            }
            None => return Err(RdbError::Corrupt { offset }),
        };
        self.pass(length).map(|()| None)
    }
}
