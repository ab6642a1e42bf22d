//! Replays the log into the index: segment by segment, up to the end of the log or a torn tail.

mod batch;
mod record;

use std::sync::Arc;

use super::torn_tail::{Before, Side, Verdict, classify};
use super::{OnCorruption, Recovery, repairs_files};
use crate::checkpoint::Replay;
use crate::compaction::Progress;
use crate::disk::DiskFile;
use crate::error::{Error, Result};
use crate::ids::Sequence;
use crate::log::scan::{BatchTracker, Beyond, Scanner, Step};
use crate::log::segment::{HEADER_LENGTH, Segment};
use crate::manifest::{Role, State};
use crate::options::Writers;
use crate::record::{Kind, Malformed, Record};
use crate::replicated::replay::Coverage;

/// Whether the record belongs to a user key.
fn is_of_key(record: &Record<'_>) -> bool {
    matches!(record.kind, Kind::Set | Kind::Remove | Kind::Deadline)
}

/// How the replay of a segment ended.
enum Ending {
    /// At the last record that was written.
    Whole,
    /// At data that was never synced.
    Torn {
        /// The offset of the first invalid byte, or an earlier one.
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
            if segment.role == Role::Survivors {
                self.replay(&segment)?;
                continue;
            }
            if let Some(previous) = &open
                && torn.is_none()
                && !self.continues(previous, &segment)?
            {
                torn = Some((Arc::clone(previous), previous.end()));
            }
            if let Some((first, offset)) = &torn {
                self.empty(&segment, first, *offset)?;
            } else if let Ending::Torn { offset } = self.replay(&segment)? {
                torn = Some((Arc::clone(&segment), offset));
            }
            let was_open = !segment.is_sealed() && self.on_corruption == OnCorruption::Refuse;
            open = was_open.then_some(segment);
            progress(Progress { done, total });
        }
        Ok(())
    }

    /// Whether the log continues from `previous`, an open segment, to `next`. If the whole end of a
    /// segment was lost, only the sequences show that. A segment without records always continues
    /// the log, unless a writer may be adding some.
    fn continues(&self, previous: &Segment, next: &Segment) -> Result<bool> {
        let file = next.file();
        let mut scanner = Scanner::new(next, &*file, HEADER_LENGTH, file.length());
        next.set_end(file.length());
        let Step::Record { record, .. } = scanner.step()? else {
            return Ok(self.options.writers == Writers::Excluded);
        };
        let first = record.sequence;
        Ok(last_sequence(previous, previous.end())?.is_some_and(|last| last.next() == first))
    }

    /// Replays a segment from the end of the part that the checkpoint covers.
    fn replay(&mut self, segment: &Arc<Segment>) -> Result<Ending> {
        let known = self.checkpoint.get(&segment.id);
        let covered = known.map_or(HEADER_LENGTH, |record| record.covered);
        let from = match known.map(|record| record.replay) {
            Some(Replay::Whole) => HEADER_LENGTH,
            _ => covered,
        };
        let born_after = Sequence(segment.born.0.saturating_sub(1));
        let mut last = known.is_none().then_some(born_after);
        let floor = segment.synced().max(known.map_or(0, |record| record.synced));
        let file = segment.file();
        let state = if segment.is_sealed() && self.on_corruption == OnCorruption::Refuse {
            State::Sealed
        } else {
            State::Open
        };
        let has_writer = self.options.writers == Writers::Allowed;
        let scan_end = match (state, segment.role) {
            (State::Sealed, _) => floor,
            // A writer may be adding copies of records that this snapshot must not contain.
            (State::Open, Role::Survivors) if has_writer => floor,
            (State::Open, _) => file.length(),
        };
        if file.length() < floor {
            let detail =
                format!("the file has {} bytes of {floor} that were synced", file.length());
            self.note_corruption(Error::corrupt(&segment.path, file.length(), detail))?;
        }
        if from >= scan_end {
            segment.set_end(floor.max(HEADER_LENGTH).min(file.length().max(HEADER_LENGTH)));
            segment.set_applied(segment.end());
            return Ok(Ending::Whole);
        }
        segment.set_end(file.length());
        let mut scanner = Scanner::new(segment, &*file, from, scan_end);
        if self.on_corruption == OnCorruption::Skip {
            scanner.skip_unreadable();
        }
        scanner.skip_decompression();
        let mut tracker = BatchTracker::new(from);
        let mut batch = Vec::new();
        let mut ending = Ending::Whole;
        let is_sealed = self.sealed.contains(&segment.id);
        loop {
            let at = scanner.offset();
            let why = match scanner.step()? {
                Step::Record { offset, length, record } => {
                    last = Some(record.sequence);
                    let whole = tracker.follow(&record, offset + length);
                    if whole && batch.is_empty() && is_of_key(&record) {
                        self.count_record(segment, &record);
                        let coverage = Coverage::of(offset, covered);
                        if coverage == Coverage::Unknown || segment.role == Role::Survivors {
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
                Step::End if batch.is_empty() => break,
                // Compaction on a full disk truncated the segment within a batch, which had already
                // taken effect.
                Step::End if is_sealed && at >= floor => {
                    self.replay_batch(segment, &batch, covered)?;
                    tracker = BatchTracker::new(at);
                    break;
                }
                Step::End => Malformed::Short,
                Step::Bad(why) => why,
            };
            let bad = scanner.offset();
            let cut = tracker.start();
            let side = if bad < floor { Side::Synced } else { Side::Unknown };
            let before = if bad == cut { Before::WholeBatch } else { Before::PartOfBatch };
            if has_writer && state == State::Open && side == Side::Unknown {
                // The next record is not written yet.
                break;
            }
            let verdict = classify(state, side, before, || match segment.role {
                Role::Log => {
                    // The part covered by the checkpoint was not read. Reading its records reports
                    // corruption there.
                    let covered = || last_sequence(segment, covered).ok().flatten();
                    let last = last.or_else(covered).unwrap_or(born_after);
                    scanner.expect_after(last, self.newest);
                    scanner.search_beyond(|_, synced_to| synced_to > cut)
                }
                // Copies that are not known to be synced are not needed yet, as the originals still
                // exist.
                Role::Survivors => Ok(match scanner.search_beyond(|_, _| false)? {
                    Beyond::Zeros => Beyond::Zeros,
                    _ => Beyond::Garbage,
                }),
            })?;
            let unreadable = scanner.take_unreadable();
            // Unreadable data is read as zeros, which must not be taken for the end of the log.
            let verdict = if unreadable.is_some() { Verdict::Corruption } else { verdict };
            if verdict == Verdict::Corruption {
                let corruption = || Error::corrupt(&segment.path, bad, why.describe());
                self.note_corruption(unreadable.unwrap_or_else(corruption))?;
            }
            match verdict {
                Verdict::CleanEnd => break,
                Verdict::TornTail => {
                    self.report.bytes_cut += file.length() - cut;
                    ending = Ending::Torn { offset: cut };
                    break;
                }
                Verdict::Corruption => {
                    // Corruption is skipped: continue with the next valid record. This place was
                    // synced, so its batch was complete. The remaining records of the batch are
                    // used.
                    self.replay_batch(segment, &batch, covered)?;
                    batch.clear();
                    tracker = BatchTracker::new(bad);
                    let Beyond::Record { offset, .. } = scanner.search_beyond(|_, _| true)? else {
                        break;
                    };
                    scanner.seek(offset);
                    tracker = BatchTracker::new(offset);
                }
            }
        }
        segment.set_synced(scanner.proven().min(tracker.start()));
        self.set_durable_end(segment, tracker.start())?;
        Ok(ending)
    }

    /// Sets the end of the segment's records and makes it durable.
    fn set_durable_end(&mut self, segment: &Segment, end: u64) -> Result<()> {
        segment.set_end(end);
        if !repairs_files(self.options, self.on_corruption) || segment.is_sealed() {
            return Ok(());
        }
        let file = segment.file();
        let mut changed = end > segment.synced();
        if file.length() > end {
            file.truncate(end).map_err(|e| Error::io("truncate", &segment.path, e))?;
            changed = true;
        }
        rewrite(segment, &*file, segment.synced(), end)?;
        if changed {
            file.sync().map_err(|e| Error::io("sync", &segment.path, e))?;
        }
        segment.set_synced(end);
        Ok(())
    }

    /// Empties a segment that follows a torn one. Its records were written after records that are
    /// lost.
    fn empty(&mut self, segment: &Arc<Segment>, torn: &Segment, offset: u64) -> Result<()> {
        if self.options.writers == Writers::Allowed {
            // The records before were written after that segment was read.
            segment.set_end(HEADER_LENGTH);
            return Ok(());
        }
        let file = segment.file();
        segment.set_end(file.length());
        let mut scanner = Scanner::new(segment, &*file, HEADER_LENGTH - 8, file.length());
        if self.on_corruption == OnCorruption::Skip {
            scanner.skip_unreadable();
        }
        // Segments are synced in order. So a synced record here proves that the torn segment was
        // synced.
        scanner.expect_from(segment.born);
        let claims = |_, synced_to| synced_to > HEADER_LENGTH;
        let found = scanner.search_beyond(claims)?;
        let proven = segment.synced() > HEADER_LENGTH || matches!(found, Beyond::Record { .. });
        if proven || found == Beyond::Unclear {
            let detail = "records are missing that were synced, as later ones show";
            self.note_corruption(Error::corrupt(&torn.path, offset, detail))?;
            self.replay(segment)?;
            return Ok(());
        }
        self.report.bytes_cut += file.length() - HEADER_LENGTH.min(file.length());
        self.set_durable_end(segment, HEADER_LENGTH)
    }
}

/// The sequence of the last record before `end`, where a record ends. Ignores corruption of earlier
/// records. Reading them reports it.
///
/// # Errors
/// [`Error::Corrupt`] if the last record itself is corrupt.
pub(super) fn last_sequence(segment: &Segment, end: u64) -> Result<Option<Sequence>> {
    let file = segment.file();
    let mut scanner = Scanner::new(segment, &*file, HEADER_LENGTH, end);
    let mut last = None;
    let mut corruption = None;
    loop {
        match scanner.step()? {
            Step::Record { record, .. } => (last, corruption) = (Some(record.sequence), None),
            Step::Bad(why) => {
                let place = scanner.offset();
                corruption = Some(Error::corrupt(&segment.path, place, why.describe()));
                let behind = scanner.next_valid()?;
                scanner.seek(behind);
            }
            Step::End => return corruption.map_or(Ok(last), Err),
        }
    }
}

/// Writes part of a file again. After a failed sync, the operating system may have marked pages as
/// clean that are not on disk. A sync alone would not save them.
fn rewrite(segment: &Segment, file: &dyn DiskFile, from: u64, end: u64) -> Result<()> {
    const CHUNK: u64 = 1 << 20;
    let mut offset = from;
    while offset < end {
        let length = CHUNK.min(end - offset);
        let bytes = file.read_copy(offset, length as usize);
        let bytes = bytes.map_err(|error| segment.read_error(offset, error))?;
        file.write_at(offset, &bytes).map_err(|e| Error::io("write", &segment.path, e))?;
        offset += length;
    }
    Ok(())
}
