//! Rewrites one segment: copies the records that must be kept, and removes the segment.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use super::backpressure::write_credit_rate;
use super::choose::{OutputConstraint, SegmentSurvey, VictimSegment};
use super::compressor::OutputSegmentAction;
use super::deferred::DeferredRecords;
use super::disposition::{OriginTracker, RecordDisposition, can_discard_corrupt_range};
use super::survivors::{CompactionWriter, CopyDecision, STEP_BYTES};
use super::{Compacted, CompactionGoal, Compactor};
use crate::error::{Error, Result};
use crate::ids::Sequence;
use crate::keyspaces::blind::RewriteGuard;
use crate::log::Segment;
use crate::log::scan::{Scanner, ScannerStep};
use crate::reclaim::pin;
use crate::record::Record;
use crate::store::contents::StoreContents;
use crate::throttle::Throttle;

/// How long compaction skips a segment after the device has failed to read it.
pub(super) const UNREADABLE_RETRY_DELAY: Duration = Duration::from_secs(600);

impl CompactionWriter {
    /// Rewrites one segment, unless it is corrupt or unreadable.
    pub(super) fn compact(
        &mut self,
        compactor: &Compactor,
        victim: &VictimSegment,
        effort: CompactionGoal,
        done: &mut Compacted,
    ) -> Result<()> {
        let length = victim.segment.total_record_bytes();
        let holds = victim.segment.total_value_holds();
        self.missed = false;
        if !victim.segment.is_compactable() {
            // A concurrent write pinned a value in this segment after the segment was chosen for
            // compaction, so skip it.
            return Ok(());
        }
        let StoreContents { segments, keyspaces, .. } = &*compactor.contents;
        let Ok(rewriting) = RewriteGuard::begin(segments, keyspaces, &victim.segment) else {
            // Leave the segment alone, because an unreadable record may be the newest one for its
            // key.
            victim.segment.pause_compaction(Some(
                compactor.options.disk.monotonic() + UNREADABLE_RETRY_DELAY,
            ));
            return Ok(());
        };
        let mut rewritten = self.rewrite(compactor, victim, &rewriting, effort);
        if let Err(Error::DiskFull { .. }) = rewritten {
            self.discard_buffer();
            let reached = rewriting.advance_to(victim.segment.end_offset());
            rewritten =
                reached.and_then(|()| self.rewrite_incrementally(compactor, victim, effort));
        }
        if let Err(error) = &rewritten
            && (error.is_unreadable() || error.is_corruption())
        {
            // Skip the segment for a while, because constant retries would starve all other
            // segments. The pause is temporary because the device may recover.
            victim.segment.pause_compaction(Some(
                compactor.options.disk.monotonic() + UNREADABLE_RETRY_DELAY,
            ));
            rewritten = Ok(None);
        }
        // Discard any copied records that are still buffered. Each was encoded for a specific
        // offset in the current output segment, and would be invalid anywhere else.
        self.discard_buffer();
        if matches!(rewritten, Err(Error::DiskFull { .. })) && self.is_output_unused() {
            self.close_output(&compactor.segments)?;
        }
        if let Some(copied) = rewritten? {
            if victim.segment.total_value_holds() != holds || self.missed {
                // Keep the segment, because a write may have created a reference to one of its
                // values that this rewrite did not see. Rewriting the segment again later is cheap,
                // since little remains to be copied.
                return self.make_durable(compactor);
            }
            // Mark the whole segment as stale before removing it. None of its records is needed any
            // more, even if the removal fails.
            let stale = victim.segment.usage().stale;
            victim
                .segment
                .add_stale_bytes(victim.segment.total_record_bytes().saturating_sub(stale));
            self.finish(compactor, &victim.segment)?;
            compactor.update_pressure();
            done.segments += 1;
            done.bytes_freed += length.saturating_sub(copied);
        }
        Ok(())
    }

    /// Copies the records of `victim` that must be kept, and updates the index. Returns the number
    /// of bytes copied, or `None` if the rewrite was interrupted or abandoned because of
    /// corruption.
    pub(super) fn rewrite(
        &mut self,
        compactor: &Compactor,
        VictimSegment { segment: victim, output }: &VictimSegment,
        rewriting: &RewriteGuard<'_>,
        effort: CompactionGoal,
    ) -> Result<Option<u64>> {
        assert!(victim.is_sealed(), "only sealed segments are rewritten");
        let survey = SegmentSurvey::from_segments(&compactor.segments);
        let floor = survey.tombstone_gc_threshold(victim);
        let throttle =
            compactor.throttle(effort).with_credit_rate(write_credit_rate(&survey, victim));
        drop(survey);
        let suited = match output {
            OutputConstraint::Compressed(dictionary) => Some(Arc::clone(dictionary)),
            _ => None,
        };
        let open = self.output.as_ref().map(|open| &*open.segment);
        let open = self.compressor.prepare(compactor, (victim, suited), open)?;
        if matches!(output, OutputConstraint::Younger) || open == OutputSegmentAction::End {
            self.close_output(&compactor.segments)?;
        }
        let deferred = DeferredRecords::new(compactor);
        Rewrite { survivors: self, compactor, victim, floor, effort, throttle, copied: 0 }
            .run(rewriting, deferred)
    }

