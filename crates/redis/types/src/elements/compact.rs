//! Emulates Redis's compact encodings (listpack and intset) for collections that are stored here as
//! separate elements.
//!
//! Applications can observe these encodings: `HGETALL` returns fields in insertion order,
//! `SMEMBERS` returns integers sorted, and a scan returns all elements in one call. To match that,
//! the root records the encoding that Redis would use, and the blocks record each element's
//! insertion order.

use super::{Element, ElementRef, Part, name};
use crate::blocks::Arrival;
use crate::integer;
use crate::types::ValueType;

/// Redis's default limit on the length of a name or value in a listpack, in bytes.
pub(crate) const MAX_LISTPACK_TEXT: usize = 64;
/// Elements are renumbered once their insertion counter exceeds this value. No single command can
/// use up the remaining range.
const LATEST: Arrival = Arrival(60_000);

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
pub struct Compact {
    pub encoding: CompactEncoding,
    /// An upper bound on the insertion numbers of all elements in the collection.
    pub last: Arrival,
}

impl Compact {
    pub(super) const LENGTH: usize = 3;

    /// Creates the state for a collection in which `arrivals` elements have been numbered in
    /// insertion order.
    pub(crate) fn new(encoding: CompactEncoding, arrivals: usize) -> Option<Compact> {
        Some(Compact { encoding, last: Arrival(arrivals.try_into().ok()?) })
    }

    pub(super) fn encode(self) -> [u8; Compact::LENGTH] {
        let [high, low] = self.last.0.to_be_bytes();
        [self.encoding as u8, high, low]
    }

    pub(super) fn decode([number, high, low]: [u8; Compact::LENGTH]) -> Option<Compact> {
        let all =
            [CompactEncoding::Listpack, CompactEncoding::ExpiringListpack, CompactEncoding::Intset];
        Compact::new(*all.get(usize::from(number))?, u16::from_be_bytes([high, low]).into())
    }

    /// Returns whether insertion numbers are running out, so that the collection must be rewritten
    /// before its next change.
    pub fn lacks_arrivals(self) -> bool {
        self.last > LATEST
    }

    /// Returns the encoding state after setting an element, or `None` if the element is too long
    /// for a compact encoding.
    pub fn with(self, part: Part, suffix: &[u8], value: &[u8]) -> Option<Compact> {
        let (encoding, length) = match (part, self.encoding) {
            (Part::Expiring, _) => {
                (CompactEncoding::ExpiringListpack, value.len().saturating_sub(8))
            }
            (_, CompactEncoding::Intset) if integer::parse_i64(name(suffix)).is_none() => {
                (CompactEncoding::Listpack, 0)
            }
            (_, encoding) => (encoding, value.len()),
        };
        (name(suffix).len().max(length) <= MAX_LISTPACK_TEXT)
            .then_some(Compact { encoding, ..self })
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
    pub fn has_arrivals(self, value_type: ValueType) -> bool {
        value_type != ValueType::SortedSet && self.encoding != CompactEncoding::Intset
    }

    /// Returns a sort key that reproduces Redis's order: expiring fields by deadline or integers by
    /// value, followed by the other elements in insertion order.
    #[inline]
    pub fn order(element: ElementRef<'_>, arrival: Arrival) -> (Arrival, i64) {
        let number = match arrival {
            Arrival::NONE if element.is_in(Part::Expiring) => {
                element.value.first_chunk().copied().map(i64::from_be_bytes)
            }
            Arrival::NONE => integer::parse_i64(name(element.suffix())),
            _ => None,
        };
        (arrival, number.unwrap_or(0))
    }

    /// Sorts the elements into the [order](Compact::order) in which Redis would return them.
    pub fn sorted(mut all: Vec<(Element, Arrival)>) -> impl Iterator<Item = Element> {
        all.sort_by_cached_key(|(element, arrival)| Compact::order(element.borrowed(), *arrival));
        all.into_iter().map(|(element, _)| element)
    }
}
