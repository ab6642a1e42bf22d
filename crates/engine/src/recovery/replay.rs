//! Replays the log into the index one segment at a time, stopping at the end of the log or at a
//! torn tail.

mod batch;
mod record;

use std::sync::Arc;

use super::torn_tail::{PrecedingRecords, SyncStatus, TailClassification, classify_tail};
use super::{CorruptionPolicy, Recovery, repairs_files};
use crate::checkpoint::ReplayExtent;
use crate::compaction::Progress;
use crate::disk::DiskFile;
use crate::error::{Error, Result};
use crate::ids::Sequence;
use crate::log::scan::{BatchTracker, ResyncOutcome, Scanner, ScannerStep};
use crate::log::segment::{HEADER_LENGTH, Segment};
use crate::manifest::{SegmentRole, SegmentState};
use crate::options::ConcurrentWriters;
use crate::record::{Record, RecordDecodeError, RecordKind};
use crate::replicated::replay::CheckpointCoverage;

/// Returns whether the record modifies a user key, as opposed to holding metadata.
fn is_user_record(record: &Record<'_>) -> bool {
    matches!(record.kind, RecordKind::Set | RecordKind::Remove | RecordKind::Deadline)
}

/// How the replay of a segment ended.
enum Ending {
    /// Replay reached the last record that was written.
    Whole,
    /// Replay stopped at an incomplete write that was never synced.
    Torn {
        /// The offset at which the log is truncated, at or before the first invalid byte.
        offset: u64,
    },
}

