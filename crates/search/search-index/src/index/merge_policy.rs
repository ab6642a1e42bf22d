//! Chooses which segments to merge. This is a trade-off, because every segment adds a lookup to
//! each search, while every merge rewrites its documents.

use std::ops::Range;

use aryavarth_postings::Segment;

/// Maximum number of documents in a merged segment. Together with the term and byte limits, it
/// bounds a merge's memory and duration.
const MAX_DOCUMENTS: f64 = 500_000.0;
const MAX_TERMS: f64 = 2_000_000.0;
const MAX_BYTES: usize = 256 << 20;
/// Maximum number of segments in one merge.
const MAX_MERGED: usize = 32;
/// A segment is rewritten when its fraction of live documents falls below this threshold.
const MIN_CURRENT: f64 = 0.6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeMode {
    /// Keys are still being written, so only merges that combine many segments are worthwhile.
    Busy,
    Idle,
}

#[derive(Clone, Copy)]
pub(super) struct SegmentSize {
    /// The fraction of the segment's documents that are still live.
    current: f64,
    /// The size of the live documents, as a fraction of the maximum segment size.
    fill: f64,
}

impl SegmentSize {
    pub fn from_segment(segment: &Segment, live_documents: u64, max_bytes: usize) -> SegmentSize {
        let documents = f64::from(segment.document_count());
        let fill = (segment.term_count() as f64 / MAX_TERMS)
            .max(segment.file_bytes() as f64 / max_bytes.clamp(1, MAX_BYTES) as f64);
        let current = live_documents as f64 / documents;
        SegmentSize { current, fill: current * fill.max(documents / MAX_DOCUMENTS) }
    }
}

/// Chooses the longest run of adjacent segments in which no single segment accounts for too much of
/// the total size. If there is no such run, chooses one segment that has many obsolete documents.
/// Segments whose size is `None` are never chosen.
pub(super) fn select_segments_to_merge(
    sizes: &[Option<SegmentSize>],
    effort: MergeMode,
) -> Option<Range<usize>> {
    let (fewest, largest_share) = match effort {
        MergeMode::Busy => (8, 0.3),
        MergeMode::Idle => (2, 0.8),
    };
    let mut best = 0..0;
    for start in 0..sizes.len() {
        let mut sum = 0.0;
        let mut largest = 0.0;
        for (count, size) in (1..=MAX_MERGED).zip(sizes[start..].iter().map_while(|it| *it)) {
            (sum, largest) = (sum + size.fill, size.fill.max(largest));
            if sum <= 1.0 && largest <= sum * largest_share && count >= fewest.max(best.len()) {
                best = start..start + count;
            }
        }
    }
    let stale = sizes.iter().position(|size| size.is_some_and(|it| it.current < MIN_CURRENT));
    Some(best).filter(|best| !best.is_empty()).or(stale.map(|place| place..place + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_flushes_leave_few_segments_and_rewrite_each_document_a_few_times() {
        let mut sizes = Vec::new();
        let mut rewritten = 0.0;
        for _ in 0..1000 {
            sizes.push(Some(SegmentSize { current: 1.0, fill: 0.003 }));
            while let Some(places) = select_segments_to_merge(&sizes, MergeMode::Busy) {
                let fill = sizes[places.clone()].iter().flatten().map(|it| it.fill).sum();
                rewritten += fill;
                sizes.splice(places, [Some(SegmentSize { current: 1.0, fill })]);
            }
            assert!(sizes.len() <= 20, "{}", sizes.len());
        }
        assert!(rewritten < 4.0 * 3.0, "{rewritten}");
    }
}
