//! Compaction, which reclaims the disk space of overwritten and removed values.
//!
//! The log is append-only, so every overwrite leaves a stale record behind. Compaction picks a
//! segment with many stale records (the *victim*), copies its live records to an output segment
//! (the *survivors*), and then deletes it. In this example, `A` and `K` are live and `x` is stale:
//!
//! ```text
//!  victim (sealed)                  survivors (open)             index
//!  ┌──┬──┬──┬──┬──┐   copy live     ┌──┬──┬──┐   update if it    K ─▶ victim    becomes
//!  │A │x │K │x │x │ ─────────────▶  │… │A │K │   still points    K ─▶ survivors
//!  └──┴──┴──┴──┴──┘                 └──┴──┴──┘   at the victim
//!        then: sync the survivors ─▶ remove the victim from the manifest ─▶ delete its file
//! ```
//!
//! Records are copied in batches. After writing a batch, compaction updates the index for all of
//! its records, and only that update blocks writers. A crash before the new manifest is saved
//! leaves both copies, with identical contents and sequence numbers. A crash after it leaves only
//! the new copy, which has been synced.
//!
//! Compaction also reorganizes data. Records of ordered keyspaces are copied last, in key order
//! (see `deferred`), and are defragmented across segments. Values may be compressed as they are
//! copied (see `compressor` and `shrink`). Writers that outrun compaction are throttled (see
//! `backpressure`).
//!
//! # Invariants
//! - Only sealed segments are rewritten, so the copied records are synced and complete.
//! - Once a rewrite has reached a record, a write must read that record before it replaces the
//!   record's index entry (see `keyspaces::blind`).
//! - A tombstone is dropped only when all other segments were created after it, so that no older
//!   record of its key remains for it to shadow (see `Segment::born`). An expired `Set` that is not
//!   in the index counts as a tombstone, because it may shadow an older `Set`.
//! - Corrupt data is never copied. It is dropped only if that cannot lose anything (see
//!   `can_discard_corrupt_range`). Otherwise, the segment is left unchanged.
//! - A segment is removed only when no record refers to a value in it. A referenced value is copied
//!   with its newer deadline. The segment is kept if a writer placed a hold on one of its values
//!   during the rewrite (see `store::write::deadline`).
//! - Records that were removed by clearing their keyspace are dropped. They shadow nothing, because
//!   recovery also ignores all older records.
//! - A segment is not rewritten while a replicated log may read entries from it, or while it
//!   contains the newest state of such a log. From other segments, only the effects of applied
//!   entries are kept.

pub mod backpressure;
mod choose;
mod compressor;
mod deferred;
mod defragment;
mod disposition;
mod parts;
mod rewrite;
mod sample;
mod shrink;
mod space;
mod survivors;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use self::choose::{IDLE_STALE_PERCENT_THRESHOLD, SegmentSurvey};
pub use self::defragment::Defragmenter;
pub use self::survivors::CompactionWriter;
use crate::checkpoint::Checkpointer;
use crate::error::{Error, Result, ignore_disk_full};
use crate::keyspaces::blind;
use crate::log::end::LogEnd;
use crate::log::reserve::DiskFullness;
use crate::log::{Segment, Segments};
use crate::options::{Maintenance, Options};
use crate::replicated::tables::Replicas;
use crate::store::contents::StoreContents;
use crate::store::maintenance::maintenance_lock::MaintenanceLock;
use crate::store::maintenance::signals::Signals;
use crate::store::write::syncer::Syncer;
use crate::throttle::Throttle;

/// Minimum number of stale bytes for which an idle store seals an open segment early.
const MIN_STALE_BYTES_TO_SEAL: u64 = 1 << 20;
/// `Maintenance::OnClose` skips compaction if there are no more than this many stale bytes.
const NEGLIGIBLE_STALE_BYTES: u64 = 4 << 20;
/// How readily defragmentation and compression yield to other threads, from 0 to 1. They yield less
/// than ordinary compaction, because reads get faster once their work is done.
const REARRANGE_YIELDING: f64 = 0.25;

