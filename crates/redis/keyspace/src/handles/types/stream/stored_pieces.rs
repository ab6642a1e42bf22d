//! Reads the entries of a large stream. Entries are grouped into blocks, and each block is stored
//! as several records called pieces.

use aryavarth_types::elements::CollectionPart;
use aryavarth_types::list::ListEnd;
use aryavarth_types::stream::{Block, ElementKey, PIECE_KEYS, StreamId, decode_block_piece};

use crate::error::CommandResult;
use crate::handles::collections::MALFORMED;
use crate::handles::elements::Elements;

/// A stream block is stored as several pieces. This is the number of pieces that typically must be
/// read to reach the end of a block.
pub(super) const TYPICAL_PIECES_PER_BLOCK: usize = 14;

/// Calls `take` with each piece that starts at or after `start`, until it returns `false`. With
/// [`ListEnd::Right`], iterates backwards from `start` instead. `expected` is a hint for how many
/// pieces are needed.
pub(super) fn for_each_chunk(
    elements: &mut Elements<'_, '_, '_>,
    (start, end): (StreamId, ListEnd),
    expected: usize,
    mut take: impl FnMut(Block<'_>) -> bool,
) -> CommandResult {
    let start = ElementKey::Block(start);
    let walk = match end {
        ListEnd::Left => elements.range_cursor(
            CollectionPart::Stream,
            &start.key_suffix(),
            Some(PIECE_KEYS.1),
            end,
        ),
        ListEnd::Right => elements.range_cursor(
            CollectionPart::Stream,
            PIECE_KEYS.0,
            Some(&start.exclusive_end_suffix()),
            end,
        ),
    };
    let mut walk = walk.with_size_hint(expected);
    while let Some(element) = walk.next(elements)? {
        if !take(decode_block_piece(element.suffix(), element.value).ok_or(MALFORMED)?) {
            break;
        }
    }
    Ok(())
}

/// Returns the cached ID at which the stream's last piece starts. That piece may have been removed
/// since the ID was cached.
pub(super) fn cached_last_chunk_id(elements: &mut Elements<'_, '_, '_>) -> Option<StreamId> {
    elements.cached_end_positions().map(|(millis, sequence)| StreamId { millis, sequence })
}

pub(super) fn cache_last_chunk_id(
    elements: &mut Elements<'_, '_, '_>,
    last: StreamId,
) -> CommandResult {
    elements.cache_end_positions(Some((last.millis, last.sequence)))
}
