//! Reads the records of a segment, from the mapping of its file or by system calls.

use std::borrow::Cow;
use std::cmp;
use std::io;

use super::Segment;
use crate::cpu_cache::prefetch;
use crate::disk::DiskFile;
use crate::error::{Error, Result};
use crate::ids::{Sequence, UnixMillis};
use crate::reclaim::Guard;
use crate::record::{self, Header, Kind, Malformed, Record};

/// Bytes of a record that are read before its length is known.
const FIRST_FETCH: u64 = 512;

/// Longer records are read ahead as a whole, because a mapping loads them page by page.
const LONG_RECORD: usize = 16 << 10;

/// Bytes of two values that are compared before the whole record is read and checked. Most
/// different values already differ here.
const COMPARED_FIRST: usize = 256;

/// The smallest page size of all supported systems.
const SMALLEST_PAGE: u64 = 4 << 10;

#[inline]
fn read_bytes(
    file: &dyn DiskFile,
    source: Source,
    offset: u64,
    length: usize,
) -> io::Result<Cow<'_, [u8]>> {
    match source {
        Source::Mapped => file.read(offset, length),
        Source::Copied => file.read_copy(offset, length).map(Cow::Owned),
    }
}

/// The record of a key that was looked up.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    /// Length of the record in bytes.
    pub length: u64,
    pub sequence: Sequence,
    pub expires_at: Option<UnixMillis>,
    pub kind: Kind,
}

/// How bytes are read.
#[derive(Clone, Copy)]
enum Source {
    /// From the mapping, if there is one.
    Mapped,
    /// By a system call, into a buffer.
    Copied,
}

impl Segment {
    /// Whether the record at `offset` can be read without waiting for the device, as far as the
    /// operating system knows.
    pub fn is_resident(&self, guard: &Guard, offset: u64) -> bool {
        let file = &**self.file.load(guard).expect("a segment always has a file");
        let readable = self.end().saturating_sub(offset);
        let first = readable.min(record::HEADER_LENGTH as u64) as usize;
        if !file.is_resident(offset, first) {
            return false;
        }
        let header = file.read(offset, first).ok().and_then(|bytes| Header::decode(&bytes).ok());
        header.is_none_or(|header| {
            let length = header.record_length().min(readable);
            let is_within_page = offset % SMALLEST_PAGE + length <= SMALLEST_PAGE;
            is_within_page || file.is_resident(offset, length as usize)
        })
    }

