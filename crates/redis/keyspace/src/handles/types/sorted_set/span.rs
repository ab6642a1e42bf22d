//! Ranges that select members of a sorted set by rank, score or name.

use std::ops::Range;

use aryavarth_types::list;
use aryavarth_types::sorted_set::SortedSet;
use aryavarth_types::sorted_set::interval::Interval;

use crate::error::CommandError;
use crate::handles::map::MapView;

/// The members of a sorted set between two bounds.
#[derive(Clone, Copy, Debug)]
pub enum MemberRange<'a> {
    /// An inclusive range of ranks. Negative ranks count from the end.
    Ranks(i64, i64),
    Scores(Interval<f64>),
    /// A lexicographic range, for sets whose members all have the same score.
    Members(Interval<&'a [u8]>),
}

/// Whether members are traversed in ascending or descending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Reverse,
}

/// A range of sorted set members with a direction, an offset and a limit, as in `ZRANGE`.
#[derive(Clone, Copy, Debug)]
pub struct MemberSlice<'a> {
    pub span: MemberRange<'a>,
    /// The order of the results, which is also the direction in which ranks are counted.
    pub direction: Direction,
    /// Number of members to skip. A negative value skips all members. Ignored for rank ranges.
    pub offset: i64,
    /// Maximum number of members to return, or no limit if negative. Ignored for rank ranges.
    pub count: i64,
}

impl MemberRange<'_> {
    /// Returns the zero-based ranks of the members in this range.
    pub(super) fn rank_range(
        &self,
        set: &mut MapView<'_, '_, '_, SortedSet>,
    ) -> Result<Range<usize>, CommandError> {
        match self {
            MemberRange::Ranks(start, stop) => Ok(list::resolve_range(*start, *stop, set.len()?)),
            MemberRange::Scores(interval) => set.ranks_of_scores(interval),
            MemberRange::Members(interval) => set.ranks_of_names(interval),
        }
    }
}

impl MemberSlice<'_> {
    /// Returns the rank range of the selected members. Ranks always count from the lowest score, so
    /// the caller must read the range backwards for a reverse slice.
    pub(super) fn rank_range(
        &self,
        set: &mut MapView<'_, '_, '_, SortedSet>,
    ) -> Result<Range<usize>, CommandError> {
        let ranks = self.span.rank_range(set)?;
        if let MemberRange::Ranks(..) = self.span {
            return Ok(match self.direction {
                Direction::Forward => ranks,
                Direction::Reverse => {
                    let length = set.len()?;
                    length - ranks.end..length - ranks.start
                }
            });
        }
        // A negative offset skips all members.
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX).min(ranks.len());
        let left = ranks.len() - skipped;
        let taken = usize::try_from(self.count).unwrap_or(usize::MAX).min(left);
        Ok(match self.direction {
            Direction::Forward => ranks.start + skipped..ranks.start + skipped + taken,
            Direction::Reverse => ranks.end - skipped - taken..ranks.end - skipped,
        })
    }
}
