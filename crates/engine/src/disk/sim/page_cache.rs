//! Which pages of files are in memory: all, except for those that a test has evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::state::FileId;

/// Bytes of a page.
const PAGE: u64 = 4 << 10;

/// A page of a file, by its number.
type Page = (FileId, u64);

#[derive(Debug, Default)]
pub(super) struct PageCache {
    evicted: BTreeSet<Page>,
    /// Number of reads that found evicted pages, by the name of their thread.
    cold_reads: BTreeMap<String, u64>,
    pub(super) bytes_read: u64,
    /// Bytes of evicted pages that were loaded again.
    pub(super) bytes_loaded: u64,
}

impl PageCache {
    /// Of the threads whose names begin with `thread`.
    pub(super) fn cold_reads(&self, thread: &str) -> u64 {
        self.cold_reads.iter().filter(|(name, _)| name.starts_with(thread)).map(|(_, it)| it).sum()
    }

    /// Evicts a file of this length.
    pub(super) fn evict(&mut self, file: FileId, length: u64) {
        self.evicted.extend((0..length.div_ceil(PAGE)).map(|page| (file, page)));
    }

    /// Whether the whole range is in memory.
    pub(super) fn has(&self, file: FileId, offset: u64, length: usize) -> bool {
        self.evicted.range(pages(file, offset, length)).next().is_none()
    }

    pub(super) fn load(&mut self, file: FileId, offset: u64, length: usize) {
        let loaded = self.evicted.extract_if(pages(file, offset, length), |_| true).count();
        self.bytes_loaded += loaded as u64 * PAGE;
    }

    /// Loads what a read needs, and counts the read if it has to wait for that.
    pub(super) fn read(&mut self, file: FileId, offset: u64, length: usize) {
        self.bytes_read += length as u64;
        if !self.has(file, offset, length) {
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