/// The goal of a compaction run, which determines how aggressively it reclaims space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionGoal {
    /// Reduce stale data to the percentage that the options allow.
    Busy,
    /// The store is idle, so keep compacting even after stale data has fallen below the configured
    /// percentage.
    Idle,
    /// Reclaim all stale data.
    Full,
    /// Copy records in the background to defragment them, rather than to reclaim space.
    Gather,
    /// Copy values in the background to compress them, rather than to reclaim stale data.
    Shrink,
    /// Make room for writes on a nearly full disk, by rewriting the segments that free enough space
    /// to justify the cost.
    ForWrites,
    /// Reclaim any amount of space, however small. This goal is used when garbage occupies the
    /// space that updates or removals need.
    ForRemoves,
}

/// The result of a compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Compacted {
    /// Number of segments that were rewritten.
    pub segments: u64,
    /// Total size in bytes of the records that were dropped.
    pub bytes_freed: u64,
}

/// Progress of a long operation, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// Bytes processed so far.
    pub done: u64,
    /// Bytes to process in total.
    pub total: u64,
}

/// Chooses segments and rewrites them. Its output state, [`CompactionWriter`], is protected by the
/// maintenance lock.
pub struct Compactor {
    pub options: Options,
    pub segments: Arc<Segments>,
    pub contents: Arc<StoreContents>,
    pub replicas: Arc<Replicas>,
    pub log_end: Arc<LogEnd>,
    pub syncer: Arc<Syncer>,
    pub maintenance: Arc<MaintenanceLock>,
    /// Writes checkpoints that become due during a long rewrite.
    pub checkpointer: Arc<Checkpointer>,
    pub signals: Arc<Signals>,
    /// Whether saving disk space has priority. If so, even small amounts of garbage are reclaimed
    /// while the store is busy, and compaction runs before a write is rejected for lack of space.
    pub saves_space: AtomicBool,
    /// Bytes copied by defragmentation since the store was opened.
    pub gathered: AtomicU64,
    /// Total bytes that had been appended to the log when garbage was last measured.
    pub measured_at: AtomicU64,
}

impl Compactor {
    /// Rewrites one segment if `goal` calls for it, within the configured I/O budget. A corrupt
    /// segment is left unchanged and does not cause an error.
    ///
    /// # Errors
    /// Returns [`Error::DiskFull`] if space runs out, in which case nothing is lost. Any other
    /// error fences the store against further writes.
    pub fn run_background(&self, goal: CompactionGoal) -> Result<Compacted> {
        if goal == CompactionGoal::Idle {
            self.seal_stale_segments(&mut self.maintenance.lock(), |segment| {
                let stale = segment.usage().stale;
                stale >= MIN_STALE_BYTES_TO_SEAL
                    && stale * 100 >= segment.total_record_bytes() * IDLE_STALE_PERCENT_THRESHOLD
            })?;
        }
        let mut survivors = self.maintenance.lock();
        let mut done = Compacted::default();
        let output = survivors.output_segment_id();
        let victim =
            SegmentSurvey::from_segments(&self.segments).choose_victim(self, output, goal, None);
        let Some(victim) = victim else { return Ok(done) };
        let _loan = self.borrow_disk_space();
        survivors.compact(self, &victim, goal, &mut done)?;
        drop((victim, survivors));
        if self.is_low_on_disk_space() {
            // The removed segment no longer counts as garbage, so its space must not stay in use
            // until a later maintenance round.
            self.wait_for_file_reclamation();
        }
        Ok(done)
    }

    /// Seals the open segments that match `is_stale`. An idle store would never fill them, so their
    /// stale data could otherwise never be reclaimed.
    fn seal_stale_segments(
        &self,
        survivors: &mut CompactionWriter,
        is_stale: impl Fn(&Segment) -> bool,
    ) -> Result<()> {
        if survivors.output.as_ref().is_some_and(|output| is_stale(&output.segment)) {
            survivors.seal(&self.segments)?;
        }
        let mut appender = self.log_end.lock();
        if appender.active_segment().is_some_and(|active| is_stale(active)) {
            appender.retire_segment_if_nonempty();
        }
        drop(appender);
        self.syncer.seal_full_segments()
    }

