//! Trims a stream: removes the oldest entries, down to a length or up to an id.
//!
//! ```text
//!  MAXLEN ~ 150     blocks of 100 entries: │ 100 │ 100 │ 50 │  ─▶  │ 100 │ 50 │
//!  MAXLEN = 120                                                ─▶  │  70 │ 50 │
//! ```

use super::id::StreamId;
use super::{Block, BlockSummary, Stream};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    pub threshold: Threshold,
    pub precision: Precision,
}

impl Trim {
    /// Whether this removes nothing from any stream with `count` entries.
    pub fn keeps_all_of(self, count: usize) -> bool {
        matches!(self.threshold, Threshold::Length(length) if count <= length)
    }

    /// Whether this is certain not to remove the whole first block of a stream with `count`
    /// entries. The block may have got more entries since its summary was made.
    pub fn keeps_block(self, first: BlockSummary, count: usize) -> bool {
        match self.threshold {
            Threshold::Length(length) => count.saturating_sub(first.count) < length,
            Threshold::Id(id) => first.last_id >= id,
        }
    }

    /// Whether exact trimming keeps an entry of a piece. `remaining` counts the entries from this
    /// piece on, and afterwards those from the next one on.
    pub fn keeps_entry_of(self, piece: &Block<'_>, remaining: &mut usize) -> bool {
        *remaining = remaining.saturating_sub(piece.count());
        match self.threshold {
            Threshold::Length(length) => *remaining < length,
            Threshold::Id(id) => piece.live_entries().any(|entry| entry.id >= id),
        }
    }
}

/// What remains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threshold {
    /// `MAXLEN`: the newest entries, so many.
    Length(usize),
    /// `MINID`: the entries from this id on.
    Id(StreamId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// `=`
    Exact,
    /// `~`: removes whole blocks only, with at most `limit` entries in all.
    Blocks { limit: Option<usize> },
}

/// Decides for each block, beginning with the oldest, whether trimming removes it as a whole.
#[derive(Clone, Copy, Debug)]
pub struct Trimming {
    trim: Trim,
    /// Number of entries in the blocks that are removed, and in the others.
    removed: usize,
    remaining: usize,
}

impl Trimming {
    pub fn new(trim: Trim, stream: &Stream<'_>) -> Trimming {
        Trimming { trim, removed: 0, remaining: stream.count() }
    }

    /// Whether the next block is removed.
    fn removes(&mut self, block: &BlockSummary) -> bool {
        let entries = block.count;
        let rest = self.remaining.saturating_sub(entries);
        let is_gone = match self.trim.threshold {
            Threshold::Length(length) => self.remaining > length && rest >= length,
            Threshold::Id(id) => block.last_id < id,
        };
        let is_over = match self.trim.precision {
            Precision::Blocks { limit: Some(limit) } => self.removed + entries > limit,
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
    /// Removes entries, and returns how many.
    pub fn trim(&mut self, trim: Trim) -> usize {
        let trimming = Trimming::new(trim, self);
        self.continue_trimming(trimming)
    }

    /// Trims the stream after `trimming` has removed its first blocks. Returns the number of all
    /// removed entries.
    pub fn continue_trimming(&mut self, mut trimming: Trimming) -> usize {
        while self.trim_whole_block(&mut trimming) {}
        let Trimming { trim, mut removed, remaining } = trimming;
        if trim.precision == Precision::Exact {
            removed += self.trim_first_block(trim.threshold, remaining);
        }
        removed
    }

    /// Removes the first block if `trimming` removes it as a whole, and returns whether it did.
    pub fn trim_whole_block(&mut self, trimming: &mut Trimming) -> bool {
        let removed = self.block_after(StreamId::MIN).filter(|block| trimming.removes(block));
        let Some(block) = removed else { return false };
        self.remove_block(block.first_id);
        true
    }

    fn trim_first_block(&mut self, threshold: Threshold, mut remaining: usize) -> usize {
        let Some(block_id) = self.blocks.front().map(Block::block_id) else { return 0 };
        self.delete_in_block(block_id, |id| match threshold {
            Threshold::Id(first) => id < first,
            Threshold::Length(length) => {
                let is_gone = remaining > length;
                remaining -= usize::from(is_gone);
                is_gone
            }
        })
    }
}
