//! Compaction: frees the space of values that were replaced or removed.
//!
//! ```text
//!  victim (sealed)                  survivors (open)             index
//!  ┌──┬──┬──┬──┬──┐   copy live     ┌──┬──┬──┐   swap, if it     K ─▶ victim    becomes
//!  │A │x │K │x │x │ ─────────────▶  │… │A │K │   still points    K ─▶ survivors
//!  └──┴──┴──┴──┴──┘                 └──┴──┴──┘   at the victim
//!        then: sync survivors ─▶ manifest without victim ─▶ remove its file
//! ```
//!
//! Many records are copied and written in one step. Then the index is updated for all of them, and
//! writers wait only for that. After a crash before the new manifest, both copies exist, with equal
//! content and sequence. After it, only the new one exists, and it is synced. Records of
//! ordered keyspaces are copied last, in the order of their keys (see `deferred`). `gather` also
//! brings them together across segments. Values may be compressed on the way (see `compressor` and
//! `shrink`). Writers that outrun compaction are slowed (see `backpressure`).
//!
//! # Invariants
//! - Only sealed segments are rewritten, so the copied records are synced and complete.
//! - No entry is displaced in the stretches that a rewrite has reached (see `keyspaces::blind`).
//! - A tombstone is dropped only when all other segments were born after it. Then no older record
//!   of its key is left that it must hide (see `Segment::born`). A set that has expired and is not
//!   in the index counts as a tombstone, because it may hide an older set.
//! - Corrupt data is never copied. It is dropped only if nothing can be lost with it (see
//!   `can_discard`). Otherwise the segment stays unchanged.
//! - A segment is removed only when no record refers to a value in it. Such a value is copied with
//!   its newer deadline. The segment stays if a value in it was held meanwhile (see
//!   `store::deadline`).
//! - Records that were removed together with the whole content of their keyspace are dropped. They
//!   hide nothing, as recovery ignores older records too.
//! - A segment is not rewritten while a replicated log may read entries in it, or while it has the
//!   newest state of one. From other segments, only the effects of applied entries are kept.

pub mod backpressure;
mod choose;
mod compressor;
mod deferred;
mod fate;
mod gather;
mod parts;
mod rewrite;
mod sample;
mod shrink;
mod space;
mod survivors;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use self::choose::{IDLE_TRIGGER, Survey};
pub use self::gather::Gathering;
pub use self::survivors::Survivors;
use crate::checkpoint::Checkpointer;
use crate::error::{Error, Result, unless_full};
use crate::keyspaces::blind;
use crate::log::end::LogEnd;
use crate::log::reserve::Fullness;
use crate::log::{Segment, Segments};
use crate::options::{Maintenance, Options};
use crate::replicated::tables::Replicas;
use crate::store::contents::Contents;
use crate::store::maintenance_lock::MaintenanceLock;
use crate::store::signals::Signals;
use crate::store::syncer::Syncer;
use crate::throttle::Throttle;

/// Stale bytes in the segment being written from which an idle store ends it.
const WORTHWHILE: u64 = 1 << 20;
/// Stale bytes that `Maintenance::OnClose` ignores.
const NEGLIGIBLE: u64 = 4 << 20;
/// How much gathering and compression yield to other threads. Less than compaction, as readers wait
/// for their results.
const REARRANGE_YIELDING: f64 = 0.25;

/// How much compaction should free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// Down to the percentage of stale data that the options allow.
    Busy,
    /// Further, because the store is idle.
    Idle,
    /// Everything that is stale.
    Full,
    /// No stale data: the background work copies records to gather them.
    Gather,
    /// No stale data: the background work copies values to compress them.
    Shrink,
    /// What is worth the work on a nearly full disk.
    ForWrites,
    /// Anything at all, because garbage has taken the space for updates or removes.
    ForRemoves,
}

/// The result of a compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Compacted {
    /// Segments rewritten.
    pub segments: u64,
    /// Bytes of removed records.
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

/// Chooses segments and rewrites them. Its output, the [`Survivors`], is behind the maintenance
/// lock.
pub struct Compactor {
    pub options: Options,
    pub segments: Arc<Segments>,
    pub contents: Arc<Contents>,
    pub replicas: Arc<Replicas>,
    pub log_end: Arc<LogEnd>,
    pub syncer: Arc<Syncer>,
    pub maintenance: Arc<MaintenanceLock>,
    /// A checkpoint may become due during a long rewrite.
    pub checkpointer: Arc<Checkpointer>,
    pub signals: Arc<Signals>,
    /// Whether compaction also frees little space on a busy store, and frees it before a write
    /// is refused.
    pub saves_space: AtomicBool,
    /// Bytes copied in order to gather records, since the store was opened.
    pub gathered: AtomicU64,
    /// Bytes that were appended before the garbage was last measured.
    pub measured_at: AtomicU64,
}

