//! Manages the block pieces that a stream has loaded into memory. In a small stream, each block is
//! a single piece.

use std::ops::Range;

use super::{Block, BlockSummary, NotLoaded, Stream, StreamId};

impl<'a> Stream<'a> {
    /// Adds a block piece that was loaded from the store.
    pub fn insert_block_piece(&mut self, piece: Block<'a>) {
        let NotLoaded { entries, blocks } = &mut self.not_loaded;
        *entries = entries.saturating_sub(piece.live_entry_count());
        *blocks = blocks.saturating_sub(usize::from(piece.is_first_piece()));
        let place = self.blocks.partition_point(|other| other.first_id < piece.first_id);
        self.blocks.insert(place, piece);
    }

    /// Returns the last loaded piece that starts at or before `id`.
    pub fn find_block_piece(&self, id: StreamId) -> Option<&Block<'a>> {
        self.blocks.get(self.find_block_piece_index(id)?)
    }

    pub(super) fn find_block_piece_index(&self, id: StreamId) -> Option<usize> {
        self.blocks.partition_point(|piece| piece.first_id <= id).checked_sub(1)
    }

    pub fn into_last_piece(mut self) -> Option<Block<'a>> {
        self.blocks.pop_back()
    }

    /// Returns the index range of the loaded pieces that belong to a block.
    fn piece_indexes(&self, block_id: StreamId) -> Range<usize> {
        let start = self.blocks.partition_point(|piece| piece.block_id() < block_id);
        let pieces = self.blocks.range(start..).take_while(|piece| piece.block_id() == block_id);
        start..start + pieces.count()
    }

    /// Summarizes the loaded pieces of the first block whose ID is greater than `id`.
    pub fn next_block_summary(&self, id: StreamId) -> Option<BlockSummary> {
        let next = self.blocks.get(self.blocks.partition_point(|piece| piece.block_id() <= id))?;
        let pieces = self.blocks.range(self.piece_indexes(next.block_id()));
        pieces.map(Block::summary).reduce(BlockSummary::merge)
    }

    /// Deletes the entries of a block for which `is_gone` is true, and returns their number.
    pub(super) fn delete_in_block(
        &mut self,
        block_id: StreamId,
        mut is_gone: impl FnMut(StreamId) -> bool,
    ) -> usize {
        let pieces = self.blocks.range_mut(self.piece_indexes(block_id));
        let deleted = pieces.map(|piece| piece.delete_matching(&mut is_gone)).sum();
        self.remove_block_if_empty(block_id);
        deleted
    }

    /// Removes a stream block if it has no live entries. A block is stored in pieces, and only the
    /// loaded pieces are examined. The caller must therefore load all pieces, or at least one that
    /// has a live entry.
    pub(super) fn remove_block_if_empty(&mut self, block_id: StreamId) {
        if self
            .blocks
            .range(self.piece_indexes(block_id))
            .all(|piece| piece.live_entry_count() == 0)
        {
            self.remove_block(block_id);
        }
    }

    pub(super) fn remove_block(&mut self, block_id: StreamId) {
        self.blocks.drain(self.piece_indexes(block_id));
    }

    /// Sets the stream's last ID, which must not be lower than the ID of the last live entry.
    ///
    /// This removes the stored block pieces that start after the new ID, so the caller must have
    /// loaded them. Such pieces contain only deleted entries, and their keys could collide with
    /// those of future pieces.
    pub fn set_last_id(&mut self, last_id: StreamId) {
        self.last_id = last_id;
        self.blocks.retain(|piece| piece.first_id <= last_id);
    }

    /// Merges the loaded pieces into whole blocks. Returns `None` if a piece is missing.
    pub fn merge_block_pieces(&mut self) -> Option<()> {
        for piece in std::mem::take(&mut self.blocks) {
            match piece.is_first_piece() {
                true => self.blocks.push_back(piece),
                false => self.blocks.back_mut()?.join(&piece)?,
            }
        }
        Some(())
    }
}
