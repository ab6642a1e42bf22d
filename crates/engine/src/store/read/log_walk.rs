//! Incrementally visits the live records in log order, starting with those least recently written
//! or moved by compaction.
//!
//! ```text
//!  segment 4          segment 7             segment 9, being written
//!  │a│ │ │b│ │c│ ──▶  │ │d│e│ │ │f│  ──▶   │g│h│i│ ──▶ end; the next walk starts over
//! ```
//!
//! Only headers and keys are read, so large values add no cost.

use std::ops::ControlFlow;

use crate::error::Result;
use crate::ids::{KeyspaceNumber, SegmentId, Sequence, UnixMillis, ValueTag};
use crate::keyspaces::key_index::KeyIndex;
use crate::log::segment::HEADER_LENGTH;
use crate::reclaim::pin;
use crate::record::Header;
use crate::store::KvStore;

/// Number of bytes initially read from a record, before its key length is known.
const FIRST_READ: usize = 256;

/// A position in the log. The default is before the oldest record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    segment: u64,
    offset: u64,
}

/// The newest record of a key, without its value.
#[derive(Clone, Copy, Debug)]
pub struct CurrentRecord<'a> {
    /// The number of the keyspace that the key belongs to.
    pub keyspace: KeyspaceNumber,
    /// The key, borrowed from the log.
    pub key: &'a [u8],
    /// The application-defined tag stored with the value.
    pub tag: ValueTag,
    /// The version of the value.
    pub version: Sequence,
    /// When the record expires.
    pub expires_at: Option<UnixMillis>,
    /// The key's mark, a small application-defined number that the index keeps in memory.
    pub mark: u8,
}

/// Which records a walk visits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalkFilter {
    /// Visit all live records.
    All,
    /// Visit only live records that have an expiry time.
    Expiring,
}

/// The result of one step of a walk through the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalkStep {
    /// The walk is incomplete and should resume at this position.
    At(LogPosition),
    /// All records were visited.
    End,
}

impl LogPosition {
    /// Calls `show` for the live records of hashed keyspaces, starting at this position. Stops when
    /// `show` returns `Break`, or when the number of records read, including stale ones, reaches
    /// the limit given in `most`. If a record header is corrupt, the rest of its segment is
    /// skipped.
    ///
    /// # Errors
    /// Returns [`Error::Closed`](crate::Error::Closed) if the store is closed.
    pub fn walk(
        self,
        store: &KvStore,
        visited: WalkFilter,
        most: usize,
        mut show: impl FnMut(CurrentRecord<'_>) -> ControlFlow<()>,
    ) -> Result<WalkStep> {
        let contents = store.contents();
        contents.check_open()?;
        let guard = pin();
        let mut position = self;
        let mut read = 0;
        while let Some(segment) =
            contents.segments.first_segment_at_or_after(SegmentId(position.segment))
        {
            if segment.id.0 != position.segment {
                position = LogPosition { segment: segment.id.0, offset: 0 };
            }
            position.offset = position.offset.max(HEADER_LENGTH);
            let next_segment = LogPosition { segment: segment.id.0 + 1, offset: 0 };
            if visited == WalkFilter::Expiring && segment.usage().expiring == 0 {
                position = next_segment;
                continue;
            }
            let file = segment.file();
            let end = segment.end_offset();
            while position.offset < end {
                if read == most {
                    return Ok(WalkStep::At(position));
                }
                read += 1;
                let offset = position.offset;
                let readable = usize::try_from(end - offset).unwrap_or(usize::MAX);
                let Ok(mut bytes) = file.read(offset, readable.min(FIRST_READ)) else { break };
                let Ok(header) = Header::decode(&bytes) else { break };
                position.offset += header.record_length();
                let is_visited = visited == WalkFilter::All || header.has_expiry();
                if !header.kind().has_value() || !is_visited || position.offset > end {
                    continue;
                }
                let Some(keyspace) = contents.keyspaces.get(header.keyspace(), &guard) else {
                    continue;
                };
                let KeyIndex::Hashed(index) = &keyspace.index else { continue };
                let key = header.key_range();
                if key.end > bytes.len() {
                    let Ok(longer) = file.read(offset, key.end) else { break };
                    bytes = longer;
                }
                let key = &bytes[key];
                let location = segment.location(offset);
                // A successful lookup also shows that the key is not corrupt, because the key's
                // hash matches the index entry for this location.
                let Some(mark) = index.mark_for_location(&guard, contents.hash(key), location)
                else {
                    continue;
                };
                let record = CurrentRecord {
                    keyspace: header.keyspace(),
                    key,
                    tag: header.tag(),
                    version: header.sequence(),
                    expires_at: header.sequence_and_expiry(&bytes).1,
                    mark,
                };
                if show(record).is_break() {
                    return Ok(WalkStep::At(position));
                }
            }
            position = next_segment;
        }
        Ok(WalkStep::End)
    }
}
