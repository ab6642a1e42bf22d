//! Which members of a sorted set a command is about.

use std::ops::Range;

use aryavarth_types::list;
use aryavarth_types::sorted_set::interval::Interval;

use crate::error::CommandError;
use crate::handles::ranked::Ranked;

/// Members between two bounds.
#[derive(Clone, Copy, Debug)]
pub enum Span<'a> {
    /// The first and the last rank. Negative numbers count from the end.
    Ranks(i64, i64),
    Scores(Interval<f64>),
    /// By name, for sets whose members all have the same score.
    Members(Interval<&'a [u8]>),
}

/// The order of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Reverse,
}

/// A part of a span, in a certain order.
#[derive(Clone, Copy, Debug)]
pub struct Slice<'a> {
    pub span: Span<'a>,
    /// Ranks count in this direction.
    pub direction: Direction,
    /// Number of members that are skipped; all if it is negative. Not for ranks.
    pub offset: i64,
    /// Maximum number of members that follow; all if it is negative. Not for ranks.
    pub count: i64,
}

impl Span<'_> {
    /// The places of the members, which are their ranks from 0.
    pub(super) fn places(&self, set: &mut dyn Ranked) -> Result<Range<usize>, CommandError> {
        match self {
            Span::Ranks(start, stop) => Ok(list::resolve(*start, *stop, set.count()?)),
            Span::Scores(interval) => set.places_of_scores(interval),
            Span::Members(interval) => set.places_of_members(interval),
        }
    }
}

impl Slice<'_> {
    /// The places of the members, which have to be read in the direction of the slice.
    pub(super) fn places(&self, set: &mut dyn Ranked) -> Result<Range<usize>, CommandError> {
        let places = self.span.places(set)?;
        if let Span::Ranks(..) = self.span {
            return Ok(match self.direction {
                Direction::Forward => places,
                Direction::Reverse => {
                    let length = set.count()?;
                    length - places.end..length - places.start
                }
            });
        }
        // A negative offset skips all members.
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX).min(places.len());
        let left = places.len() - skipped;
        let taken = usize::try_from(self.count).unwrap_or(usize::MAX).min(left);
        Ok(match self.direction {
            Direction::Forward => places.start + skipped..places.start + skipped + taken,
            Direction::Reverse => places.end - skipped - taken..places.end - skipped,
        })
    }
}
