//! The sorted set type, whose members are ordered by score and then lexicographically.
//!
//! ```text
//!  form 1 byte │ count │ score f64 │ length │ member │ score f64 │ length │ member │ …
//! ```
//!
//! Commands that read only a few members use [`Entries`] on the packed bytes, and all others decode
//! a [`SortedSet`]. Finding a member by name requires a full scan, so methods that take several
//! members look them all up in one pass. This keeps a command with many members at O(n log n).

pub mod combine;
pub mod interval;
mod packed;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::ops::Range;

use aryavarth::UnixMillis;

use self::interval::Interval;
pub use self::packed::Entries;
use super::elements::{
    self, CollectionPart, Element, ElementSink, ElementSplitStatus, MAX_ELEMENT_NAME_LENGTH,
    encode_score_suffix, pack_score,
};
use super::rdb::Object;
use super::types::{Collection, NamedCollection, RedisConvertible, ValueType};
use super::validity::{self, ValueValidationError};
use crate::elements::{CompactEncoding, CompactState, MAX_LISTPACK_TEXT};

/// Maximum number of members in a listpack-encoded sorted set, corresponding to Redis's
/// `zset-max-listpack-entries`.
const MAX_LISTPACK_MEMBERS: usize =
    CompactState::capacity(ValueType::SortedSet, CompactEncoding::Listpack);

/// A fully decoded sorted set.
#[derive(Clone, Debug, Default)]
pub struct SortedSet {
    /// The buffer of member names that `entries` points into. It may still contain removed members.
    bytes: Vec<u8>,
    /// The members, sorted by score and then by name.
    entries: Vec<Entry>,
    /// Whether Redis would store this set as a skip list because it has ever been too large for a
    /// listpack.
    is_skiplist: bool,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The member's score. Negative zero is normalized to zero so that equal scores also compare
    /// equal in the total order.
    score: f64,
    /// The offset of the member's name in `bytes`.
    start: usize,
    length: usize,
}

impl Entry {
    #[inline]
    fn member(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.start..self.start + self.length]
    }
}

/// The `NX` or `XX` option of `ZADD`, which requires the member to be absent or present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PresenceCondition {
    #[default]
    Any,
    Absent,
    Present,
}

/// The `GT` or `LT` option of `ZADD`, which restricts how an existing member's score may change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ScoreComparison {
    #[default]
    Any,
    Greater,
    Less,
}

/// The conditions under which `ZADD` sets a member's score.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ZaddCondition {
    pub presence: PresenceCondition,
    pub comparison: ScoreComparison,
}

impl ZaddCondition {
    /// Returns whether setting the score `new` is allowed and would change anything. `old` is the
    /// current score, or `None` for a new member.
    pub fn would_change(self, old: Option<f64>, new: f64) -> bool {
        old != Some(new) && self.admits(old, new)
    }

    /// Returns a member's score after adding `by`, or `None` if the condition rejects the update.
    /// `old` is the current score, or `None` for a new member.
    ///
    /// # Errors
    /// Returns [`NotANumber`] if the sum is NaN.
    pub fn increment(self, old: Option<f64>, by: f64) -> Result<Option<f64>, NotANumber> {
        let score = old.map_or(by, |old| old + by);
        if score.is_nan() && self.presence != PresenceCondition::Absent {
            return Err(NotANumber);
        }
        Ok(self.admits(old, score).then_some(score))
    }

    fn admits(self, old: Option<f64>, new: f64) -> bool {
        let is_present = match self.presence {
            PresenceCondition::Any => true,
            PresenceCondition::Absent => old.is_none(),
            PresenceCondition::Present => old.is_some(),
        };
        is_present
            && old.is_none_or(|old| match self.comparison {
                ScoreComparison::Any => true,
                ScoreComparison::Greater => new > old,
                ScoreComparison::Less => new < old,
            })
    }
}

/// The numbers of members that were added and whose scores were updated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScoreChangeCounts {
    pub added: usize,
    pub updated: usize,
}

impl ScoreChangeCounts {
    pub fn total(self) -> usize {
        self.added + self.updated
    }
}

/// The error for an increment that produces NaN, which happens when opposite infinities are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("resulting score is not a number (NaN)")]
pub struct NotANumber;

