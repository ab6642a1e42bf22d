//! The output of compaction: copies records to new segments, and points the index at the copies.

use std::sync::Arc;

use super::Compactor;
use super::compressor::Compressor;
use super::fate::{Fate, Origin, fate};
use crate::error::{Error, Result, unless_full};
use crate::ids::{KeyspaceNumber, Location, SegmentId, Sequence, ValueTag};
use crate::index::KeyHash;
use crate::limits::MAX_SEGMENT_SIZE;
use crate::log::append::Active;
use crate::log::reserve::Claim;
use crate::log::segment::HEADER_LENGTH;
use crate::log::{Segment, Segments};
use crate::manifest::Role;
use crate::reclaim::pin;
use crate::record::{Batch, Header, Kind, Record, encode_as, encoded_length};
use crate::replicated::LockedLogs;
use crate::store::contents::Contents;
use crate::store::deadline::NewerDeadline;
use crate::store::meter::Reporter;

/// Bytes of copied records after which a step ends.
pub(super) const STEP_BYTES: usize = 256 << 10;
/// Number of index entries updated while writers wait.
const SWAPS_AT_ONCE: usize = 64;

/// The output of compaction: the records that survive. The open segment is kept between runs, so
/// that many short runs do not leave many small segments.
#[derive(Debug)]
pub struct Survivors {
    pub(super) output: Option<Active>,
    /// Which part of the reserved disk space the output may use.
    pub(super) claim: Claim,
    /// Full segments, to be sealed after the next sync.
    filled: Vec<Arc<Segment>>,
    pub(super) scratch: Vec<u8>,
    moves: Vec<Move>,
    /// Whether a key got another record while its value was copied with the deadline of the
    /// previous one. The new record may refer to the same value.
    pub(super) missed: bool,
    /// A segment, and the offset from which its records were copied although a reader then prevented
    /// its truncation. The next attempt must not use the reserve for the same tombstones again.
    pub(super) copied_tail: Option<(SegmentId, u64)>,
    pub(super) compressor: Compressor,
}

impl Default for Survivors {
    fn default() -> Survivors {
        Survivors {
            output: None,
            claim: Claim::Growth,
            filled: Vec::new(),
            scratch: Vec::new(),
            moves: Vec::new(),
            missed: false,
            copied_tail: None,
            compressor: Compressor::default(),
        }
    }
}

/// What to do with a record, as decided just now.
#[derive(Clone, Copy)]
pub(super) struct Decision {
    pub(super) fate: Fate,
    from: Location,
    /// The lowest sequence of a record that may replace it after this check.
    born: Sequence,
}

impl Decision {
    /// Decides about the record at `from`. Tombstones older than `floor` hide nothing.
    pub(super) fn about(
        compactor: &Compactor,
        record: &Record<'_>,
        origin: Origin,
        from: Location,
        floor: Sequence,
    ) -> Result<Decision> {
        // Records that replace it from now on have this sequence or a later one.
        let born = compactor.segments.applied();
        let fate = fate(&compactor.contents, &compactor.replicas, record, origin, from, floor)?;
        Ok(Decision { fate, from, born })
    }
}

/// A record that was copied, but that the index does not refer to yet.
#[derive(Debug)]
struct Move {
    keyspace: KeyspaceNumber,
    hash: KeyHash,
    /// The record that was copied.
    original: Location,
    old: Location,
    offset: u64,
    length: u64,
    sequence: Sequence,
    kind: Kind,
    expires: bool,
    /// If the record at `old` is not the copied one, but has its newer deadline: the length of that
    /// record.
    newer: Option<u64>,
}

impl Survivors {
    /// The segment being written.
    pub(super) fn output(&self) -> Option<SegmentId> {
        self.output.as_ref().map(|output| output.segment.id)
    }

    /// Adds a record to the step if it must be kept. Returns its new length in bytes.
    pub(super) fn copy(
        &mut self,
        compactor: &Compactor,
        record: &Record<'_>,
        Decision { fate, from, born }: Decision,
    ) -> Result<u64> {
        let newer = match fate {
            Fate::Drop => return Ok(0),
            Fate::KeepUntil(newer) => {
                newer.sync(&compactor.contents, &compactor.syncer)?;
                Some(newer)
            }
            Fate::Keep | Fate::KeepAsTombstone => None,
        };
        let record = match fate {
            Fate::KeepUntil(NewerDeadline { shard, sequence, expires_at, tag, .. }) => {
                Record { batch: Batch::Ends, shard, sequence, expires_at, tag, ..*record }
            }
            Fate::KeepAsTombstone => Record {
                kind: Kind::Remove,
                batch: Batch::Ends,
                expires_at: None,
                tag: ValueTag::PLAIN,
                value: &[],
                ..*record
            },
            _ => Record { batch: Batch::Ends, ..*record },
        };
        let (offset, length) = match self.encode(compactor, &record) {
            Some(placed) => placed,
            None => {
                self.next_output(compactor, &record, born)?;
                self.encode(compactor, &record).expect("the new output has room")
            }
        };
        let output = self.output.as_ref().expect("it has the record");
        let hash = compactor.contents.hash(record.key);
        let kind = record.kind;
        let expires = record.expires_at.is_some();
        if kind == Kind::Deadline {
            output.segment.note_deadlines();
        }
        self.moves.push(Move {
            keyspace: record.keyspace,
            hash,
            original: from,
            old: newer.map_or(from, |newer| newer.location),
            offset,
            length,
            sequence: record.sequence,
            kind,
            expires,
            newer: newer.map(|newer| newer.length),
        });
        Ok(length)
    }

