//! Defragments ordered keyspaces, so that a range scan needs few disk reads.
//!
//! The log stores records in write order, so adjacent keys can be scattered across many segments.
//! Once the log no longer fits in memory, a scan may then need a disk read for every key.
//! Defragmentation restores locality with an external merge sort: it first sorts each segment, and
//! then merges the sorted runs.
//!
//! ```text
//!  log         [ a1 b1 c1 a2 b2 c2 ]  [ a3 b3 c3 a4 b4 c4 ]
//!   sort: an ordinary rewrite of each segment
//!  survivors   [ a1 a2 b1 b2 c1 c2 ]  [ a3 a4 b3 b4 c3 c4 ]
//!   merge: copies records in the order of the tree
//!  survivors   [ a1 a2 a3 a4 b1 b2 ]  [ b3 b4 c1 c2 c3 c4 ]
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | [`sample`] | estimates the cost of range scans in each segment from the indexes |
//! | [`plan`] | chooses the segments that are worth merging |
//! | [`merge`] | copies their records incrementally |
//! | [`batch`] | reads the records for one step with few disk requests |
//!
//! # Invariants
//! - A merge only copies live records. It drops nothing and removes no segment, so it leaves the
//!   same state as a crash during a rewrite: two copies with identical contents and sequence
//!   numbers.
//! - A merge may stop after any step. Its progress is not persisted, and the next plan finds the
//!   remaining work.
//! - The original records count as stale only once the merge has finished, because compaction would
//!   otherwise rewrite the half-emptied sources. Checkpoints count them as stale immediately.
//! - Only segments that compaction may rewrite are defragmented, so their space can be reclaimed.
//! - The maintenance lock is released after each step.
//! - In the background, the garbage and the original records that have been copied together exceed
//!   the [backpressure](super::backpressure) limit by at most one step.

mod batch;
mod merge;
mod plan;
mod sample;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use self::merge::MergeJob;
use self::sample::ScanCostSample;
use super::backpressure::GarbageLevel;
use super::choose::{OutputConstraint, SegmentSurvey, VictimSegment, may_rewrite};
use super::{Compacted, CompactionGoal, CompactionWriter, Compactor, Progress};
use crate::error::{Error, Result};
use crate::ids::SegmentId;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::log::Segment;
use crate::manifest::SegmentRole;
use crate::options::Options;
use crate::throttle::Throttle;

/// Minimum factor by which defragmenting a segment must reduce the cost of reading its records.
const GAIN: f64 = 2.0;
/// Minimum factor by which defragmentation must reduce the read cost while the store is busy. It is
/// higher than `GAIN`, because less data is copied overall if more segments are allowed to
/// accumulate first.
const BUSY_GAIN: f64 = 4.0;
/// Maximum number of segments in one job. The limit bounds the extra disk space that a job needs,
/// and keeps individual reads large.
const MAX_SOURCES: u64 = 32;
/// An idle store may seal the active segment early in order to defragment it, once the segment is
/// at least `1 / PART_OF_SEGMENT` full.
const PART_OF_SEGMENT: u64 = 16;
/// During a full compaction, defragmentation copies at most this multiple of the log size,
/// regardless of concurrent writes.
const MAX_PASSES: u64 = 16;

/// Returns the fixed cost of one disk request, expressed as the bytes that could be transferred in
/// the same time. The cost is scaled down for small segments, so that transferring a whole segment
/// always costs as much as several requests.
fn request_cost(options: &Options) -> u64 {
    (options.segment_size / 4).min(64 << 10)
}

enum Job {
    /// Sort these log segments by rewriting them, starting from the end of the list.
    Sort(Vec<SegmentId>),
    Merge(MergeJob),
}