impl Recovery<'_> {
    /// Replays all segments, oldest first.
    pub(super) fn replay_all(&mut self, progress: &mut dyn FnMut(Progress)) -> Result<()> {
        let mut torn: Option<(Arc<Segment>, u64)> = None;
        let mut open: Option<Arc<Segment>> = None;
        let segments = self.segments.all();
        let total = segments.iter().map(|segment| segment.file().length()).sum();
        let mut done = 0;
        for segment in segments {
            done += segment.file().length();
            if segment.role == SegmentRole::Survivors {
                self.replay(&segment)?;
                continue;
            }
            if let Some(previous) = &open
                && torn.is_none()
                && !self.continues(previous, &segment)?
            {
                torn = Some((Arc::clone(previous), previous.end_offset()));
            }
            if let Some((first, offset)) = &torn {
                self.discard_records(&segment, first, *offset)?;
            } else if let Ending::Torn { offset } = self.replay(&segment)? {
                torn = Some((Arc::clone(&segment), offset));
            }
            let was_open = !segment.is_sealed() && self.on_corruption == CorruptionPolicy::Refuse;
            open = was_open.then_some(segment);
            progress(Progress { done, total });
        }
        Ok(())
    }

    /// Returns whether `next` continues the unsealed segment `previous` without a gap.
    ///
    /// If whole records were lost from the end of a segment, only the sequence numbers reveal it.
    /// An empty `next` counts as a continuation, unless another process may be appending to it.
    fn continues(&self, previous: &Segment, next: &Segment) -> Result<bool> {
        let file = next.file();
        let mut scanner = Scanner::new(next, &*file, HEADER_LENGTH, file.length());
        next.set_end_offset(file.length());
        let ScannerStep::Record { record, .. } = scanner.step()? else {
            return Ok(self.options.writers == ConcurrentWriters::Excluded);
        };
        let first = record.sequence;
        Ok(last_sequence(previous, previous.end_offset())?.is_some_and(|last| last.next() == first))
    }

    /// Replays the part of a segment that the checkpoint does not cover.
    fn replay(&mut self, segment: &Arc<Segment>) -> Result<Ending> {
        let known = self.checkpoint.get(&segment.id);
        let covered = known.map_or(HEADER_LENGTH, |record| record.covered);
        let from = match known.map(|record| record.replay) {
            Some(ReplayExtent::Whole) => HEADER_LENGTH,
            _ => covered,
        };
        let born_after = Sequence(segment.born.0.saturating_sub(1));
        let mut last = known.is_none().then_some(born_after);
        let floor = segment.synced_offset().max(known.map_or(0, |record| record.synced));
        let file = segment.file();
        let state = if segment.is_sealed() && self.on_corruption == CorruptionPolicy::Refuse {
            SegmentState::Sealed
        } else {
            SegmentState::Open
        };
        let has_writer = self.options.writers == ConcurrentWriters::Allowed;
        let scan_end = match (state, segment.role) {
            (SegmentState::Sealed, _) => floor,
            // Stop at the synced offset, because a concurrent compaction may be appending copies of
            // records that are too new for this snapshot.
            (SegmentState::Open, SegmentRole::Survivors) if has_writer => floor,
            (SegmentState::Open, _) => file.length(),
        };
        if file.length() < floor {
            let detail =
                format!("the file has {} bytes of {floor} that were synced", file.length());
            self.handle_corruption(Error::corrupt(&segment.path, file.length(), detail))?;
        }
        if from >= scan_end {
            segment.set_end_offset(floor.max(HEADER_LENGTH).min(file.length().max(HEADER_LENGTH)));
            segment.set_applied_offset(segment.end_offset());
            return Ok(Ending::Whole);
        }
        segment.set_end_offset(file.length());
        let mut scanner = Scanner::new(segment, &*file, from, scan_end);
        if self.on_corruption == CorruptionPolicy::Skip {
            scanner.skip_unreadable_pages();
        }
        scanner.skip_decompression();
        let mut tracker = BatchTracker::new(from);
        let mut batch = Vec::new();
        let mut ending = Ending::Whole;
        let is_sealed = self.sealed.contains(&segment.id);
        loop {
            let at = scanner.offset();
            let why = match scanner.step()? {
                ScannerStep::Record { offset, length, record } => {
                    last = Some(record.sequence);
                    let whole = tracker.track_record(&record, offset + length);
                    if whole && batch.is_empty() && is_user_record(&record) {
                        self.update_record_stats(segment, &record);
                        let coverage = CheckpointCoverage::for_offset(offset, covered);
                        if coverage == CheckpointCoverage::Unknown
                            || segment.role == SegmentRole::Survivors
                        {
                            self.replay_record(segment, (offset, length), &record, coverage)?;
                        }
                        continue;
                    }
                    batch.push((offset, length));
                    if whole {
                        self.replay_batch(segment, &batch, covered)?;
                        batch.clear();
                    }
                    continue;
                }
                ScannerStep::End if batch.is_empty() => break,
                // Compaction on a full disk truncated this sealed segment partway through a batch.
                // The batch had already taken effect, so replay what remains of it.
                ScannerStep::End if is_sealed && at >= floor => {
                    self.replay_batch(segment, &batch, covered)?;
                    tracker = BatchTracker::new(at);
                    break;
                }
                ScannerStep::End => RecordDecodeError::Short,
                ScannerStep::Bad(why) => why,
            };
            let bad = scanner.offset();
            let cut = tracker.batch_start_offset();
            let side = if bad < floor { SyncStatus::Synced } else { SyncStatus::Unknown };
            let before = if bad == cut {
                PrecedingRecords::WholeBatch
            } else {
                PrecedingRecords::PartOfBatch
            };
            if has_writer && state == SegmentState::Open && side == SyncStatus::Unknown {
                // The concurrent writer has not finished the next record, so the snapshot ends
                // here.
                break;
            }
            let verdict = classify_tail(state, side, before, || match segment.role {
                SegmentRole::Log => {
                    // Replay skipped the part of the segment that the checkpoint covers, so the
                    // last sequence number may have to be looked up there. Corruption in that part
                    // is ignored here, and is reported when the affected records are read.
                    let covered = || last_sequence(segment, covered).ok().flatten();
                    let last = last.or_else(covered).unwrap_or(born_after);
                    scanner.expect_sequences_after(last, self.newest);
                    scanner.search_past_corruption(|_, synced_to| synced_to > cut)
                }
                // Compaction's unsynced copies can safely be discarded, because the original
                // records still exist.
                SegmentRole::Survivors => {
                    Ok(match scanner.search_past_corruption(|_, _| false)? {
                        ResyncOutcome::Zeros => ResyncOutcome::Zeros,
                        _ => ResyncOutcome::Garbage,
                    })
                }
            })?;
            let unreadable = scanner.take_read_error();
            // The scanner returns zeros in place of unreadable data. Treat a read error as
            // corruption, so that those zeros are not mistaken for the end of the log.
            let verdict =
                if unreadable.is_some() { TailClassification::Corruption } else { verdict };
            if verdict == TailClassification::Corruption {
                let corruption = || Error::corrupt(&segment.path, bad, why.describe());
                self.handle_corruption(unreadable.unwrap_or_else(corruption))?;
            }
            match verdict {
                TailClassification::CleanEnd => break,
                TailClassification::TornTail => {
                    self.report.bytes_cut += file.length() - cut;
                    ending = Ending::Torn { offset: cut };
                    break;
                }
                TailClassification::Corruption => {
                    // Skip the corruption and resume at the next valid record. The log had been
                    // synced past this position, so the current batch was written completely. Apply
                    // those of its records that are still intact.
                    self.replay_batch(segment, &batch, covered)?;
                    batch.clear();
                    tracker = BatchTracker::new(bad);
                    let ResyncOutcome::Record { offset, .. } =
                        scanner.search_past_corruption(|_, _| true)?
                    else {
                        break;
                    };
                    scanner.seek(offset);
                    tracker = BatchTracker::new(offset);
                }
            }
        }
        segment.set_synced_offset(scanner.known_synced_offset().min(tracker.batch_start_offset()));
        self.set_durable_end(segment, tracker.batch_start_offset())?;
        Ok(ending)
    }

    /// Truncates the segment to `end` and makes the remaining records durable.
    fn set_durable_end(&mut self, segment: &Segment, end: u64) -> Result<()> {
        segment.set_end_offset(end);
        if !repairs_files(self.options, self.on_corruption) || segment.is_sealed() {
            return Ok(());
        }
        let file = segment.file();
        let mut changed = end > segment.synced_offset();
        if file.length() > end {
            file.truncate(end).map_err(|e| Error::io("truncate", &segment.path, e))?;
            changed = true;
        }
        rewrite(segment, &*file, segment.synced_offset(), end)?;
        if changed {
            file.sync().map_err(|e| Error::io("sync", &segment.path, e))?;
        }
        segment.set_synced_offset(end);
        Ok(())
    }

    /// Empties a segment that follows a torn one, because keeping its records would leave a gap in
    /// the log.
    fn discard_records(
        &mut self,
        segment: &Arc<Segment>,
        torn: &Segment,
        offset: u64,
    ) -> Result<()> {
        if self.options.writers == ConcurrentWriters::Allowed {
            // If another process is writing to the store, a gap in the log is not a sign of damage.
            // It only means that records were appended to the earlier segment after we read that
            // segment.
            segment.set_end_offset(HEADER_LENGTH);
            return Ok(());
        }
        let file = segment.file();
        segment.set_end_offset(file.length());
        let mut scanner = Scanner::new(segment, &*file, HEADER_LENGTH - 8, file.length());
        if self.on_corruption == CorruptionPolicy::Skip {
            scanner.skip_unreadable_pages();
        }
        // Segments are synced in order. If this segment contains a synced record, the earlier
        // segment that appears to be torn must therefore have been synced too.
        scanner.expect_sequences_from(segment.born);
        let claims = |_, synced_to| synced_to > HEADER_LENGTH;
        let found = scanner.search_past_corruption(claims)?;
        let proven = segment.synced_offset() > HEADER_LENGTH
            || matches!(found, ResyncOutcome::Record { .. });
        if proven || found == ResyncOutcome::Unclear {
            let detail = "records are missing that were synced, as later ones show";
            self.handle_corruption(Error::corrupt(&torn.path, offset, detail))?;
            self.replay(segment)?;
            return Ok(());
        }
        self.report.bytes_cut += file.length() - HEADER_LENGTH.min(file.length());
        self.set_durable_end(segment, HEADER_LENGTH)
    }
}