impl Compactor {
    /// Rewrites one segment if `effort` requires it, within the budget of the options.
    ///
    /// # Errors
    /// [`Error::DiskFull`] if nothing is lost. Corruption is not an error here: the segment is left
    /// alone. Any other error raises the fence.
    pub fn run_background(&self, effort: Effort) -> Result<Compacted> {
        if effort == Effort::Idle {
            self.end_stale_segments(&mut self.maintenance.lock(), |segment| {
                let stale = segment.usage().stale;
                stale >= WORTHWHILE && stale * 100 >= segment.records_length() * IDLE_TRIGGER
            })?;
        }
        let mut survivors = self.maintenance.lock();
        let mut done = Compacted::default();
        if let Some(victim) =
            Survey::of(&self.segments).choose(self, survivors.output(), effort, None)
        {
            survivors.compact(self, &victim, effort, &mut done)?;
        }
        Ok(done)
    }

    /// Ends the segments being written if much of them is stale. In an idle store they would never
    /// be filled, so the stale data would stay.
    fn end_stale_segments(
        &self,
        survivors: &mut Survivors,
        is_stale: impl Fn(&Segment) -> bool,
    ) -> Result<()> {
        if survivors.output.as_ref().is_some_and(|output| is_stale(&output.segment)) {
            survivors.seal(&self.segments)?;
        }
        let mut appender = self.log_end.lock();
        if appender.active().is_some_and(|active| is_stale(active)) {
            appender.retire_active_if_used();
        }
        drop(appender);
        self.syncer.seal_filled()
    }

    /// Compaction for `Maintenance::OnClose`. Rewrites segments if the log is more than about 2.5
    /// times as large as its live records. Copies about as many bytes as were written since the
    /// store was opened, or one segment. So closing is quick, and the log stays small over many
    /// openings.
    pub fn run_on_close(&self) -> Result<()> {
        let written = self.log_end.lock().appended;
        // Most displaced records are stale.
        let _ = blind::verify_all(&self.segments, &self.contents.keyspaces);
        if written == 0 || !self.has_much_stale() {
            return Ok(());
        }
        self.end_stale_segments(&mut self.maintenance.lock(), |segment| {
            segment.usage().stale * 2 > segment.records_length()
        })?;
        let mut survivors = self.maintenance.lock();
        let newest = self.segments.all().last().map(|segment| segment.id);
        let mut done = Compacted::default();
        let mut copied = 0;
        while self.has_much_stale() && copied <= written {
            let Some(victim) =
                Survey::of(&self.segments).choose(self, survivors.output(), Effort::Idle, newest)
            else {
                break;
            };
            let usage = victim.segment.usage();
            copied += victim.segment.records_length().saturating_sub(usage.stale).max(1);
            let before = done.segments;
            survivors.compact(self, &victim, Effort::Idle, &mut done)?;
            if done.segments == before {
                // The segment is corrupt, or the store is being closed.
                break;
            }
        }
        Ok(())
    }

    fn has_much_stale(&self) -> bool {
        let survey = Survey::of(&self.segments);
        let stale: u64 = survey.all.iter().map(|segment| survey.garbage(segment)).sum();
        let live = survey.records_length().saturating_sub(stale);
        stale > (live + live / 2).max(NEGLIGIBLE)
    }

    /// Compacts the whole log within the budget of the options, and reports progress.
    pub fn run_full(&self, progress: &mut dyn FnMut(Progress)) -> Result<Compacted> {
        self.log_end.lock().retire_active_if_used();
        self.syncer.seal_filled()?;
        let first = self.compact_all(progress)?;
        // Tombstones that were needed for older segments can now be dropped.
        self.maintenance.lock().seal(&self.segments)?;
        let second = self.compact_all(progress)?;
        self.free_removed_files();
        let third = self.shrink_all(progress)?;
        let fourth = Gathering::run_full(self, progress)?;
        // If there is too little space, the reserve is restored later.
        let _ = self.segments.restore_reserve(0);
        let passes = [first, second, third, fourth];
        Ok(Compacted {
            segments: passes.iter().map(|pass| pass.segments).sum(),
            bytes_freed: passes.iter().map(|pass| pass.bytes_freed).sum(),
        })
    }

