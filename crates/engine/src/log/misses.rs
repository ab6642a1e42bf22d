//! Non-blocking reads, which fail instead of waiting for the disk.
//!
//! A thread that serves many clients must not stall on one cold record. It can therefore disallow
//! waiting, so that such a read fails and is recorded as a *miss*. Another thread fetches the
//! missed records into memory, and the read is retried.
//!
//! ```text
//!  serving thread    read ─▶ not in memory: fail and record a miss ─┐         ┌─▶ retry the read
//!  fetching thread                                                  └─ fetch ─┘
//! ```
//!
//! The mode is thread-local, so it does not have to be passed to each read. Writes must never run
//! while waiting is disallowed, because they might be unable to apply what they have already
//! appended.

#![cfg_attr(not(feature = "server"), allow(dead_code, reason = "only servers refuse to wait"))]

use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering;

use super::segment::{CacheAdmission, PAGE};
use crate::disk::DirectRead;
use crate::ids::{Location, SegmentId};
use crate::log::{Segment, Segments, read_ahead};
use crate::manifest::SegmentRole;
use crate::reclaim::{Guard, pin};

/// Maximum number of cache misses that a thread records. Any others are recorded when the read is
/// retried.
const MAX_RECORDED_MISSES: usize = 4096;
/// Maximum number of concurrent direct reads per request. Each needs a buffer and may open a file.
const MAX_DIRECT_READS: usize = 32;
/// Number of bytes read on each side of a record when a search is likely to need its neighbors.
const NEIGHBOURHOOD: u64 = 8 << 10;

thread_local! {
    static WAITING: Cell<DiskWaitPolicy> = const { Cell::new(DiskWaitPolicy::Allowed) };
    static LONGEST_RECORD: Cell<usize> = const { Cell::new(usize::MAX) };
    static NOTED: RefCell<Vec<Miss>> = const { RefCell::new(Vec::new()) };
}

/// Whether reads may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskWaitPolicy {
    /// Reads block for as long as the disk takes.
    Allowed,
    /// Reading a record that is not in memory fails with
    /// [`Error::NotInMemory`](crate::Error::NotInMemory), and the record is added to the current
    /// thread's [`CacheMisses`].
    Refused,
}

impl DiskWaitPolicy {
    /// Runs `read` with this mode applied to the current thread's reads. `read` must not write to a
    /// store.
    #[inline(always)]
    pub fn run_with_policy<T>(self, read: impl FnOnce() -> T) -> T {
        let _restored = (self == DiskWaitPolicy::Refused).then(|| Restored(WAITING.replace(self)));
        read()
    }

    /// Runs `read` with disk waits allowed, even if an outer scope has disallowed them.
    pub(crate) fn with_disk_wait_allowed<T>(read: impl FnOnce() -> T) -> T {
        let _restored = Restored(WAITING.replace(DiskWaitPolicy::Allowed));
        read()
    }

    #[inline]
    pub(crate) fn is_disk_wait_forbidden() -> bool {
        WAITING.get() == DiskWaitPolicy::Refused
    }
}

/// Restores the thread's previous waiting mode when dropped, including after a panic.
struct Restored(DiskWaitPolicy);

impl Drop for Restored {
    #[inline]
    fn drop(&mut self) {
        WAITING.set(self.0);
    }
}

/// Runs `read` with a limit on the record length. Reading a record longer than `bytes` fails with
/// [`Error::LongRecord`](crate::Error::LongRecord). The limit is useful even if only the start of a
/// record is needed, because the first read of a record verifies all of its bytes. `read` must not
/// write to a store.
#[inline(always)]
pub fn with_max_record_length<T>(bytes: usize, read: impl FnOnce() -> T) -> T {
    struct Restored(usize);
    impl Drop for Restored {
        #[inline]
        fn drop(&mut self) {
            LONGEST_RECORD.set(self.0);
        }
    }
    let _restored = Restored(LONGEST_RECORD.replace(bytes));
    read()
}

pub(super) fn exceeds_max_record_length(record_length: usize) -> bool {
    record_length > LONGEST_RECORD.get()
}

/// How much of the data around a record a read needs. This determines which cache the data is
/// loaded into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchScope {
    /// The read needs this record but none of its neighbors, so the record is loaded into the
    /// record cache.
    Record,
    /// The record is needed for a range scan, so it is loaded into the page cache instead of the
    /// record cache.
    Range,
    /// The surrounding records are needed too, as in a search through sorted records.
    Neighbours,
}

#[derive(Clone, Copy, Debug)]
struct Miss {
    /// The ID of the segment, which is needed because its slot may have been reused by the time of
    /// the fetch.
    segment: SegmentId,
    location: Location,
    need: FetchScope,
}

impl Miss {
    fn new(segment: &Segment, offset: u64, need: FetchScope) -> Miss {
        Miss { segment: segment.id, location: segment.location(offset), need }
    }

    /// Returns the record's segment, or `None` if compaction has removed it.
    fn segment<'g>(&self, segments: &'g Segments, guard: &'g Guard) -> Option<&'g Segment> {
        segments.get(self.location, guard).map(|it| &**it).filter(|it| it.id == self.segment)
    }

    fn is_next_to(&self, next: &Miss) -> bool {
        Segment::are_adjacent(&self.location, &next.location)
    }

    /// Returns whether this cache miss is part of a range read and starts on the same page as the
    /// miss `next`. Both misses must be in the same segment.
    fn shares_page_of_range(&self, next: &Miss) -> bool {
        self.need == FetchScope::Range
            && self.location.offset() / PAGE == next.location.offset() / PAGE
    }