    /// Adds a record to the step, and returns its offset and length. `None` if there is no output
    /// with room for it.
    fn encode(&mut self, compactor: &Compactor, record: &Record<'_>) -> Option<(u64, u64)> {
        let Active { segment, offset: written, .. } = self.output.as_ref()?;
        let dictionary = segment.dictionary.get();
        let compressed = self.compressor.compress(&compactor.contents, dictionary, record);
        let value = compressed.unwrap_or(record.value);
        let length = encoded_length(record.key.len(), value.len(), record.expires_at);
        let mut offset = written + self.scratch.len() as u64;
        let is_first = offset == HEADER_LENGTH;
        let due = dictionary.filter(|_| is_first);
        offset += due.map_or(0, |dictionary| dictionary.stored_length());
        let most = if is_first { u64::MAX } else { MAX_SEGMENT_SIZE };
        if offset + length > segment.capacity.min(most) {
            return None;
        }
        if let Some(dictionary) = due {
            self.scratch.extend(dictionary.encode(segment.salt));
        }
        let synced = segment.synced().min(offset);
        encode_as(&mut self.scratch, (record, compressed), segment.salt, offset, synced);
        Some((offset, length))
    }

    /// Ends the output, and creates one with room for `record`.
    fn next_output(
        &mut self,
        compactor: &Compactor,
        record: &Record<'_>,
        born: Sequence,
    ) -> Result<()> {
        self.flush(compactor)?;
        self.end_output(&compactor.segments)?;
        let mut length = encoded_length(record.key.len(), record.value.len(), record.expires_at);
        if let Some(dictionary) = &self.compressor.next {
            compactor.segments.allow_compression()?;
            length += dictionary.stored_length();
        }
        let capacity = compactor.segments.usual_size().max(HEADER_LENGTH + length);
        let segment = compactor.segments.create(Role::Survivors, capacity, born, self.claim)?;
        if let Some(dictionary) = &self.compressor.next {
            segment.dictionary.get_or_init(|| Arc::clone(dictionary));
        }
        segment.set_applied(HEADER_LENGTH);
        self.output = Some(Active::new(segment));
        Ok(())
    }

    /// Whether the output has no records yet.
    pub(super) fn is_output_unused(&self) -> bool {
        self.output.as_ref().is_some_and(|output| output.offset == HEADER_LENGTH)
    }

    /// Ends the output. An empty output is removed. If it were sealed, it would stay forever, as it
    /// has nothing to compact.
    pub(super) fn end_output(&mut self, segments: &Segments) -> Result<()> {
        let is_unused = self.is_output_unused();
        let Some(output) = self.output.take() else { return Ok(()) };
        if is_unused {
            match segments.retire(std::slice::from_ref(&output.segment)) {
                // There is no space to record the removal.
                Err(Error::DiskFull { .. }) => {}
                retired => return retired,
            }
        }
        self.filled.push(output.segment);
        Ok(())
    }

    /// Drops the records of the current step, and frees the memory of a large one.
    pub fn discard(&mut self) {
        self.scratch.clear();
        self.scratch.shrink_to(2 * STEP_BYTES);
        self.moves.clear();
    }

    /// Writes the records of the step, and updates the index for those that are still current.
    pub(super) fn flush(&mut self, compactor: &Compactor) -> Result<()> {
        if self.moves.is_empty() {
            return Ok(());
        }
        let written = self.write(compactor);
        if written.is_err() {
            self.discard();
            return written;
        }
        compactor.log_end.add_compacted(self.scratch.len() as u64);
        let output = self.output.as_ref().expect("there is something to flush");
        for moves in self.moves.chunk_by(|one, next| one.keyspace == next.keyspace) {
            for moves in moves.chunks(SWAPS_AT_ONCE) {
                self.missed |= !swap(&compactor.contents, output, moves, &self.scratch);
            }
        }
        output.segment.set_applied(output.offset);
        self.discard();
        Ok(())
    }

