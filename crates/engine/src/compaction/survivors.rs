//! Writes the output of compaction: copies live records to new segments, and points the index at
//! the copies.

use std::sync::Arc;

use super::Compactor;
use super::compressor::Compressor;
use super::disposition::{RecordDisposition, RecordOrigin, decide_disposition};
use crate::error::{Error, Result, ignore_disk_full};
use crate::ids::{KeyspaceNumber, Location, SegmentId, Sequence, ValueTag};
use crate::index::KeyHash;
use crate::limits::MAX_SEGMENT_SIZE;
use crate::log::append::ActiveSegment;
use crate::log::reserve::SpaceClaim;
use crate::log::segment::HEADER_LENGTH;
use crate::log::{Segment, Segments};
use crate::manifest::SegmentRole;
use crate::reclaim::pin;
use crate::record::{
    BatchPosition, Header, Record, RecordKind, encode_with_compression, encoded_length,
};
use crate::replicated::ReplicatedLogsGuard;
use crate::store::changes::meter::MeterReporter;
use crate::store::contents::StoreContents;
use crate::store::write::deadline::DeadlineRecordInfo;

/// Number of bytes of copied records to buffer before flushing them.
pub(super) const STEP_BYTES: usize = 256 << 10;
/// Maximum number of index entries to update each time the index lock is taken. The lock must be
/// held only briefly, because it blocks writers.
const SWAPS_PER_LOCK: usize = 64;

/// Writes the records that survive compaction. The output segment stays open between runs, so that
/// many short runs do not produce many small segments.
#[derive(Debug)]
pub struct CompactionWriter {
    pub(super) output: Option<ActiveSegment>,
    /// Which part of the reserved disk space the output may use.
    pub(super) claim: SpaceClaim,
    /// Full segments, to be sealed after the next sync.
    filled: Vec<Arc<Segment>>,
    pub(super) scratch: Vec<u8>,
    moves: Vec<PendingRelocation>,
    /// Whether a key was updated while compaction was copying its value. The update may still refer
    /// to the original value, so the old segment cannot be removed yet.
    pub(super) missed: bool,
    /// The position of a segment tail that was copied but could not be truncated, because a reader
    /// was still using it. The next attempt uses this to avoid copying the same tombstones again,
    /// which would waste reserved disk space.
    pub(super) copied_tail: Option<(SegmentId, u64)>,
    pub(super) compressor: Compressor,
}

impl Default for CompactionWriter {
    fn default() -> CompactionWriter {
        CompactionWriter {
            output: None,
            claim: SpaceClaim::Growth,
            filled: Vec::new(),
            scratch: Vec::new(),
            moves: Vec::new(),
            missed: false,
            copied_tail: None,
            compressor: Compressor::default(),
        }
    }
}

/// A freshly made decision on whether and how to copy a record.
#[derive(Clone, Copy)]
pub(super) struct CopyDecision {
    pub(super) fate: RecordDisposition,
    from: Location,
    /// A lower bound on the sequence number of any future write that supersedes this record.
    born: Sequence,
}

impl CopyDecision {
    /// Decides whether to keep the record at `from`. Tombstones with a sequence number below
    /// `floor` can be dropped.
    pub(super) fn for_record(
        compactor: &Compactor,
        record: &Record<'_>,
        origin: RecordOrigin,
        from: Location,
        floor: Sequence,
    ) -> Result<CopyDecision> {
        // Any record that supersedes this one from now on has at least this sequence number.
        let born = compactor.segments.applied_sequence();
        let fate = decide_disposition(
            &compactor.contents,
            &compactor.replicas,
            record,
            origin,
            from,
            floor,
        )?;
        Ok(CopyDecision { fate, from, born })
    }
}

/// A record that was copied, but that the index does not refer to yet.
#[derive(Debug)]
struct PendingRelocation {
    keyspace: KeyspaceNumber,
    hash: KeyHash,
    /// The location of the record that was copied.
    original: Location,
    old: Location,
    offset: u64,
    length: u64,
    sequence: Sequence,
    kind: RecordKind,
    expires: bool,
    /// If the record at `old` is a `Deadline` record, and its deadline was merged into the copied
    /// value, this is the length of that record.
    newer: Option<u64>,
}

impl CompactionWriter {
    /// Returns the ID of the open output segment, if any.
    pub(super) fn output_segment_id(&self) -> Option<SegmentId> {
        self.output.as_ref().map(|output| output.segment.id)
    }

