//! Loads the entries of a large stream. The entries are grouped into blocks, and each block is
//! stored in several pieces.

use aryavarth_types::list::ListEnd;
use aryavarth_types::stream::{Block, ElementKey, StreamId};

use super::stored_pieces::{
    TYPICAL_PIECES_PER_BLOCK, cache_last_chunk_id, cached_last_chunk_id, for_each_chunk,
};
use super::{EntryRange, StreamEditor};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::elements::Elements;

/// Typical number of stream entries per stored record. `MOST_EXPECTED` limits how many records the
/// first read of a range fetches.
const ENTRIES_OF_PIECE: usize = 3;
const MOST_EXPECTED: usize = 64;

impl StreamEditor {
    /// Visits this stream's stored pieces using [`for_each_chunk`]. Does nothing if the stream is
    /// small.
    pub(super) fn for_each_chunk(
        &mut self,
        cx: &mut Context<'_, '_>,
        start: (StreamId, ListEnd),
        expected: usize,
        mut take: impl FnMut(&mut StreamEditor, Block<'_>) -> bool,
    ) -> CommandResult {
        let Some(id) = self.id() else { return Ok(()) };
        for_each_chunk(&mut Elements::open_stream(cx, id), start, expected, |piece| {
            take(self, piece)
        })
    }

    /// Loads the piece that starts at `first_id`, or returns `None` if there is none.
    fn load_piece(
        &mut self,
        cx: &mut Context<'_, '_>,
        first_id: StreamId,
    ) -> Result<Option<&Block<'static>>, CommandError> {
        self.load_element(cx, ElementKey::Block(first_id))?;
        Ok(self.value.find_block_piece(first_id).filter(|piece| piece.first_id == first_id))
    }

    /// Loads the last piece that starts at or before `id`.
    pub(super) fn load_chunk_at(
        &mut self,
        cx: &mut Context<'_, '_>,
        id: StreamId,
    ) -> CommandResult {
        let Some(collection) = self.id() else { return Ok(()) };
        let last = cached_last_chunk_id(&mut Elements::open_stream(cx, collection));
        if let Some(last) = last.filter(|last| *last <= id)
            && self.load_piece(cx, last)?.is_some()
        {
            return Ok(());
        }
        self.for_each_chunk(cx, (id, ListEnd::Right), 1, |stream, piece| {
            stream.insert_chunk(piece);
            false
        })
    }

    /// Loads the stored block piece that contains the stream's first entry. Must be called before
    /// the command deletes any entries.
    pub(super) fn load_first_entry(&mut self, cx: &mut Context<'_, '_>) -> CommandResult {
        let Some(id) = self.id() else { return Ok(()) };
        // Read-only commands do not use the stream's cached summary. It is costly to compute, and
        // only write commands need it for anything else.
        if !cx.spec.may_write() {
            return self.load_range(cx, EntryRange::starting_at(StreamId::MIN, 1));
        }
        let cached = Elements::open_stream(cx, id).summary()?.first_piece;
        if let Some(cached) = cached
            && self.load_piece(cx, cached)?.is_some_and(|piece| piece.live_entry_count() > 0)
        {
            return Ok(());
        }
        let start = cached.and_then(StreamId::next).unwrap_or_default();
        let mut first = None;
        self.for_each_chunk(cx, (start, ListEnd::Left), 1, |stream, piece| {
            if piece.live_entry_count() > 0 {
                first = Some(piece.first_id);
                stream.insert_chunk(piece);
            }
            first.is_none()
        })?;
        Elements::open_stream(cx, id).update_summary(|summary| summary.first_piece = first)
    }

    /// Loads the piece that contains the last entry, and any pieces after it.
    pub(super) fn load_last_entry(&mut self, cx: &mut Context<'_, '_>) -> CommandResult {
        let first = EntryRange::starting_at(StreamId::MIN, 1);
        self.load_range(cx, EntryRange { end: ListEnd::Right, ..first })
    }