    /// Reads the record at `offset`, checks it and passes it to `take`. If the device fails during
    /// the first read, `take` is called twice, and its last result is returned.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the record is invalid, [`Error::Io`] if it cannot be read.
    #[inline]
    pub fn record<R>(
        &self,
        guard: &Guard,
        offset: u64,
        mut take: impl FnMut(&Header, &Record<'_>) -> R,
    ) -> Result<R> {
        match self.short_record(guard, offset, &mut take) {
            Some(taken) => Ok(taken),
            None => self.any_record(guard, offset, take),
        }
    }

    /// As [`record`](Segment::record), for most records. Returns `None` if the record is longer than
    /// 512 bytes or cannot be read; then `take` may have been called. There is no `Result`, because
    /// moving a large `Error` takes time.
    #[inline]
    fn short_record<R>(
        &self,
        guard: &Guard,
        offset: u64,
        take: impl FnOnce(&Header, &Record<'_>) -> R,
    ) -> Option<R> {
        let file = &**self.file.load(guard)?;
        let readable = self.end().saturating_sub(offset).min(FIRST_FETCH) as usize;
        let start = file.read(offset, readable).ok()?;
        prefetch(&start);
        let header = Header::decode(&start).ok()?;
        let record = header.check(&start, self.salt, offset).ok()?;
        let taken = take(&header, &record);
        let is_intact = matches!(start, Cow::Owned(_)) || !file.has_faulted();
        is_intact.then_some(taken)
    }

    /// As [`record`](Segment::record), for long records and those that cannot be read.
    #[cold]
    fn any_record<R>(
        &self,
        guard: &Guard,
        offset: u64,
        mut take: impl FnMut(&Header, &Record<'_>) -> R,
    ) -> Result<R> {
        self.read_with(guard, |file, source| self.record_from(file, source, offset, &mut take))
    }

    /// The header of the record at `offset`. Does not check the checksum, as the rest is not read.
    pub fn header(&self, guard: &Guard, offset: u64) -> Result<Header> {
        let readable = self.end().saturating_sub(offset);
        let length = readable.min(record::HEADER_LENGTH as u64) as usize;
        self.read_with(guard, |file, source| {
            let bytes = self.fetch(file, source, offset, length)?;
            Header::decode(&bytes).map_err(|why| Error::corrupt(&self.path, offset, why.describe()))
        })
    }

    /// Calls `read` for the mapping, and again for a copy if the mapping fails meanwhile.
    #[inline]
    fn read_with<R>(
        &self,
        guard: &Guard,
        mut read: impl FnMut(&dyn DiskFile, Source) -> Result<R>,
    ) -> Result<R> {
        let file = &**self.file.load(guard).expect("a segment always has a file");
        if !file.has_faulted() {
            let answer = read(file, Source::Mapped);
            if !file.has_faulted() {
                return answer;
            }
        }
        read(file, Source::Copied)
    }

    /// The record at `offset` if it belongs to `key`, or `None` if it has another key.
    ///
    /// A match needs no checksum, because the bytes equal the key. A mismatch is accepted only if
    /// the checksum matches. Otherwise corruption could make an existing key appear missing.
    pub fn match_key(&self, guard: &Guard, offset: u64, key: &[u8]) -> Result<Option<Found>> {
        let file = &**self.file.load(guard).expect("a segment always has a file");
        if !file.has_faulted()
            && let Some(found) = self.match_key_unproven(file, offset, key)
            && !file.has_faulted()
        {
            return Ok(Some(found));
        }
        self.match_key_proven(guard, offset, key)
    }

    /// Compares the key of the record at `offset` with `key`. As for
    /// [`match_key`](Segment::match_key), only equal keys need no checksum.
    pub fn compare_key(&self, guard: &Guard, offset: u64, key: &[u8]) -> Result<cmp::Ordering> {
        let file = &**self.file.load(guard).expect("a segment always has a file");
        if !file.has_faulted()
            && self.match_key_unproven(file, offset, key).is_some()
            && !file.has_faulted()
        {
            return Ok(cmp::Ordering::Equal);
        }
        self.record(guard, offset, |_, record| record.key.cmp(key))
    }

    /// As [`match_key`](Segment::match_key), but always checks the checksum.
    pub fn match_key_proven(
        &self,
        guard: &Guard,
        offset: u64,
        key: &[u8],
    ) -> Result<Option<Found>> {
        self.record(guard, offset, |header, record| {
            (record.key == key).then(|| Found {
                length: header.record_length(),
                sequence: record.sequence,
                expires_at: record.expires_at,
                kind: record.kind,
            })
        })
    }

    fn match_key_unproven(&self, file: &dyn DiskFile, offset: u64, key: &[u8]) -> Option<Found> {
        let readable = usize::try_from(self.end().checked_sub(offset)?).ok()?;
        let wanted = record::HEADER_LENGTH + 8 + key.len();
        let bytes = file.read(offset, wanted.min(readable)).ok()?;
        let header = Header::decode(&bytes).ok()?;
        if bytes.get(header.key_range())? != key || header.record_length() > readable as u64 {
            return None;
        }
        let (sequence, expires_at) = header.sequence_and_expiry(&bytes);
        Some(Found { length: header.record_length(), sequence, expires_at, kind: header.kind() })
    }

    /// Whether the record at `offset` is intact and has this value.
    pub fn has_value(&self, guard: &Guard, offset: u64, value: &[u8]) -> bool {
        let Ok(header) = self.header(guard, offset) else { return false };
        if header.kind() != Kind::Set || header.value_length() != value.len() {
            return false;
        }
        let file = &**self.file.load(guard).expect("a segment always has a file");
        let (start, first) = (header.key_range().end as u64, value.len().min(COMPARED_FIRST));
        let begins_alike =
            file.read(offset + start, first).is_ok_and(|bytes| *bytes == value[..first]);
        begins_alike
            && self.record(guard, offset, |_, record| record.value == value).unwrap_or(false)
    }

    fn record_from<R>(
        &self,
        file: &dyn DiskFile,
        source: Source,
        offset: u64,
        take: &mut impl FnMut(&Header, &Record<'_>) -> R,
    ) -> Result<R> {
        let readable = self.end().saturating_sub(offset);
        let start = read_bytes(file, source, offset, readable.min(FIRST_FETCH) as usize);
        let malformed = |why: Malformed| Error::corrupt(&self.path, offset, why.describe());
        let start = match start.map_err(|error| self.read_error(offset, error)) {
            // The unreadable part may be after the record.
            Err(error) if error.is_unreadable() => self.fetch(
                file,
                source,
                offset,
                readable.min(record::HEADER_LENGTH as u64) as usize,
            ),
            fetched => fetched,
        }?;
        let header = Header::decode(&start).map_err(malformed)?;
        if header.record_length() > readable {
            return Err(malformed(Malformed::Short));
        }
        let length = header.record_length() as usize;
        if length <= start.len() {
            let record = header.check(&start, self.salt, offset).map_err(malformed)?;
            return Ok(take(&header, &record));
        }
        if length > LONG_RECORD
            && matches!(source, Source::Mapped)
            && !file.is_resident(offset, length)
        {
            file.will_need(offset, length);
        }
        let bytes = self.fetch(file, source, offset, length)?;
        let record = header.check(&bytes, self.salt, offset).map_err(malformed)?;
        Ok(take(&header, &record))
    }

    fn fetch<'a>(
        &self,
        file: &'a dyn DiskFile,
        source: Source,
        offset: u64,
        length: usize,
    ) -> Result<Cow<'a, [u8]>> {
        let bytes = read_bytes(file, source, offset, length);
        bytes.map_err(|error| self.read_error(offset, error))
    }

    /// The error for a failed read.
    pub fn read_error(&self, offset: u64, error: io::Error) -> Error {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            return Error::corrupt(&self.path, offset, "the file ends before its data does");
        }
        Error::io("read", &self.path, error)
    }
}
