//! Trims a stream: removes the oldest entries, down to a length or up to an id.
//!
//! ```text
//!  MAXLEN ~ 150     blocks of 100 entries: │ 100 │ 100 │ 50 │  ─▶  │ 100 │ 50 │
//!  MAXLEN = 120                                                ─▶  │  70 │ 50 │
//! ```

use super::id::StreamId;
use super::{Block, BlockSummary, Stream};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrimOptions {
    pub threshold: TrimThreshold,
    pub precision: TrimPrecision,
}

impl TrimOptions {
    /// Returns whether this trim is guaranteed to remove nothing from a stream of `count` entries.
    pub fn keeps_all_entries(self, count: usize) -> bool {
        matches!(self.threshold, TrimThreshold::Length(length) if count <= length)
    }

    /// Returns whether this trim is certain to keep at least part of the stream's first block.
    /// `entry_count` is the length of the stream. A `true` result is reliable even if entries were
    /// appended to the block after `first_block` was computed.
    pub fn keeps_block(self, first_block: BlockSummary, entry_count: usize) -> bool {
        match self.threshold {
            TrimThreshold::Length(length) => entry_count.saturating_sub(first_block.count) < length,
            TrimThreshold::Id(id) => first_block.last_id >= id,
        }
    }

    /// Returns whether exact trimming keeps any entry of `piece`. `remaining` is the number of
    /// entries in this and all later pieces, and is reduced by this piece's count.
    pub fn keeps_any_entry(self, piece: &Block<'_>, remaining: &mut usize) -> bool {
        *remaining = remaining.saturating_sub(piece.live_entry_count());
        match self.threshold {
            TrimThreshold::Length(length) => *remaining < length,
            TrimThreshold::Id(id) => piece.live_entries().any(|entry| entry.id >= id),
        }
    }
}

/// Specifies which entries survive when a stream is trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrimThreshold {
    /// `MAXLEN`: keeps this many of the newest entries.
    Length(usize),
    /// `MINID`: keeps the entries with this ID or a higher one.
    Id(StreamId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrimPrecision {
    /// `=`: trims exactly to the threshold.
    Exact,
    /// `~`: removes only whole blocks, and at most `limit` entries in total.
    Blocks { limit: Option<usize> },
}

/// The state of a trim in progress. The trim visits the blocks from oldest to newest, and decides
/// whether to remove each one entirely.
#[derive(Clone, Copy, Debug)]
pub struct TrimProgress {
    trim: TrimOptions,
    /// Number of entries in the blocks removed so far.
    removed: usize,
    remaining: usize,
}

impl TrimProgress {
    pub fn new(trim: TrimOptions, stream: &Stream<'_>) -> TrimProgress {
        TrimProgress { trim, removed: 0, remaining: stream.count() }
    }

    /// Returns whether the next block should be removed entirely, and updates the counts if so.
    fn removes(&mut self, block: &BlockSummary) -> bool {
        let entries = block.count;
        let rest = self.remaining.saturating_sub(entries);
        let is_gone = match self.trim.threshold {
            TrimThreshold::Length(length) => self.remaining > length && rest >= length,
            TrimThreshold::Id(id) => block.last_id < id,
        };
        let is_over = match self.trim.precision {
            TrimPrecision::Blocks { limit: Some(limit) } => self.removed + entries > limit,
            _ => false,
        };
        if !is_gone || is_over {
            return false;
        }
        self.removed += entries;
        self.remaining = rest;
        true
    }
}

impl Stream<'_> {
    /// Trims the stream and returns the number of entries removed.
    pub fn trim(&mut self, trim: TrimOptions) -> usize {
        let trimming = TrimProgress::new(trim, self);
        self.continue_trimming(trimming)
    }

    /// Completes a trim that may already have removed some leading blocks. Returns the total number
    /// of entries removed.
    pub fn continue_trimming(&mut self, mut trimming: TrimProgress) -> usize {
        while self.trim_whole_block(&mut trimming) {}
        let TrimProgress { trim, mut removed, remaining } = trimming;
        if trim.precision == TrimPrecision::Exact {
            removed += self.trim_first_block(trim.threshold, remaining);
        }
        removed
    }

    /// Removes the first block if the trim covers all of it, and returns whether it was removed.
    pub fn trim_whole_block(&mut self, progress: &mut TrimProgress) -> bool {
        let removed =
            self.next_block_summary(StreamId::MIN).filter(|block| progress.removes(block));
        let Some(block) = removed else { return false };
        self.remove_block(block.first_id);
        true
    }

    fn trim_first_block(&mut self, threshold: TrimThreshold, mut remaining: usize) -> usize {
        let Some(block_id) = self.blocks.front().map(Block::block_id) else { return 0 };
        self.delete_in_block(block_id, |id| match threshold {
            TrimThreshold::Id(first) => id < first,
            TrimThreshold::Length(length) => {
                let is_gone = remaining > length;
                remaining -= usize::from(is_gone);
                is_gone
            }
        })
    }
}