    /// Caches the ID of the stream's last piece, which holds its newest entries. Called after an
    /// entry has been added.
    pub(super) fn cache_last_chunk_id(&self, cx: &mut Context<'_, '_>) -> CommandResult {
        match (self.id(), self.value.find_block_piece(StreamId::MAX)) {
            (Some(id), Some(last)) => {
                cache_last_chunk_id(&mut Elements::open_stream(cx, id), last.first_id)
            }
            _ => Ok(()),
        }
    }

    /// Loads all pieces of the first block that starts at or after `from`.
    pub(super) fn load_block(&mut self, cx: &mut Context<'_, '_>, from: StreamId) -> CommandResult {
        let mut begun = 0;
        self.for_each_chunk(cx, (from, ListEnd::Left), TYPICAL_PIECES_PER_BLOCK, |stream, piece| {
            begun += usize::from(piece.is_first_piece());
            if begun == 1 {
                stream.insert_chunk(piece);
            }
            begun <= 1
        })
    }

    /// Loads the piece that contains the entry `id`, if there is one.
    pub(super) fn load_entry(&mut self, cx: &mut Context<'_, '_>, id: StreamId) -> CommandResult {
        if self.is_large() && self.value.entry(id).is_none() {
            self.load_chunk_at(cx, id)?;
        }
        Ok(())
    }

    /// Loads entries that will be deleted, and all pieces of the blocks that may become empty.
    pub(super) fn load_for_deletion(
        &mut self,
        cx: &mut Context<'_, '_>,
        ids: &[StreamId],
    ) -> CommandResult {
        let (Some(collection), Some(lowest)) = (self.id(), ids.iter().min()) else { return Ok(()) };
        Elements::open_stream(cx, collection).update_summary(|summary| {
            summary.first_block.take_if(|first| *lowest <= first.last_id);
        })?;
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        let mut whole = None;
        for id in &ids {
            self.load_entry(cx, *id)?;
            let Some(piece) = self.value.find_block_piece(*id) else { continue };
            let block_id = piece.block_id();
            if whole != Some(block_id)
                && piece.live_entries().all(|entry| ids.binary_search(&entry.id).is_ok())
            {
                self.load_block(cx, block_id)?;
                whole = Some(block_id);
            }
        }
        Ok(())
    }

    /// Loads the pieces that contain the entries in `range`.
    pub(super) fn load_range(
        &mut self,
        cx: &mut Context<'_, '_>,
        range: EntryRange,
    ) -> CommandResult {
        let mut rest = EntryRange { to: range.to.min(self.value.last_id), ..range };
        if !self.is_large() || rest.from > rest.to {
            return Ok(());
        }
        let mut start = if rest.end == ListEnd::Left { rest.from } else { rest.to };
        if rest.end == ListEnd::Left && start > StreamId::MIN {
            self.load_chunk_at(cx, start)?;
            let goes_on = self
                .value
                .find_block_piece(start)
                .is_none_or(|piece| consume_piece(&mut rest, piece));
            let Some(next) = start.next().filter(|_| goes_on) else { return Ok(()) };
            start = next;
        }
        let expected = rest.count.div_ceil(ENTRIES_OF_PIECE).min(MOST_EXPECTED);
        self.for_each_chunk(cx, (start, rest.end), expected, |stream, piece| {
            let goes_on = consume_piece(&mut rest, &piece);
            stream.insert_chunk(piece);
            goes_on
        })
    }
}

/// Deducts a piece's matching entries from the range's remaining count, and returns whether another
/// piece is needed.
fn consume_piece(range: &mut EntryRange, piece: &Block<'_>) -> bool {
    let mut last = None;
    for entry in piece.live_entries() {
        let is_wanted = (range.from..=range.to).contains(&entry.id);
        range.count = range.count.saturating_sub(usize::from(is_wanted));
        if range.count == 0 {
            return false;
        }
        last = Some(entry.id);
    }
    let has_more = match range.end {
        ListEnd::Left => last.unwrap_or(piece.first_id) < range.to,
        ListEnd::Right => piece.first_id > range.from,
    };
    has_more && range.count > 0
}
