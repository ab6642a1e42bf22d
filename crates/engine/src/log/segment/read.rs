//! Reads the records of a segment, from the record cache, from the mapping of its file, or by
//! system calls.

use std::borrow::Cow;
use std::{cmp, io};

use super::Segment;
use super::cached::CachedRecord;
use crate::cpu_cache::{PREFETCHED_BYTES, prefetch, prefetch_block};
use crate::disk::DiskFile;
use crate::error::{Error, Result};
use crate::ids::{Sequence, UnixMillis};
use crate::log::misses::{FetchScope, exceeds_max_record_length};
use crate::manifest::SegmentRole;
use crate::reclaim::Guard;
use crate::record::{self, Header, Record, RecordDecodeError, RecordKind, StoredRecord};

/// Number of bytes to fetch in the first read of a record, when its length is not known yet.
const FIRST_FETCH: u64 = 512;
/// Maximum length in bytes of a record that can be read on the fast path.
pub(super) const SHORT_RECORD: u64 = 1024;

/// Records larger than this many bytes are read ahead in full, because the mapping would otherwise
/// load them page by page.
const LONG_RECORD: usize = 16 << 10;

/// Number of leading value bytes to compare before reading and verifying the whole record. Most
/// unequal values differ within this prefix.
const COMPARED_FIRST: usize = 256;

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

/// The metadata of the record that a key lookup found.
#[derive(Clone, Copy, Debug)]
pub struct MatchedRecord {
    /// Length of the record in bytes.
    pub length: u64,
    pub sequence: Sequence,
    pub expires_at: Option<UnixMillis>,
    pub kind: RecordKind,
}

impl MatchedRecord {
    /// Creates placeholder metadata for a corrupt record of which only the key is known. The length
    /// is a lower bound.
    fn corrupt(key: &[u8]) -> MatchedRecord {
        let length = record::encoded_length(key.len(), 0, None);
        MatchedRecord { length, sequence: Sequence(0), expires_at: None, kind: RecordKind::Set }
    }

    /// Returns the record's metadata, or `None` if it belongs to a different key.
    fn of(header: &Header, record: &Record<'_>, key: &[u8]) -> Option<MatchedRecord> {
        let Record { sequence, expires_at, kind, .. } = *record;
        let length = header.record_length();
        (record.key == key).then_some(MatchedRecord { length, sequence, expires_at, kind })
    }
}

/// The mechanism used to read bytes from a segment file.
#[derive(Clone, Copy)]
enum Source {
    /// Borrow from the memory mapping, if there is one.
    Mapped,
    /// Copy into a buffer with a system call.
    Copied,
}

