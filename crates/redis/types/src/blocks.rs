//! Packs short, adjacent [elements](crate::elements) of a collection into shared records called
//! blocks.
//!
//! Every record has a fixed overhead, which dominates when elements are only a few bytes long.
//! Neighbouring short elements in the same part of a collection therefore share a block, while a
//! long element is stored as a standalone record. Blocks are kept small because changing one
//! element rewrites its whole block.
//!
//! ```text
//!  elements   a b c d e f   G            h i j k     G is too long to share a block
//!  records    ""    d       G            h           the key of each record
//!             a b c │ d e f │ value of G │ h i j k   its contents
//! ```
//!
//! In this example, a lookup of `e` finds the last record whose key is not greater than `e`, which
//! is the block with key `d`, and then searches within that block.
//!
//! | module | purpose |
//! |---|---|
//! | `format` | the binary layout of a block |
//! | `pack` | distributes the elements of a new collection over blocks |
//! | `edit` | computes the records that replace a block after a change |
//! | `unpack` | reads elements from the store, for readers that have no uncommitted changes |
//!
//! # Invariants
//! - A block's key is no greater than the key of its first element, and greater than the keys of
//!   all earlier elements. An element is therefore always in the last record whose key is no
//!   greater than its own.
//! - A standalone record has its element's own key and value. Any element may be stored this way.
//! - No block is empty.

mod edit;
mod format;
mod pack;
#[cfg(test)]
mod tests;
mod unpack;
mod writer;

use aryavarth::{ValueTag, WriteEffect};

pub use self::edit::{BlockEdit, FillLevel};
pub use self::format::{Block, BlockItem, InsertionOrder, StoredBlockItem};
pub use self::pack::{RecordCallback, SortedBlockPacker};
pub use self::unpack::{containing_record_key, elements_in_range, for_each_element};
pub use self::writer::{RecordSink, write_collection, write_records_to_sink};
use crate::elements::{CollectionPart, ElementRef, suffix};

/// Maximum combined length in bytes of the key suffix and value of an element stored in a block.
pub const MAX_BLOCK_ITEM_LENGTH: usize = u8::MAX as usize;
/// Minimum key suffix length in bytes for an element to be packed into a block. Shorter suffixes
/// identify a collection's metadata records, which are stored separately because they change more
/// often.
const SHORTEST_SUFFIX: usize = 8;
/// Maximum length of a block, in bytes.
pub const MAX_BLOCK_LENGTH: usize = 640;
/// Maximum block length in bytes for kinds of elements whose updates affect several blocks. A
/// single command may have to rewrite up to three of them.
const MAX_MULTI_UPDATE_BLOCK_LENGTH: usize = 384;
/// Maximum length in bytes of a block of expiring hash fields. Setting a field's expiration time
/// rewrites both the block it leaves and the block it enters, so these blocks are kept small.
const MAX_EXPIRING_BLOCK_LENGTH: usize = 256;

#[inline]
fn is_in(key: &[u8], parts: &[CollectionPart]) -> bool {
    parts.iter().any(|part| ElementRef { key, value: &[] }.belongs_to_part(*part))
}

/// Returns whether elements of the kind that `key` identifies can be packed into blocks.
#[inline]
pub fn supports_block_packing(key: &[u8]) -> bool {
    !is_in(
        key,
        &[
            CollectionPart::Owner,
            CollectionPart::Chunks,
            CollectionPart::Body,
            CollectionPart::Nodes,
        ],
    )
}

/// Returns whether the element with this key may be stored in a block, provided it is short enough.
#[inline]
pub fn may_be_in_block(key: &[u8]) -> bool {
    supports_block_packing(key)
        && suffix(key).len() >= SHORTEST_SUFFIX
        && (!is_in(key, &[CollectionPart::Stream]) || crate::stream::is_packable(suffix(key)))
}

/// Returns whether `key` identifies a piece of a stream's entries. Pieces are standalone records
/// that sort before all of the stream's blocks, because only pending entries are packed.
#[inline]
pub fn is_stream_piece(key: &[u8]) -> bool {
    is_in(key, &[CollectionPart::Stream]) && suffix(key).starts_with(crate::stream::PIECE_KEYS.0)
}

/// Returns whether a new element should be stored in a block rather than in its own record.
#[inline]
pub fn belongs_in_block(key: &[u8], value: &[u8]) -> bool {
    may_be_in_block(key) && suffix(key).len() + value.len() <= MAX_BLOCK_ITEM_LENGTH
}

/// Returns the maximum length in bytes of a block that holds this element.
pub fn block_capacity_for(key: &[u8], value: &[u8]) -> usize {
    if is_in(key, &[CollectionPart::Expiring, CollectionPart::Deadlines]) {
        return MAX_EXPIRING_BLOCK_LENGTH;
    }
    let may_be_score = value.len() == size_of::<f64>();
    let changes_alone = is_in(key, &[CollectionPart::Items])
        || (is_in(key, &[CollectionPart::Names]) && !may_be_score);
    if changes_alone { MAX_BLOCK_LENGTH } else { MAX_MULTI_UPDATE_BLOCK_LENGTH }
}

/// Returns whether `key` is of a kind that is ordered by name hash, so that insertions land at
/// random positions.
#[inline]
pub fn is_ordered_by_hash(key: &[u8]) -> bool {
    is_in(key, &[CollectionPart::Names, CollectionPart::Expiring])
}

/// Builds the write for an element that is stored in its own record rather than in a block. The
/// write sets the record to `value`, or removes it if `value` is `None`.
#[inline]
pub fn standalone_element_write<'v>(key: &[u8], value: Option<&'v [u8]>) -> WriteEffect<'v> {
    // Tag the chunks of a module value as plain values, so that the index does not store their
    // keys. The chunks are too short to justify that extra memory.
    let tag = if is_in(key, &[CollectionPart::Body]) { ValueTag::PLAIN } else { ValueTag::ELEMENT };
    value.map_or(WriteEffect::Remove, |value| WriteEffect::Set { value, tag, expires_at: None })
}

fn block(value: &[u8]) -> WriteEffect<'_> {
    WriteEffect::Set { value, tag: ValueTag::BLOCK, expires_at: None }
}
