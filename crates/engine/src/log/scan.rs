//! Reads the records of a segment sequentially. Large blocks are copied rather than mapped, because
//! a scan reads each byte only once, so a mapping would gain nothing and could fault.

use std::ops::{Range, RangeInclusive};

use crate::disk::DiskFile;
use crate::error::{Error, Result};
use crate::ids::{ALIGNMENT, Sequence};
use crate::limits::MAX_SEGMENT_SIZE;
use crate::log::segment::Segment;
use crate::record::{self, BatchPosition, Header, Record, RecordDecodeError};

/// Number of bytes read from the file at a time.
const WINDOW: usize = 256 << 10;
/// A page of zeros, which is what unwritten space contains.
const PAGE: [u8; 4096] = [0; 4096];
/// Limits the search for the next valid record. The search gives up once the number of bytes that
/// it has checksummed exceeds the length of the searched range by this factor.
const SEARCH_EFFORT: u64 = 64;

/// What the scanner found at its position.
#[derive(Debug)]
pub enum ScannerStep<'a> {
    /// A record with a valid checksum. The scanner has advanced past it.
    Record { offset: u64, length: u64, record: Record<'a> },
    /// The scanner has reached the end of its range.
    End,
    /// The bytes are not a valid record. The scanner has not advanced.
    Bad(RecordDecodeError),
}

/// The result of searching for a valid record after invalid data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResyncOutcome {
    /// A valid record was found. It proves that everything below `synced_to` had been synced when
    /// it was written.
    Record { offset: u64, synced_to: u64 },
    /// The rest of the range contains nonzero data, but no valid record.
    Garbage,
    /// The rest of the range contains only zeros.
    Zeros,
    /// The search gave up, because too much data resembled records but failed its checksum.
    Unclear,
}

/// Reads the records of a segment in order.
#[derive(Debug)]
pub struct Scanner<'a> {
    file: &'a dyn DiskFile,
    segment: &'a Segment,
    offset: u64,
    end: u64,
    window: Vec<u8>,
    window_start: u64,
    /// The end of the range set by `seek_to_range`, beyond which the scanner does not read ahead.
    part_end: u64,
    proven: u64,
    /// The sequence numbers that a record following invalid data can plausibly have, if known.
    plausible: Option<RangeInclusive<Sequence>>,
    on_unreadable: OnUnreadable,
    decompresses: bool,
    /// The last value that was decompressed.
    value: Vec<u8>,
}

/// What to do with a part of the file that the device cannot read.
#[derive(Debug)]
enum OnUnreadable {
    /// The scan fails with the I/O error.
    Fail,
    /// Unreadable pages are treated as zeros, and therefore as invalid data. The most recent error
    /// is kept.
    Skip(Option<Error>),
}

