//! The background thread that merges index segments and scrubs their files.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_keyspace::Data;
use aryavarth_postings::{PostingsError, SegmentDestination, SegmentName};

use crate::background::BackgroundIndexingContext;
use crate::document_snapshot::UncommittedWrites;
use crate::error::IndexerError;
use crate::indexer::Indexer;
use crate::live::LiveIndex;

const INTERVAL: Duration = Duration::from_millis(250);
/// How long merges to disk are paused after a segment could not be written.
const ERROR_DELAY: Duration = Duration::from_secs(2);
/// Number of bytes to scrub per `INTERVAL` when there is nothing to merge.
const SCRUBBED: usize = 256 << 10;

/// Merges and scrubs segments until the server shuts down.
pub fn run_merge_loop(data: &Data, indexer: &Indexer) {
    let background = BackgroundIndexingContext { data, uncommitted: &UncommittedWrites::default() };
    let mut paused_until = Duration::ZERO;
    let mut is_failing = false;
    let mut scrub = Scrub::default();
    while !data.shutdown_signal().is_requested() {
        let folder = indexer
            .storage()
            .segment_directory()
            .filter(|_| clock::monotonic_now() >= paused_until);
        let mut has_merged = false;
        for (_, index) in indexer.all_indexes() {
            match index.merge_segments(
                folder.map_or(SegmentDestination::Memory, SegmentDestination::Folder),
                &background,
            ) {
                Ok(true) => (has_merged, is_failing) = (true, is_failing && folder.is_none()),
                // Handle only write errors here. If the index is corrupt, the indexing thread
                // rebuilds it.
                Err(IndexerError::Files(error @ PostingsError::NotWritten { .. })) => {
                    paused_until = clock::monotonic_now() + ERROR_DELAY;
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(index = %index.name.escape_ascii(), %error, "failed to merge a search index");
                    }
                }
                Ok(false) | Err(_) => {}
            }
        }
        if !has_merged {
            scrub.step(indexer.all_indexes().into_iter().map(|(_, index)| index));
            data.shutdown_signal().wait_timeout(INTERVAL);
        }
    }
}

/// The position of the background scrub, which detects segment data that was corrupted after its
/// first verification.
#[derive(Default)]
struct Scrub {
    segment: Option<SegmentName>,
    offset: usize,
}

impl Scrub {
    fn step(&mut self, indexes: impl Iterator<Item = Arc<LiveIndex>>) {
        let mut segments = Vec::from_iter(indexes.flat_map(|index| index.segments()));
        segments.retain(|segment| segment.name().is_some() && segment.name() >= self.segment);
        segments.sort_by_key(|segment| segment.name());
        let mut left = SCRUBBED;
        for segment in segments {
            let start = if segment.name() == self.segment { self.offset } else { 0 };
            let end = segment.file_bytes().min(start + left);
            // The result can be ignored, because the segment itself records any corruption.
            let _ = segment.verify(start..end);
            left -= end - start;
            if left == 0 {
                *self = Scrub { segment: segment.name(), offset: end };
                return;
            }
        }
        *self = Scrub::default();
    }
}
