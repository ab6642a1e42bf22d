//! Rank queries on small and large sorted sets. Ranks start at 0.

use std::ops::Range;

use aryavarth_types::elements::{
    CollectionPart, Element, decode_score_suffix, encode_name_suffix, encode_score_suffix,
    pack_score, unpack_score,
};
use aryavarth_types::list::ListEnd;
use aryavarth_types::sorted_set::SortedSet;
use aryavarth_types::sorted_set::interval::{Bound, Interval};

use super::collections::MALFORMED;
use super::elements::{CollectionRoot, Elements};
use crate::Context;
use crate::error::CommandError;

/// A sorted set that can translate score and member ranges into ranks. All methods fail if the
/// store cannot be read.
pub trait RankLookup {
    /// Returns the number of members.
    fn count(&mut self) -> Result<usize, CommandError>;

    /// Returns the rank range of the members whose scores are in `interval`.
    fn places_of_scores(&mut self, interval: &Interval<f64>) -> Result<Range<usize>, CommandError>;

    /// Returns the rank range of the members in a lexicographic `interval`. As in Redis, the result
    /// is unspecified unless all members have the same score.
    fn places_of_members(
        &mut self,
        interval: &Interval<&[u8]>,
    ) -> Result<Range<usize>, CommandError>;
}

impl RankLookup for SortedSet {
    fn count(&mut self) -> Result<usize, CommandError> {
        Ok(self.len())
    }

    fn places_of_scores(&mut self, interval: &Interval<f64>) -> Result<Range<usize>, CommandError> {
        Ok(SortedSet::rank_range_by_score(self, interval))
    }

    fn places_of_members(
        &mut self,
        interval: &Interval<&[u8]>,
    ) -> Result<Range<usize>, CommandError> {
        Ok(SortedSet::rank_range_by_lex(self, interval))
    }
}

/// A sorted set whose members are stored as separate elements.
pub(super) struct LargeSortedSet<'e, 'c, 's> {
    pub elements: Elements<'e, 'c, 's>,
}

impl<'e, 'c, 's> LargeSortedSet<'e, 'c, 's> {
    pub fn open(cx: &'e mut Context<'c, 's>, root: CollectionRoot) -> Self {
        LargeSortedSet { elements: Elements::open::<SortedSet>(cx, root.id) }
    }

    /// Returns the rank range of the members within a range of key suffixes.
    fn places(&mut self, suffixes: Option<SuffixRange>) -> Result<Range<usize>, CommandError> {
        let Some((from, to)) = suffixes else { return Ok(0..0) };
        let start = self.elements.rank(CollectionPart::Scores, &from)? as usize;
        let end = match to {
            Some(to) => self.elements.rank(CollectionPart::Scores, &to)? as usize,
            None => self.count()?,
        };
        Ok(start..end.max(start))
    }

    /// Returns the rank and score of `member`, if it exists.
    pub fn rank_and_score(&mut self, member: &[u8]) -> Result<Option<(usize, f64)>, CommandError> {
        let Some(score) = self.elements.get(CollectionPart::Names, &encode_name_suffix(member))?
        else {
            return Ok(None);
        };
        let score = unpack_score(score.as_slice().try_into().map_err(|_| MALFORMED)?);
        let place =
            self.elements.rank(CollectionPart::Scores, &encode_score_suffix(score, member))?;
        Ok(Some((place as usize, score)))
    }

    /// Returns the members in a range of ranks, which must be within bounds.
    pub fn members_in_rank_range(
        &mut self,
        places: Range<usize>,
    ) -> Result<SortedSet, CommandError> {
        if places.is_empty() {
            return Ok(SortedSet::default());
        }
        let end = self.nearer_end(&places)?;
        let found = self.elements.copy_range(CollectionPart::Scores, places.clone(), end)?;
        self.cache_extreme_score(&found[0], places.start, end)?;
        let members = found
            .iter()
            .map(|it| decode_score_suffix(it.suffix()).map(|(score, member)| (member, score)));
        members.collect::<Option<_>>().ok_or(MALFORMED)
    }