    /// Rewrites all current segments with stale data. Skips those that need more disk space than
    /// there is.
    fn compact_all(&self, progress: &mut dyn FnMut(Progress)) -> Result<Compacted> {
        let mut survivors = self.maintenance.lock();
        self.count_originals_as_stale();
        let newest = self.segments.all().last().map(|segment| segment.id);
        let mut done = Compacted::default();
        let mut state = Progress::default();
        let mut too_large = Vec::new();
        let mut full = None;
        while !self.signals.is_stopping() {
            let survey = Survey::of(&self.segments).without(&too_large);
            let Some(victim) = survey.choose(self, None, Effort::Full, newest) else { break };
            let length = victim.segment.records_length();
            state.total = state.done + length;
            progress(state);
            match survivors.compact(self, &victim, Effort::Full, &mut done) {
                Err(error @ Error::DiskFull { .. }) => {
                    too_large.push(victim.segment.id);
                    full = Some(error);
                }
                compacted => compacted?,
            }
            state.done += length;
            drop((survey, victim));
            if self.lacks_space() && !self.await_removed_files() {
                // A reader keeps the old files, so further copies would only fill the disk.
                break;
            }
        }
        full.filter(|_| done.segments == 0).map_or(Ok(done), Err)
    }

    /// Lets compaction free the records that have copies. The caller holds the maintenance lock.
    fn count_originals_as_stale(&self) {
        self.segments.all().iter().for_each(|segment| segment.count_originals_as_stale());
    }

    /// A checkpoint cannot wait until the end of long work, because the log keeps growing, and with
    /// it the time of the next opening. If the disk is full, this work may free the space for it.
    fn checkpoint_if_due(&self, survivors: &mut Survivors, effort: Effort) -> Result<()> {
        if self.options.maintenance != Maintenance::Background {
            return Ok(());
        }
        if self.checkpointer.is_due() {
            unless_full(match effort {
                // This work makes many checkpoints due. Slow ones would take most of its time.
                Effort::Gather | Effort::Shrink => {
                    self.checkpointer.write_throttled(survivors, self.throttle(effort))
                }
                _ => self.checkpointer.write_during_maintenance(survivors),
            })?;
        }
        blind::verify_if_due(&self.segments, &self.contents.keyspaces);
        Ok(())
    }

    /// The throttle for compaction. With little to do, it yields to all other threads. The more
    /// stale data there is, the less it yields.
    fn throttle(&self, effort: Effort) -> Throttle<'_> {
        let survey = Survey::of(&self.segments);
        let total = survey.records_length();
        let stale: u64 = survey.all.iter().map(|segment| segment.usage().stale).sum();
        let is_urgent = stale * 2 > total && total > 4 * self.segments.usual_size();
        let is_urgent = is_urgent || matches!(effort, Effort::ForWrites | Effort::ForRemoves);
        let budget = if is_urgent { u64::MAX } else { self.options.compaction_budget };
        let yielding = match effort {
            Effort::Busy => 1.0 - urgency(stale, total, self.options.compaction_trigger),
            Effort::Gather | Effort::Shrink => REARRANGE_YIELDING,
            _ => 0.0,
        };
        Throttle::new(&self.segments, &self.signals, self.options.maintenance, budget)
            .yielding(yielding)
    }

    /// Whether the disk is so full that compaction should free what it can.
    pub fn lacks_space(&self) -> bool {
        // Leaders of replicated logs already refuse writes if the disks are tight.
        let is_early = self.saves_space() && self.replicas.in_use();
        self.segments.reserve.look() >= if is_early { Fullness::Nearly } else { Fullness::Tight }
    }

    fn saves_space(&self) -> bool {
        self.saves_space.load(Ordering::Relaxed)
    }
}

/// 0 at the point where compaction starts, 1 when half of the log is stale.
fn urgency(stale: u64, total: u64, trigger: u8) -> f64 {
    let share = stale as f64 / total.max(1) as f64;
    let trigger = f64::from(trigger) / 100.0;
    let urgency = if trigger < 0.5 { (share - trigger) / (0.5 - trigger) } else { 1.0 };
    urgency.clamp(0.0, 1.0)
}

#[cfg(test)]
pub(crate) mod tests;
