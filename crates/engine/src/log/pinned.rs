//! Zero-copy borrows of values that outlive a single read.
//!
//! Compaction normally deletes whole files, which does not affect existing mappings. On a full
//! disk, however, it also truncates files, which would invalidate borrowed pages. Each segment
//! therefore counts its borrows, and is not truncated while there are any.

use std::sync::Arc;

use crate::disk::DiskFile;
use crate::limits::LONG_VALUE;
use crate::log::Segment;
use crate::reclaim::Guard;

/// A value borrowed from the memory mapping of a segment.
#[derive(Debug)]
pub struct PinnedBytes {
    segment: Arc<Segment>,
    file: Arc<dyn DiskFile>,
    offset: u64,
    length: usize,
}

impl PinnedBytes {
    /// Borrows `value`, which was just read from the record at `offset`. The caller must have held
    /// its epoch guard continuously since it looked up the record. Returns `None` if the value is
    /// small enough to copy, is compressed, or is in an unmapped file.
    pub fn new(
        segment: &Arc<Segment>,
        guard: &Guard,
        offset: u64,
        value: &[u8],
    ) -> Option<PinnedBytes> {
        if value.len() < LONG_VALUE {
            return None;
        }
        let header = segment.read_header(guard, offset).ok().filter(|it| !it.is_compressed())?;
        let start = offset + header.key_range().end as u64;
        let file = segment.file();
        let segment = Arc::clone(segment);
        segment.pin();
        let pinned = PinnedBytes { segment, file, offset: start, length: value.len() };
        let is_mapped = pinned.file.lend(start, value.len()).is_some();
        (is_mapped && pinned.is_intact()).then_some(pinned)
    }

    pub fn bytes(&self) -> &[u8] {
        let bytes = self.file.lend(self.offset, self.length);
        bytes.expect("a file stays mapped, and is not truncated while it is pinned")
    }

    /// Returns whether every page of the file accessed so far was loaded successfully.
    pub fn is_intact(&self) -> bool {
        !self.file.has_faulted()
    }
}

impl Drop for PinnedBytes {
    fn drop(&mut self) {
        self.segment.unpin();
    }
}
