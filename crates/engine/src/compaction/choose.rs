//! Chooses the next segment to rewrite.

use std::sync::Arc;
use std::time::Duration;

use super::{CompactionGoal, Compactor};
use crate::compression::Dictionary;
use crate::ids::{SegmentId, Sequence};
use crate::log::reserve::TOMBSTONE_TOLERANCE_DIVISOR;
use crate::log::{Segment, Segments};
use crate::manifest::SegmentRole;
use crate::options::Options;

/// Percentage of stale data that an idle store tolerates before it compacts.
pub(super) const IDLE_STALE_PERCENT_THRESHOLD: u64 = 8;
/// Percentage of tombstones in the log at which old segments are rewritten to get rid of them.
const TOMBSTONE_TRIGGER: u64 = 10;
/// Determines how much of the log may consist of tombstones before a full compaction rewrites old
/// segments to drop them. A value of 4 allows a quarter of the log's bytes.
const FULL_COMPACTION_TOMBSTONE_DIVISOR: u64 = 4;
/// Small segments are merged once there are more than this many. A segment is small if it is less
/// than a quarter of the usual size.
const SMALL_SEGMENTS: usize = 8;

/// Amount of stale data, in segments, that a busy store tolerates even if its log is small. Waiting
/// pays off because fewer live records remain to be copied. The space is reclaimed once the store
/// is idle.
pub(super) const STALE_SEGMENTS_ALLOWED_WHEN_BUSY: u64 = 4;

pub(super) struct VictimSegment {
    pub segment: Arc<Segment>,
    pub output: OutputConstraint,
}

/// Restricts which output segment may receive the records of the segment being compacted.
pub(super) enum OutputConstraint {
    Any,
    /// The records must be copied to a new segment. This rewrite removes an old segment so that
    /// newer tombstones can be dropped, and copying into another old segment would defeat that
    /// purpose.
    Younger,
    /// The output must have a compression dictionary, preferably the given one.
    Compressed(Arc<Dictionary>),
}

/// A snapshot of the segment list, used to estimate how much space rewriting each segment would
/// reclaim.
pub(super) struct SegmentSurvey {
    pub all: Vec<Arc<Segment>>,
    /// The creation sequence numbers of the two oldest segments. Two are enough to find the minimum
    /// when any one segment is excluded.
    births: [Sequence; 2],
    /// Segments that must not be rewritten now.
    excluded: Vec<SegmentId>,
}

impl SegmentSurvey {
    pub fn from_segments(segments: &Segments) -> SegmentSurvey {
        let all = segments.all();
        let mut births = [Sequence(u64::MAX); 2];
        for segment in &all {
            if segment.born < births[0] {
                births = [segment.born, births[0]];
            } else if segment.born < births[1] {
                births[1] = segment.born;
            }
        }
        SegmentSurvey { all, births, excluded: Vec::new() }
    }

    /// Excludes segments that must not be rewritten now.
    pub fn with_excluded_segments(self, excluded: &[SegmentId]) -> SegmentSurvey {
        SegmentSurvey { excluded: excluded.to_vec(), ..self }
    }

    /// Returns the sequence number at which the oldest segment was created. Tombstones with a lower
    /// sequence number no longer shadow any record.
    pub fn oldest_creation_sequence(&self) -> Sequence {
        self.births[0]
    }

    /// Returns the sequence number below which tombstones in `victim` can be dropped. Such
    /// tombstones are no longer needed because they predate every other segment.
    pub fn tombstone_gc_threshold(&self, victim: &Segment) -> Sequence {
        let twins = || self.all.iter().any(|s| s.id != victim.id && s.born == self.births[0]);
        if victim.born == self.births[0] && !twins() { self.births[1] } else { self.births[0] }
    }

    /// Returns the number of bytes that rewriting `segment` would reclaim.
    pub fn reclaimable_bytes(&self, segment: &Segment) -> u64 {
        let usage = segment.usage();
        let droppable =
            usage.tombstones > 0 && usage.newest_tombstone < self.tombstone_gc_threshold(segment);
        let tombstones = if droppable { usage.tombstones } else { 0 };
        let garbage = usage.stale + tombstones;
        // The compression dictionary counts as garbage only once all other records in the segment
        // are garbage.
        if garbage >= segment.end_offset().saturating_sub(segment.data_start()) {
            segment.total_record_bytes()
        } else {
            garbage
        }
    }

    /// Returns the reclaimable fraction of `segment`, in thousandths.
    pub fn garbage_per_mille(&self, segment: &Segment) -> u64 {
        self.reclaimable_bytes(segment) * 1000 / segment.total_record_bytes().max(1)
    }

    pub fn total_record_bytes(&self) -> u64 {
        self.all.iter().map(|segment| segment.total_record_bytes()).sum()
    }

