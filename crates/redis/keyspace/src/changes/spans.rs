//! The change stream as replicas of Redis read it. They count bytes, so each batch gets a span, which maps its
//! offsets to its positions. A span also has the commands that consumers do not get, such as `PING`.
//!
//! ```text
//!  offsets     1    15               120    134             200
//!  spans       │PING│ MULTI … EXEC   │ PING │               │
//!  records           7-1, 7-2                9-1
//!  ids         └── of the first leader ─────┴─ of the next ─┘
//! ```
//!
//! # Invariants
//! - An id and an offset name one state of the data. A process writes spans only under ids of its own, so a
//!   store that has lost writes, or a copy of a store, never gives them another meaning.
//! - A batch with changes has a span, or removes the cursor. A new cursor leaves a gap in the offsets.

use std::io::{self, Write};
use std::ops::{Bound, Range};
use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth::{Effect, ValueTag, WriteBatch};
use aryavarth_topology::reserved::changes_head;
use aryavarth_topology::{CHANGES, ShardId};
use aryavarth_write_path::{Note, Signal};

use super::backlog::Backlog;
use super::record::{self, Head, Record, ReplicationId, span_key};
pub use super::record::{Cursor, Span};
use super::recorder::Changes;
use super::translate::{EXEC, MULTI};
use super::{ChangeStream, Position, records};

/// Only servers with one shard have replicas.
const SHARD: ShardId = ShardId(1);
/// Maximum bytes of commands in a span itself.
const MAX_OWN: usize = 16 << 20;
/// Number of digits that all ids of a process share.
const SHARED_DIGITS: usize = 24;

/// Creates the replication ids of this process.
pub(super) struct Writer {
    prefix: String,
    count: AtomicU64,
}