/// A type-erased record callback for the slow paths, which would otherwise be monomorphized for
/// each of a hundred callers.
type Take<'a> = &'a mut dyn FnMut(&Header, &Record<'_>);

/// Passes `take` to `read` as a type-erased callback, and returns the result of its last
/// invocation.
#[inline]
fn last_result<R>(
    mut take: impl FnMut(&Header, &Record<'_>) -> R,
    read: impl FnOnce(Take<'_>) -> Result<()>,
) -> Result<R> {
    let mut taken = None;
    read(&mut |header, record| taken = Some(take(header, record)))?;
    Ok(taken.expect("a read that succeeds passes its record"))
}

impl Segment {
    /// Reads and verifies the record at `offset`, and passes it to `on_record`. If the device fails
    /// during the first read, `on_record` is called a second time and that result is returned.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`] if the record is invalid, [`Error::Io`] if it cannot be read, and
    /// [`Error::NotInMemory`] or [`Error::LongRecord`] if this thread is not allowed to wait for
    /// it.
    #[inline]
    pub fn with_record<R>(
        &self,
        guard: &Guard,
        offset: u64,
        on_record: impl FnMut(&Header, &Record<'_>) -> R,
    ) -> Result<R> {
        if self.needs_cache_lookup() {
            return last_result(on_record, |on_record| self.cold_record(guard, offset, on_record));
        }
        self.read_record_uncached(guard, offset, on_record)
    }

    #[cold]
    fn cold_record(&self, guard: &Guard, offset: u64, take: Take<'_>) -> Result<()> {
        match self.read_from_cache(guard, offset, FetchScope::Record)? {
            Some(CachedRecord { header, bytes }) => self
                .take_plain(&header, header.view_record(&bytes), take)
                .map_err(|why| Error::corrupt(&self.path, offset, why.describe())),
            None => self.any_record(guard, offset, take),
        }
    }

    /// Reads a record like [`with_record`](Segment::with_record), but bypasses the record cache and waits for
    /// the disk if necessary.
    #[inline]
    pub fn read_record_uncached<R>(
        &self,
        guard: &Guard,
        offset: u64,
        mut take: impl FnMut(&Header, &Record<'_>) -> R,
    ) -> Result<R> {
        match self.short_record(guard, offset, &mut take) {
            Some(taken) => Ok(taken),
            None => last_result(take, |take| self.any_record(guard, offset, take)),
        }
    }

    /// The fast path of [`with_record`](Segment::with_record). Returns `None` if the record is longer than 1
    /// KiB or cannot be read, in which case `take` may already have been called. It avoids `Result`
    /// because moving the large `Error` type is slow.
    #[inline]
    fn short_record<R>(
        &self,
        guard: &Guard,
        offset: u64,
        take: impl FnOnce(&Header, &Record<'_>) -> R,
    ) -> Option<R> {
        let file = &**self.file.load(guard)?;
        let readable = self.end_offset().saturating_sub(offset).min(SHORT_RECORD) as usize;
        let start = file.read(offset, readable).ok()?;
        prefetch(&start);
        let header = Header::decode(&start).ok()?;
        if let Some(rest) = start.get(PREFETCHED_BYTES..header.record_length() as usize) {
            prefetch_block(rest);
        }
        let stored = header.verify_record(&start, self.salt, offset).ok()?;
        let taken = self.take_plain(&header, stored, take).ok()?;
        let is_intact = matches!(start, Cow::Owned(_)) || !file.has_faulted();
        is_intact.then_some(taken)
    }

    /// Decompresses the value of a verified record if necessary, and passes the record to `take`.
    #[inline]
    fn take_plain<R>(
        &self,
        header: &Header,
        stored: StoredRecord<'_>,
        take: impl FnOnce(&Header, &Record<'_>) -> R,
    ) -> std::result::Result<R, RecordDecodeError> {
        let mut buffer = Vec::new();
        let record =
            stored.decompress(header, || self.dictionary.get().map(|it| &**it), &mut buffer)?;
        Ok(take(header, &record))
    }

    /// The slow path of [`with_record`](Segment::with_record), which handles large records and reports
    /// errors.
    #[cold]
    fn any_record(&self, guard: &Guard, offset: u64, mut take: Take<'_>) -> Result<()> {
        self.read_with(guard, |file, source| self.record_from(file, source, offset, &mut take))
            .inspect_err(|error| self.corrupt.queue_if_corrupt(offset, error))
    }

    /// Returns whether the file contains a valid record at `offset`. Unlike a read, this does not
    /// record any corruption that it finds.
    pub fn is_intact(&self, guard: &Guard, offset: u64) -> bool {
        let mut ignore = |_: &Header, _: &Record<'_>| ();
        self.read_with(guard, |file, source| self.record_from(file, source, offset, &mut ignore))
            .is_ok()
    }

    /// Reads only the header of the record at `offset`, so the checksum is not verified.
    pub fn read_header(&self, guard: &Guard, offset: u64) -> Result<Header> {
        if let Some(cached) = self.read_from_cache(guard, offset, FetchScope::Record)? {
            return Ok(cached.header);
        }
        let readable = self.end_offset().saturating_sub(offset);
        let length = readable.min(record::HEADER_LENGTH as u64) as usize;
        self.read_with(guard, |file, source| {
            let bytes = self.fetch(file, source, offset, length)?;
            Header::decode(&bytes).map_err(|why| Error::corrupt(&self.path, offset, why.describe()))
        })
    }

    /// Calls `read` on the memory mapping, and retries with system calls if the mapping has
    /// faulted.
    #[inline]
    fn read_with<R>(
        &self,
        guard: &Guard,
        mut read: impl FnMut(&dyn DiskFile, Source) -> Result<R>,
    ) -> Result<R> {
        let file = self.open_file(guard);
        if !file.has_faulted() {
            let answer = read(file, Source::Mapped);
            if !file.has_faulted() {
                return answer;
            }
        }
        read(file, Source::Copied)
    }

    /// Returns the metadata of the record at `offset` if it belongs to `key`, and `None` otherwise.
    ///
    /// A match needs no checksum, because the stored bytes equal the key. A mismatch is trusted
    /// only after the checksum has been verified, because corruption could otherwise make an
    /// existing key appear to be missing.
    pub fn match_key(
        &self,
        guard: &Guard,
        offset: u64,
        key: &[u8],
    ) -> Result<Option<MatchedRecord>> {
        if self.needs_cache_lookup()
            && let Some(CachedRecord { header, bytes }) =
                self.read_from_cache(guard, offset, FetchScope::Record)?
        {
            return Ok(MatchedRecord::of(
                &header,
                &header.view_record(&bytes).into_raw_record(),
                key,
            ));
        }
        let file = self.open_file(guard);
        if !file.has_faulted()
            && let Some(found) = self.match_key_unverified(file, offset, key)
            && !file.has_faulted()
        {
            return Ok(Some(found));
        }
        let found =
            self.stored_key(guard, offset, |own| own == key).and_then(|is_equal| match is_equal {
                true => self.read_record_uncached(guard, offset, |header, record| {
                    MatchedRecord::of(header, record, key)
                }),
                false => Ok(None),
            });
        found.or_else(|error| {
            Ok((self.corrupt.recovered_key_or_error(offset, error)? == key)
                .then(|| MatchedRecord::corrupt(key)))
        })
    }

    /// Reads a record like [`with_record`](Segment::with_record), but passes only its key to `on_key`.
    pub fn with_key<R>(
        &self,
        guard: &Guard,
        offset: u64,
        on_key: impl Fn(&[u8]) -> R,
    ) -> Result<R> {
        if self.needs_cache_lookup()
            && let Some(CachedRecord { header, bytes }) =
                self.read_from_cache(guard, offset, FetchScope::Record)?
        {
            return Ok(on_key(&bytes[header.key_range()]));
        }
        self.stored_key(guard, offset, on_key)
    }

    #[inline]
    fn stored_key<R>(&self, guard: &Guard, offset: u64, take: impl Fn(&[u8]) -> R) -> Result<R> {
        match self.short_record(guard, offset, |_, record| take(record.key)) {
            Some(taken) => Ok(taken),
            None => {
                self.read_partial_record(guard, (offset, super::ValuePart::Start), |_, record| {
                    take(record.key)
                })
            }
        }
    }

    /// Compares the key of the record at `offset` with `key`. As in
    /// [`match_key`](Segment::match_key), the checksum is skipped only if the keys are equal.
    pub fn compare_key(&self, guard: &Guard, offset: u64, key: &[u8]) -> Result<cmp::Ordering> {
        // Also fetch the neighboring records if compaction wrote this segment. Such segments are
        // sorted by key, so the search is likely to compare those records next.
        let need = if self.role == SegmentRole::Survivors {
            FetchScope::Neighbours
        } else {
            FetchScope::Record
        };
        if self.needs_cache_lookup()
            && let Some(CachedRecord { header, bytes }) =
                self.read_from_cache(guard, offset, need)?
        {
            return Ok(bytes[header.key_range()].cmp(key));
        }
        let file = self.open_file(guard);
        if !file.has_faulted()
            && self.match_key_unverified(file, offset, key).is_some()
            && !file.has_faulted()
        {
            return Ok(cmp::Ordering::Equal);
        }
        self.stored_key(guard, offset, |own| own.cmp(key)).or_else(|error| {
            Ok(self.corrupt.recovered_key_or_error(offset, error)?.as_slice().cmp(key))
        })
    }

    /// Matches a key like [`match_key`](Segment::match_key), but always verifies the checksum.
    pub fn verified_metadata_if_key_matches(
        &self,
        guard: &Guard,
        offset: u64,
        key: &[u8],
    ) -> Result<Option<MatchedRecord>> {
        self.with_record(guard, offset, |header, record| MatchedRecord::of(header, record, key))
    }

    fn match_key_unverified(
        &self,
        file: &dyn DiskFile,
        offset: u64,
        key: &[u8],
    ) -> Option<MatchedRecord> {
        let readable = usize::try_from(self.end_offset().checked_sub(offset)?).ok()?;
        let wanted = record::HEADER_LENGTH + 8 + key.len();
        let bytes = file.read(offset, wanted.min(readable)).ok()?;
        let header = Header::decode(&bytes).ok()?;
        if bytes.get(header.key_range())? != key || header.record_length() > readable as u64 {
            return None;
        }
        let (sequence, expires_at) = header.sequence_and_expiry(&bytes);
        Some(MatchedRecord {
            length: header.record_length(),
            sequence,
            expires_at,
            kind: header.kind(),
        })
    }

    /// Returns whether the record at `offset` is intact and contains exactly `value`.
    pub fn has_value(&self, guard: &Guard, offset: u64, value: &[u8]) -> bool {
        let Ok(header) = self.read_header(guard, offset) else { return false };
        if header.kind() != RecordKind::Set || header.value_length() != value.len() {
            return false;
        }
        let file = self.open_file(guard);
        let start = header.key_range().end as u64;
        let first = value.len().min(COMPARED_FIRST);
        let begins_alike = header.is_compressed()
            || file.read(offset + start, first).is_ok_and(|bytes| *bytes == value[..first]);
        begins_alike
            && self.with_record(guard, offset, |_, record| record.value == value).unwrap_or(false)
    }

    fn record_from<R>(
        &self,
        file: &dyn DiskFile,
        source: Source,
        offset: u64,
        take: &mut impl FnMut(&Header, &Record<'_>) -> R,
    ) -> Result<R> {
        let readable = self.end_offset().saturating_sub(offset);
        let start = read_bytes(file, source, offset, readable.min(FIRST_FETCH) as usize);
        let malformed = |why: RecordDecodeError| Error::corrupt(&self.path, offset, why.describe());
        let start = match start.map_err(|error| self.map_read_error(offset, error)) {
            // The speculative read may have hit an unreadable area beyond the record, so retry with
            // just the header.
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
            return Err(malformed(RecordDecodeError::Short));
        }
        let length = header.record_length() as usize;
        if length <= start.len() {
            let stored = header.verify_record(&start, self.salt, offset).map_err(malformed)?;
            return self.take_plain(&header, stored, take).map_err(malformed);
        }
        if exceeds_max_record_length(length) {
            return Err(Error::LongRecord);
        }
        if length > LONG_RECORD
            && matches!(source, Source::Mapped)
            && !file.is_resident(offset, length)
        {
            file.will_need(offset, length);
        }
        let bytes = self.fetch(file, source, offset, length)?;
        let stored = header.verify_record(&bytes, self.salt, offset).map_err(malformed)?;
        self.take_plain(&header, stored, take).map_err(malformed)
    }

    fn fetch<'a>(
        &self,
        file: &'a dyn DiskFile,
        source: Source,
        offset: u64,
        length: usize,
    ) -> Result<Cow<'a, [u8]>> {
        let bytes = read_bytes(file, source, offset, length);
        bytes.map_err(|error| self.map_read_error(offset, error))
    }

    /// Converts an I/O error from a read, treating an unexpected end of file as corruption.
    pub fn map_read_error(&self, offset: u64, error: io::Error) -> Error {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            return Error::corrupt(&self.path, offset, "the file ends before its data does");
        }
        Error::io("read", &self.path, error)
    }
}