    /// Reads the record through the page cache.
    fn wait(&self, segments: &Segments) {
        let guard = pin();
        let offset = self.location.offset();
        let Some(segment) = self.segment(segments, &guard) else { return };
        match self.need {
            FetchScope::Record => segment.load_into_caches(&guard, offset),
            FetchScope::Range => segment.page_in(&guard, offset),
            FetchScope::Neighbours => {
                let start = offset.saturating_sub(NEIGHBOURHOOD);
                segment.file().will_need(start, 2 * NEIGHBOURHOOD as usize);
                segment.page_in(&guard, offset);
            }
        }
    }
}

/// The records that non-blocking reads did not find in memory. Pass them to
/// [`KvStore::fetch_missed_records`](crate::KvStore::fetch_missed_records) to load them.
#[derive(Debug)]
pub struct CacheMisses(Vec<Miss>);

impl CacheMisses {
    /// Returns whether this thread has recorded a miss since the last [`take`](CacheMisses::take).
    pub fn has_recorded_misses() -> bool {
        NOTED.with_borrow(|noted| !noted.is_empty())
    }

    /// Removes and returns the misses recorded by this thread.
    pub fn take() -> CacheMisses {
        CacheMisses(NOTED.take())
    }

    pub(crate) fn record_miss(segment: &Segment, offset: u64, scope: FetchScope) {
        let miss = Miss::new(segment, offset, scope);
        NOTED.with_borrow_mut(|noted| {
            if noted.len() < MAX_RECORDED_MISSES {
                noted.push(miss);
            }
        });
    }

    /// Creates a request to load a single record into the record cache.
    pub(crate) fn for_record(segment: &Segment, offset: u64) -> CacheMisses {
        CacheMisses(vec![Miss::new(segment, offset, FetchScope::Record)])
    }

    /// Returns whether only a single record has to be fetched from disk. Such a fetch is quick
    /// enough that it does not delay other fetches.
    pub fn is_single_record(&self) -> bool {
        matches!(self.0[..], [Miss { need: FetchScope::Record, .. }])
    }

    /// Returns whether there is nothing left to fetch.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Loads all missed records concurrently. Errors are ignored, because the retried reads will
    /// report them.
    pub(crate) fn fetch(mut self, segments: &Segments) {
        self.0.sort_unstable_by_key(|miss| miss.location);
        self.0.dedup_by_key(|miss| miss.location);
        let mut apart = Vec::new();
        if segments.memory.uses_direct_io() {
            let all = std::mem::take(&mut self.0);
            for run in all.chunk_by(Miss::is_next_to) {
                let is_apart = matches!(run, [Miss { need: FetchScope::Record, .. }]);
                if is_apart { &mut apart } else { &mut self.0 }.extend_from_slice(run);
            }
        }
        for part in apart.chunks(MAX_DIRECT_READS) {
            let mut part = CacheMisses(part.to_vec());
            CacheMisses::fetch_with_direct_io([&mut part], segments);
            self.0.append(&mut part.0);
        }
        if self.0.len() > 1 {
            read_ahead::start_read_ahead(
                segments,
                self.0.iter().map(|miss| miss.location).collect(),
            );
        }
        for run in self.0.chunk_by(Miss::is_next_to) {
            segments.memory.disk_reads.fetch_add(1, Ordering::Relaxed);
            // Wait only for the last record on each page, because reading it also loads the earlier
            // records on that page.
            for misses in run.chunk_by(Miss::shares_page_of_range) {
                misses[misses.len() - 1].wait(segments);
            }
        }
    }

    /// Loads records into the record cache with concurrent direct reads, which take less than half
    /// the CPU time of reads through the page cache. Records that are large, unreadable or in an
    /// open log segment are not loaded, and stay in their lists of cache misses.
    pub(crate) fn fetch_with_direct_io<'m>(
        all: impl IntoIterator<Item = &'m mut CacheMisses>,
        segments: &Segments,
    ) {
        let guard = pin();
        let mut all = all.into_iter().collect::<Vec<_>>();
        let misses = all.iter_mut().flat_map(|misses| &mut misses.0);
        // Appending to a file can wait for all its direct reads, as it does on ext4.
        let is_log_tail = |it: &Segment| it.role == SegmentRole::Log && !it.is_sealed();
        let start = |miss: &'_ Miss| {
            let segment = miss
                .segment(segments, &guard)
                .filter(|it| miss.need == FetchScope::Record && !is_log_tail(it))?;
            Some((segment, segment.speculative_read_request(&guard, miss.location.offset())))
        };
        let mut wanted: Vec<_> = misses.filter_map(|miss| Some((start(miss)?, miss))).collect();
        let mut kept = Vec::with_capacity(wanted.len());
        // A record that is longer than usual needs a second read.
        for _ in 0..2 {
            let reads: Vec<_> = wanted.iter().map(|((_, read), _)| *read).collect();
            let answers = std::mem::take(&mut wanted).into_iter();
            for (((segment, read), miss), bytes) in answers.zip(segments.disk.read_directly(&reads))
            {
                match bytes.map(|bytes| segment.verify_and_cache_record(read.offset, &bytes)) {
                    Some(CacheAdmission::Cached) => kept.push(miss.location),
                    Some(CacheAdmission::NeedsBytes(length)) => {
                        wanted.push(((segment, DirectRead { length, ..read }), miss));
                    }
                    Some(CacheAdmission::Rejected) => miss.need = FetchScope::Range,
                    None => {}
                }
            }
        }
        segments.memory.disk_reads.fetch_add(kept.len() as u64, Ordering::Relaxed);
        kept.sort_unstable();
        for misses in all {
            misses.0.retain(|miss| kept.binary_search(&miss.location).is_err());
        }
    }
}
