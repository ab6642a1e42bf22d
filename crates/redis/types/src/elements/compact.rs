//! Emulates Redis's compact encodings (listpack and intset) for collections that are stored here as
//! separate elements.
//!
//! Applications can observe these encodings: `HGETALL` returns fields in insertion order,
//! `SMEMBERS` returns integers sorted, and a scan returns all elements in one call. To match that,
//! the root records the encoding that Redis would use, and the blocks record each element's
//! insertion order.

use super::{CollectionPart, Element, ElementRef, decode_name_suffix};
use crate::blocks::InsertionOrder;
use crate::integer;
use crate::types::ValueType;

/// Redis's default limit on the length of a name or value in a listpack, in bytes.
pub(crate) const MAX_LISTPACK_TEXT: usize = 64;
/// Elements are renumbered once the insertion counter exceeds this value. The margin above it is
/// large enough that no single command can overflow the counter.
const RENUMBER_THRESHOLD: InsertionOrder = InsertionOrder(60_000);

/// The compact encoding that Redis would use for a collection. The discriminants are persisted in
/// the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum CompactEncoding {
    Listpack = 0,
    ExpiringListpack = 1,
    Intset = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactEncodingState {
    pub encoding: CompactEncoding,
    /// An upper bound on the insertion numbers of all elements in the collection.
    pub last: InsertionOrder,
}

impl CompactEncodingState {
    pub(super) const LENGTH: usize = 3;

    /// Creates the state for a compact collection. `insertion_count` is the number of elements that
    /// have been assigned a position in the insertion order so far.
    pub(crate) fn new(
        encoding: CompactEncoding,
        insertion_count: usize,
    ) -> Option<CompactEncodingState> {
        Some(CompactEncodingState {
            encoding,
            last: InsertionOrder(insertion_count.try_into().ok()?),
        })
    }

    pub(super) fn encode(self) -> [u8; CompactEncodingState::LENGTH] {
        let [high, low] = self.last.0.to_be_bytes();
        [self.encoding as u8, high, low]
    }

    pub(super) fn decode(
        [number, high, low]: [u8; CompactEncodingState::LENGTH],
    ) -> Option<CompactEncodingState> {
        let all =
            [CompactEncoding::Listpack, CompactEncoding::ExpiringListpack, CompactEncoding::Intset];
        CompactEncodingState::new(
            *all.get(usize::from(number))?,
            u16::from_be_bytes([high, low]).into(),
        )
    }

    /// Returns whether insertion numbers are running out, so that the collection must be rewritten
    /// before its next change.
    pub fn needs_renumbering(self) -> bool {
        self.last > RENUMBER_THRESHOLD
    }

    /// Returns the collection's new encoding state after an element is added or updated, or `None`
    /// if the element is too long for a compact encoding.
    pub fn state_after_insert(
        self,
        part: CollectionPart,
        suffix: &[u8],
        value: &[u8],
    ) -> Option<CompactEncodingState> {
        let (encoding, length) = match (part, self.encoding) {
            (CollectionPart::Expiring, _) => {
                (CompactEncoding::ExpiringListpack, value.len().saturating_sub(8))
            }
            (_, CompactEncoding::Intset)
                if integer::parse_i64(decode_name_suffix(suffix)).is_none() =>
            {
                (CompactEncoding::Listpack, 0)
            }
            (_, encoding) => (encoding, value.len()),
        };
        (decode_name_suffix(suffix).len().max(length) <= MAX_LISTPACK_TEXT)
            .then_some(CompactEncodingState { encoding, ..self })
    }

    /// Returns Redis's default limit on the number of elements for this type and encoding.
    pub const fn capacity(value_type: ValueType, encoding: CompactEncoding) -> usize {
        match (value_type, encoding) {
            (ValueType::Hash, _) | (_, CompactEncoding::Intset) => 512,
            _ => 128,
        }
    }

    /// Returns whether new elements record their insertion order. Sorted sets and intsets do not,
    /// because they are inherently ordered.
    pub fn tracks_insertion_order(self, value_type: ValueType) -> bool {
        value_type != ValueType::SortedSet && self.encoding != CompactEncoding::Intset
    }

    /// Returns a sort key that reproduces the order in which Redis returns elements. Expiring hash
    /// fields sort first, by expiration time, and intset members sort by value. All other elements
    /// follow in insertion order.
    #[inline]
    pub fn sort_key(element: ElementRef<'_>, arrival: InsertionOrder) -> (InsertionOrder, i64) {
        let number = match arrival {
            InsertionOrder::NONE if element.belongs_to_part(CollectionPart::Expiring) => {
                element.value.first_chunk().copied().map(i64::from_be_bytes)
            }
            InsertionOrder::NONE => integer::parse_i64(decode_name_suffix(element.suffix())),
            _ => None,
        };
        (arrival, number.unwrap_or(0))
    }

    /// Sorts the elements into the [order](CompactEncodingState::sort_key) in which Redis would return
    /// them.
    pub fn sort_in_redis_order(
        mut all: Vec<(Element, InsertionOrder)>,
    ) -> impl Iterator<Item = Element> {
        all.sort_by_cached_key(|(element, arrival)| {
            CompactEncodingState::sort_key(element.as_element_ref(), *arrival)
        });
        all.into_iter().map(|(element, _)| element)
    }
}
