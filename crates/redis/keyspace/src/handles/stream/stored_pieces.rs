//! Reads the pieces in which a large stream's blocks of entries are stored.

use aryavarth_types::elements::Part;
use aryavarth_types::list::End;
use aryavarth_types::stream::{Block, ElementKey, PIECE_KEYS, StreamId, piece_of};

use crate::error::CommandResult;
use crate::handles::collections::MALFORMED;
use crate::handles::elements::Elements;

/// Typical number of pieces that are read to find the end of a block.
pub(super) const PIECES_OF_BLOCK: usize = 14;

/// Calls `take` with each piece that starts at or after `start`, until it returns `false`. With
/// [`End::Right`], iterates backwards from `start` instead. `expected` is a hint for how many
/// pieces are needed.
pub(super) fn each_piece(
    elements: &mut Elements<'_, '_, '_>,
    (start, end): (StreamId, End),
    expected: usize,
    mut take: impl FnMut(Block<'_>) -> bool,
) -> CommandResult {
    let start = ElementKey::Block(start);
    let walk = match end {
        End::Left => elements.walk(Part::Stream, &start.suffix(), Some(PIECE_KEYS.1), end),
        End::Right => elements.walk(Part::Stream, PIECE_KEYS.0, Some(&start.behind()), end),
    };
    let mut walk = walk.expecting(expected);
    while let Some(element) = walk.next(elements)? {
        if !take(piece_of(element.suffix(), element.value).ok_or(MALFORMED)?) {
            break;
        }
    }
    Ok(())
}

/// Returns the cached first ID of the stream's last piece, which may have been removed since.
pub(super) fn cached_last(elements: &mut Elements<'_, '_, '_>) -> Option<StreamId> {
    elements.cached_ends().map(|(millis, sequence)| StreamId { millis, sequence })
}

pub(super) fn cache_last(elements: &mut Elements<'_, '_, '_>, last: StreamId) -> CommandResult {
    elements.cache_ends(Some((last.millis, last.sequence)))
}
