//! Looks up a segment's records in the record cache and the page cache, and loads them on a miss.
//!
//! ```text
//!  record cache ─ no ─▶ page cache ─ no ─▶ may the thread wait? ─ no ─▶ a miss
//!                                                └ yes ─▶ blocking read through the mapping
//! ```
//!
//! Only key lookups and fetches of missed records populate the record cache. Scans and compaction
//! do not.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Segment;
use crate::disk::{DirectRead, DiskFile};
use crate::error::{Error, Result};
use crate::ids::Location;
use crate::log::misses::{CacheMisses, DiskWaitPolicy, FetchScope};
use crate::log::record_cache::{LONGEST, RecordCacheKey};
use crate::reclaim::Guard;
use crate::record::{self, Header};

/// The smallest page size of all supported systems.
pub const PAGE: u64 = 4 << 10;
/// Maximum number of bytes whose page cache residency one system call checks.
const RESIDENCY_CHECK_BYTES: u64 = 16 * PAGE;
/// Minimum size of a direct read in bytes.
const SHORTEST_READ: u64 = 512;
/// Each record that is shorter than the estimated record length lowers the estimate by 1/64.
const DECAY: u64 = 64;

/// A record from the record cache, whose checksum was verified when it was loaded.
pub struct CachedRecord {
    pub header: Header,
    pub bytes: Arc<[u8]>,
}

/// The outcome of offering a record to the record cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheAdmission {
    Cached,
    /// The read did not cover the whole record, whose full length is given.
    NeedsBytes(usize),
    /// The record was not cached, because it is too long or corrupt, or because there is no cache.
    Rejected,
}

impl Segment {
    /// Returns the record at `offset` from the record cache, or `None` if the caller should read it
    /// from the file.
    ///
    /// # Errors
    /// Returns [`Error::NotInMemory`] if reading the file would block and this thread has
    /// disallowed that.
    #[inline]
    pub(super) fn read_from_cache(
        &self,
        guard: &Guard,
        offset: u64,
        need: FetchScope,
    ) -> Result<Option<CachedRecord>> {
        let bytes = self.memory.cache().and_then(|cache| cache.get(self.cache_key(offset)));
        if let Some(bytes) = bytes {
            let header = Header::decode(&bytes).expect("cached records were checked");
            return Ok(Some(CachedRecord { header, bytes }));
        }
        if DiskWaitPolicy::is_disk_wait_forbidden() && !self.is_in_page_cache(guard, offset) {
            CacheMisses::record_miss(self, offset, need);
            return Err(Error::NotInMemory);
        }
        Ok(None)
    }

    /// Returns whether reads must consult [`read_from_cache`](Segment::read_from_cache) before
    /// accessing the file.
    #[inline]
    pub(super) fn needs_cache_lookup(&self) -> bool {
        self.memory.is_exceeded() || DiskWaitPolicy::is_disk_wait_forbidden()
    }

    /// Returns whether the record at `offset` can be read without waiting for the device, as far as
    /// the operating system knows.
    pub fn is_resident(&self, guard: &Guard, offset: u64) -> bool {
        self.is_cached(offset) || self.is_in_page_cache(guard, offset)
    }

    pub(super) fn is_cached(&self, offset: u64) -> bool {
        self.memory.cache().is_some_and(|cache| cache.contains(self.cache_key(offset)))
    }

