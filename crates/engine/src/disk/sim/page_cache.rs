//! A simulated page cache, in which every page is resident unless a test has evicted it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::state::FileId;

/// Page size in bytes.
const PAGE: u64 = 4 << 10;

/// Identifies a page by its file and page number.
type Page = (FileId, u64);

#[derive(Debug, Default)]
pub(super) struct PageCache {
    evicted: BTreeSet<Page>,
    /// Number of reads that missed the page cache, keyed by thread name.
    cold_reads: BTreeMap<String, u64>,
    pub(super) bytes_read: u64,
    /// Bytes of evicted pages that were loaded again.
    pub(super) bytes_loaded: u64,
}

impl PageCache {
    /// Returns the number of reads that missed the cache on threads whose names start with
    /// `thread_name_prefix`.
    pub(super) fn cache_miss_count(&self, thread_name_prefix: &str) -> u64 {
        self.cold_reads
            .iter()
            .filter(|(name, _)| name.starts_with(thread_name_prefix))
            .map(|(_, it)| it)
            .sum()
    }

    /// Evicts all pages of a file that is `length` bytes long.
    pub(super) fn evict(&mut self, file: FileId, length: u64) {
        self.evicted.extend((0..length.div_ceil(PAGE)).map(|page| (file, page)));
    }

    /// Returns whether the whole range is in memory.
    pub(super) fn is_resident(&self, file: FileId, offset: u64, length: usize) -> bool {
        self.evicted.range(pages(file, offset, length)).next().is_none()
    }

    pub(super) fn load(&mut self, file: FileId, offset: u64, length: usize) {
        let loaded = self.evicted.extract_if(pages(file, offset, length), |_| true).count();
        self.bytes_loaded += loaded as u64 * PAGE;
    }

    /// Records a read. If any of its pages were evicted, counts a cache miss and loads them.
    pub(super) fn read(&mut self, file: FileId, offset: u64, length: usize) {
        self.bytes_read += length as u64;
        if !self.is_resident(file, offset, length) {
            let name = std::thread::current().name().unwrap_or_default().to_owned();
            *self.cold_reads.entry(name).or_default() += 1;
            self.load(file, offset, length);
        }
    }
}

fn pages(file: FileId, offset: u64, length: usize) -> Range<Page> {
    let end = offset.saturating_add(length as u64);
    (file, offset / PAGE)..(file, end.div_ceil(PAGE))
}