    /// Syncs the records that were copied out of the old segment, and then removes that segment.
    fn finish(&mut self, compactor: &Compactor, victim: &Arc<Segment>) -> Result<()> {
        assert!(
            victim.is_being_rewritten_at(victim.end_offset()),
            "no displaced entry refers to a removed segment"
        );
        assert!(!victim.has_retained_log_entries(), "no replicated log reads a removed segment");
        self.make_durable(compactor)?;
        compactor.segments.retire(std::slice::from_ref(victim))
    }
}

/// A rewrite in progress.
struct Rewrite<'a> {
    survivors: &'a mut CompactionWriter,
    compactor: &'a Compactor,
    victim: &'a Segment,
    /// Tombstones below this sequence number shadow nothing and can be dropped.
    floor: Sequence,
    effort: CompactionGoal,
    throttle: Throttle<'a>,
    /// Number of bytes copied so far.
    copied: u64,
}

impl Rewrite<'_> {
    fn run(
        mut self,
        rewriting: &RewriteGuard<'_>,
        mut deferred: DeferredRecords,
    ) -> Result<Option<u64>> {
        let Rewrite { compactor, victim, floor, .. } = self;
        let file = victim.file();
        let mut scanner = Scanner::new(victim, &*file, victim.data_start(), victim.end_offset());
        let mut origins = OriginTracker::default();
        loop {
            if !victim.is_being_rewritten_at(scanner.offset()) {
                // Copy the deferred records while this chunk is still cached. Later, each of them
                // would need its own disk read.
                if deferred.needs_second_read() && self.copy_in_order(&mut deferred)?.is_break() {
                    return Ok(None);
                }
                rewriting.advance_to(scanner.offset())?;
            }
            match scanner.step()? {
                ScannerStep::Record { offset, length, record } => {
                    let from = victim.location(offset);
                    let origin = origins.classify_next_record(&record);
                    let decision =
                        CopyDecision::for_record(compactor, &record, origin, from, floor)?;
                    let is_deferred = decision.fate == RecordDisposition::Keep
                        && deferred.add(&compactor.contents, &record, offset, origin);
                    if !is_deferred {
                        self.copy(&record, decision)?;
                    }
                    self.throttle.record_work(length);
                }
                ScannerStep::End => break,
                ScannerStep::Bad(_) => {
                    let part = scanner.offset()..scanner.next_valid_offset()?;
                    rewriting.advance_to(part.end)?;
                    if !can_discard_corrupt_range(&compactor.contents, victim, part.clone(), floor)
                    {
                        victim.pause_compaction(None);
                        return Ok(None);
                    }
                    scanner.seek(part.end);
                    origins.skip_corruption();
                }
            }
            if self.end_step_if_due()?.is_break()
                || deferred.is_full() && self.copy_in_order(&mut deferred)?.is_break()
            {
                return Ok(None);
            }
        }
        if self.copy_in_order(&mut deferred)?.is_break() {
            return Ok(None);
        }
        self.survivors.flush(compactor)?;
        self.throttle.grant_credit();
        Ok(Some(self.copied))
    }

    /// Reads, verifies and copies the deferred records in sorted order. Returns `Break` if the
    /// store is closing.
    fn copy_in_order(&mut self, deferred: &mut DeferredRecords) -> Result<ControlFlow<()>> {
        let Rewrite { compactor, victim, floor, .. } = *self;
        let mut content = Vec::new();
        for (offset, origin, record) in deferred.take_sorted() {
            let record = match record {
                Some(record) => record,
                None => read_into(victim, offset, &mut content)?,
            };
            // Check again whether to keep the record, because its key may have changed since the
            // scan. The check also provides an up-to-date sequence number, which is needed as the
            // creation sequence number if a new output segment is started.
            let from = victim.location(offset);
            self.copy(&record, CopyDecision::for_record(compactor, &record, origin, from, floor)?)?;
            if self.end_step_if_due()?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn copy(&mut self, record: &Record<'_>, decision: CopyDecision) -> Result<()> {
        let kept = self.survivors.copy_if_needed(self.compactor, record, decision)?;
        self.copied += kept;
        self.throttle.record_work(kept);
        Ok(())
    }

    /// Flushes the buffer of copied records and pauses once enough work has been done. Returns
    /// `Break` if the store is closing.
    fn end_step_if_due(&mut self) -> Result<ControlFlow<()>> {
        if self.survivors.scratch.len() < STEP_BYTES && !self.throttle.should_pause() {
            return Ok(ControlFlow::Continue(()));
        }
        let Compactor { signals, .. } = self.compactor;
        self.survivors.flush(self.compactor)?;
        self.compactor.update_pressure_if_due();
        self.throttle.pause();
        self.compactor.checkpoint_if_due(self.survivors, self.effort)?;
        Ok(if signals.is_stopping() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }
}

/// Reads the record at `offset`, copying its key and value into `content` so that the thread does
/// not stay pinned while it writes the output.
fn read_into<'a>(segment: &Segment, offset: u64, content: &'a mut Vec<u8>) -> Result<Record<'a>> {
    let (record, key_length) = segment.with_record(&pin(), offset, |_, record| {
        content.clear();
        content.extend_from_slice(record.key);
        content.extend_from_slice(record.value);
        let Record { kind, batch, shard, keyspace, sequence, expires_at, tag, key, .. } = *record;
        let key_length = key.len();
        let key = &[][..];
        let value = &[][..];
        (Record { kind, batch, shard, keyspace, sequence, expires_at, tag, key, value }, key_length)
    })?;
    let (key, value) = content.split_at(key_length);
    Ok(Record { key, value, ..record })
}
