//! Presents the change stream to Redis replicas as a replication stream.
//!
//! A replica tracks its progress as a byte offset, whereas the change stream is addressed by
//! position. Each batch therefore stores a span, which maps the batch's byte offsets to its change
//! stream positions, so that a reconnecting replica can be sent exactly the bytes it missed. A span
//! also holds commands that only replicas receive, such as `PING`.
//!
//! ```text
//!  offsets     1    15               120    134             200
//!  spans       │PING│ MULTI … EXEC   │ PING │               │
//!  records           7-1, 7-2                9-1
//!  ids         └── first leader's ID ───────┴─ next leader ─┘
//! ```
//!
//! # Invariants
//! - A replication ID and an offset identify exactly one state of the data. A process writes spans
//!   only under IDs that it generated, so a copied store, or one that has lost writes, never reuses
//!   the pair for a different state.
//! - A batch that contains changes either has a span or removes the cursor. A new cursor leaves a
//!   gap in the offsets.

use std::io::{self, Write};
use std::ops::{Bound, Range};
use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth::{ValueTag, WriteBatch, WriteEffect};
use aryavarth_topology::reserved::change_stream_head_key;
use aryavarth_topology::{CHANGES, ShardId};
use aryavarth_write_path::{BatchAnnotation, ReplicaSignal};

use super::backlog::Backlog;
use super::record::{self, ChangeRecord, ChangeStreamHead, ReplicationId, replication_span_key};
pub use super::record::{ReplicationCursor, ReplicationSpan};
use super::recorder::BatchChanges;
use super::translate::{EXEC, MULTI};
use super::{ChangeStream, ChangeStreamPosition, records};

/// The shard whose changes are replicated. Only single-shard servers can have Redis replicas.
const SHARD: ShardId = ShardId(1);
/// Maximum size in bytes of the commands that are stored inline in a span of the replication
/// stream. These are the commands that are sent only to replicas.
const MAX_INLINE_BYTES: usize = 16 << 20;
/// Number of leading digits shared by all replication IDs that one process generates.
const SHARED_DIGITS: usize = 24;

/// Creates the replication ids of this process.
pub(super) struct ReplicationIdGenerator {
    prefix: String,
    count: AtomicU64,
}

impl ReplicationIdGenerator {
    pub fn new(random_prefix: &str) -> ReplicationIdGenerator {
        ReplicationIdGenerator {
            prefix: format!("{random_prefix:0<SHARED_DIGITS$.SHARED_DIGITS$}"),
            count: AtomicU64::new(0),
        }
    }

    fn next_id(&self) -> ReplicationId {
        let id = format!("{}{:016x}", self.prefix, self.count.fetch_add(1, Ordering::Relaxed));
        std::array::from_fn(|at| id.as_bytes()[at])
    }

    fn own_or_next(&self, id: ReplicationId) -> ReplicationId {
        if id.starts_with(self.prefix.as_bytes()) { id } else { self.next_id() }
    }
}

/// Information about the commands that [`ChangeStream::replay`] wrote.
pub struct ReplaySummary {
    pub has_field_deadlines: bool,
}

impl ChangeStream {
    /// Appends a span to `added`, and returns the new replication cursor. A span records which
    /// section of the replication stream a batch occupies. `added` must already hold the batch's
    /// change records up to position `last`.
    pub(super) fn add_replication_span(
        &self,
        before: ChangeStreamHead,
        last: ChangeStreamPosition,
        changes: &BatchChanges<'_>,
        notes: &[BatchAnnotation],
        added: &mut WriteBatch,
    ) -> Option<ReplicationCursor> {
        let (signal, own) = match notes.last() {
            Some(BatchAnnotation::Signal { kind, commands }) => (Some(*kind), commands),
            _ if before.cursor.is_none() || changes.is_empty() => return before.cursor,
            _ => (None, &changes.of_functions),
        };
        if changes.are_inexact || own.len() > MAX_INLINE_BYTES {
            return None;
        }
        let now = self.store.clock().unclamped_now();
        let kept_until = self.retention_deadline(now);
        let (id, start, deadline) = match (before.cursor.filter(|it| now < it.deadline), signal) {
            (Some(it), None) => (self.writer.own_or_next(it.id), it.offset, it.deadline),
            (Some(it), Some(_)) => (self.writer.own_or_next(it.id), it.offset, kept_until),
            (None, Some(ReplicaSignal::Start { offset })) => {
                (self.writer.next_id(), self.end_of_spans().ok()?.max(offset) + 1, kept_until)
            }
            (None, _) => return None,
        };
        let commands = || changes.of_keys.iter().map(|(_, commands)| &**commands);
        let mut span = ReplicationSpan {
            id,
            offsets: start..start,
            previous: before.last,
            last,
            is_transaction: commands().map(|it| it.count).sum::<usize>() > 1,
            has_changes: signal != Some(ReplicaSignal::Message),
            has_field_deadlines: commands().any(records::has_field_deadlines),
            own,
        };
        span.offsets.end += span.parts(added).map(|part| part.len() as u64).sum::<u64>();
        let value = &span.encode();
        let tag = ValueTag::PLAIN;
        let offset = span.offsets.end;
        added.push(
            &replication_span_key(SHARD, offset),
            WriteEffect::Set { value, tag, expires_at: Some(kept_until) },
        );
        Some(ReplicationCursor { id, offset, deadline })
    }

