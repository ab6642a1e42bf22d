//! Reads the records of a segment in order. It copies large blocks instead of using the mapping: a
//! scan reads each byte once, so a mapping would gain nothing and could fault.

use std::ops::{Range, RangeInclusive};

use crate::disk::DiskFile;
use crate::error::{Error, Result};
use crate::ids::{ALIGNMENT, Sequence};
use crate::limits::MAX_SEGMENT_SIZE;
use crate::log::segment::Segment;
use crate::record::{self, Batch, Header, Malformed, Record};

/// Bytes read at once.
const WINDOW: usize = 256 << 10;
/// An unwritten page.
const PAGE: [u8; 4096] = [0; 4096];
/// A search gives up after computing checksums of this many times its own range.
const SEARCH_EFFORT: u64 = 64;

/// What the scanner found at its position.
#[derive(Debug)]
pub enum Step<'a> {
    /// A record with a valid checksum. The scanner has moved to its end.
    Record { offset: u64, length: u64, record: Record<'a> },
    /// The scanner has reached its end.
    End,
    /// Not a record. The scanner has not moved.
    Bad(Malformed),
}

/// The result of a search after an invalid place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beyond {
    /// A valid record. It says that everything below `synced_to` was synced when it was written.
    Record { offset: u64, synced_to: u64 },
    /// Data other than zeros, but no valid record.
    Garbage,
    /// Only zeros.
    Zeros,
    /// The search gave up: too much data looks like a record and is none.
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
    /// The end of the part that is being read.
    part_end: u64,
    proven: u64,
    /// The sequences that records after an invalid place can have, if known.
    plausible: Option<RangeInclusive<Sequence>>,
    on_unreadable: OnUnreadable,
    decompresses: bool,
    /// The last value that was decompressed.
    value: Vec<u8>,
}

/// What to do with a part of the file that the device cannot read.
#[derive(Debug)]
enum OnUnreadable {
    /// The scan fails.
    Fail,
    /// The scan treats it as zeros, page by page, and so as an invalid place. The newest error is
    /// kept.
    Skip(Option<Error>),
}

impl<'a> Scanner<'a> {
    /// Scans the records of `segment` from `offset` to `end`, read through `file`.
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

    /// From now on, treats data that the device cannot read as an invalid place.
    pub fn skip_unreadable(&mut self) {
        self.on_unreadable = OnUnreadable::Skip(None);
    }

    /// From now on, leaves compressed values as they are stored. For scans that use no value of a set.
    pub fn skip_decompression(&mut self) {
        self.decompresses = false;
    }

    /// The error of the last unreadable place. Returned once.
    pub fn take_unreadable(&mut self) -> Option<Error> {
        match &mut self.on_unreadable {
            OnUnreadable::Skip(error) => error.take(),
            OnUnreadable::Fail => None,
        }
    }

    /// Limits searches to records written after sequence `last`, and soon after `newest`, as the
    /// remaining space holds only so many headers. Otherwise a value full of numbers could look
    /// like many records.
    pub fn expect_after(&mut self, last: Sequence, newest: Sequence) {
        let most = (self.end - self.offset) / record::HEADER_LENGTH as u64;
        self.plausible = Some(last.next()..=Sequence(last.max(newest).0 + most + 1));
    }

    /// Limits searches to records with sequence `first` or later. Used where an unknown number of
    /// records was lost.
    pub fn expect_from(&mut self, first: Sequence) {
        self.plausible = Some(first..=Sequence(u64::MAX));
    }

    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The highest offset that the records read so far prove to be synced.
    pub fn proven(&self) -> u64 {
        self.proven
    }

    pub fn seek(&mut self, offset: u64) {
        self.offset = offset;
    }

    /// Moves to a part, and reads no further ahead than to its end.
    pub fn seek_part(&mut self, part: Range<u64>) {
        (self.offset, self.part_end) = (part.start, part.end);
    }

