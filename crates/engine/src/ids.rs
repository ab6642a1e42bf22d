//! Newtypes for ids, sequences and positions, so that they cannot be confused.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::limits::{MAX_LIVE_SEGMENTS, MAX_SEGMENT_SIZE};

/// Records start at multiples of this many bytes.
pub const ALIGNMENT: u64 = 8;

/// Rounds `bytes` up to the next place where a record can start.
pub const fn align(bytes: u64) -> u64 {
    bytes.div_ceil(ALIGNMENT) * ALIGNMENT
}

/// The number of a segment file. Each new file gets the next number. No number is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub u64);

impl SegmentId {
    /// The id after this one.
    pub fn next(self) -> SegmentId {
        SegmentId(self.0 + 1)
    }
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The number of a write in the order of all writes of a store. It is also the version of the value
/// written. The first write has sequence 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sequence(pub u64);

impl Sequence {
    /// The sequence after this one.
    pub fn next(self) -> Sequence {
        Sequence(self.0 + 1)
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The shard a record belongs to. An embedded store has one, shard 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u16);

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The number of a keyspace, which each of its records has. The default keyspace has 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyspaceNumber(pub u16);

impl KeyspaceNumber {
    /// The number of the default keyspace.
    pub const DEFAULT: KeyspaceNumber = KeyspaceNumber(0);
}

impl fmt::Display for KeyspaceNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A number of 4 bits that an application stores with a value, such as the type of the value. The
/// store preserves it. In an ordered keyspace, keys with the tags 5 and 6 need 24 more bytes of memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ValueTag(u8);

impl ValueTag {
    /// The tag of values that are written without one: 0.
    pub const PLAIN: ValueTag = ValueTag(0);
    /// In an ordered keyspace, an element of a collection. The index keeps the first 22 bytes of its key.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    pub const ELEMENT: ValueTag = ValueTag(5);
    /// As [`ELEMENT`](ValueTag::ELEMENT), for as many elements as the first byte of the value says.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    pub const BLOCK: ValueTag = ValueTag(6);
    /// The largest number of a tag.
    pub const MAX: u8 = 15;

    /// The tag with this number.
    ///
    /// # Panics
    /// If `number` exceeds [`MAX`](ValueTag::MAX).
    pub const fn new(number: u8) -> ValueTag {
        assert!(number <= ValueTag::MAX, "a tag has 4 bits");
        ValueTag(number)
    }

    /// The number of the tag.
    pub const fn number(self) -> u8 {
        self.0
    }
}

/// The term of a leader of a replicated log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// The position of an entry in its shard's replicated log, from 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryIndex(pub u64);

impl EntryIndex {
    /// The next position.
    pub fn next(self) -> EntryIndex {
        EntryIndex(self.0 + 1)
    }
}

/// Identifies an entry of a shard's replicated log. Two entries with the same id are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The position of the entry.
    pub index: EntryIndex,
}

impl EntryId {
    /// The entry of `term` at `index`.
    pub fn new(term: u64, index: u64) -> EntryId {
        EntryId { term: Term(term), index: EntryIndex(index) }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term.0, self.index.0)
    }
}

/// A byte in the log: a segment and an offset in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The segment.
    pub segment: SegmentId,
    /// Bytes from the start of its file.
    pub offset: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "segment {} offset {}", self.segment, self.offset)
    }
}

/// The number by which the index refers to a segment. It is reused after the segment is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentSlot(pub u16);

/// The place of a record in 40 bits: 16 bits of [`SegmentSlot`], and 24 bits of offset in units of
/// 8 bytes.
///
/// [`Location::new`] never returns 0 or 1, because no record starts in the first 16 bytes of a
/// segment. The index uses these two values for empty slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Location(u64);

impl Location {
    /// Length in bits.
    pub const BITS: u32 = 40;
    const OFFSET_BITS: u32 = 24;

    /// The location of the record at `offset` of the segment in `slot`.
    ///
    /// # Panics
    /// If `offset` is not aligned, exceeds the largest segment, or is inside a segment's header.
    pub fn new(slot: SegmentSlot, offset: u64) -> Location {
        assert!(offset.is_multiple_of(ALIGNMENT) && offset >= 2 * ALIGNMENT);
        assert!(offset < MAX_SEGMENT_SIZE);
        Location((u64::from(slot.0) << Self::OFFSET_BITS) | (offset / ALIGNMENT))
    }

    /// The same offset in the segment in `slot`. `None` if no record can start there.
    pub fn in_slot(self, slot: SegmentSlot) -> Option<Location> {
        (self.offset() >= 2 * ALIGNMENT).then(|| Location::new(slot, self.offset()))
    }

    /// The location that has these [`bits`](Location::bits).
    pub fn from_bits(bits: u64) -> Location {
        debug_assert!(bits < 1 << Self::BITS);
        Location(bits)
    }

    /// The location as a number, as the indexes store it.
    pub fn bits(self) -> u64 {
        self.0
    }

    /// The segment's number in the index.
    pub fn slot(self) -> SegmentSlot {
        SegmentSlot((self.0 >> Self::OFFSET_BITS) as u16)
    }

    /// Offset in the segment's file, in bytes.
    pub fn offset(self) -> u64 {
        (self.0 & ((1 << Self::OFFSET_BITS) - 1)) * ALIGNMENT
    }
}

const _: () = assert!(MAX_LIVE_SEGMENTS == 1 << (Location::BITS - Location::OFFSET_BITS));

/// Milliseconds since 1970-01-01T00:00:00Z.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixMillis(pub u64);

impl From<SystemTime> for UnixMillis {
    /// Times before 1970 become 1970.
    fn from(time: SystemTime) -> UnixMillis {
        let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        UnixMillis(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_gives_back_what_it_was_made_of() {
        for slot in [0, 1, 300, u16::MAX] {
            for offset in [64, 72, 4096, MAX_SEGMENT_SIZE - ALIGNMENT] {
                let location = Location::new(SegmentSlot(slot), offset);
                assert_eq!(location.slot(), SegmentSlot(slot));
                assert_eq!(location.offset(), offset);
                assert_eq!(Location::from_bits(location.bits()), location);
                assert!(location.bits() > 1);
            }
        }
    }
}