    fn write(&mut self, compactor: &Compactor) -> Result<()> {
        let output = self.output.as_mut().expect("there is something to write");
        assert_eq!(output.segment.role, Role::Survivors, "copies never enter the log");
        output.extend(
            output.offset + self.scratch.len() as u64,
            &compactor.segments,
            self.claim,
        )?;
        output.write(&self.scratch, &compactor.segments.fence)
    }

    /// Makes all copies durable, and all newer records that replaced the others.
    pub(super) fn make_durable(&mut self, compactor: &Compactor) -> Result<()> {
        assert!(self.moves.is_empty(), "all copies are written before their originals are removed");
        // Continues on a full disk: removing the compacted segment frees space.
        unless_full(store_commits(compactor))?;
        compactor.syncer.sync()?;
        self.sync(&compactor.segments)?;
        let filled = std::mem::take(&mut self.filled);
        compactor.segments.seal(&filled)
    }

    /// Syncs the output segments.
    ///
    /// # Errors
    /// [`Error::Io`], which also raises the fence.
    pub fn sync(&mut self, segments: &Segments) -> Result<()> {
        segments.fence.check()?;
        let open = self.output.as_ref().map(|output| &output.segment);
        for segment in self.filled.iter().chain(open) {
            let end = segment.end();
            if segment.synced() >= end {
                continue;
            }
            segment.sync(&segments.fence)?;
            segment.set_synced(end);
        }
        Ok(())
    }

    /// Ends, syncs and seals the output, for example before a backup or when the store is closed.
    ///
    /// # Errors
    /// As [`sync`](Survivors::sync), and those of saving the manifest.
    pub fn seal(&mut self, segments: &Segments) -> Result<()> {
        self.end_output(segments)?;
        self.sync(segments)?;
        let filled = std::mem::take(&mut self.filled);
        segments.seal(&filled)
    }
}

/// Writes the commit index of each replicated log, if the store has `Deadline` records. Recovery applies entries only
/// up to that index. With a stale one, it could revive an older `Deadline` record whose value compaction has removed.
fn store_commits(
    Compactor { contents, segments, log_end, replicas, .. }: &Compactor,
) -> Result<()> {
    let has_deadlines = || segments.all().iter().any(|segment| segment.has_deadlines());
    let has_unstored_commits = replicas.lock().has_unstored_commits;
    if has_unstored_commits && has_deadlines() {
        LockedLogs::new(contents, log_end.lock(), replicas).write_states()?;
    }
    Ok(())
}

/// Updates the index to refer to the copies, which belong to the same keyspace. `written` has the
/// records of the step. Returns whether this succeeded for all records that were merged with a newer
/// deadline.
fn swap(contents: &Contents, output: &Active, moves: &[Move], written: &[u8]) -> bool {
    // This search loads the slots into the CPU cache before writers have to wait.
    let guard = pin();
    let Some(keyspace) = contents.keyspaces.get(moves[0].keyspace, &guard) else {
        // The keyspace was dropped since the records were copied.
        moves.iter().for_each(|entry| output.segment.add_stale(entry.length));
        return true;
    };
    let start = output.offset - written.len() as u64;
    let copy = |entry: &Move| &written[(entry.offset - start) as usize..];
    let key = |entry: &Move| key_of(copy(entry));
    let is_there = |m: &&Move| keyspace.index.contains(&guard, m.hash, key(m), m.old);
    std::hint::black_box(moves.iter().filter(is_there).count());
    let mut index = keyspace.index.lock();
    let mut all_merged = true;
    // A copy has the weight of its original, but the first count may have passed only one of them.
    let is_counting = contents.metering.is_counting();
    for entry in moves {
        let new = output.segment.location(entry.offset);
        match entry.kind {
            Kind::Set | Kind::Deadline
                if index.relocate(entry.hash, key(entry), entry.old, new) =>
            {
                if is_counting {
                    let moved = (&**keyspace, (Some(entry.old), Some(new)));
                    Reporter(contents).report([moved].into_iter(), &guard);
                }
                output.segment.add_expiring(u64::from(entry.expires));
                let original = contents.segment(entry.original, &guard);
                let offsets = (entry.original.offset(), entry.offset);
                output.segment.inherit(original, offsets, copy(entry));
                original.add_copied(entry.length);
                if let Some(length) = entry.newer {
                    contents.segment(entry.old, &guard).add_stale(length);
                }
            }
            // Replaced or removed since the check, so the copy is already stale.
            Kind::Set | Kind::Deadline => {
                output.segment.add_stale(entry.length);
                all_merged &= entry.newer.is_none();
            }
            Kind::Remove => output.segment.add_tombstone(entry.length, entry.sequence),
            Kind::Entry | Kind::State | Kind::Dictionary => unreachable!("these are never kept"),
        }
    }
    all_merged
}

/// The key of a record that was just encoded.
fn key_of(record: &[u8]) -> &[u8] {
    let header = Header::decode(record).expect("it was just encoded");
    &record[header.key_range()]
}