    /// Reads the record at the current position and moves to its end.
    ///
    /// # Errors
    /// [`Error::Io`] if the file cannot be read.
    pub fn step(&mut self) -> Result<Step<'_>> {
        if self.offset >= self.end {
            return Ok(Step::End);
        }
        let offset = self.offset;
        let header = match self.header(offset)? {
            Ok(header) => header,
            Err(why) => return Ok(Step::Bad(why)),
        };
        let length = header.record_length();
        if offset + length > self.end {
            return Ok(Step::Bad(Malformed::Short));
        }
        let salt = self.segment.salt;
        if let Err(why) = header.check(self.bytes(offset, length as usize)?, salt, offset) {
            return Ok(Step::Bad(why));
        }
        let stored =
            header.view(&self.window[(offset - self.window_start) as usize..][..length as usize]);
        let dictionary = || self.segment.dictionary.get().map(|it| &**it);
        let record = match self.decompresses {
            false => stored.without_decompression(),
            true => match stored.plain(&header, dictionary, &mut self.value) {
                Ok(record) => record,
                Err(why) => return Ok(Step::Bad(why)),
            },
        };
        self.offset += length;
        self.proven = self.proven.max(header.synced_to(offset));
        Ok(Step::Record { offset, length, record })
    }

    /// Searches after the invalid place at the current position, without moving. Returns the first
    /// record that `wanted` accepts. `wanted` gets its offset and the offset below which it says
    /// all was synced.
    ///
    /// # Errors
    /// [`Error::Io`] if the file cannot be read.
    pub fn search_beyond(&mut self, wanted: impl Fn(u64, u64) -> bool) -> Result<Beyond> {
        let start = self.offset;
        let mut at = self.offset;
        let mut effort = SEARCH_EFFORT * (self.end - start).max(WINDOW as u64);
        let mut found = Beyond::Zeros;
        while at < self.end {
            if let Some(next) = self.skip_zeros(at)? {
                at = next;
                continue;
            }
            if at < self.end {
                found = Beyond::Garbage;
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
                if header.check(self.bytes(at, size as usize)?, salt, at).is_ok() {
                    let synced_to = header.synced_to(at);
                    // Without a dictionary, all compressed records are one corrupt place.
                    let is_lost = header.is_compressed()
                        && self.decompresses
                        && self.segment.dictionary.get().is_none();
                    if !is_lost && wanted(at, synced_to) {
                        return Ok(Beyond::Record { offset: at, synced_to });
                    }
                    length = size;
                }
            }
            if effort == 0 {
                return Ok(Beyond::Unclear);
            }
            at += length;
        }
        Ok(found)
    }

    /// The start of the next valid record after an invalid place, or the end of the scan.
    ///
    /// # Errors
    /// [`Error::Io`] if the file cannot be read.
    pub fn next_valid(&mut self) -> Result<u64> {
        Ok(match self.search_beyond(|_, _| true)? {
            Beyond::Record { offset, .. } => offset,
            Beyond::Garbage | Beyond::Zeros | Beyond::Unclear => self.end,
        })
    }

    /// If there are zeros at `at`: their end, rounded to a multiple of 8.
    fn skip_zeros(&mut self, at: u64) -> Result<Option<u64>> {
        let length = (self.end - at).min(PAGE.len() as u64) as usize;
        let bytes = self.bytes(at, length)?;
        // After a torn tail there are usually whole pages of zeros, so these are compared at once.
        if bytes.len() == PAGE.len() && *bytes == PAGE {
            return Ok(Some(at + PAGE.len() as u64));
        }
        let zeros = bytes.chunks(ALIGNMENT as usize).take_while(|c| c.iter().all(|b| *b == 0));
        let zeros = zeros.count() as u64 * ALIGNMENT;
        Ok((zeros > 0).then(|| (at + zeros).min(self.end)))
    }

    fn header(&mut self, offset: u64) -> Result<std::result::Result<Header, Malformed>> {
        if offset >= MAX_SEGMENT_SIZE {
            // No record starts here, even if a checksum matches: a location could not refer to it.
            return Ok(Err(Malformed::Field("place")));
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
        // A system call for each short part would be slow, and the operating system would read ahead.
        if offset < self.part_end
            && length < WINDOW
            && let Ok(bytes) = self.file.read(offset, length).map(Vec::from)
            && !self.file.has_faulted()
        {
            return Ok(bytes);
        }
        let read = self.file.read_copy(offset, length);
        read.map_err(|error| self.segment.read_error(offset, error))
    }

    /// Reads page by page what can be read of a range with unreadable parts, if the scan skips
    /// those.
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

/// Tracks during a scan where complete batches end.
#[derive(Debug)]
pub struct BatchTracker {
    start: u64,
}

impl BatchTracker {
    /// Starts at `offset`, where a batch begins.
    pub fn new(offset: u64) -> BatchTracker {
        BatchTracker { start: offset }
    }

    /// Notes a record that ends at `end`. Returns whether it completes its batch.
    pub fn follow(&mut self, record: &Record<'_>, end: u64) -> bool {
        if record.batch == Batch::Ends {
            self.start = end;
        }
        record.batch == Batch::Ends
    }

    /// The start of the current incomplete batch, or of the next batch.
    pub fn start(&self) -> u64 {
        self.start
    }
}
