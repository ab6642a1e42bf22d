//! Bytes of a segment that are borrowed for longer than a read.
//!
//! Compaction deletes whole files, which does not affect their mappings. But on a full disk it also
//! truncates files, and that would take the pages away. So a segment counts the borrowed ranges, and
//! is not truncated as long as there are any.

use std::sync::Arc;

use crate::disk::DiskFile;
use crate::limits::LONG_VALUE;
use crate::log::Segment;
use crate::reclaim::Guard;

/// A value in the mapping of a segment.
#[derive(Debug)]
pub struct PinnedBytes {
    segment: Arc<Segment>,
    file: Arc<dyn DiskFile>,
    offset: u64,
    length: usize,
}

impl PinnedBytes {
    /// Borrows `value`, which was just read from the record at `offset`. The caller has been pinned
    /// since it found the record. `None` if a copy is better, if the value is compressed, or if
    /// the file is not mapped.
    pub fn new(
        segment: &Arc<Segment>,
        guard: &Guard,
        offset: u64,
        value: &[u8],
    ) -> Option<PinnedBytes> {
        if value.len() < LONG_VALUE {
            return None;
        }
        let header = segment.header(guard, offset).ok().filter(|it| !it.is_compressed())?;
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

    /// Whether all pages of the file that were used so far could be loaded.
    pub fn is_intact(&self) -> bool {
        !self.file.has_faulted()
    }
}

impl Drop for PinnedBytes {
    fn drop(&mut self) {
        self.segment.unpin();
    }
}
