//! The storage format of a change stream. Integers are big-endian, and a position consists of two
//! `u64` values.
//!
//! ```text
//!  head     key    prefix │ shard u16
//!           value  last position │ offset u64 │ 1 if a change may be missing, or else 0 │ cursor, if any
//!  record   key    prefix │ shard u16 │ position of its last change
//!           value  position before it │ first number u64 │ last number of its batch u64 │ offset u64 │ commands
//!  cursor          replication id, 40 digits │ replication offset u64 │ deadline u64
//!  span     key    prefix │ shard u16 │ 16 bytes 0xff │ replication offset at its end u64
//!           value  replication id │ replication offset at its start u64 │ position before it │ last position │
//!                  flags u8 │ commands for replicas only
//! ```
//!
//! When a shard is split, the new shard gets an empty head, which represents the position `0-1`.
//!
//! A record's commands are encoded in the Redis protocol and begin with `SELECT`. Its offset is the
//! total size of all earlier records. While the dataset is being replaced, `SELECT` carries the
//! extra argument [`LOADING_MARKER`].

use std::ops::{Bound, Range};

use aryavarth::UnixMillis;
use aryavarth_topology::ShardId;
use aryavarth_topology::reserved::change_stream_head_key;

use super::ChangeStreamPosition;

/// Per-record overhead in the log, in bytes and excluding padding: the engine's header, the key,
/// and the fixed fields of the value.
const OVERHEAD: u64 = 36 + 37 + 40;

/// A sentinel position greater than that of any change record. The keys of `ReplicationSpan`
/// records sort after it.
pub(super) const END: ChangeStreamPosition =
    ChangeStreamPosition { time: u64::MAX, number: u64::MAX };

pub(super) const LOADING_MARKER: &str = "LOADING";

/// The current end of a change stream, at which the next record is appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChangeStreamHead {
    /// The position of the last change. In a new stream, this is an initial position that belongs
    /// to no change.
    pub last: ChangeStreamPosition,
    pub offset: u64,
    /// Set while a change that bypasses write batches is in progress. If a crash leaves the flag
    /// set, the stream may be missing that change, so the next record starts a new stream.
    pub is_in_doubt: bool,
    /// The replication ID and offset, or `None` if replicas cannot resume from this stream.
    pub cursor: Option<ReplicationCursor>,
}

/// A Redis replication ID, which consists of 40 hexadecimal digits.
pub type ReplicationId = [u8; 40];

/// The end of a change stream, expressed as the replication ID and offset that Redis replicas use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationCursor {
    pub id: ReplicationId,
    pub offset: u64,
    /// The time after which replication data is no longer recorded for new batches. Each message
    /// sent to replicas extends this deadline.
    pub(super) deadline: UnixMillis,
}

/// The section of the replication stream that one batch produces: the replica-only commands in
/// `own`, followed by the commands of the batch's change records.
pub struct ReplicationSpan<'s> {
    pub id: ReplicationId,
    pub offsets: Range<u64>,
    /// The position of the stream's head before the batch. `last` is its position afterwards.
    pub(super) previous: ChangeStreamPosition,
    pub(super) last: ChangeStreamPosition,
    /// Whether the records are sent between `MULTI` and `EXEC`. Stored as flag value 1.
    pub(super) is_transaction: bool,
    /// Whether the span contains data changes rather than only messages. Stored as flag value 2.
    pub has_changes: bool,
    /// Whether this span of the replication stream sets expiration times on hash fields. Stored as
    /// flag value 4.
    pub has_field_deadlines: bool,
    pub(super) own: &'s [u8],
}

/// A stored record that holds consecutive changes from one batch.
pub(super) struct ChangeRecord<'r> {
    /// The position of the stream's head before this record was appended.
    pub previous: ChangeStreamPosition,
    /// The number of the record's first change. All changes in the record share the timestamp of
    /// `last`.
    pub first: u64,
    pub last: ChangeStreamPosition,
    /// The number of the last change in the batch that this record belongs to.
    pub batch_end: u64,
    pub offset: u64,
    pub commands: &'r [u8],
}

impl ChangeStreamHead {
    pub fn encode(self) -> Vec<u8> {
        let is_in_doubt = [u8::from(self.is_in_doubt)];
        let mut value =
            [&self.last.encode()[..], &self.offset.to_be_bytes(), &is_in_doubt].concat();
        if let Some(ReplicationCursor { id, offset, deadline }) = self.cursor {
            value.extend([&id[..], &offset.to_be_bytes(), &deadline.0.to_be_bytes()].concat());
        }
        value
    }

