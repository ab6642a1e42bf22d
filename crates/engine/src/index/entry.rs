//! The 64-bit entry that each slot of the hash index stores.
//!
//! ```text
//! 63                      40 39                                        0
//! ┌─────────────────────────┬───────────────────────────────────────────┐
//! │ tag: 24                 │ location: 40, at least 2                  │
//! └─────────────────────────┴───────────────────────────────────────────┘
//! ```

use super::hash::Tag;
use crate::ids::Location;

/// The smallest valid location. Smaller values mark slots without an entry.
const FIRST_LOCATION: u64 = 2;
const LOCATION_MASK: u64 = (1 << Location::BITS) - 1;

const _: () = assert!(Tag::BITS + Location::BITS == u64::BITS);

/// The index entry for a key, which consists of its hash tag and the location of its newest record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashIndexEntry(u64);

impl HashIndexEntry {
    /// Packs a tag and a location into an entry.
    ///
    /// # Panics
    /// Panics if `location` is invalid.
    #[inline]
    pub fn new(tag: Tag, location: Location) -> HashIndexEntry {
        let location = location.bits();
        assert!((FIRST_LOCATION..=LOCATION_MASK).contains(&location), "no record stands there");
        HashIndexEntry(tag.bits() << Location::BITS | location)
    }

    /// Decodes an entry, or returns `None` if the bits do not contain a valid location.
    #[inline]
    pub fn from_bits(bits: u64) -> Option<HashIndexEntry> {
        (bits & LOCATION_MASK >= FIRST_LOCATION).then_some(HashIndexEntry(bits))
    }

    #[inline]
    pub fn to_bits(self) -> u64 {
        self.0
    }

    /// Returns the part of the key's hash that the entry stores.
    #[inline]
    pub fn tag(self) -> Tag {
        Tag::from_low_bits(self.0 >> Location::BITS)
    }

    /// Returns the location of the key's newest record.
    #[inline]
    pub fn location(self) -> Location {
        Location::from_bits(self.0 & LOCATION_MASK)
    }

    /// Returns an entry with the same tag that points to `location`.
    ///
    /// # Panics
    /// Panics if `location` is invalid.
    #[inline]
    pub fn with_location(self, location: Location) -> HashIndexEntry {
        HashIndexEntry::new(self.tag(), location)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_round_trips_its_tag_and_location() {
        for tag in [0, 1, 0xff_ffff].map(Tag::from_low_bits) {
            for location in [2, 3, LOCATION_MASK].map(Location::from_bits) {
                let entry = HashIndexEntry::new(tag, location);
                assert_eq!((entry.tag(), entry.location()), (tag, location));
                assert_eq!(HashIndexEntry::from_bits(entry.to_bits()), Some(entry));
                assert_eq!(entry.with_location(Location::from_bits(7)).tag(), tag);
            }
        }
    }

    #[test]
    fn bits_without_a_location_are_no_entry() {
        for tag in [0, 1, 0xff_ffff] {
            for location in 0..FIRST_LOCATION {
                assert_eq!(HashIndexEntry::from_bits(tag << Location::BITS | location), None);
            }
        }
    }

    #[test]
    #[should_panic(expected = "no record stands there")]
    fn a_reserved_location_is_refused() {
        HashIndexEntry::new(Tag::from_low_bits(1), Location::from_bits(1));
    }
}