impl Writer {
    pub fn new(random: &str) -> Writer {
        Writer {
            prefix: format!("{random:0<SHARED_DIGITS$.SHARED_DIGITS$}"),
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

/// What [`ChangeStream::replay`] has written.
pub struct Replayed {
    pub has_field_deadlines: bool,
}

impl ChangeStream {
    /// Adds the span of a batch to its records in `added`, which end at `last`. Returns the cursor after it.
    pub(super) fn add_span(
        &self,
        before: Head,
        last: Position,
        changes: &Changes<'_>,
        notes: &[Note],
        added: &mut WriteBatch,
    ) -> Option<Cursor> {
        let (signal, own) = match notes.last() {
            Some(Note::Signal { kind, commands }) => (Some(*kind), commands),
            _ if before.cursor.is_none() || changes.is_empty() => return before.cursor,
            _ => (None, &changes.of_functions),
        };
        if changes.are_inexact || own.len() > MAX_OWN {
            return None;
        }
        let now = self.store.clock().running();
        let kept_until = self.kept_until(now);
        let (id, start, deadline) = match (before.cursor.filter(|it| now < it.deadline), signal) {
            (Some(it), None) => (self.writer.own_or_next(it.id), it.offset, it.deadline),
            (Some(it), Some(_)) => (self.writer.own_or_next(it.id), it.offset, kept_until),
            (None, Some(Signal::Start { offset })) => {
                (self.writer.next_id(), self.end_of_spans().ok()?.max(offset) + 1, kept_until)
            }
            (None, _) => return None,
        };
        let commands = || changes.of_keys.iter().map(|(_, commands)| &**commands);
        let mut span = Span {
            id,
            offsets: start..start,
            previous: before.last,
            last,
            is_transaction: commands().map(|it| it.count).sum::<usize>() > 1,
            has_changes: signal != Some(Signal::Message),
            has_field_deadlines: commands().any(records::has_field_deadlines),
            own,
        };
        span.offsets.end += span.parts(added).map(|part| part.len() as u64).sum::<u64>();
        let value = &span.encode();
        let tag = ValueTag::PLAIN;
        let offset = span.offsets.end;
        added.push(
            &span_key(SHARD, offset),
            Effect::Set { value, tag, expires_at: Some(kept_until) },
        );
        Some(Cursor { id, offset, deadline })
    }

    fn end_of_spans(&self) -> aryavarth::Result<u64> {
        let last = self.keyspace.last_in(spans_ending_in(0, u64::MAX))?;
        Ok(last.and_then(|it| it.key.last_chunk().copied()).map_or(0, u64::from_be_bytes))
    }

    /// The end of the committed spans. `None` if batches get none.
    ///
    /// # Errors
    /// If the head cannot be read.
    pub fn cursor(&self) -> aryavarth::Result<Option<Cursor>> {
        Ok(self.head(SHARD)?.filter(|head| !head.is_in_doubt).and_then(|head| head.cursor))
    }

    /// Writes the bytes at `offsets` for a replica that knows the stream by `id`. A span must end with them.
    ///
    /// # Errors
    /// If a byte is missing, or the replica has another history. The error may come after some bytes
    /// were written, so the caller must do a dry run before it sends anything.
    pub fn replay(
        &self,
        id: &[u8],
        offsets: Range<u64>,
        to: &mut impl Write,
    ) -> io::Result<Replayed> {
        if offsets.start > offsets.end {
            return Err(other_history());
        }
        let mut reached = None;
        let mut is_known = false;
        let mut has_field_deadlines = false;
        for entry in self.keyspace.range(spans_ending_in(offsets.start, offsets.end)) {
            let entry = entry.map_err(io::Error::other)?;
            let span = Span::decode(&entry.key, &entry.value).ok_or_else(missing)?;
            let follows = match reached.replace((span.offsets.end, span.last)) {
                Some(before) => before == (span.offsets.start, span.previous),
                None => span.offsets.start <= offsets.start,
            };
            if !follows {
                return Err(missing());
            }
            // An id also stands for the spans before its first one.
            is_known |= span.id == id;
            if span.offsets.end > offsets.start {
                has_field_deadlines |= span.has_field_deadlines;
                self.replay_span(&span, offsets.start, to)?;
            }
        }
        if reached.is_none_or(|(end, _)| end != offsets.end) {
            return Err(missing());
        }
        is_known.then_some(Replayed { has_field_deadlines }).ok_or_else(other_history)
    }

    /// Writes the bytes of a span that follow the offset `from`.
    fn replay_span(&self, span: &Span<'_>, from: u64, to: &mut impl Write) -> io::Result<()> {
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
            let entry = self.keyspace.first_in(record::keys_after(SHARD, position));
            let entry = entry.map_err(io::Error::other)?.ok_or_else(missing)?;
            let record = Record::decode(&entry.key, &entry.value);
            let record = record.filter(|it| it.previous == position).ok_or_else(missing)?;
            write(record.commands)?;
            position = record.last;
        }
        write(close)?;
        if offset == span.offsets.end { Ok(()) } else { Err(missing()) }
    }
}

impl<'s> Span<'s> {
    /// The span that a batch writes.
    pub fn of(batch: &'s WriteBatch) -> Option<Span<'s>> {
        let prefix = record::key(SHARD, record::END);
        let (key, value) = written(batch).find(|(key, _)| key.starts_with(&prefix))?;
        Span::decode(key, value)
    }

    /// Appends its bytes, which are in its `batch`.
    pub fn append(&self, batch: &WriteBatch, backlog: &mut Backlog) {
        self.parts(batch).for_each(|part| backlog.append(part));
    }

    fn parts<'p>(&'p self, batch: &'p WriteBatch) -> impl Iterator<Item = &'p [u8]> {
        let head = changes_head(SHARD);
        let end = record::key(SHARD, record::END);
        let records = written(batch).filter(move |(key, _)| head[..] < **key && **key < end[..]);
        let commands =
            records.filter_map(|(key, value)| Some(Record::decode(key, value)?.commands));
        let [open, close] = self.enclosure();
        [self.own, open].into_iter().chain(commands).chain([close])
    }

    fn enclosure(&self) -> [&'static [u8]; 2] {
        if self.is_transaction { [MULTI, EXEC] } else { [&[], &[]] }
    }
}

/// The keys and values that a batch adds to the stream.
fn written(batch: &WriteBatch) -> impl Iterator<Item = (&[u8], &[u8])> {
    batch.operations().filter_map(|it| match it.effect {
        Effect::Set { value, .. } if it.keyspace == CHANGES.number => Some((it.key, value)),
        _ => None,
    })
}

fn spans_ending_in(first: u64, last: u64) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    (Bound::Included(span_key(SHARD, first)), Bound::Included(span_key(SHARD, last)))
}

fn missing() -> io::Error {
    io::Error::other("changes after its offset were not recorded, or are older than `changes-keep`")
}

fn other_history() -> io::Error {
    io::Error::other("it has data that this server has not committed, or has lost")
}