/// The state that incremental defragmentation keeps between steps.
#[derive(Default)]
pub struct Defragmenter {
    job: Option<Job>,
    /// Whether the last job was a sort. If so, a merge is preferred next, so that a growing log
    /// cannot starve merging.
    has_sorted: bool,
    /// The segments considered by the last plan, and whether each was sealed.
    planned: Vec<(SegmentId, bool)>,
    /// The minimum factor by which the last plan had to reduce the read cost.
    planned_gain: f64,
    /// The newest log segment to consider. Later ones are ignored.
    newest: Option<SegmentId>,
    done: Compacted,
    /// Bytes that merges have copied.
    merged: u64,
    /// Whether work was suspended because of too much garbage. The next job starts once compaction
    /// has finished.
    awaits_compaction: bool,
}

impl Defragmenter {
    /// Runs one step like [`run_background`](Defragmenter::run_background), but abandons the job if
    /// the log contains too much garbage. Compaction then rewrites what remains of the source
    /// segments, and a later job merges the result.
    ///
    /// # Errors
    /// Fails in the same cases as [`Compactor::run_background`].
    pub fn run_within_garbage_limit(
        &mut self,
        compactor: &Compactor,
        effort: CompactionGoal,
    ) -> Result<ControlFlow<()>> {
        if !compactor.segments.memory.is_exceeded() {
            return self.run_background(compactor, effort);
        }
        let has_victim = || {
            SegmentSurvey::from_segments(&compactor.segments)
                .choose_victim(compactor, None, effort, None)
                .is_some()
        };
        self.awaits_compaction = !GarbageLevel::measure(compactor).allows_defragmentation()
            || self.awaits_compaction && has_victim();
        if !self.awaits_compaction {
            return self.run_background(compactor, effort);
        }
        self.planned.clear();
        if let Some(Job::Merge(_)) = self.job.take() {
            end_merge(compactor, &mut compactor.maintenance.lock())?;
        }
        Ok(ControlFlow::Break(()))
    }

    /// Runs one defragmentation step if the log exceeds the memory budget. Returns `Continue` if
    /// there may be more work.
    ///
    /// # Errors
    /// Fails in the same cases as [`Compactor::run_background`].
    pub fn run_background(
        &mut self,
        compactor: &Compactor,
        effort: CompactionGoal,
    ) -> Result<ControlFlow<()>> {
        if compactor.segments.memory.is_exceeded() {
            return self.step(compactor, effort);
        }
        if self.job.take().is_some() {
            let _survivors = compactor.maintenance.lock();
            compactor.count_originals_as_stale();
        }
        Ok(ControlFlow::Break(()))
    }