impl SortedSet {
    /// Returns the number of members.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Iterates over all members and their scores in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], f64)> + ExactSizeIterator {
        self.slice(0..self.len())
    }

    /// Iterates over the members and scores in a range of ranks, which must be in bounds.
    pub fn slice(
        &self,
        places: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&[u8], f64)> + ExactSizeIterator {
        self.entries[places].iter().map(move |entry| (entry.member(&self.bytes), entry.score))
    }

    /// Returns the score of the member at rank `place`, which must be in bounds.
    pub fn score_at(&self, place: usize) -> f64 {
        self.entries[place].score
    }

    /// Returns the rank of each of `members`, or `None` for any that is absent.
    pub fn find_ranks(&self, members: &[&[u8]]) -> Vec<Option<usize>> {
        let mut order: Vec<usize> = (0..members.len()).collect();
        order.sort_unstable_by_key(|index| members[*index]);
        let mut places = vec![None; members.len()];
        for (place, entry) in self.entries.iter().enumerate() {
            let member = entry.member(&self.bytes);
            let first = order.partition_point(|index| members[*index] < member);
            for index in order[first..].iter().take_while(|index| members[**index] == member) {
                places[*index] = Some(place);
            }
        }
        places
    }

    /// Returns the score of each of `members`, or `None` for any that is absent.
    pub fn scores(&self, members: &[&[u8]]) -> Vec<Option<f64>> {
        let places = self.find_ranks(members).into_iter();
        places.map(|place| place.map(|place| self.score_at(place))).collect()
    }

    /// Returns the score of `member`, if it is present.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.iter().find(|(other, _)| *other == member).map(|(_, score)| score)
    }

    /// Returns the range of ranks whose scores fall within `interval`.
    pub fn rank_range_by_score(&self, interval: &Interval<f64>) -> Range<usize> {
        let start = self.entries.partition_point(|entry| interval.starts_after(&entry.score));
        let end = self.entries.partition_point(|entry| !interval.ends_before(&entry.score));
        start..end.max(start)
    }

    /// Returns the range of ranks whose members fall within a lexicographic `interval`. As in
    /// Redis, the result is unspecified unless all members have the same score.
    pub fn rank_range_by_lex(&self, interval: &Interval<&[u8]>) -> Range<usize> {
        let mut members = self.iter().map(|(member, _)| member);
        let start =
            members.position(|member| !interval.starts_after(&member)).unwrap_or(self.len());
        let rest = self.slice(start..self.len());
        start..start + rest.take_while(|(member, _)| !interval.ends_before(member)).count()
    }

    /// Adds or updates each member in turn, skipping those that `condition` rejects.
    pub fn add(&mut self, pairs: &[(&[u8], f64)], condition: ZaddCondition) -> ScoreChangeCounts {
        let members: Vec<&[u8]> = pairs.iter().map(|(member, _)| *member).collect();
        let places = self.find_ranks(&members);
        let mut new: HashMap<&[u8], usize> = HashMap::new();
        let mut changes = ScoreChangeCounts::default();
        for ((member, score), place) in pairs.iter().copied().zip(places) {
            let score = without_sign_of_zero(score);
            let place = place.or_else(|| new.get(member).copied());
            let old = place.map(|place| self.entries[place].score);
            if !condition.would_change(old, score) {
                continue;
            }
            if let Some(place) = place {
                self.entries[place].score = score;
                changes.updated += 1;
            } else {
                // Track new members to detect duplicates, which is unnecessary when there is only
                // one pair.
                if pairs.len() > 1 {
                    new.insert(member, self.len());
                }
                self.push(member, score);
                changes.added += 1;
            }
        }
        if changes.total() > 0 {
            self.sort();
        }
        changes
    }

    /// Adds `by` to a member's score, treating a new member's score as 0. Returns the new score, or
    /// `None` if `condition` rejects the update.
    ///
    /// # Errors
    /// Returns [`NotANumber`] and leaves the set unchanged if the sum is NaN.
    pub fn increment(
        &mut self,
        member: &[u8],
        by: f64,
        condition: ZaddCondition,
    ) -> Result<Option<(f64, ScoreChangeCounts)>, NotANumber> {
        let Some(score) = condition.increment(self.score(member), by)? else { return Ok(None) };
        Ok(Some((score, self.add(&[(member, score)], ZaddCondition::default()))))
    }

    /// Removes the given members and returns how many were present.
    pub fn remove(&mut self, members: &[&[u8]]) -> usize {
        let mut places: Vec<usize> = self.find_ranks(members).into_iter().flatten().collect();
        places.sort_unstable();
        places.dedup();
        let mut place = 0;
        let mut removed = places.iter().peekable();
        self.entries.retain(|_| {
            let is_removed = removed.next_if(|removed| **removed == place).is_some();
            place += 1;
            !is_removed
        });
        places.len()
    }

    /// Removes the members in a range of ranks, which must be in bounds.
    pub fn remove_rank_range(&mut self, places: Range<usize>) {
        self.entries.drain(places);
    }

    fn push(&mut self, member: &[u8], score: f64) {
        let score = without_sign_of_zero(score);
        self.entries.push(Entry { score, start: self.bytes.len(), length: member.len() });
        self.bytes.extend_from_slice(member);
        self.is_skiplist |= self.len() > MAX_LISTPACK_MEMBERS || member.len() > MAX_LISTPACK_TEXT;
    }

    /// Re-sorts the entries, which is fast when they are already nearly sorted.
    fn sort(&mut self) {
        let bytes = &self.bytes;
        self.entries.sort_by(|one, other| {
            let scores = one.score.total_cmp(&other.score);
            scores.then_with(|| one.member(bytes).cmp(other.member(bytes)))
        });
    }
}

