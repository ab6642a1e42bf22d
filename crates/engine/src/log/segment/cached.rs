//! Finds the records of a segment in memory, and brings them there.
//!
//! ```text
//!  record cache ─ no ─▶ page cache ─ no ─▶ may the thread wait? ─ no ─▶ a miss
//!                                                └ yes ─▶ the mapping waits for the disk
//! ```
//!
//! Only a lookup by key and a fetch of misses fill the record cache. Scans and compaction do not.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Segment;
use crate::disk::DiskFile;
use crate::error::{Error, Result};
use crate::ids::Location;
use crate::log::misses::{Misses, Need, Waiting};
use crate::log::record_cache::{LONGEST, Place};
use crate::reclaim::Guard;
use crate::record::{self, Header};

/// The smallest page size of all supported systems.
const PAGE: u64 = 4 << 10;
/// Bytes whose residence one call checks.
const CHECKED_AT_ONCE: u64 = 16 * PAGE;
/// A direct read takes at least so many bytes.
const SHORTEST_READ: u64 = 512;
/// With each shorter record, the usual length falls by one part in so many.
const DECAY: u64 = 64;

/// A record from the record cache. Its checksum was checked when it was read.
pub struct Cached {
    pub header: Header,
    pub bytes: Arc<[u8]>,
}

impl Segment {
    /// The record at `offset` if the record cache has it. Otherwise the caller reads the file.
    ///
    /// # Errors
    /// [`Error::NotInMemory`] if that would wait for the disk, and this thread must not.
    #[inline]
    pub(super) fn cached(&self, guard: &Guard, offset: u64, need: Need) -> Result<Option<Cached>> {
        let bytes = self.memory.cache().and_then(|cache| cache.get(self.place(offset)));
        if let Some(bytes) = bytes {
            let header = Header::decode(&bytes).expect("cached records were checked");
            return Ok(Some(Cached { header, bytes }));
        }
        if Waiting::is_refused() && !self.is_in_page_cache(guard, offset) {
            Misses::note(self, offset, need);
            return Err(Error::NotInMemory);
        }
        Ok(None)
    }

    /// Whether reads must call [`cached`](Segment::cached) before they use the file.
    #[inline]
    pub(super) fn may_be_cold(&self) -> bool {
        self.memory.is_exceeded() || Waiting::is_refused()
    }

    /// Whether the record at `offset` can be read without waiting for the device, as far as the
    /// operating system knows.
    pub fn is_resident(&self, guard: &Guard, offset: u64) -> bool {
        self.memory.cache().is_some_and(|cache| cache.contains(self.place(offset)))
            || self.is_in_page_cache(guard, offset)
    }

    fn is_in_page_cache(&self, guard: &Guard, offset: u64) -> bool {
        let file = self.open_file(guard);
        let readable = self.end().saturating_sub(offset);
        let first = readable.min(record::HEADER_LENGTH as u64) as usize;
        // After a fault, no fetch would change the answer. The read itself reports the error.
        if first == 0 || file.has_faulted() {
            return true;
        }
        if !file.is_resident(offset, first) {
            return false;
        }
        let header = file.read(offset, first).ok().and_then(|bytes| Header::decode(&bytes).ok());
        header.is_none_or(|header| {
            let length = header.record_length().min(readable);
            offset % PAGE + length <= PAGE || file.is_resident(offset, length as usize)
        })
    }

    /// Whether two records are so close that no page lies between their starts.
    pub fn are_adjacent(one: &Location, next: &Location) -> bool {
        one.slot() == next.slot() && next.offset().abs_diff(one.offset()) <= PAGE
    }