impl<'a> Scanner<'a> {
    /// Creates a scanner for the records of `segment` between `offset` and `end`, reading from
    /// `file`.
    pub fn new(segment: &'a Segment, file: &'a dyn DiskFile, offset: u64, end: u64) -> Scanner<'a> {
        Scanner {
            file,
            segment,
            offset,
            end,
            window: Vec::new(),
            window_start: 0,
            part_end: 0,
            proven: 0,
            plausible: None,
            on_unreadable: OnUnreadable::Fail,
            decompresses: true,
            value: Vec::new(),
        }
    }

    /// Makes the scanner treat unreadable pages as invalid data instead of failing.
    pub fn skip_unreadable_pages(&mut self) {
        self.on_unreadable = OnUnreadable::Skip(None);
    }

    /// Makes the scanner leave values compressed, for scans that do not use the values of `Set`
    /// records.
    pub fn skip_decompression(&mut self) {
        self.decompresses = false;
    }

    /// Takes the error for the most recently skipped unreadable range, if any.
    pub fn take_read_error(&mut self) -> Option<Error> {
        match &mut self.on_unreadable {
            OnUnreadable::Skip(error) => error.take(),
            OnUnreadable::Fail => None,
        }
    }

    /// Limits the search for the next valid record to plausible sequence numbers, because a value
    /// full of integers could otherwise resemble many record headers.
    ///
    /// A plausible number is greater than `last`, and exceeds `newest` by no more than the number
    /// of records that fit in the remaining space.
    pub fn expect_sequences_after(&mut self, last: Sequence, newest: Sequence) {
        let most = (self.end - self.offset) / record::HEADER_LENGTH as u64;
        self.plausible = Some(last.next()..=Sequence(last.max(newest).0 + most + 1));
    }

    /// Makes the search for records accept any sequence number from `first` upward. Use this when
    /// an unknown number of records has been lost.
    pub fn expect_sequences_from(&mut self, first: Sequence) {
        self.plausible = Some(first..=Sequence(u64::MAX));
    }

    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the highest offset that the records read so far prove to have been synced.
    pub fn known_synced_offset(&self) -> u64 {
        self.proven
    }

    pub fn seek(&mut self, offset: u64) {
        self.offset = offset;
    }

    /// Seeks to the start of `range`, and limits read-ahead to its end.
    pub fn seek_to_range(&mut self, range: Range<u64>) {
        (self.offset, self.part_end) = (range.start, range.end);
    }

    /// Reads the record at the current position and advances past it.
    ///
    /// # Errors
    /// Returns [`Error::Io`] if the file cannot be read.
    pub fn step(&mut self) -> Result<ScannerStep<'_>> {
        if self.offset >= self.end {
            return Ok(ScannerStep::End);
        }
        let offset = self.offset;
        let header = match self.header(offset)? {
            Ok(header) => header,
            Err(why) => return Ok(ScannerStep::Bad(why)),
        };
        let length = header.record_length();
        if offset + length > self.end {
            return Ok(ScannerStep::Bad(RecordDecodeError::Short));
        }
        let salt = self.segment.salt;
        if let Err(why) = header.verify_record(self.bytes(offset, length as usize)?, salt, offset) {
            return Ok(ScannerStep::Bad(why));
        }
        let stored = header
            .view_record(&self.window[(offset - self.window_start) as usize..][..length as usize]);
        let dictionary = || self.segment.dictionary.get().map(|it| &**it);
        let record = match self.decompresses {
            false => stored.into_raw_record(),
            true => match stored.decompress(&header, dictionary, &mut self.value) {
                Ok(record) => record,
                Err(why) => return Ok(ScannerStep::Bad(why)),
            },
        };
        self.offset += length;
        self.proven = self.proven.max(header.synced_offset(offset));
        Ok(ScannerStep::Record { offset, length, record })
    }

    /// Searches past the invalid data at the current position for the first valid record that
    /// `wanted` accepts. The scanner's position does not change. `wanted` receives two offsets:
    /// that of the record, and the offset up to which the segment had been synced according to the
    /// record's header.
    ///
    /// # Errors
    /// Returns [`Error::Io`] if the file cannot be read.
    pub fn search_past_corruption(
        &mut self,
        wanted: impl Fn(u64, u64) -> bool,
    ) -> Result<ResyncOutcome> {
        let start = self.offset;
        let mut at = self.offset;
        let mut effort = SEARCH_EFFORT * (self.end - start).max(WINDOW as u64);
        let mut found = ResyncOutcome::Zeros;
        while at < self.end {
            if let Some(next) = self.skip_zeros(at)? {
                at = next;
                continue;
            }
            if at < self.end {
                found = ResyncOutcome::Garbage;
            }
            if at == start {
                at += ALIGNMENT;
                continue;
            }
            let mut length = ALIGNMENT;
            if let Ok(header) = self.header(at)?
                && at + header.record_length() <= self.end
                && self.plausible.as_ref().is_none_or(|those| those.contains(&header.sequence()))
            {
                let size = header.record_length();
                effort = effort.saturating_sub(size);
                let salt = self.segment.salt;
                if header.verify_record(self.bytes(at, size as usize)?, salt, at).is_ok() {
                    let synced_to = header.synced_offset(at);
                    // If the dictionary is lost, treat all compressed records as part of a single
                    // corrupt range.
                    let is_lost = header.is_compressed()
                        && self.decompresses
                        && self.segment.dictionary.get().is_none();
                    if !is_lost && wanted(at, synced_to) {
                        return Ok(ResyncOutcome::Record { offset: at, synced_to });
                    }
                    length = size;
                }
            }
            if effort == 0 {
                return Ok(ResyncOutcome::Unclear);
            }
            at += length;
        }
        Ok(found)
    }

    /// Returns the offset of the next valid record after invalid data, or the end of the scan if
    /// none is found.
    ///
    /// # Errors
    /// Returns [`Error::Io`] if the file cannot be read.
    pub fn next_valid_offset(&mut self) -> Result<u64> {
        Ok(match self.search_past_corruption(|_, _| true)? {
            ResyncOutcome::Record { offset, .. } => offset,
            ResyncOutcome::Garbage | ResyncOutcome::Zeros | ResyncOutcome::Unclear => self.end,
        })
    }

    /// Skips up to a page of zeros at `at`, in multiples of 8 bytes. Returns the new offset, or
    /// `None` if there are no zeros.
    fn skip_zeros(&mut self, at: u64) -> Result<Option<u64>> {
        let length = (self.end - at).min(PAGE.len() as u64) as usize;
        let bytes = self.bytes(at, length)?;
        // A torn tail is usually followed by whole pages of zeros, so compare a full page at a
        // time.
        if bytes.len() == PAGE.len() && *bytes == PAGE {
            return Ok(Some(at + PAGE.len() as u64));
        }
        let zeros = bytes.chunks(ALIGNMENT as usize).take_while(|c| c.iter().all(|b| *b == 0));
        let zeros = zeros.count() as u64 * ALIGNMENT;
        Ok((zeros > 0).then(|| (at + zeros).min(self.end)))
    }

    fn header(&mut self, offset: u64) -> Result<std::result::Result<Header, RecordDecodeError>> {
        if offset >= MAX_SEGMENT_SIZE {
            // No record can start at this offset, even if a checksum matches, because a `Location`
            // could not address it.
            return Ok(Err(RecordDecodeError::Field("place")));
        }
        let length = (self.end - offset).min(record::HEADER_LENGTH as u64) as usize;
        Ok(Header::decode(self.bytes(offset, length)?))
    }

    fn bytes(&mut self, offset: u64, length: usize) -> Result<&[u8]> {
        let have = self.window_start..self.window_start + self.window.len() as u64;
        if !(have.contains(&offset) && offset + length as u64 <= have.end) {
            let ahead = if offset < self.part_end { self.part_end - offset } else { u64::MAX };
            let wanted =
                ahead.min(WINDOW as u64).max(length as u64).min(self.end - offset) as usize;
            self.window = match self.fetch(offset, wanted) {
                Err(error) if error.is_unreadable() => self.fetch_around(offset, wanted, error)?,
                fetched => fetched?,
            };
            self.window_start = offset;
        }
        let start = (offset - self.window_start) as usize;
        Ok(&self.window[start..start + length])
    }

    fn fetch(&self, offset: u64, length: usize) -> Result<Vec<u8>> {
        // Read short ranges through the mapping, because a system call for each would be slow and
        // would trigger kernel read-ahead.
        if offset < self.part_end
            && length < WINDOW
            && let Ok(bytes) = self.file.read(offset, length).map(Vec::from)
            && !self.file.has_faulted()
        {
            return Ok(bytes);
        }
        let read = self.file.read_copy(offset, length);
        read.map_err(|error| self.segment.map_read_error(offset, error))
    }

    /// Rereads a partly unreadable range page by page, substituting zeros for bad pages. Returns
    /// `error` if the scanner is not set to skip them.
    fn fetch_around(&mut self, offset: u64, length: usize, error: Error) -> Result<Vec<u8>> {
        let OnUnreadable::Skip(newest) = &mut self.on_unreadable else { return Err(error) };
        *newest = Some(error);
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let at = offset + bytes.len() as u64;
            let page = PAGE.len() - (at % PAGE.len() as u64) as usize;
            let size = page.min(length - bytes.len());
            match self.fetch(at, size) {
                Err(error) if error.is_unreadable() => bytes.extend_from_slice(&PAGE[..size]),
                fetched => bytes.extend_from_slice(&fetched?),
            }
        }
        Ok(bytes)
    }
}

/// Tracks the end of the last complete batch during a scan.
#[derive(Debug)]
pub struct BatchTracker {
    start: u64,
}

impl BatchTracker {
    /// Creates a tracker that starts at `offset`, which must be the beginning of a batch.
    pub fn new(offset: u64) -> BatchTracker {
        BatchTracker { start: offset }
    }

    /// Advances past a record that ends at offset `end_offset`. Returns whether the record is the
    /// last of its batch.
    pub fn track_record(&mut self, record: &Record<'_>, end_offset: u64) -> bool {
        if record.batch == BatchPosition::Ends {
            self.start = end_offset;
        }
        record.batch == BatchPosition::Ends
    }

    /// Returns the start offset of the current incomplete batch, or of the next batch.
    pub fn batch_start_offset(&self) -> u64 {
        self.start
    }
}