/// Returns the sequence number of the last record before `end`, which must be a record boundary.
/// Corruption in earlier records is ignored here and reported when they are read.
///
/// # Errors
/// Returns [`Error::Corrupt`] if the last record itself is corrupt.
pub(super) fn last_sequence(segment: &Segment, end: u64) -> Result<Option<Sequence>> {
    let file = segment.file();
    let mut scanner = Scanner::new(segment, &*file, HEADER_LENGTH, end);
    let mut last = None;
    let mut corruption = None;
    loop {
        match scanner.step()? {
            ScannerStep::Record { record, .. } => {
                (last, corruption) = (Some(record.sequence), None)
            }
            ScannerStep::Bad(why) => {
                let place = scanner.offset();
                corruption = Some(Error::corrupt(&segment.path, place, why.describe()));
                let behind = scanner.next_valid_offset()?;
                scanner.seek(behind);
            }
            ScannerStep::End => return corruption.map_or(Ok(last), Err),
        }
    }
}

/// Rewrites a range of the file to mark its pages dirty. After a failed sync, the operating system
/// may have marked pages clean that never reached the disk, so another sync alone would not persist
/// them.
fn rewrite(segment: &Segment, file: &dyn DiskFile, from: u64, end: u64) -> Result<()> {
    const CHUNK: u64 = 1 << 20;
    let mut offset = from;
    while offset < end {
        let length = CHUNK.min(end - offset);
        let bytes = file.read_copy(offset, length as usize);
        let bytes = bytes.map_err(|error| segment.map_read_error(offset, error))?;
        file.write_at(offset, &bytes).map_err(|e| Error::io("write", &segment.path, e))?;
        offset += length;
    }
    Ok(())
}