    /// Notes a miss for each record of a range, unless the page cache has all of them. `run` has
    /// [adjacent](Segment::are_adjacent) records in ascending order. Returns whether it has.
    pub fn request_run(&self, guard: &Guard, run: &[Location]) -> bool {
        let (Some(first), Some(last)) = (run.first(), run.last()) else { return true };
        let (file, end) = (self.open_file(guard), last.offset());
        let has_part = |start: u64| {
            let length = (end - start).min(CHECKED_AT_ONCE - start % PAGE);
            file.is_resident(start, length as usize) || file.has_faulted()
        };
        let mut starts = (first.offset()..end).step_by((CHECKED_AT_ONCE - PAGE) as usize);
        let is_resident = starts.all(has_part) && self.is_in_page_cache(guard, end);
        if !is_resident {
            run.iter().for_each(|place| Misses::note(self, place.offset(), Need::Range));
        }
        is_resident
    }

    /// Brings a record into the page cache.
    pub fn page_in(&self, guard: &Guard, offset: u64) {
        self.memory.disk_reads.fetch_add(1, Ordering::Relaxed);
        if !self.is_sealed() {
            // The mapping of an open segment would also read the hundred pages around a fault.
            self.open_file(guard).will_need(offset, PAGE as usize);
        }
        let _ = self.stored_record(guard, offset, |_, _| ());
    }

    /// Brings a record into the page cache, and into the record cache if there is one.
    pub fn load(&self, guard: &Guard, offset: u64) {
        self.page_in(guard, offset);
        if self.memory.cache().is_some() {
            let file = self.open_file(guard);
            self.keep(offset, |length| file.read(offset, length).ok().map(Vec::from));
        }
    }

    /// As [`load`](Segment::load), but past the page cache if that would not keep the page for long.
    /// Such a read takes less than half of the CPU time.
    pub fn load_alone(&self, guard: &Guard, offset: u64) {
        let file = self.open_file(guard);
        if self.memory.reads_directly() && self.keep(offset, |it| file.read_directly(offset, it)) {
            self.memory.disk_reads.fetch_add(1, Ordering::Relaxed);
        } else {
            self.load(guard, offset);
        }
    }

    /// Adds a record to the record cache. `read` returns so many bytes from its start. Returns `false` if
    /// the record is too long, corrupt or unreadable.
    fn keep(&self, offset: u64, read: impl Fn(usize) -> Option<Vec<u8>>) -> bool {
        let (readable, usual) = (self.end().saturating_sub(offset), &self.memory.usual_length);
        let expected = usual.load(Ordering::Relaxed);
        let intact = || {
            let mut bytes = read(expected.max(SHORTEST_READ).min(readable) as usize)?;
            let header = Header::decode(&bytes).ok()?;
            let length = Some(header.record_length()).filter(|it| *it <= LONGEST.min(readable))?;
            usual.store(length.max(expected - expected / DECAY), Ordering::Relaxed);
            if length > bytes.len() as u64 {
                bytes = read(length as usize)?;
            }
            header.check(&bytes, self.salt, offset).ok()?;
            Some(Arc::from(&bytes[..length as usize]))
        };
        let kept = self.memory.cache().zip(intact());
        kept.map(|(cache, record)| cache.insert(self.place(offset), record)).is_some()
    }

    /// Removes a stale record from the record cache.
    #[inline]
    pub fn forget(&self, offset: u64) {
        if let Some(cache) = self.memory.cache() {
            cache.remove(self.place(offset));
        }
    }

    /// Caches the copy of a record in place of the original, if that is cached. Otherwise each
    /// compaction would empty the cache. `written` begins with the copy, which is at `to` in this segment.
    pub fn inherit(&self, original: &Segment, (from, to): (u64, u64), written: &[u8]) {
        if let Some(cache) = self.memory.cache()
            && cache.remove(original.place(from))
            && let Ok(header) = Header::decode(written)
        {
            cache.insert(self.place(to), written[..header.record_length() as usize].into());
        }
    }

    #[inline]
    fn place(&self, offset: u64) -> Place {
        Place::new(self.id, offset)
    }

    #[inline]
    pub(super) fn open_file<'g>(&'g self, guard: &'g Guard) -> &'g dyn DiskFile {
        &**self.file.load(guard).expect("a segment always has a file")
    }
}