    fn is_in_page_cache(&self, guard: &Guard, offset: u64) -> bool {
        let file = self.open_file(guard);
        let readable = self.end_offset().saturating_sub(offset);
        let first = readable.min(record::HEADER_LENGTH as u64) as usize;
        // If an access to the file's mapping has failed, report the record as resident, because
        // fetching it would not help. The read itself will report any error.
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

    /// Returns whether two records start within one page of each other in the same segment.
    pub fn are_adjacent(first: &Location, second: &Location) -> bool {
        first.slot() == second.slot() && second.offset().abs_diff(first.offset()) <= PAGE
    }

    /// Returns whether all records in `locations` are in the page cache, and otherwise records a
    /// miss for each of them. They must be [adjacent](Segment::are_adjacent) and in ascending
    /// order.
    pub fn check_records_resident(&self, guard: &Guard, locations: &[Location]) -> bool {
        debug_assert!(locations.is_sorted());
        let (Some(first), Some(last)) = (locations.first(), locations.last()) else { return true };
        let file = self.open_file(guard);
        let end = last.offset();
        let has_part = |start: u64| {
            let length = (end - start).min(RESIDENCY_CHECK_BYTES - start % PAGE);
            file.is_resident(start, length as usize) || file.has_faulted()
        };
        let mut starts = (first.offset()..end).step_by((RESIDENCY_CHECK_BYTES - PAGE) as usize);
        let is_resident = starts.all(has_part) && self.is_in_page_cache(guard, end);
        if !is_resident {
            locations.iter().for_each(|place| {
                CacheMisses::record_miss(self, place.offset(), FetchScope::Range)
            });
        }
        is_resident
    }

    /// Brings a record into the page cache.
    pub fn page_in(&self, guard: &Guard, offset: u64) {
        if !self.is_sealed() {
            // Prefetch just this page. Otherwise the read would cause a page fault, which in an
            // open segment would also read about a hundred surrounding pages.
            self.open_file(guard).will_need(offset, PAGE as usize);
        }
        let _ = self.read_record_uncached(guard, offset, |_, _| ());
    }

    /// Brings a record into the page cache, and into the record cache if there is one.
    pub fn load_into_caches(&self, guard: &Guard, offset: u64) {
        self.page_in(guard, offset);
        if self.memory.cache().is_some() {
            let read = |length| self.open_file(guard).read(offset, length).map(Vec::from);
            let keep =
                |length| read(length).map(|bytes| self.verify_and_cache_record(offset, &bytes));
            if let Ok(CacheAdmission::NeedsBytes(length)) =
                keep(self.speculative_read_request(guard, offset).length)
            {
                let _ = keep(length);
            }
        }
    }

    /// Returns a read request that is likely to cover the whole record at `offset`.
    pub fn speculative_read_request<'g>(&'g self, guard: &'g Guard, offset: u64) -> DirectRead<'g> {
        let usual = self.memory.usual_length.load(Ordering::Relaxed).max(SHORTEST_READ);
        let length = usual.min(self.end_offset().saturating_sub(offset)) as usize;
        DirectRead { file: self.open_file(guard), offset, length }
    }

    /// Verifies the record at `offset` and adds it to the record cache. `bytes` must have been read
    /// starting at that offset.
    pub fn verify_and_cache_record(&self, offset: u64, bytes: &[u8]) -> CacheAdmission {
        let (Some(cache), Ok(header)) = (self.memory.cache(), Header::decode(bytes)) else {
            return CacheAdmission::Rejected;
        };
        let length = header.record_length();
        let usual = &self.memory.usual_length;
        if length > LONGEST.min(self.end_offset().saturating_sub(offset)) {
            return CacheAdmission::Rejected;
        }
        let expected = usual.load(Ordering::Relaxed);
        usual.store(length.max(expected - expected / DECAY), Ordering::Relaxed);
        match bytes.get(..length as usize) {
            None => CacheAdmission::NeedsBytes(length as usize),
            Some(record) if header.verify_record(record, self.salt, offset).is_err() => {
                CacheAdmission::Rejected
            }
            Some(record) => {
                cache.insert(self.cache_key(offset), record.into());
                CacheAdmission::Cached
            }
        }
    }

    /// Removes a stale record from the record cache.
    #[inline]
    pub fn evict_from_cache(&self, offset: u64) {
        if let Some(cache) = self.memory.cache() {
            cache.remove(self.cache_key(offset));
        }
    }

    /// Updates the record cache after compaction has copied a record from offset `from` in
    /// `original` to offset `to` in this segment. If the old record was cached, the copy takes its
    /// place, so that compaction does not empty the cache. `written` must start with the bytes of
    /// the copy.
    pub fn inherit_cache_entry(&self, original: &Segment, (from, to): (u64, u64), written: &[u8]) {
        if let Some(cache) = self.memory.cache()
            && cache.remove(original.cache_key(from))
            && let Ok(header) = Header::decode(written)
        {
            cache.insert(self.cache_key(to), written[..header.record_length() as usize].into());
        }
    }

    #[inline]
    fn cache_key(&self, offset: u64) -> RecordCacheKey {
        RecordCacheKey::new(self.id, offset)
    }

    #[inline]
    pub(super) fn open_file<'g>(&'g self, guard: &'g Guard) -> &'g dyn DiskFile {
        &**self.file.load(guard).expect("a segment always has a file")
    }
}
