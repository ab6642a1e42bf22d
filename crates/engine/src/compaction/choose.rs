//! Chooses the next segment to rewrite.

use std::sync::Arc;
use std::time::Duration;

use super::{Compactor, Effort};
use crate::compression::Dictionary;
use crate::ids::{SegmentId, Sequence};
use crate::log::reserve::TOLERATED_TOMBSTONES;
use crate::log::{Segment, Segments};
use crate::manifest::Role;
use crate::options::Options;

/// Percentage of stale data that an idle store keeps.
pub(super) const IDLE_TRIGGER: u64 = 8;
/// Percentage of tombstones in the log at which old segments are rewritten to get rid of them.
const TOMBSTONE_TRIGGER: u64 = 10;
/// The same as a fraction of the log (one in this many), for a full compaction.
const FULL_TOMBSTONES: u64 = 4;
/// More small segments than this are merged. A segment is small if it has less than a quarter of
/// its size.
const SMALL_SEGMENTS: usize = 8;

/// Segments' worth of stale data that a busy store keeps, even if its log is small. The longer a
/// segment waits, the fewer live records must be copied. An idle store removes this data.
pub(super) const BUSY_SEGMENTS: u64 = 4;

pub(super) struct Victim {
    pub segment: Arc<Segment>,
    pub output: Output,
}

/// Where the copied records may go.
pub(super) enum Output {
    Any,
    /// Only to a newer segment. The victim is rewritten so that tombstones in other segments can be
    /// dropped.
    Younger,
    /// Only to a segment with a dictionary, preferably this one.
    Compressed(Arc<Dictionary>),
}

/// All segments, and how much a rewrite of each would free.
pub(super) struct Survey {
    pub all: Vec<Arc<Segment>>,
    /// The two lowest values of `born`, to find the lowest of all other segments.
    births: [Sequence; 2],
    /// Segments that must not be rewritten now.
    excluded: Vec<SegmentId>,
}

impl Survey {
    pub fn of(segments: &Segments) -> Survey {
        let all = segments.all();
        let mut births = [Sequence(u64::MAX); 2];
        for segment in &all {
            if segment.born < births[0] {
                births = [segment.born, births[0]];
            } else if segment.born < births[1] {
                births[1] = segment.born;
            }
        }
        Survey { all, births, excluded: Vec::new() }
    }

    /// Excludes segments that must not be rewritten now.
    pub fn without(self, excluded: &[SegmentId]) -> Survey {
        Survey { excluded: excluded.to_vec(), ..self }
    }

    /// Tombstones below this sequence hide nothing in any segment.
    pub fn oldest_birth(&self) -> Sequence {
        self.births[0]
    }

    /// Tombstones in `victim` below this sequence hide nothing, because all other segments were
    /// born at it or later.
    pub fn tombstone_floor(&self, victim: &Segment) -> Sequence {
        let twins = || self.all.iter().any(|s| s.id != victim.id && s.born == self.births[0]);
        if victim.born == self.births[0] && !twins() { self.births[1] } else { self.births[0] }
    }

    /// Bytes that a rewrite of `segment` would free.
    pub fn garbage(&self, segment: &Segment) -> u64 {
        let usage = segment.usage();
        let droppable =
            usage.tombstones > 0 && usage.newest_tombstone < self.tombstone_floor(segment);
        let tombstones = if droppable { usage.tombstones } else { 0 };
        let garbage = usage.stale + tombstones;
        // The dictionary is needed as long as another record is.
        if garbage >= segment.end().saturating_sub(segment.data_start()) {
            segment.records_length()
        } else {
            garbage
        }
    }

    /// The same in thousandths of its records.
    pub fn garbage_share(&self, segment: &Segment) -> u64 {
        self.garbage(segment) * 1000 / segment.records_length().max(1)
    }

    pub fn records_length(&self) -> u64 {
        self.all.iter().map(|segment| segment.records_length()).sum()
    }