    /// Buffers a copy of the record if it must be kept. Returns the length of the copy in bytes, or
    /// 0 if the record is dropped.
    pub(super) fn copy_if_needed(
        &mut self,
        compactor: &Compactor,
        record: &Record<'_>,
        CopyDecision { fate, from, born }: CopyDecision,
    ) -> Result<u64> {
        let newer = match fate {
            RecordDisposition::Drop => return Ok(0),
            RecordDisposition::KeepUntil(newer) => {
                newer.sync(&compactor.contents, &compactor.syncer)?;
                Some(newer)
            }
            RecordDisposition::Keep | RecordDisposition::KeepAsTombstone => None,
        };
        let record = match fate {
            RecordDisposition::KeepUntil(DeadlineRecordInfo {
                shard,
                sequence,
                expires_at,
                tag,
                ..
            }) => {
                Record { batch: BatchPosition::Ends, shard, sequence, expires_at, tag, ..*record }
            }
            RecordDisposition::KeepAsTombstone => Record {
                kind: RecordKind::Remove,
                batch: BatchPosition::Ends,
                expires_at: None,
                tag: ValueTag::PLAIN,
                value: &[],
                ..*record
            },
            _ => Record { batch: BatchPosition::Ends, ..*record },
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
        if kind == RecordKind::Deadline {
            output.segment.set_has_deadline_records();
        }
        self.moves.push(PendingRelocation {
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

    /// Encodes a record into the buffer and returns its offset and length, or `None` if there is no
    /// output segment with room for it.
    fn encode(&mut self, compactor: &Compactor, record: &Record<'_>) -> Option<(u64, u64)> {
        let ActiveSegment { segment, offset: written, .. } = self.output.as_ref()?;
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
        let synced = segment.synced_offset().min(offset);
        encode_with_compression(
            &mut self.scratch,
            (record, compressed),
            segment.salt,
            offset,
            synced,
        );
        Some((offset, length))
    }

    /// Closes the current output segment and creates a new one with room for `record`.
    fn next_output(
        &mut self,
        compactor: &Compactor,
        record: &Record<'_>,
        born: Sequence,
    ) -> Result<()> {
        self.flush(compactor)?;
        self.close_output(&compactor.segments)?;
        let mut length = encoded_length(record.key.len(), record.value.len(), record.expires_at);
        if let Some(dictionary) = &self.compressor.next {
            compactor.segments.allow_compression()?;
            length += dictionary.stored_length();
        }
        let capacity = compactor.segments.typical_segment_size().max(HEADER_LENGTH + length);
        let segment =
            compactor.segments.create(SegmentRole::Survivors, capacity, born, self.claim)?;
        if let Some(dictionary) = &self.compressor.next {
            segment.dictionary.get_or_init(|| Arc::clone(dictionary));
        }
        segment.set_applied_offset(HEADER_LENGTH);
        self.output = Some(ActiveSegment::new(segment));
        Ok(())
    }

    /// Returns whether an output segment is open but contains no records yet.
    pub(super) fn is_output_unused(&self) -> bool {
        self.output.as_ref().is_some_and(|output| output.offset == HEADER_LENGTH)
    }

    /// Closes the output segment, or removes it if it is empty. A sealed empty segment would remain
    /// forever, because it contains no garbage to trigger its compaction.
    pub(super) fn close_output(&mut self, segments: &Segments) -> Result<()> {
        let is_unused = self.is_output_unused();
        let Some(output) = self.output.take() else { return Ok(()) };
        if is_unused {
            match segments.retire(std::slice::from_ref(&output.segment)) {
                // Keep the segment if there is no space to record its removal in the manifest.
                Err(Error::DiskFull { .. }) => {}
                retired => return retired,
            }
        }
        self.filled.push(output.segment);
        Ok(())
    }

    /// Discards the buffered records, and shrinks the buffer if it has grown large.
    pub fn discard_buffer(&mut self) {
        self.scratch.clear();
        self.scratch.shrink_to(2 * STEP_BYTES);
        self.moves.clear();
    }

    /// Writes the buffered records, and updates the index for those that are still live.
    pub(super) fn flush(&mut self, compactor: &Compactor) -> Result<()> {
        if self.moves.is_empty() {
            return Ok(());
        }
        let written = self.write(compactor);
        if written.is_err() {
            self.discard_buffer();
            return written;
        }
        compactor.log_end.add_compacted_bytes(self.scratch.len() as u64);
        let output = self.output.as_ref().expect("there is something to flush");
        for moves in self.moves.chunk_by(|one, next| one.keyspace == next.keyspace) {
            for moves in moves.chunks(SWAPS_PER_LOCK) {
                self.missed |= !swap(&compactor.contents, output, moves, &self.scratch);
            }
        }
        output.segment.set_applied_offset(output.offset);
        self.discard_buffer();
        Ok(())
    }

    fn write(&mut self, compactor: &Compactor) -> Result<()> {
        let output = self.output.as_mut().expect("there is something to write");
        assert_eq!(output.segment.role, SegmentRole::Survivors, "copies never enter the log");
        output.extend(
            output.offset + self.scratch.len() as u64,
            &compactor.segments,
            self.claim,
        )?;
        output.write(&self.scratch, &compactor.segments.fence)
    }

    /// Syncs all copied records, as well as the newer records that superseded the dropped ones.
    pub(super) fn make_durable(&mut self, compactor: &Compactor) -> Result<()> {
        assert!(self.moves.is_empty(), "all copies are written before their originals are removed");
        // Proceed even if the disk is full, because removing the compacted segment will free space.
        ignore_disk_full(store_commits(compactor))?;
        compactor.syncer.sync()?;
        self.sync(&compactor.segments)?;
        let filled = std::mem::take(&mut self.filled);
        compactor.segments.seal(&filled)
    }

    /// Syncs the output segments.
    ///
    /// # Errors
    /// Returns [`Error::Io`] if a sync fails, which also fences the store against further writes.
    pub fn sync(&mut self, segments: &Segments) -> Result<()> {
        segments.fence.check()?;
        let open = self.output.as_ref().map(|output| &output.segment);
        for segment in self.filled.iter().chain(open) {
            let end = segment.end_offset();
            if segment.synced_offset() >= end {
                continue;
            }
            segment.sync(&segments.fence)?;
            segment.set_synced_offset(end);
        }
        Ok(())
    }

    /// Closes, syncs and seals the output segments, for example before a backup or at shutdown.
    ///
    /// # Errors
    /// Fails if [`sync`](CompactionWriter::sync) fails or the manifest cannot be saved.
    pub fn seal(&mut self, segments: &Segments) -> Result<()> {
        self.close_output(segments)?;
        self.sync(segments)?;
        let filled = std::mem::take(&mut self.filled);
        segments.seal(&filled)
    }
}

/// Persists the commit index of each replicated log if the store contains `Deadline` records.
/// Recovery applies entries only up to that index, so an outdated commit index could bring back an
/// older `Deadline` record. That record may point to a value that compaction has since removed.
fn store_commits(
    Compactor { contents, segments, log_end, replicas, .. }: &Compactor,
) -> Result<()> {
    let has_deadlines = || segments.all().iter().any(|segment| segment.has_deadline_records());
    let has_unstored_commits = replicas.lock().has_unstored_commits;
    if has_unstored_commits && has_deadlines() {
        ReplicatedLogsGuard::new(contents, log_end.lock(), replicas).write_all_shard_states()?;
    }
    Ok(())
}

/// Updates the index to point to the new locations of the records listed in `moves`. The records
/// all belong to one keyspace, and `written` holds their encoded bytes. Compaction may have merged
/// some of the values with a newer deadline. Returns `false` if the index update failed for any
/// such value.
fn swap(
    contents: &StoreContents,
    output: &ActiveSegment,
    moves: &[PendingRelocation],
    written: &[u8],
) -> bool {
    // Look up the keys before locking the index. This loads their slots into the CPU cache, which
    // shortens the time for which the lock blocks writers.
    let guard = pin();
    let Some(keyspace) = contents.keyspaces.get(moves[0].keyspace, &guard) else {
        // The keyspace was dropped since the records were copied.
        moves.iter().for_each(|entry| output.segment.add_stale_bytes(entry.length));
        return true;
    };
    let start = output.offset - written.len() as u64;
    let copy = |entry: &PendingRelocation| &written[(entry.offset - start) as usize..];
    let key = |entry: &PendingRelocation| key_of(copy(entry));
    let is_there = |m: &&PendingRelocation| keyspace.index.contains(&guard, m.hash, key(m), m.old);
    std::hint::black_box(moves.iter().filter(is_there).count());
    let mut index = keyspace.index.lock();
    let mut all_merged = true;
    // Moving a record normally does not affect the usage meters. If their initial scan is still
    // running, however, it may have visited only one of the record's two locations.
    let is_counting = contents.metering.is_initial_scan_running();
    for entry in moves {
        let new = output.segment.location(entry.offset);
        match entry.kind {
            RecordKind::Set | RecordKind::Deadline
                if index.relocate(entry.hash, key(entry), entry.old, new) =>
            {
                if is_counting {
                    let moved = (&**keyspace, (Some(entry.old), Some(new)));
                    MeterReporter(contents).report_changes([moved].into_iter(), &guard);
                }
                output.segment.add_expiring_records(u64::from(entry.expires));
                let original = contents.segment(entry.original, &guard);
                let offsets = (entry.original.offset(), entry.offset);
                output.segment.inherit_cache_entry(original, offsets, copy(entry));
                original.add_copied_bytes(entry.length);
                if let Some(length) = entry.newer {
                    contents.segment(entry.old, &guard).add_stale_bytes(length);
                }
            }
            // The key has been overwritten or removed since compaction decided to copy its record,
            // so the copy is already stale.
            RecordKind::Set | RecordKind::Deadline => {
                output.segment.add_stale_bytes(entry.length);
                all_merged &= entry.newer.is_none();
            }
            RecordKind::Remove => output.segment.add_tombstone(entry.length, entry.sequence),
            RecordKind::Entry | RecordKind::State | RecordKind::Dictionary => {
                unreachable!("these are never kept")
            }
        }
    }
    all_merged
}

/// Returns the key of a freshly encoded record.
fn key_of(record: &[u8]) -> &[u8] {
    let header = Header::decode(record).expect("it was just encoded");
    &record[header.key_range()]
}