    pub fn decode(value: &[u8]) -> Option<ChangeStreamHead> {
        if value.is_empty() {
            return Some(ChangeStreamHead {
                last: ChangeStreamPosition { time: 0, number: 1 },
                offset: 0,
                is_in_doubt: false,
                cursor: None,
            });
        }
        let (last, rest) = value.split_first_chunk()?;
        let (offset, rest) = rest.split_first_chunk()?;
        let last = ChangeStreamPosition::decode(*last);
        let offset = u64::from_be_bytes(*offset);
        let cursor = rest.get(1..).and_then(ReplicationCursor::decode);
        Some(ChangeStreamHead { last, offset, is_in_doubt: rest.first() != Some(&0), cursor })
    }
}

impl ReplicationCursor {
    fn decode(bytes: &[u8]) -> Option<ReplicationCursor> {
        let (id, rest) = bytes.split_first_chunk()?;
        let (offset, deadline) = rest.split_first_chunk()?;
        let deadline = UnixMillis(u64::from_be_bytes(deadline.try_into().ok()?));
        Some(ReplicationCursor { id: *id, offset: u64::from_be_bytes(*offset), deadline })
    }
}

impl<'s> ReplicationSpan<'s> {
    pub(super) fn encode(&self) -> Vec<u8> {
        let flags = u8::from(self.is_transaction)
            + 2 * u8::from(self.has_changes)
            + 4 * u8::from(self.has_field_deadlines);
        let previous = self.previous.encode();
        let last = self.last.encode();
        [&self.id[..], &self.offsets.start.to_be_bytes(), &previous, &last, &[flags], self.own]
            .concat()
    }

    pub(super) fn decode(key: &[u8], value: &'s [u8]) -> Option<ReplicationSpan<'s>> {
        let (id, rest) = value.split_first_chunk()?;
        let (start, rest) = rest.split_first_chunk()?;
        let (previous, rest) = rest.split_first_chunk()?;
        let (last, rest) = rest.split_first_chunk()?;
        let (flags, own) = rest.split_first()?;
        Some(ReplicationSpan {
            id: *id,
            offsets: u64::from_be_bytes(*start)..u64::from_be_bytes(*key.last_chunk()?),
            previous: ChangeStreamPosition::decode(*previous),
            last: ChangeStreamPosition::decode(*last),
            is_transaction: flags & 1 != 0,
            has_changes: flags & 2 != 0,
            has_field_deadlines: flags & 4 != 0,
            own,
        })
    }
}

impl<'r> ChangeRecord<'r> {
    pub fn encode(&self) -> Vec<u8> {
        let [first, end, offset] = [self.first, self.batch_end, self.offset].map(u64::to_be_bytes);
        [&self.previous.encode()[..], &first, &end, &offset, self.commands].concat()
    }

    pub fn decode(key: &[u8], value: &'r [u8]) -> Option<ChangeRecord<'r>> {
        let (previous, rest) = value.split_first_chunk()?;
        let (first, rest) = rest.split_first_chunk()?;
        let (end, rest) = rest.split_first_chunk()?;
        let (offset, commands) = rest.split_first_chunk()?;
        let [first, batch_end, offset] = [*first, *end, *offset].map(u64::from_be_bytes);
        let previous = *previous;
        let last = *key.last_chunk()?;
        let previous = ChangeStreamPosition::decode(previous);
        let last = ChangeStreamPosition::decode(last);
        Some(ChangeRecord { previous, first, last, batch_end, offset, commands })
    }

    pub fn end_offset(&self) -> u64 {
        self.offset + (OVERHEAD + self.commands.len() as u64).next_multiple_of(8)
    }

    /// Returns whether this record continues from `position` without a gap. The record must contain
    /// changes after `position`.
    pub fn continues_from(&self, position: ChangeStreamPosition) -> bool {
        match position.is_timestamp_only() {
            true => self.previous < position,
            false if position.time == self.last.time && position.number >= self.first => true,
            false => self.previous == position,
        }
    }
}

pub(super) fn change_record_key(shard: ShardId, last: ChangeStreamPosition) -> Vec<u8> {
    [&change_stream_head_key(shard)[..], &last.encode()].concat()
}

/// Returns the key range of the records that contain changes after `position`.
pub(super) fn key_range_after(
    shard: ShardId,
    position: ChangeStreamPosition,
) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    (
        Bound::Excluded(change_record_key(shard, position)),
        Bound::Included(change_record_key(shard, END)),
    )
}

pub(super) fn replication_span_key(shard: ShardId, end: u64) -> Vec<u8> {
    [&change_record_key(shard, END)[..], &end.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_without_a_cursor_ends_after_its_flag() {
        let last = ChangeStreamPosition { time: 1, number: 2 };
        let mut head = ChangeStreamHead { last, offset: 8, is_in_doubt: false, cursor: None };
        let bytes = [&[1, 2, 8].map(u64::to_be_bytes).concat()[..], &[0]].concat();
        assert_eq!((ChangeStreamHead::decode(&bytes), head.encode()), (Some(head), bytes));
        head.cursor =
            Some(ReplicationCursor { id: [b'a'; 40], offset: 3, deadline: UnixMillis(4) });
        assert_eq!(ChangeStreamHead::decode(&head.encode()), Some(head));
    }
}
