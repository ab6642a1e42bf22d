//! Rewrites one segment: copies the records that must be kept, and removes the segment.

use std::sync::Arc;
use std::time::Duration;

use super::choose::{Output, Survey, Victim};
use super::fate::{Origins, can_discard};
use super::survivors::{STEP_BYTES, Survivors};
use super::{Compacted, Compactor, Effort};
use crate::error::{Error, Result, unless_full};
use crate::log::Segment;
use crate::log::scan::{Scanner, Step};
use crate::log::segment::HEADER_LENGTH;
use crate::options::Maintenance;

/// How long compaction ignores a segment that the device could not read.
const UNREADABLE: Duration = Duration::from_secs(600);

impl Survivors {
    /// Rewrites one segment, unless it is corrupt or unreadable.
    pub(super) fn compact(
        &mut self,
        compactor: &Compactor,
        victim: &Victim,
        effort: Effort,
        done: &mut Compacted,
    ) -> Result<()> {
        let length = victim.segment.records_length();
        let holds = victim.segment.holds();
        self.missed = false;
        if !victim.segment.is_at_rest() {
            // A value in it was held after it was chosen.
            return Ok(());
        }
        let mut rewritten = self.rewrite(compactor, victim, effort);
        if let Err(Error::DiskFull { .. }) = rewritten {
            self.discard();
            rewritten = self.rewrite_in_parts(compactor, victim);
        }
        if let Err(error) = &rewritten
            && (error.is_unreadable() || error.is_corruption())
        {
            // Otherwise it would be tried again and again, and no other segment rewritten. The
            // device may recover.
            victim.segment.pause_compaction(Some(compactor.options.disk.monotonic() + UNREADABLE));
            rewritten = Ok(None);
        }
        // Copies that were not written are valid only at their offset in this output.
        self.discard();
        if matches!(rewritten, Err(Error::DiskFull { .. })) && self.is_output_unused() {
            self.end_output(&compactor.segments)?;
        }
        if let Some(copied) = rewritten? {
            if victim.segment.holds() != holds || self.missed {
                // A reference to such a value may have been missed. The next rewrite will have
                // little to copy.
                return self.make_durable(compactor);
            }
            // Nothing in the segment is needed any more, even if its removal fails.
            let stale = victim.segment.usage().stale;
            victim.segment.add_stale(victim.segment.records_length().saturating_sub(stale));
            self.finish(compactor, &victim.segment)?;
            done.segments += 1;
            done.bytes_freed += length.saturating_sub(copied);
        }
        Ok(())
    }

    /// Copies the records of `victim` that must be kept, and updates the index. Returns the number
    /// of bytes copied. `None` if it was interrupted, or if the segment is corrupt and was left
    /// alone.
    pub(super) fn rewrite(
        &mut self,
        compactor: &Compactor,
        Victim { segment: victim, output }: &Victim,
        effort: Effort,
    ) -> Result<Option<u64>> {
        let floor = Survey::of(&compactor.segments).tombstone_floor(victim);
        if *output == Output::Younger {
            self.end_output(&compactor.segments)?;
        }
        let file = victim.file();
        let mut scanner = Scanner::new(victim, &*file, HEADER_LENGTH, victim.end());
        let mut origins = Origins::default();
        let (mut copied, mut throttle) = (0, compactor.throttle(effort));
        loop {
            match scanner.step()? {
                Step::Record { offset, length, record } => {
                    let from = victim.location(offset);
                    let kept = self.copy(compactor, &record, origins.next(&record), from, floor)?;
                    copied += kept;
                    throttle.spend(length + kept);
                }
                Step::End => break,
                Step::Bad(_) => {
                    let part = scanner.offset()..scanner.next_valid()?;
                    if !can_discard(&compactor.contents, victim, part.clone(), floor) {
                        victim.pause_compaction(None);
                        return Ok(None);
                    }
                    scanner.seek(part.end);
                    origins.skip_corruption();
                }
            }
            if self.scratch.len() >= STEP_BYTES || throttle.is_due() {
                self.flush(compactor)?;
                throttle.pause();
                if compactor.options.maintenance == Maintenance::Background
                    && compactor.checkpointer.is_due()
                {
                    // A checkpoint cannot wait until the end of the rewrite, because the log keeps
                    // growing, and with it the time of the next opening. If the disk is full, this
                    // rewrite may free the space for it.
                    unless_full(compactor.checkpointer.write_during_maintenance(self))?;
                }
                if compactor.signals.is_stopping() {
                    return Ok(None);
                }
            }
        }
        self.flush(compactor)?;
        Ok(Some(copied))
    }

    /// Makes all copies durable and removes the old segment.
    fn finish(&mut self, compactor: &Compactor, victim: &Arc<Segment>) -> Result<()> {
        self.make_durable(compactor)?;
        compactor.segments.retire(std::slice::from_ref(victim))
    }
}
