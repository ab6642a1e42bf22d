//! The fast path for appending an entry to a large stream.
//!
//! A large stream stores its entries in small records called pieces. Most `XADD` calls change only
//! the stream's metadata and its last piece, whose key is cached in the write queue. Writing these
//! two records directly is faster than using `StreamEditor`, which first has to work out what
//! changed.

use aryavarth_settings::KeyEvents;
use aryavarth_types::elements::{CollectionId, CollectionPart, suffix};
use aryavarth_types::stream::{
    Block, BlockSizeLimits, DeletionPolicy, RequestedId, Stream, StreamId, TrimOptions, piece_key,
    state_key,
};
use aryavarth_write_path::planted;

use super::stored_pieces::{cache_last_chunk_id, cached_last_chunk_id};
use super::trim::may_trim;
use crate::Context;
use crate::error::CommandError;
use crate::handles::changes::ChangeCommands;
use crate::handles::collections::MALFORMED;
use crate::handles::elements::Elements;

/// What to do if the key does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingStreamPolicy {
    Create,
    Leave,
}

/// An entry that a client wants to add.
pub struct NewEntry<'e> {
    pub id: RequestedId,
    /// The current Unix time in milliseconds, used to generate an automatic ID.
    pub now: u64,
    /// The entry's fields, as alternating names and values.
    pub fields: &'e [&'e [u8]],
    /// How to trim the stream after adding the entry.
    pub trim: Option<TrimOptions>,
    pub policy: DeletionPolicy,
    pub missing: MissingStreamPolicy,
}

/// Returns the configured size limits for new stream blocks.
pub fn block_size_limits(cx: &Context<'_, '_>) -> BlockSizeLimits {
    let hot = cx.config().hot_settings();
    BlockSizeLimits { entries: hot.stream_node_max_entries(), bytes: hot.stream_node_max_bytes() }
}

/// Returns the stream's last piece, which is the record that holds its newest entries, if `entry`
/// can be appended on the fast path.
///
/// The fast path has two requirements: the key of the last piece must be cached, and adding `entry`
/// to the `count` existing entries must not trigger trimming.
pub(super) fn last_chunk_for_append(
    cx: &mut Context<'_, '_>,
    collection: CollectionId,
    count: usize,
    entry: &NewEntry<'_>,
) -> Result<Option<Block<'static>>, CommandError> {
    let mut elements = Elements::open_stream(cx, collection);
    let Some(first_id) = cached_last_chunk_id(&mut elements) else { return Ok(None) };
    if may_trim(&mut elements, entry.trim, entry.policy, count + 1)? {
        return Ok(None);
    }
    let copy =
        |value: &[u8]| Some(Block::from_element(first_id, value)?.copy_with_spare_capacity());
    let last = elements.read(&piece_key(collection, first_id), copy)?;
    cx.check_memory_budget().map(|()| last.flatten())
}

/// Adds an entry to a stream's last piece, as returned by [`last_chunk_for_append`], or to a new
/// piece after that one.
pub(super) fn append(
    cx: &mut Context<'_, '_>,
    (key, collection): (&[u8], CollectionId),
    mut stream: Stream<'static>,
    last: Block<'static>,
    entry: &NewEntry<'_>,
) -> Result<StreamId, CommandError> {
    let id = stream.next_id(entry.id, entry.now).map_err(CommandError::from_reason)?;
    if planted::stream_entry_is_lost() {
        return Ok(id);
    }
    let stored_id = last.first_id;
    stream.insert_block_piece(last);
    stream.append_with_block_size(block_size_limits(cx), id, entry.fields);
    let state = stream.encode_state();
    let piece = stream.into_last_piece().ok_or(MALFORMED)?;
    let first_id = piece.first_id;
    let value = piece.into_element();
    let piece_key = piece_key(collection, first_id);
    ChangeCommands::partial_update(cx, key, |it| it.add_entry(id, entry.fields)).record_writes(
        cx,
        |cx| {
            // Add the key's length to leave room for the stream's metadata records.
            let bytes = 2 * piece_key.len() + state.len() + value.len() + key.len();
            cx.batch_limits().check_elements_fit(4, bytes)?;
            let mut elements = Elements::open_stream(cx, collection);
            // Write the element that holds the new entry last, so that the next append can
            // overwrite that element in the open batch.
            elements.replace(CollectionPart::Stream, suffix(&state_key(collection)), &state)?;
            if first_id == stored_id {
                elements.replace(CollectionPart::Stream, suffix(&piece_key), &value)?;
            } else {
                elements.add(CollectionPart::Stream, suffix(&piece_key), &value)?;
                cache_last_chunk_id(&mut elements, first_id)?;
            }
            cx.publish_element_change(key, collection, (KeyEvents::STREAM, "xadd"));
            Ok(id)
        },
    )
}