    /// Compacts the log at shutdown, for `Maintenance::OnClose`, if the log is more than about 2.5
    /// times the size of its live records.
    ///
    /// The work is limited to about the number of bytes written since startup, or one segment. This
    /// keeps shutdown fast while still bounding the log size across many restarts.
    pub fn run_on_close(&self) -> Result<()> {
        let written = self.log_end.lock().appended;
        // First verify the blind writes, which replaced index entries without reading the old
        // records. Most of those records turn out to be stale.
        let _ = blind::verify_all_blind_writes(&self.segments, &self.contents.keyspaces);
        if written == 0 || !self.has_much_stale() {
            return Ok(());
        }
        self.seal_stale_segments(&mut self.maintenance.lock(), |segment| {
            segment.usage().stale * 2 > segment.total_record_bytes()
        })?;
        let mut survivors = self.maintenance.lock();
        let newest = self.segments.all().last().map(|segment| segment.id);
        let mut done = Compacted::default();
        let mut copied = 0;
        while self.has_much_stale() && copied <= written {
            let Some(victim) = SegmentSurvey::from_segments(&self.segments).choose_victim(
                self,
                survivors.output_segment_id(),
                CompactionGoal::Idle,
                newest,
            ) else {
                break;
            };
            let usage = victim.segment.usage();
            copied += victim.segment.total_record_bytes().saturating_sub(usage.stale).max(1);
            let before = done.segments;
            survivors.compact(self, &victim, CompactionGoal::Idle, &mut done)?;
            if done.segments == before {
                // The segment is corrupt, or the store is being closed.
                break;
            }
        }
        Ok(())
    }

    fn has_much_stale(&self) -> bool {
        let survey = SegmentSurvey::from_segments(&self.segments);
        let stale: u64 = survey.all.iter().map(|segment| survey.reclaimable_bytes(segment)).sum();
        let live = survey.total_record_bytes().saturating_sub(stale);
        stale > (live + live / 2).max(NEGLIGIBLE_STALE_BYTES)
    }

    /// Compacts the whole log within the configured I/O budget, and reports its progress.
    pub fn run_full(&self, progress: &mut dyn FnMut(Progress)) -> Result<Compacted> {
        self.log_end.lock().retire_segment_if_nonempty();
        self.syncer.seal_full_segments()?;
        let first = self.compact_all(progress)?;
        // Compact a second time to drop the tombstones that were only needed to shadow records in
        // the segments that the first pass removed.
        self.maintenance.lock().seal(&self.segments)?;
        let second = self.compact_all(progress)?;
        self.reclaim_deleted_files();
        let third = self.compress_all_segments(progress)?;
        let fourth = Defragmenter::run_full(self, progress)?;
        // If this fails for lack of space, the disk reserve is restored later.
        let _ = self.segments.replenish_disk_reserve(0);
        let passes = [first, second, third, fourth];
        Ok(Compacted {
            segments: passes.iter().map(|pass| pass.segments).sum(),
            bytes_freed: passes.iter().map(|pass| pass.bytes_freed).sum(),
        })
    }

    /// Rewrites every existing segment that contains stale data, skipping those for which there is
    /// not enough disk space.
    fn compact_all(&self, progress: &mut dyn FnMut(Progress)) -> Result<Compacted> {
        let mut survivors = self.maintenance.lock();
        self.count_originals_as_stale();
        let newest = self.segments.all().last().map(|segment| segment.id);
        let mut done = Compacted::default();
        let mut state = Progress::default();
        let mut too_large = Vec::new();
        let mut full = None;
        while !self.signals.is_stopping() {
            let survey =
                SegmentSurvey::from_segments(&self.segments).with_excluded_segments(&too_large);
            let Some(victim) = survey.choose_victim(self, None, CompactionGoal::Full, newest)
            else {
                break;
            };
            let length = victim.segment.total_record_bytes();
            state.total = state.done + length;
            progress(state);
            let _loan = self.borrow_disk_space();
            match survivors.compact(self, &victim, CompactionGoal::Full, &mut done) {
                Err(error @ Error::DiskFull { .. }) => {
                    too_large.push(victim.segment.id);
                    full = Some(error);
                }
                compacted => compacted?,
            }
            state.done += length;
            drop((survey, victim));
            if self.is_low_on_disk_space() && !self.wait_for_file_reclamation() {
                // Stop compacting. A reader is preventing the space of the removed files from being
                // freed, so copying more records would only fill the disk.
                break;
            }
        }
        full.filter(|_| done.segments == 0).map_or(Ok(done), Err)
    }