fn without_sign_of_zero(score: f64) -> f64 {
    score + 0.0
}

/// Builds a sorted set from member and score pairs, which must not contain duplicate members.
impl<'m> FromIterator<(&'m [u8], f64)> for SortedSet {
    fn from_iter<I: IntoIterator<Item = (&'m [u8], f64)>>(pairs: I) -> SortedSet {
        let mut set = SortedSet::default();
        pairs.into_iter().for_each(|(member, score)| set.push(member, score));
        set.sort();
        set
    }
}

impl Collection for SortedSet {
    const TYPE: ValueType = ValueType::SortedSet;

    fn decode(bytes: &[u8]) -> Option<SortedSet> {
        let mut packed = Entries::try_from_packed(bytes)?;
        let count = packed.len();
        let mut set = SortedSet {
            bytes: Vec::with_capacity(bytes.len()),
            // Cap the capacity at the input length, so that a corrupt count cannot cause a huge
            // allocation.
            entries: Vec::with_capacity(count.min(bytes.len())),
            is_skiplist: !packed.is_compact(),
        };
        packed.by_ref().for_each(|(member, score)| set.push(member, score));
        (packed.rest.is_empty() && set.len() == count).then_some(set)
    }

    fn encode(&self, into: &mut Vec<u8>) {
        packed::write_header(into, !self.is_skiplist, self.len());
        self.iter().for_each(|(member, score)| packed::write_entry(into, member, score));
    }

    fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn compact(&self) -> Option<CompactState> {
        CompactState::new(CompactEncoding::Listpack, 0).filter(|_| !self.is_skiplist)
    }

    fn into_compact(self, _: CompactEncoding) -> SortedSet {
        SortedSet { is_skiplist: false, ..self }
    }

    fn scatter(&self, put: &mut ElementSink<'_>) -> ElementSplitStatus {
        if !self.iter().all(|(member, _)| member.len() <= MAX_ELEMENT_NAME_LENGTH) {
            return ElementSplitStatus::No;
        }
        for (member, score) in self.iter() {
            put(CollectionPart::Names, &elements::encode_name_suffix(member), &pack_score(score));
            put(CollectionPart::Scores, &encode_score_suffix(score, member), &[]);
        }
        ElementSplitStatus::Yes
    }

    fn gather(elements: &mut dyn Iterator<Item = Element>) -> Option<SortedSet> {
        let mut set = SortedSet { is_skiplist: true, ..SortedSet::default() };
        for element in elements {
            let score = elements::unpack_score(element.value.as_slice().try_into().ok()?);
            set.push(elements::decode_name_suffix(element.suffix()), score);
        }
        set.sort();
        Some(set)
    }
}

impl NamedCollection for SortedSet {
    type Content = [u8; 8];

    const BY_CONTENT: Option<CollectionPart> = Some(CollectionPart::Scores);

    fn content(value: &[u8]) -> Option<[u8; 8]> {
        value.try_into().ok()
    }

    fn find_packed<R>(
        packed: &[u8],
        name: &[u8],
        _: UnixMillis,
        take: impl FnOnce(Option<&[u8]>) -> R,
    ) -> R {
        let score = Entries::from_packed(packed).score(name).map(pack_score);
        take(score.as_ref().map(<[u8; 8]>::as_slice))
    }

    fn remove_named(&mut self, names: &[&[u8]]) -> usize {
        self.remove(names)
    }

    fn replace(&mut self, names: &[&[u8]], new: &SortedSet) {
        self.remove(names);
        let pairs: Vec<(&[u8], f64)> = new.iter().collect();
        self.add(&pairs, ZaddCondition::default());
    }
}

impl RedisConvertible for SortedSet {
    fn encoding(&self) -> &'static str {
        if self.is_skiplist { "skiplist" } else { "listpack" }
    }

    fn into_object(self) -> Object {
        Object::SortedSet(self.iter().map(|(member, score)| (member.to_vec(), score)).collect())
    }

    fn from_object(object: Object) -> Option<SortedSet> {
        let Object::SortedSet(entries) = object else { return None };
        let pairs: Vec<(&[u8], f64)> =
            entries.iter().map(|(member, score)| (member.as_slice(), *score)).collect();
        let mut set = SortedSet::default();
        set.add(&pairs, ZaddCondition::default());
        Some(set)
    }

    fn admit(self) -> Result<SortedSet, ValueValidationError> {
        validity::check_scores(self.iter().map(|(_, score)| score))?;
        validity::check_unique_names(self.iter().map(|(member, _)| member))?;
        let has_order = self.entries.is_sorted_by(|one, next| {
            let members = (one.member(&self.bytes), next.member(&self.bytes));
            one.score < next.score || (one.score == next.score && members.0 < members.1)
        });
        validity::ensure_valid(has_order, ValueValidationError::Malformed).map(|()| self)
    }
}
