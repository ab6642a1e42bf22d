//! The pieces of blocks that a stream has in memory. In a small stream, each block is one piece.

use std::ops::Range;

use super::{Block, BlockSummary, NotLoaded, Stream, StreamId};

impl<'a> Stream<'a> {
    /// Adds a stored piece of a large stream.
    pub fn insert_piece(&mut self, piece: Block<'a>) {
        let NotLoaded { entries, blocks } = &mut self.not_loaded;
        *entries = entries.saturating_sub(piece.count());
        *blocks = blocks.saturating_sub(usize::from(piece.begins_block()));
        let place = self.blocks.partition_point(|other| other.first_id < piece.first_id);
        self.blocks.insert(place, piece);
    }

    /// The last loaded piece that does not begin after `id`.
    pub fn piece_at(&self, id: StreamId) -> Option<&Block<'a>> {
        self.blocks.get(self.place_at(id)?)
    }

    pub(super) fn place_at(&self, id: StreamId) -> Option<usize> {
        self.blocks.partition_point(|piece| piece.first_id <= id).checked_sub(1)
    }

    pub fn into_last_piece(mut self) -> Option<Block<'a>> {
        self.blocks.pop_back()
    }

    /// The places of the loaded pieces of a block.
    fn places(&self, block_id: StreamId) -> Range<usize> {
        let start = self.blocks.partition_point(|piece| piece.block_id() < block_id);
        let pieces = self.blocks.range(start..).take_while(|piece| piece.block_id() == block_id);
        start..start + pieces.count()
    }

    /// The loaded pieces of the first block whose id is higher than `id`.
    pub fn block_after(&self, id: StreamId) -> Option<BlockSummary> {
        let next = self.blocks.get(self.blocks.partition_point(|piece| piece.block_id() <= id))?;
        let pieces = self.blocks.range(self.places(next.block_id()));
        pieces.map(Block::summary).reduce(BlockSummary::followed_by)
    }

    /// Deletes the entries of a block for which `is_gone` is true, and returns their number.
    pub(super) fn delete_in_block(
        &mut self,
        block_id: StreamId,
        mut is_gone: impl FnMut(StreamId) -> bool,
    ) -> usize {
        let pieces = self.blocks.range_mut(self.places(block_id));
        let deleted = pieces.map(|piece| piece.delete(&mut is_gone)).sum();
        self.remove_if_empty(block_id);
        deleted
    }

    /// Removes a block without entries. Unless a loaded piece has entries, all must be loaded.
    pub(super) fn remove_if_empty(&mut self, block_id: StreamId) {
        if self.blocks.range(self.places(block_id)).all(|piece| piece.count() == 0) {
            self.remove_block(block_id);
        }
    }

    pub(super) fn remove_block(&mut self, block_id: StreamId) {
        self.blocks.drain(self.places(block_id));
    }

    /// Sets the last id, which is not below that of the last entry. Removes the pieces after it,
    /// which must be loaded: they have only deleted entries, and new pieces may need their keys.
    pub fn set_last_id(&mut self, last_id: StreamId) {
        self.last_id = last_id;
        self.blocks.retain(|piece| piece.first_id <= last_id);
    }

    /// Joins the pieces of each block. `None` if one is missing.
    pub fn join_pieces(&mut self) -> Option<()> {
        for piece in std::mem::take(&mut self.blocks) {
            match piece.begins_block() {
                true => self.blocks.push_back(piece),
                false => self.blocks.back_mut()?.join(&piece)?,
            }
        }
        Some(())
    }
}
