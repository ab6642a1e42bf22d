//! Newtypes that keep IDs, sequence numbers and positions from being mixed up.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::limits::{MAX_LIVE_SEGMENTS, MAX_SEGMENT_SIZE};

/// Records start at multiples of this many bytes.
pub const ALIGNMENT: u64 = 8;

/// Rounds `bytes` up to the record alignment.
pub const fn align(bytes: u64) -> u64 {
    bytes.div_ceil(ALIGNMENT) * ALIGNMENT
}

/// Identifies a segment file. IDs are assigned in increasing order and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub u64);

impl SegmentId {
    /// Returns the next segment ID.
    pub fn next(self) -> SegmentId {
        SegmentId(self.0 + 1)
    }
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The sequence number of a write, which orders all writes of a store and also serves as the
/// version of the written value. The first write has sequence number 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sequence(pub u64);

impl Sequence {
    /// Returns the next sequence number.
    pub fn next(self) -> Sequence {
        Sequence(self.0 + 1)
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Identifies the shard that a record belongs to. An embedded store only has shard 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u16);

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The number that identifies a keyspace in each of its records. The default keyspace is number 0.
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

/// A 4-bit tag that an application stores alongside a value, for example to record its type. In an
/// ordered keyspace, keys with tag 5 or 6 use an additional 24 bytes of memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ValueTag(u8);

impl ValueTag {
    /// Tag 0, which values get when no tag is specified.
    pub const PLAIN: ValueTag = ValueTag(0);
    /// Marks a collection element in an ordered keyspace. The index stores the first 22 bytes of
    /// its key.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    pub const ELEMENT: ValueTag = ValueTag(5);
    /// Marks a block of collection elements, indexed like an [`ELEMENT`](ValueTag::ELEMENT). The
    /// first byte of the value is the number of elements.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    pub const BLOCK: ValueTag = ValueTag(6);
    /// The largest valid tag number.
    pub const MAX: u8 = 15;

    /// Creates a tag from its number.
    ///
    /// # Panics
    /// Panics if `number` exceeds [`MAX`](ValueTag::MAX).
    pub const fn new(number: u8) -> ValueTag {
        assert!(number <= ValueTag::MAX, "a tag has 4 bits");
        ValueTag(number)
    }

    /// Returns the tag as a number.
    pub const fn number(self) -> u8 {
        self.0
    }
}

/// A Raft leadership term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// The zero-based position of an entry in its shard's replicated log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryIndex(pub u64);

impl EntryIndex {
    /// Returns the index of the following entry.
    pub fn next(self) -> EntryIndex {
        EntryIndex(self.0 + 1)
    }
}

/// Identifies an entry of a shard's replicated log. Two entries with the same id are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The position of the entry in the replicated log.
    pub index: EntryIndex,
}

impl EntryId {
    /// Creates an entry ID from a term and a log index.
    pub fn new(term: u64, index: u64) -> EntryId {
        EntryId { term: Term(term), index: EntryIndex(index) }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term.0, self.index.0)
    }
}

/// A position in the log, given as a segment and a byte offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The segment that contains the position.
    pub segment: SegmentId,
    /// The byte offset from the start of the segment file.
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

/// The location of a record, packed into 40 bits: a 16-bit [`SegmentSlot`] and a 24-bit offset in
/// units of 8 bytes.
///
/// [`Location::new`] never returns 0 or 1, because no record starts in the first 16 bytes of a
/// segment. The index uses these two values to mark vacant slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Location(u64);

impl Location {
    /// The width of a packed location in bits.
    pub const BITS: u32 = 40;
    const OFFSET_BITS: u32 = 24;

    /// Creates the location of the record at `offset` in the segment that occupies `slot`.
    ///
    /// # Panics
    /// Panics if `offset` is unaligned, exceeds the maximum segment size, or is inside the segment
    /// header.
    pub fn new(slot: SegmentSlot, offset: u64) -> Location {
        assert!(offset.is_multiple_of(ALIGNMENT) && offset >= 2 * ALIGNMENT);
        assert!(offset < MAX_SEGMENT_SIZE);
        Location((u64::from(slot.0) << Self::OFFSET_BITS) | (offset / ALIGNMENT))
    }

    /// Returns the location with the same offset in another segment slot, or `None` if no record
    /// can start at that offset.
    pub fn with_slot(self, slot: SegmentSlot) -> Option<Location> {
        (self.offset() >= 2 * ALIGNMENT).then(|| Location::new(slot, self.offset()))
    }

    /// Recreates a location from its [`bits`](Location::bits).
    pub fn from_bits(bits: u64) -> Location {
        debug_assert!(bits < 1 << Self::BITS);
        Location(bits)
    }

    /// Returns the packed representation that the indexes store.
    pub fn bits(self) -> u64 {
        self.0
    }

    /// Returns the slot of the segment that contains the record.
    pub fn slot(self) -> SegmentSlot {
        SegmentSlot((self.0 >> Self::OFFSET_BITS) as u16)
    }

    /// Returns the record's byte offset in its segment file.
    pub fn offset(self) -> u64 {
        (self.0 & ((1 << Self::OFFSET_BITS) - 1)) * ALIGNMENT
    }
}

const _: () = assert!(MAX_LIVE_SEGMENTS == 1 << (Location::BITS - Location::OFFSET_BITS));

/// Milliseconds since 1970-01-01T00:00:00Z.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixMillis(pub u64);

impl From<SystemTime> for UnixMillis {
    /// Converts a system time, clamping times before 1970 to the Unix epoch.
    fn from(time: SystemTime) -> UnixMillis {
        let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        UnixMillis(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_round_trips_its_slot_and_offset() {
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