    /// Chooses the next segment to rewrite, or returns `None` if no rewrite is worthwhile. The
    /// rules are tried in order:
    ///
    /// 1. If enough of the log is stale, choose the segment with the highest fraction of garbage.
    /// 2. If there are too many tombstones, choose the oldest segment, which prevents them from
    ///    being dropped.
    /// 3. If there are many small segments, choose the first of them.
    ///
    /// For a full compaction, or when disk space is low, only the first two rules apply, with lower
    /// thresholds.
    pub fn choose_victim(
        &self,
        compactor: &Compactor,
        output: Option<SegmentId>,
        effort: CompactionGoal,
        up_to: Option<SegmentId>,
    ) -> Option<VictimSegment> {
        let anywhere = |segment: &Arc<Segment>| VictimSegment {
            segment: Arc::clone(segment),
            output: OutputConstraint::Any,
        };
        let now = compactor.options.disk.monotonic();
        let eligible = |segment: &&Arc<Segment>| {
            !self.excluded.contains(&segment.id)
                && may_rewrite(compactor, segment, effort, now)
                && up_to.is_none_or(|id| segment.id <= id)
        };
        // Ignore segments that a replicated log still needs. Their garbage cannot be reclaimed, and
        // would trigger endless rewrites of other segments.
        let released = || self.all.iter().filter(|segment| !segment.has_retained_log_entries());
        let stale: u64 = released().map(|segment| self.reclaimable_bytes(segment)).sum();
        let released: u64 = released().map(|segment| segment.total_record_bytes()).sum();
        let (trigger, least_share) = match effort {
            CompactionGoal::Busy => (u64::from(compactor.options.compaction_trigger), 50),
            CompactionGoal::Idle => (
                IDLE_STALE_PERCENT_THRESHOLD.min(u64::from(compactor.options.compaction_trigger)),
                50,
            ),
            CompactionGoal::Full | CompactionGoal::Gather | CompactionGoal::Shrink => (0, 1),
            CompactionGoal::ForWrites => (0, 10),
            CompactionGoal::ForRemoves => (0, 0),
        };
        let worthwhile = match effort {
            CompactionGoal::Busy if !compactor.saves_space() => {
                compactor.options.segment_size * STALE_SEGMENTS_ALLOWED_WHEN_BUSY
            }
            _ => 0,
        };
        let most = self.all.iter().filter(eligible).max_by_key(|s| self.garbage_per_mille(s));
        if let Some(most) = most
            && stale * 100 > released * trigger
            && stale >= worthwhile
            && self.garbage_per_mille(most) >= least_share
        {
            return Some(anywhere(most));
        }
        let length = self.total_record_bytes();
        let allowed = match effort {
            CompactionGoal::ForWrites | CompactionGoal::ForRemoves => {
                length / TOMBSTONE_TOLERANCE_DIVISOR
            }
            CompactionGoal::Full | CompactionGoal::Gather | CompactionGoal::Shrink => {
                length / FULL_COMPACTION_TOMBSTONE_DIVISOR
            }
            CompactionGoal::Busy | CompactionGoal::Idle => {
                length * TOMBSTONE_TRIGGER / 100 + compactor.segments.typical_segment_size() / 4
            }
        };
        let oldest = self.oldest_for_tombstones(output, allowed, eligible);
        let oldest =
            oldest.map(|segment| VictimSegment { segment, output: OutputConstraint::Younger });
        if !matches!(effort, CompactionGoal::Busy | CompactionGoal::Idle) {
            return oldest;
        }
        oldest.or_else(|| {
            let small = small_segment_threshold(&compactor.segments);
            let is_small =
                |s: &&Arc<Segment>| s.total_record_bytes() < small && Some(s.id) != output;
            let small: Vec<_> = self.all.iter().filter(eligible).filter(is_small).collect();
            (small.len() > SMALL_SEGMENTS).then(|| anywhere(small[0]))
        })
    }

    /// Returns the oldest segment if it prevents too many tombstones from being dropped. Returns
    /// `None` if that segment cannot be rewritten now, because rewriting any other would free no
    /// tombstones.
    fn oldest_for_tombstones(
        &self,
        output: Option<SegmentId>,
        allowed: u64,
        eligible: impl Fn(&&Arc<Segment>) -> bool,
    ) -> Option<Arc<Segment>> {
        let tombstones: u64 = self.all.iter().map(|segment| segment.usage().tombstones).sum();
        if tombstones <= allowed {
            return None;
        }
        // Skip the current output segment, which will be sealed once it has received enough
        // records.
        let others = self.all.iter().filter(|segment| Some(segment.id) != output);
        let oldest = others.min_by_key(|segment| segment.born).filter(eligible)?;
        let hides = |s: &&Arc<Segment>| s.id != oldest.id && s.usage().tombstones > 0;
        self.all.iter().any(|s| hides(&s)).then(|| Arc::clone(oldest))
    }
}

/// Returns the size in bytes below which a segment is considered small.
pub(super) fn small_segment_threshold(segments: &Segments) -> u64 {
    segments.typical_segment_size() / 4
}

/// Returns whether compaction is currently allowed to rewrite `segment`. `now` is a reading of the
/// monotonic clock.
pub(super) fn may_rewrite(
    compactor: &Compactor,
    segment: &Segment,
    effort: CompactionGoal,
    now: Duration,
) -> bool {
    segment.is_compactable()
        && !segment.is_compaction_paused(now)
        && (effort == CompactionGoal::ForRemoves || !has_kept_changes(segment, &compactor.options))
        && compactor.replicas.are_state_records_superseded(segment)
}

/// Returns whether a sealed segment may contain records that are still within the
/// [`Options::keep_changes`] retention period.
fn has_kept_changes(segment: &Segment, Options { keep_changes, disk, .. }: &Options) -> bool {
    if keep_changes.is_zero() || segment.role != SegmentRole::Log {
        return false;
    }
    let now = disk.monotonic();
    let until = segment.kept_until.get_or_init(|| {
        let written = disk.modified(&segment.path);
        let age = written.map_or(0, |written| disk.wall_clock().0.saturating_sub(written.0));
        now.saturating_add(keep_changes.saturating_sub(Duration::from_millis(age)))
    });
    now < *until
}