    /// Returns the [`CollectionPart::Scores`] element at the given rank, which must be within
    /// bounds.
    pub fn member_at_rank(&mut self, place: usize) -> Result<Element, CommandError> {
        let places = place..place + 1;
        let end = self.nearer_end(&(place..place + 1))?;
        let found = self
            .elements
            .index_range_cursor(CollectionPart::Scores, &places, end)?
            .first(&mut self.elements)?;
        let found = found.ok_or(MALFORMED)?;
        self.cache_extreme_score(&found, place, end).map(|()| found)
    }

    fn nearer_end(&mut self, places: &Range<usize>) -> Result<ListEnd, CommandError> {
        Ok(if places.start > 0 && places.end == self.count()? {
            ListEnd::Right
        } else {
            ListEnd::Left
        })
    }

    /// Caches the score of `element`, the first one read from `end`, if it is the set's minimum or
    /// maximum.
    fn cache_extreme_score(
        &mut self,
        element: &Element,
        start: usize,
        end: ListEnd,
    ) -> Result<(), CommandError> {
        let score = u64::from_be_bytes(*element.suffix().first_chunk().ok_or(MALFORMED)?);
        let (first, last) = self.elements.end_positions()?.unwrap_or((0, u64::MAX));
        match end {
            ListEnd::Right => self.elements.cache_end_positions(Some((first, score))),
            ListEnd::Left if start == 0 => self.elements.cache_end_positions(Some((score, last))),
            ListEnd::Left => Ok(()),
        }
    }
}

/// Returns the smallest possible key suffix for a score greater than `score`.
fn above(score: f64) -> Vec<u8> {
    // This cannot overflow, because even the greatest score encodes to less than `u64::MAX`.
    (u64::from_be_bytes(pack_score(score)) + 1).to_be_bytes().to_vec()
}

/// A half-open range of key suffixes. The end is `None` if the range is unbounded.
pub(crate) type SuffixRange = (Vec<u8>, Option<Vec<u8>>);

/// Returns the range of key suffixes for the scores in `interval`, or `None` if it is empty.
pub(crate) fn score_suffix_range(interval: &Interval<f64>) -> Option<SuffixRange> {
    suffixes(interval, |score| pack_score(score).to_vec(), above)
}

/// Converts an interval into a range of key suffixes, or `None` if it is empty.
fn suffixes<T: Copy>(
    interval: &Interval<T>,
    at: impl Fn(T) -> Vec<u8>,
    behind: impl Fn(T) -> Vec<u8>,
) -> Option<SuffixRange> {
    let from = match interval.min {
        Bound::Lowest => Vec::new(),
        Bound::Included(value) => at(value),
        Bound::Excluded(value) => behind(value),
        Bound::Highest => return None,
    };
    let to = match interval.max {
        Bound::Lowest => return None,
        Bound::Included(value) => Some(behind(value)),
        Bound::Excluded(value) => Some(at(value)),
        Bound::Highest => None,
    };
    Some((from, to))
}

impl RankLookup for LargeSortedSet<'_, '_, '_> {
    fn count(&mut self) -> Result<usize, CommandError> {
        Ok(self.elements.len()? as usize)
    }

    fn places_of_scores(&mut self, interval: &Interval<f64>) -> Result<Range<usize>, CommandError> {
        self.places(score_suffix_range(interval))
    }

    fn places_of_members(
        &mut self,
        interval: &Interval<&[u8]>,
    ) -> Result<Range<usize>, CommandError> {
        let Some(first) = self.elements.boundary_element(CollectionPart::Scores, ListEnd::Left)?
        else {
            return Ok(0..0);
        };
        let (score, _) = decode_score_suffix(first.suffix()).ok_or(MALFORMED)?;
        let behind = |member: &[u8]| [&encode_score_suffix(score, member)[..], &[0]].concat();
        let suffixes = suffixes(interval, |member| encode_score_suffix(score, member), behind);
        self.places(suffixes)
    }
}
