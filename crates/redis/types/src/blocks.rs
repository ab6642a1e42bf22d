//! Blocks: short neighbouring [elements](crate::elements) of one part share a record.
//!
//! ```text
//!  elements   a b c d e f   G            h i j k     G is long
//!  records    ""    d       G            h           by key
//!             a b c │ d e f │ value of G │ h i j k
//! ```
//!
//! | file | idea |
//! |---|---|
//! | `format` | the bytes of a block |
//! | `pack` | which elements go into which block |
//! | `edit` | the records that replace a block after a change |
//! | `unpack` | the elements of a store, for readers without uncommitted changes |
//!
//! # Invariants
//! - The key of a block is at most that of its first element, and greater than all earlier elements.
//!   So an element is in the last record whose key is at most its own.
//! - A single element has its own key and value. Any element may be single.
//! - No block is empty.

mod edit;
mod format;
mod pack;
#[cfg(test)]
mod tests;
mod unpack;
mod writer;

use aryavarth::{Effect, ValueTag};

pub use self::edit::{Edit, Filling};
pub use self::format::{Arrival, Block, Item, Stored};
pub use self::pack::{Emit, SortedPacker};
pub use self::unpack::{each_element, elements_in, find};
pub use self::writer::{RecordSink, emit_into, write_collection};
use crate::elements::{ElementRef, Part, suffix};

/// Maximum length of the suffix and the value of an element in a block, in bytes.
pub const LONGEST_ITEM: usize = u8::MAX as usize;
/// Shorter suffixes are those of owners and states, which change more often than their neighbours.
const SHORTEST_SUFFIX: usize = 8;
/// Maximum length of a block, in bytes.
pub const LONGEST: usize = 640;
/// The same where one command changes up to three blocks.
const LONGEST_OF_SEVERAL: usize = 384;
/// The same for expiring fields: a field that gets a deadline also leaves a long block.
const LONGEST_OF_EXPIRING: usize = 256;

#[inline]
fn is_in(key: &[u8], parts: &[Part]) -> bool {
    parts.iter().any(|part| ElementRef { key, value: &[] }.is_in(*part))
}

/// Whether the part of this key may have blocks.
#[inline]
pub fn are_in_part_of(key: &[u8]) -> bool {
    !is_in(key, &[Part::Owner, Part::Chunks, Part::Body, Part::Nodes])
}

/// Whether the element with this key may be in a block, if it is short.
#[inline]
pub fn may_contain(key: &[u8]) -> bool {
    are_in_part_of(key)
        && suffix(key).len() >= SHORTEST_SUFFIX
        && (!is_in(key, &[Part::Stream]) || crate::stream::is_packable(suffix(key)))
}

/// Whether a new element goes into a block.
#[inline]
pub fn accept(key: &[u8], value: &[u8]) -> bool {
    may_contain(key) && suffix(key).len() + value.len() <= LONGEST_ITEM
}

/// Maximum length of a block with this element, in bytes.
pub fn capacity(key: &[u8], value: &[u8]) -> usize {
    if is_in(key, &[Part::Expiring, Part::Deadlines]) {
        return LONGEST_OF_EXPIRING;
    }
    let may_be_score = value.len() == size_of::<f64>();
    let changes_alone = is_in(key, &[Part::Items]) || (is_in(key, &[Part::Names]) && !may_be_score);
    if changes_alone { LONGEST } else { LONGEST_OF_SEVERAL }
}

/// Whether the elements of this part arrive in random order.
fn is_hashed(key: &[u8]) -> bool {
    is_in(key, &[Part::Names, Part::Expiring])
}

/// The effect that stores a single element, or removes a record.
#[inline]
pub fn single<'v>(key: &[u8], value: Option<&'v [u8]>) -> Effect<'v> {
    // The chunks of a body are so short that the index should not keep their keys.
    let tag = if is_in(key, &[Part::Body]) { ValueTag::PLAIN } else { ValueTag::ELEMENT };
    value.map_or(Effect::Remove, |value| Effect::Set { value, tag, expires_at: None })
}

fn block(value: &[u8]) -> Effect<'_> {
    Effect::Set { value, tag: ValueTag::BLOCK, expires_at: None }
}