    fn end_of_spans(&self) -> aryavarth::Result<u64> {
        let last = self.keyspace.last_in(spans_ending_in(0, u64::MAX))?;
        Ok(last.and_then(|it| it.key.last_chunk().copied()).map_or(0, u64::from_be_bytes))
    }

    /// Returns the cursor at the end of the committed part of the replication stream, or `None` if
    /// that stream is not being persisted.
    ///
    /// # Errors
    /// Fails if the stream's head cannot be read.
    pub fn replication_cursor(&self) -> aryavarth::Result<Option<ReplicationCursor>> {
        Ok(self.head(SHARD)?.filter(|head| !head.is_in_doubt).and_then(|head| head.cursor))
    }

    /// Writes the range `offsets` of the replication stream for a replica whose replication ID is
    /// `id`. The range must end at a span boundary.
    ///
    /// # Errors
    /// Fails if part of the range is missing or the replica's history has diverged. The error may
    /// occur after some bytes were written, so the caller must do a dry run before it sends
    /// anything.
    pub fn replay(
        &self,
        id: &[u8],
        offsets: Range<u64>,
        to: &mut impl Write,
    ) -> io::Result<ReplaySummary> {
        if offsets.start > offsets.end {
            return Err(other_history());
        }
        let mut reached = None;
        let mut is_known = false;
        let mut has_field_deadlines = false;
        for entry in self.keyspace.range(spans_ending_in(offsets.start, offsets.end)) {
            let entry = entry.map_err(io::Error::other)?;
            let span = ReplicationSpan::decode(&entry.key, &entry.value).ok_or_else(missing)?;
            let follows = match reached.replace((span.offsets.end, span.last)) {
                Some(before) => before == (span.offsets.start, span.previous),
                None => span.offsets.start <= offsets.start,
            };
            if !follows {
                return Err(missing());
            }
            // Accept the replica's replication ID even if it first appears later in the stream,
            // because a new ID also covers the history from before it was introduced.
            is_known |= span.id == id;
            if span.offsets.end > offsets.start {
                has_field_deadlines |= span.has_field_deadlines;
                self.replay_span(&span, offsets.start, to)?;
            }
        }
        if reached.is_none_or(|(end, _)| end != offsets.end) {
            return Err(missing());
        }
        is_known.then_some(ReplaySummary { has_field_deadlines }).ok_or_else(other_history)
    }

    /// Writes one span of the replication stream to `to`, skipping any bytes before the replication
    /// offset `from`.
    fn replay_span(
        &self,
        span: &ReplicationSpan<'_>,
        from: u64,
        to: &mut impl Write,
    ) -> io::Result<()> {
        let mut offset = span.offsets.start;
        let mut position = span.previous;
        let mut write = |part: &[u8]| {
            let skipped = from.saturating_sub(offset).min(part.len() as u64);
            offset += part.len() as u64;
            to.write_all(&part[skipped as usize..])
        };
        let [open, close] = span.enclosure();
        write(span.own)?;
        write(open)?;
        while position != span.last {
            let entry = self.keyspace.first_in(record::key_range_after(SHARD, position));
            let entry = entry.map_err(io::Error::other)?.ok_or_else(missing)?;
            let record = ChangeRecord::decode(&entry.key, &entry.value);
            let record = record.filter(|it| it.previous == position).ok_or_else(missing)?;
            write(record.commands)?;
            position = record.last;
        }
        write(close)?;
        if offset == span.offsets.end { Ok(()) } else { Err(missing()) }
    }
}

impl<'s> ReplicationSpan<'s> {
    /// Returns the replication span stored in `batch`, if there is one.
    pub fn from_batch(batch: &'s WriteBatch) -> Option<ReplicationSpan<'s>> {
        let prefix = record::change_record_key(SHARD, record::END);
        let (key, value) = written(batch).find(|(key, _)| key.starts_with(&prefix))?;
        ReplicationSpan::decode(key, value)
    }

    /// Appends the span's commands to `backlog`. `batch` must be the batch that the span came from.
    pub fn append(&self, batch: &WriteBatch, backlog: &mut Backlog) {
        self.parts(batch).for_each(|part| backlog.append(part));
    }

    fn parts<'p>(&'p self, batch: &'p WriteBatch) -> impl Iterator<Item = &'p [u8]> {
        let head = change_stream_head_key(SHARD);
        let end = record::change_record_key(SHARD, record::END);
        let records = written(batch).filter(move |(key, _)| head[..] < **key && **key < end[..]);
        let commands =
            records.filter_map(|(key, value)| Some(ChangeRecord::decode(key, value)?.commands));
        let [open, close] = self.enclosure();
        [self.own, open].into_iter().chain(commands).chain([close])
    }

    fn enclosure(&self) -> [&'static [u8]; 2] {
        if self.is_transaction { [MULTI, EXEC] } else { [&[], &[]] }
    }
}

/// Returns the keys and values that a batch writes to the change stream's keyspace.
fn written(batch: &WriteBatch) -> impl Iterator<Item = (&[u8], &[u8])> {
    batch.operations().filter_map(|it| match it.effect {
        WriteEffect::Set { value, .. } if it.keyspace == CHANGES.number => Some((it.key, value)),
        _ => None,
    })
}

fn spans_ending_in(first: u64, last: u64) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    (
        Bound::Included(replication_span_key(SHARD, first)),
        Bound::Included(replication_span_key(SHARD, last)),
    )
}

fn missing() -> io::Error {
    io::Error::other("changes after its offset were not recorded, or are older than `changes-keep`")
}

fn other_history() -> io::Error {
    io::Error::other("it has data that this server has not committed, or has lost")
}