    /// Marks the originals of copied records as stale, so that compaction can reclaim them. The
    /// caller must hold the maintenance lock.
    fn count_originals_as_stale(&self) {
        self.segments.all().iter().for_each(|segment| segment.mark_copied_bytes_stale());
    }

    /// Writes a checkpoint if one becomes due during a long compaction. Postponing it would let the
    /// startup time grow with the log. A full disk is not an error, because the compaction may yet
    /// free enough space.
    fn checkpoint_if_due(
        &self,
        survivors: &mut CompactionWriter,
        effort: CompactionGoal,
    ) -> Result<()> {
        if self.options.maintenance != Maintenance::Background {
            return Ok(());
        }
        if self.checkpointer.is_due() {
            ignore_disk_full(match effort {
                // Defragmentation and compression trigger many checkpoints. Write these at the
                // compaction rate, because at the usual slow rate they would take up most of the
                // running time.
                CompactionGoal::Gather | CompactionGoal::Shrink => {
                    self.checkpointer.write_throttled(survivors, self.throttle(effort))
                }
                _ => self.checkpointer.write_with_lock_held(survivors),
            })?;
        }
        blind::verify_blind_writes_if_due(&self.segments, &self.contents.keyspaces);
        Ok(())
    }

    /// Creates the throttle for a compaction run. Compaction yields to all other threads when it
    /// has little to do, and yields less as stale data accumulates.
    fn throttle(&self, effort: CompactionGoal) -> Throttle<'_> {
        let survey = SegmentSurvey::from_segments(&self.segments);
        let total = survey.total_record_bytes();
        let stale: u64 = survey.all.iter().map(|segment| segment.usage().stale).sum();
        let is_urgent = stale * 2 > total && total > 4 * self.segments.typical_segment_size();
        let is_urgent =
            is_urgent || matches!(effort, CompactionGoal::ForWrites | CompactionGoal::ForRemoves);
        let budget = if is_urgent { u64::MAX } else { self.options.compaction_budget };
        let yielding = match effort {
            CompactionGoal::Busy => 1.0 - urgency(stale, total, self.options.compaction_trigger),
            CompactionGoal::Gather | CompactionGoal::Shrink => REARRANGE_YIELDING,
            _ => 0.0,
        };
        Throttle::new(&self.segments, &self.signals, self.options.maintenance, budget)
            .with_cpu_yielding(yielding)
    }

    /// Returns whether the disk is so full that compaction should reclaim whatever it can.
    pub fn is_low_on_disk_space(&self) -> bool {
        // A replicated store starts reclaiming space at a lower level of disk fullness, because
        // Raft leaders already reject writes at `DiskFullness::Tight`.
        let is_early = self.saves_space() && self.replicas.is_in_use();
        self.segments.reserve.refresh_fullness()
            >= if is_early { DiskFullness::Nearly } else { DiskFullness::Tight }
    }

    fn saves_space(&self) -> bool {
        self.saves_space.load(Ordering::Relaxed)
    }
}

/// Returns the urgency of compaction, which rises from 0 at the compaction trigger to 1 when half
/// of the log is stale.
fn urgency(stale: u64, total: u64, trigger: u8) -> f64 {
    let share = stale as f64 / total.max(1) as f64;
    let trigger = f64::from(trigger) / 100.0;
    let urgency = if trigger < 0.5 { (share - trigger) / (0.5 - trigger) } else { 1.0 };
    urgency.clamp(0.0, 1.0)
}

#[cfg(test)]
pub(crate) mod tests;