    /// Defragments all segments that benefit from it, and removes the emptied ones. Because this
    /// reclaims no space, it stops if disk space is low or if a snapshot would keep the old
    /// segments alive.
    pub(super) fn run_full(
        compactor: &Compactor,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Compacted> {
        let all = compactor.segments.all();
        let log: u64 = all.iter().map(|segment| segment.total_record_bytes()).sum();
        let mut gathering =
            Defragmenter { newest: all.last().map(|it| it.id), ..Default::default() };
        drop(all);
        let start = compactor.gathered.load(Ordering::Relaxed);
        loop {
            let step = match gathering.step(compactor, CompactionGoal::Full) {
                Err(Error::DiskFull { .. }) => ControlFlow::Break(()),
                step => step?,
            };
            let done = compactor.gathered.load(Ordering::Relaxed) - start;
            let is_last = step.is_break() || done > log * MAX_PASSES;
            if gathering.merged > 0 && (is_last || gathering.job.is_none()) {
                gathering.remove_sources(compactor, progress)?;
            }
            if is_last {
                return Ok(gathering.done);
            }
            progress(Progress { done, total: done.max(log) });
            compactor.reclaim_deleted_files();
        }
    }

    fn remove_sources(
        &mut self,
        compactor: &Compactor,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<()> {
        let removed = match compactor.compact_all(progress) {
            Err(Error::DiskFull { .. }) => Compacted::default(),
            removed => removed?,
        };
        self.done.segments += removed.segments;
        self.done.bytes_freed +=
            removed.bytes_freed.saturating_sub(std::mem::take(&mut self.merged));
        Ok(())
    }

    fn step(&mut self, compactor: &Compactor, effort: CompactionGoal) -> Result<ControlFlow<()>> {
        let keyspaces = compactor.contents.keyspaces.all();
        let has_keys =
            keyspaces.iter().any(|it| it.kind == KeyspaceKind::Ordered && it.index.len() > 0);
        drop(keyspaces);
        if !has_keys && self.job.is_none()
            || compactor.signals.is_stopping()
            || compactor.segments.snapshots.has_active_snapshots()
        {
            return Ok(ControlFlow::Break(()));
        }
        let mut survivors = compactor.maintenance.lock();
        let job = match self.job.take() {
            Some(job) => Some(job),
            None => self.plan(compactor, &mut survivors, effort)?,
        };
        let Some(job) = job else { return Ok(ControlFlow::Break(())) };
        if compactor.is_low_on_disk_space() {
            self.planned.clear();
            compactor.count_originals_as_stale();
            return Ok(ControlFlow::Break(()));
        }
        let effort = if effort == CompactionGoal::Full { effort } else { CompactionGoal::Gather };
        self.has_sorted = matches!(job, Job::Sort(_));
        let mut throttle = compactor.throttle(effort);
        self.job = match job {
            Job::Sort(segments) => self.sort(compactor, &mut survivors, segments, effort)?,
            Job::Merge(merge) => self.merge(compactor, &mut survivors, merge, &mut throttle)?,
        };
        compactor.checkpoint_if_due(&mut survivors, effort)?;
        drop(survivors);
        if !self.has_sorted {
            // Give a backup that is waiting for the maintenance lock a chance to acquire it.
            throttle.pause();
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Sorts the next segment by rewriting it. Returns the remainder of the job, if any.
    fn sort(
        &mut self,
        compactor: &Compactor,
        survivors: &mut CompactionWriter,
        mut segments: Vec<SegmentId>,
        effort: CompactionGoal,
    ) -> Result<Option<Job>> {
        let segment = segments.pop().and_then(|id| compactor.segments.get_by_id(id));
        if let Some(segment) = segment.filter(|segment| may_defragment(compactor, segment)) {
            let length = segment.total_record_bytes();
            let before = self.done;
            let victim = VictimSegment { segment, output: OutputConstraint::Any };
            survivors.compact(compactor, &victim, effort, &mut self.done)?;
            if self.done.segments > before.segments {
                let freed = self.done.bytes_freed - before.bytes_freed;
                compactor.gathered.fetch_add(length - freed, Ordering::Relaxed);
            }
        }
        Ok((!segments.is_empty()).then_some(Job::Sort(segments)))
    }

    /// Runs one step of a merge. Returns the remainder of the job, if any.
    fn merge(
        &mut self,
        compactor: &Compactor,
        survivors: &mut CompactionWriter,
        mut merge: MergeJob,
        throttle: &mut Throttle<'_>,
    ) -> Result<Option<Job>> {
        let step = merge.step(compactor, survivors, throttle);
        // Discard any copied records that are still buffered. Each was encoded for a specific
        // offset in the current output segment, and would be invalid anywhere else.
        survivors.discard_buffer();
        if let Ok(ControlFlow::Continue(copied)) = step {
            self.merged += copied;
            compactor.gathered.fetch_add(copied, Ordering::Relaxed);
            return Ok(Some(Job::Merge(merge)));
        }
        step.and(end_merge(compactor, survivors)).map(|()| None)
    }

    /// Plans the next job. The indexes are sampled only if the segments have changed since the last
    /// plan.
    fn plan(
        &mut self,
        compactor: &Compactor,
        survivors: &mut CompactionWriter,
        effort: CompactionGoal,
    ) -> Result<Option<Job>> {
        let candidates = self.candidates(compactor, survivors, effort);
        let ids: Vec<_> = candidates.iter().map(|it| (it.id, it.is_sealed())).collect();
        let gain = if effort == CompactionGoal::Busy { BUSY_GAIN } else { GAIN };
        if ids.is_empty() || ids == self.planned && gain >= self.planned_gain {
            return Ok(None);
        }
        let most = max_sources(compactor, &candidates);
        if most == 0 {
            return Ok(None);
        }
        (self.planned, self.planned_gain) = (ids, gain);
        let sample = ScanCostSample::collect(compactor, &candidates);
        let is_sorted = |number: &usize| candidates[*number].role == SegmentRole::Survivors;
        let choose = |among: Vec<usize>| plan::choose_segments(&sample, among, gain, most);
        let to_merge = || choose((0..candidates.len()).filter(is_sorted).collect());
        let mut chosen = if self.has_sorted { to_merge() } else { Vec::new() };
        if chosen.is_empty() {
            chosen = plan::segments_worth_merging(&sample, (0..candidates.len()).collect(), gain);
            chosen.retain(|number| !is_sorted(number));
            chosen.truncate(MAX_SOURCES as usize);
        }
        if chosen.is_empty() && !self.has_sorted {
            chosen = to_merge();
        }
        let Some(merges) = chosen.first().map(is_sorted) else { return Ok(None) };
        let ids: Vec<_> = chosen.iter().rev().map(|number| candidates[*number].id).collect();
        if chosen.iter().any(|number| !candidates[*number].is_sealed()) {
            compactor.seal_stale_segments(survivors, |segment| ids.contains(&segment.id))?;
        }
        Ok(Some(if merges {
            Job::Merge(MergeJob::new(&compactor.options, ids))
        } else {
            Job::Sort(ids)
        }))
    }

    /// Returns the segments that are eligible for defragmentation, oldest first. Any that are still
    /// open must be sealed before use.
    fn candidates(
        &self,
        compactor: &Compactor,
        survivors: &CompactionWriter,
        effort: CompactionGoal,
    ) -> Vec<Arc<Segment>> {
        let Compactor { options, replicas, log_end, .. } = compactor;
        let may_end_log = effort == CompactionGoal::Idle
            && options.keep_changes.is_zero()
            && !replicas.is_in_use();
        let active =
            log_end.lock().active_segment().map(|active| (active.id, active.total_record_bytes()));
        let active = active
            .filter(|(_, length)| may_end_log && *length >= options.segment_size / PART_OF_SEGMENT);
        let open = [active.map(|(id, _)| id), survivors.output_segment_id()];
        let mut all = compactor.segments.all();
        all.retain(|it| {
            it.role == SegmentRole::Survivors || self.newest.is_none_or(|id| it.id <= id)
        });
        all.retain(|segment| {
            open.contains(&Some(segment.id)) || may_defragment(compactor, segment)
        });
        all
    }
}

fn end_merge(compactor: &Compactor, survivors: &mut CompactionWriter) -> Result<()> {
    compactor.count_originals_as_stale();
    // Seal the output segment, which now holds one long sorted run. If shorter runs were appended
    // to it, merging them later would copy the long run again.
    survivors.seal(&compactor.segments)
}

fn may_defragment(compactor: &Compactor, segment: &Segment) -> bool {
    may_rewrite(compactor, segment, CompactionGoal::Full, compactor.options.disk.monotonic())
}

/// Returns the maximum number of segments that a job may copy, such that the copies use at most
/// half of the free disk space.
fn max_sources(compactor: &Compactor, candidates: &[Arc<Segment>]) -> usize {
    let segments = &compactor.segments;
    let free = segments.disk.free_space(segments.names.folder()).unwrap_or(0);
    let longest = candidates.iter().map(|segment| segment.end_offset()).max().unwrap_or(1);
    if compactor.is_low_on_disk_space() {
        0
    } else {
        (free / 2 / longest).min(MAX_SOURCES) as usize
    }
}
