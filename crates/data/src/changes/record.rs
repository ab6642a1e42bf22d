//! The stored form of a change stream. Numbers are big-endian; a position is two u64.
//!
//! ```text
//!  head     key    prefix │ shard u16
//!           value  last position │ offset u64 │ 1 if a change may be missing, or else 0
//!  record   key    prefix │ shard u16 │ position of its last change
//!           value  position before it │ first number u64 │ last number of its batch u64 │ offset u64 │ commands
//! ```
//!
//! A split gives the new shard an empty head, which stands for the position `0-1`.
//!
//! The commands are in the protocol of Redis, and begin with `SELECT`. An offset counts the bytes of all
//! earlier records. While data is being replaced, `SELECT` has the further word [`OF_LOAD`].

use std::ops::Bound;

use aryavarth::Entry;
use aryavarth_topology::ShardId;
use aryavarth_topology::reserved::changes_head;

use super::Position;

/// Bytes of a record in the log besides its commands, without padding: the engine's header, the key, and the
/// start of the value.
const OVERHEAD: u64 = 36 + 37 + 40;

pub(super) const OF_LOAD: &str = "LOADING";

/// The end of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    /// The last change. At the start of a stream, a position that no change has.
    pub last: Position,
    pub offset: u64,
    /// Set during a change that is in no batch. If it remains, the next record begins a new stream.
    pub is_in_doubt: bool,
}

/// Some changes of one batch.
pub(super) struct Record<'r> {
    /// The position of the head before it.
    pub previous: Position,
    /// The number of its first change. All have the time of the last one.
    pub first: u64,
    pub last: Position,
    /// The number of the last change of its batch.
    pub batch_end: u64,
    pub offset: u64,
    pub commands: &'r [u8],
}

impl Head {
    pub fn encode(self) -> Vec<u8> {
        [&self.last.encode()[..], &self.offset.to_be_bytes(), &[u8::from(self.is_in_doubt)]]
            .concat()
    }

    pub fn decode(value: &[u8]) -> Option<Head> {
        if value.is_empty() {
            return Some(Head {
                last: Position { time: 0, number: 1 },
                offset: 0,
                is_in_doubt: false,
            });
        }
        let (last, rest) = value.split_first_chunk()?;
        let (offset, rest) = rest.split_first_chunk()?;
        let (last, offset) = (Position::decode(*last), u64::from_be_bytes(*offset));
        Some(Head { last, offset, is_in_doubt: rest != [0] })
    }
}

impl<'r> Record<'r> {
    pub fn encode(&self) -> Vec<u8> {
        let [first, end, offset] = [self.first, self.batch_end, self.offset].map(u64::to_be_bytes);
        [&self.previous.encode()[..], &first, &end, &offset, self.commands].concat()
    }

    pub fn decode(entry: &'r Entry) -> Option<Record<'r>> {
        let (previous, rest) = entry.value.split_first_chunk()?;
        let (first, rest) = rest.split_first_chunk()?;
        let (end, rest) = rest.split_first_chunk()?;
        let (offset, commands) = rest.split_first_chunk()?;
        let [first, batch_end, offset] = [*first, *end, *offset].map(u64::from_be_bytes);
        let (previous, last) = (*previous, *entry.key.last_chunk()?);
        let (previous, last) = (Position::decode(previous), Position::decode(last));
        Some(Record { previous, first, last, batch_end, offset, commands })
    }

    pub fn end_offset(&self) -> u64 {
        self.offset + (OVERHEAD + self.commands.len() as u64).next_multiple_of(8)
    }

    /// Whether no change is missing between `position` and this record, which has later changes.
    pub fn follows(&self, position: Position) -> bool {
        match position.is_moment() {
            true => self.previous < position,
            false if position.time == self.last.time && position.number >= self.first => true,
            false => self.previous == position,
        }
    }
}

pub(super) fn key(shard: ShardId, last: Position) -> Vec<u8> {
    [&changes_head(shard)[..], &last.encode()].concat()
}

/// The keys of the records that have changes after `position`.
pub(super) fn keys_after(shard: ShardId, position: Position) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    let end = Position { time: u64::MAX, number: u64::MAX };
    (Bound::Excluded(key(shard, position)), Bound::Included(key(shard, end)))
}
