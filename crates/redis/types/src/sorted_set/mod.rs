//! The sorted set type, whose members are ordered by score and then lexicographically.
//!
//! ```text
//!  form 1 byte │ count │ score f64 │ length │ member │ score f64 │ length │ member │ …
//! ```
//!
//! Commands search and edit [the packed bytes](crate::map). A [`SortedSet`] is a fully decoded
//! value, such as the result of `ZUNION` or a set that is being converted to another format.

pub mod combine;
pub mod interval;
mod map;
mod packed;

#[cfg(test)]
mod tests;

pub use self::map::{ScoreTable, remove_packed_range};
pub use self::packed::{Entries, write_entry, write_header};
use super::elements::{
    self, CollectionPart, Element, ElementSink, ElementSplitStatus, MAX_ELEMENT_NAME_LENGTH,
    encode_score_suffix, pack_score,
};
use super::rdb::Object;
use super::types::{Collection, RedisConvertible, ValueType};
use super::validity::{self, ValueValidationError};
use crate::elements::{CompactEncoding, CompactEncodingState, MAX_LISTPACK_TEXT};

/// Maximum number of members in a listpack-encoded sorted set, corresponding to Redis's
/// `zset-max-listpack-entries`.
const MAX_LISTPACK_MEMBERS: usize =
    CompactEncodingState::capacity(ValueType::SortedSet, CompactEncoding::Listpack);

/// A fully decoded sorted set.
#[derive(Clone, Debug, Default)]
pub struct SortedSet {
    /// The buffer of member names that `entries` points into. It may still contain removed members.
    bytes: Vec<u8>,
    /// The members, sorted by score and then by name.
    entries: Vec<Entry>,
    /// Whether Redis would store this set as a skip list. This becomes true when the set outgrows a
    /// listpack, and stays true even if it shrinks again.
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

impl PresenceCondition {
    /// Returns whether the condition holds for a member that does or does not exist.
    pub fn admits(self, exists: bool) -> bool {
        match self {
            PresenceCondition::Any => true,
            PresenceCondition::Absent => !exists,
            PresenceCondition::Present => exists,
        }
    }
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
    pub fn incremented_score(self, old: Option<f64>, by: f64) -> Result<Option<f64>, NotANumber> {
        let score = old.map_or(by, |old| old + by);
        if score.is_nan() && self.presence != PresenceCondition::Absent {
            return Err(NotANumber);
        }
        Ok(self.admits(old, score).then_some(score))
    }

    fn admits(self, old: Option<f64>, new: f64) -> bool {
        self.presence.admits(old.is_some())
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
        self.entries.iter().map(|entry| (entry.member(&self.bytes), entry.score))
    }

    /// Returns the score of `member`, if it is present.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.iter().find(|(other, _)| *other == member).map(|(_, score)| score)
    }

    /// Appends a member without sorting, so the caller must supply members in ascending order.
    pub fn push(&mut self, member: &[u8], score: f64) {
        let score = without_sign_of_zero(score);
        self.entries.push(Entry { score, start: self.bytes.len(), length: member.len() });
        self.bytes.extend_from_slice(member);
        self.is_skiplist |= needs_skiplist(self.len(), member);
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

/// Returns whether Redis converts a listpack to a skip list when adding `member` gives it `count`
/// members.
fn needs_skiplist(count: usize, member: &[u8]) -> bool {
    count > MAX_LISTPACK_MEMBERS || member.len() > MAX_LISTPACK_TEXT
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
        write_header(into, !self.is_skiplist, self.len());
        self.iter().for_each(|(member, score)| write_entry(into, member, score));
    }

    fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn compact(&self) -> Option<CompactEncodingState> {
        CompactEncodingState::new(CompactEncoding::Listpack, 0).filter(|_| !self.is_skiplist)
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

impl RedisConvertible for SortedSet {
    fn encoding(&self) -> &'static str {
        if self.is_skiplist { "skiplist" } else { "listpack" }
    }

    fn into_object(self) -> Object {
        Object::SortedSet(self.iter().map(|(member, score)| (member.to_vec(), score)).collect())
    }

    fn from_object(object: Object) -> Option<SortedSet> {
        let Object::SortedSet(entries) = object else { return None };
        Some(entries.iter().map(|(member, score)| (member.as_slice(), *score)).collect())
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