    /// The next segment to rewrite, if it is worth it:
    /// 1. If enough of the whole log is stale: the segment with the largest stale share.
    /// 2. Otherwise, if there are too many tombstones: the oldest segment, because of which they
    ///    are kept.
    /// 3. Otherwise, the first of many small segments.
    ///
    /// For a full compaction, or if space is short, only the first two apply, with lower
    /// thresholds.
    pub fn choose(
        &self,
        compactor: &Compactor,
        output: Option<SegmentId>,
        effort: Effort,
        up_to: Option<SegmentId>,
    ) -> Option<Victim> {
        let anywhere =
            |segment: &Arc<Segment>| Victim { segment: Arc::clone(segment), output: Output::Any };
        let now = compactor.options.disk.monotonic();
        let eligible = |segment: &&Arc<Segment>| {
            !self.excluded.contains(&segment.id)
                && may_rewrite(compactor, segment, effort, now)
                && up_to.is_none_or(|id| segment.id <= id)
        };
        // Stale records among kept entries are no reason to rewrite other segments again and again.
        let released = || self.all.iter().filter(|segment| !segment.holds_entries());
        let stale: u64 = released().map(|segment| self.garbage(segment)).sum();
        let released: u64 = released().map(|segment| segment.records_length()).sum();
        let (trigger, least_share) = match effort {
            Effort::Busy => (u64::from(compactor.options.compaction_trigger), 50),
            Effort::Idle => (IDLE_TRIGGER.min(u64::from(compactor.options.compaction_trigger)), 50),
            Effort::Full | Effort::Gather | Effort::Shrink => (0, 1),
            Effort::ForWrites => (0, 10),
            Effort::ForRemoves => (0, 0),
        };
        let worthwhile = match effort {
            Effort::Busy if !compactor.saves_space() => {
                compactor.options.segment_size * BUSY_SEGMENTS
            }
            _ => 0,
        };
        let most = self.all.iter().filter(eligible).max_by_key(|s| self.garbage_share(s));
        if let Some(most) = most
            && stale * 100 > released * trigger
            && stale >= worthwhile
            && self.garbage_share(most) >= least_share
        {
            return Some(anywhere(most));
        }
        let length = self.records_length();
        let allowed = match effort {
            Effort::ForWrites | Effort::ForRemoves => length / TOLERATED_TOMBSTONES,
            Effort::Full | Effort::Gather | Effort::Shrink => length / FULL_TOMBSTONES,
            Effort::Busy | Effort::Idle => {
                length * TOMBSTONE_TRIGGER / 100 + compactor.segments.usual_size() / 4
            }
        };
        let oldest = self.oldest_for_tombstones(output, allowed, eligible);
        let oldest = oldest.map(|segment| Victim { segment, output: Output::Younger });
        if !matches!(effort, Effort::Busy | Effort::Idle) {
            return oldest;
        }
        oldest.or_else(|| {
            let small = small(&compactor.segments);
            let is_small = |s: &&Arc<Segment>| s.records_length() < small && Some(s.id) != output;
            let small: Vec<_> = self.all.iter().filter(eligible).filter(is_small).collect();
            (small.len() > SMALL_SEGMENTS).then(|| anywhere(small[0]))
        })
    }

    /// The oldest segment, if there are too many tombstones that are kept because of it. After a
    /// rewrite it is young. `None` if it cannot be rewritten now. Rewriting others would free
    /// nothing.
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
        // The output is sealed once enough was rewritten.
        let others = self.all.iter().filter(|segment| Some(segment.id) != output);
        let oldest = others.min_by_key(|segment| segment.born).filter(eligible)?;
        let hides = |s: &&Arc<Segment>| s.id != oldest.id && s.usage().tombstones > 0;
        self.all.iter().any(|s| hides(&s)).then(|| Arc::clone(oldest))
    }
}

/// A segment with fewer bytes of records is small.
pub(super) fn small(segments: &Segments) -> u64 {
    segments.usual_size() / 4
}

/// Whether nothing needs the segment to stay as it is. `now` is the time of the monotonic clock.
pub(super) fn may_rewrite(
    compactor: &Compactor,
    segment: &Segment,
    effort: Effort,
    now: Duration,
) -> bool {
    segment.is_at_rest()
        && !segment.is_compaction_paused(now)
        && (effort == Effort::ForRemoves || !has_kept_changes(segment, &compactor.options))
        && compactor.replicas.may_lose_states_of(segment)
}

/// Whether a sealed segment may have records that are younger than [`Options::keep_changes`].
fn has_kept_changes(segment: &Segment, Options { keep_changes, disk, .. }: &Options) -> bool {
    if keep_changes.is_zero() || segment.role != Role::Log {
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
