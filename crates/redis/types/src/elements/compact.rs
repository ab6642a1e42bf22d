//! Large collections that Redis would store in one piece.
//!
//! Applications see that: `HGETALL` has the order of insertion, `SMEMBERS` of integers is sorted, and
//! a scan returns all elements at once. So the root has the encoding, and the blocks have arrivals.

use super::{Element, ElementRef, Part, name};
use crate::blocks::Arrival;
use crate::integer;
use crate::types::ValueType;

/// The default of Redis for the longest name or value in a listpack, in bytes.
pub(crate) const MAX_LISTPACK_TEXT: usize = 64;
/// Arrivals are numbered again after this one. No command adds as many as are left.
const LATEST: Arrival = Arrival(60_000);

/// The numbers are in the log.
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
    /// No element has a later arrival.
    pub last: Arrival,
}

impl Compact {
    pub(super) const LENGTH: usize = 3;

    /// For a collection whose first `arrivals` elements have arrivals.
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

    /// Whether the collection must be written again before its next change.
    pub fn lacks_arrivals(self) -> bool {
        self.last > LATEST
    }

    /// The state after an element was set. `None` if it is too long.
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

    /// The default of Redis for the most elements with this encoding.
    pub const fn capacity(value_type: ValueType, encoding: CompactEncoding) -> usize {
        match (value_type, encoding) {
            (ValueType::Hash, _) | (_, CompactEncoding::Intset) => 512,
            _ => 128,
        }
    }

    /// Whether new elements get arrivals. The other collections have an order of their own.
    pub fn has_arrivals(self, value_type: ValueType) -> bool {
        value_type != ValueType::SortedSet && self.encoding != CompactEncoding::Intset
    }

    /// A key for the order of Redis: expiring fields by deadline, or integers by value, and then
    /// the other elements by arrival.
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

    /// The elements in that [order](Compact::order).
    pub fn sorted(mut all: Vec<(Element, Arrival)>) -> impl Iterator<Item = Element> {
        all.sort_by_cached_key(|(element, arrival)| Compact::order(element.borrowed(), *arrival));
        all.into_iter().map(|(element, _)| element)
    }
}
