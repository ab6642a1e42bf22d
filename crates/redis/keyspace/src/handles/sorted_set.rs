//! The handle through which commands read and modify a sorted set. [`GeoSet`] reads a set whose
//! scores encode geographic coordinates.

mod area;
mod moves;
mod span;

use std::ops::Range;

use aryavarth_resp::{Args, Reply};
use aryavarth_settings::KeyEvents;
use aryavarth_types::elements::{
    CollectionPart, decode_score_suffix, encode_name_suffix, unpack_score,
};
use aryavarth_types::list;
use aryavarth_types::sorted_set::{Entries, ScoreChangeCounts, SortedSet, ZaddCondition};
use aryavarth_types::types::ValueType;

pub use self::area::GeoSet;
pub use self::moves::MembersToMove;
pub use self::span::{Direction, MemberRange, MemberSlice};
use super::changes::ChangeCommands;
use super::collections::{CollectionLookup, MALFORMED};
use super::draws::SampleWithReplacement;
use super::page::{PageRequest, ScanPaging};
use super::ranked::{LargeSortedSet, RankLookup};
use super::selection::ElementSelector;
use crate::Context;
use crate::error::{CommandError, CommandResult};

/// A handle to the sorted set at a key, which may not exist.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect; use [`write_atomically`](Context::write_atomically) to make
/// several writes atomic. Removing the last member removes the key and its deadline. Methods
/// without an `event` parameter publish the keyspace event of the equivalent Redis command.
pub struct SortedSetHandle<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
    pub(super) key: &'h [u8],
}

/// A member with its score.
pub type ScoredMember = (Vec<u8>, f64);

/// Selects the members to remove from a sorted set, either by name or by range.
#[derive(Clone, Copy)]
pub enum MembersToRemove<'a> {
    Named(Args<'a>),
    In(MemberRange<'a>),
}

/// One end of a sorted set: either the lowest or the highest scores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScoreEnd {
    Min,
    Max,
}

impl ScoreEnd {
    /// Returns the rank range of up to `count` members at this end of a set of `length` members.
    fn rank_range(self, count: usize, length: usize) -> Range<usize> {
        let count = count.min(length);
        match self {
            ScoreEnd::Min => 0..count,
            ScoreEnd::Max => length - count..length,
        }
    }

    /// Returns the keyspace event for popping members from this end.
    fn event(self) -> &'static str {
        match self {
            ScoreEnd::Min => "zpopmin",
            ScoreEnd::Max => "zpopmax",
        }
    }
}

/// Methods that read a sorted set.
impl SortedSetHandle<'_, '_, '_> {
    /// Returns the number of members, or 0 if the set does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        self.cx
            .collections()
            .length::<SortedSet>(self.key, |packed| Entries::from_packed(packed).len())
    }

    pub fn score(&mut self, member: &[u8]) -> Result<Option<f64>, CommandError> {
        let score = self.cx.partial_collections().with_element::<SortedSet, _>(
            self.key,
            member,
            |score| score.map(|score| score.try_into().map(unpack_score)).transpose(),
        )?;
        score.map_err(|_| MALFORMED)
    }

    /// Returns a copy of part of the set that includes every existing member in `needed`.
    pub fn load_members(&mut self, needed: ElementSelector<'_>) -> Result<SortedSet, CommandError> {
        self.cx.partial_collections().read_selection(self.key, needed)
    }

    /// Returns the zero-based rank and the score of `member`.
    pub fn rank(
        &mut self,
        member: &[u8],
        direction: Direction,
    ) -> Result<Option<(usize, f64)>, CommandError> {
        let found =
            self.cx.collections().find_collection(self.key, ValueType::SortedSet, |entry| {
                let entries = Entries::from_packed(entry.value);
                let length = entries.len();
                let found = entries.enumerate().find(|(_, (other, _))| *other == member);
                (length, found.map(|(rank, (_, score))| (rank, score)))
            })?;
        let (length, found) = match found {
            CollectionLookup::Missing => return Ok(None),
            CollectionLookup::Small(found) => found,
            CollectionLookup::Large(root) => {
                let mut set = LargeSortedSet::open(self.cx, root);
                (set.count()?, set.rank_and_score(member)?)
            }
        };
        Ok(found.map(|(rank, score)| match direction {
            Direction::Forward => (rank, score),
            // Saturate, because a set that is being restored may still be missing elements.
            Direction::Reverse => (length.saturating_sub(rank + 1), score),
        }))
    }

    /// Returns the number of members within `span`.
    pub fn count(&mut self, span: &MemberRange<'_>) -> Result<usize, CommandError> {
        let found =
            self.cx.collections().find_collection(self.key, ValueType::SortedSet, |entry| {
                let entries = Entries::from_packed(entry.value);
                match span {
                    MemberRange::Ranks(start, stop) => {
                        list::resolve_range(*start, *stop, entries.len()).len()
                    }
                    MemberRange::Scores(scores) => {
                        entries.filter(|(_, score)| scores.contains(score)).count()
                    }
                    MemberRange::Members(names) => {
                        entries.filter(|(name, _)| names.contains(name)).count()
                    }
                }
            })?;
        match found {
            CollectionLookup::Missing => Ok(0),
            CollectionLookup::Small(count) => Ok(count),
            CollectionLookup::Large(root) => {
                Ok(span.rank_range(&mut LargeSortedSet::open(self.cx, root))?.len())
            }
        }
    }

    /// Replies with the members in `slice`. `header` starts the reply given the member count, and
    /// `show` writes each member.
    pub fn reply_with_slice(
        &mut self,
        slice: &MemberSlice<'_>,
        reply: &mut Reply<'_>,
        header: impl Fn(usize, &mut Reply<'_>),
        show: impl Fn((&[u8], f64), &mut Reply<'_>),
    ) -> CommandResult {
        let mut set = match self.cx.collections().find_decoded::<SortedSet>(self.key)? {
            CollectionLookup::Missing => SortedSet::default(),
            CollectionLookup::Small(stored) => stored.value,
            CollectionLookup::Large(root) => {
                let mut set = LargeSortedSet::open(self.cx, root);
                let places = slice.rank_range(&mut set)?;
                header(places.len(), reply);
                let first = match slice.direction {
                    Direction::Forward => list::ListEnd::Left,
                    Direction::Reverse => list::ListEnd::Right,
                };
                let mut key = Vec::new();
                return set.elements.for_each_in_range(
                    CollectionPart::Scores,
                    places,
                    first,
                    |element| {
                        let (score, member) =
                            decode_score_suffix(element.assemble_key_and_value(&mut key).suffix())
                                .ok_or(MALFORMED)?;
                        show((member, score), reply);
                        Ok(())
                    },
                );
            }
        };
        let places = slice.rank_range(&mut set)?;
        header(places.len(), reply);
        let members = set.slice(places);
        match slice.direction {
            Direction::Forward => members.for_each(|member| show(member, reply)),
            Direction::Reverse => members.rev().for_each(|member| show(member, reply)),
        }
        Ok(())
    }

    /// Returns a copy of the members selected by `slice`.
    pub fn slice(&mut self, slice: &MemberSlice<'_>) -> Result<SortedSet, CommandError> {
        let (set, places) = self
            .cx
            .partial_collections()
            .select_rank_range(self.key, |set| slice.rank_range(set))?;
        Ok(set.value.slice(places).collect())
    }

    /// Samples `count` random members with replacement.
    pub fn sample_with_replacement(
        &mut self,
        count: usize,
    ) -> Result<(SortedSet, SampleWithReplacement), CommandError> {
        SampleWithReplacement::sample(self.cx, self.key, count)
    }

    /// Calls `take` with at least the members needed for one `ZSCAN` page, or returns `None` if the
    /// key does not exist. If `take` is called twice, its last result is returned.
    pub fn with_scan_page<R>(
        &mut self,
        request: PageRequest,
        mut take: impl FnMut(Entries<'_>, ScanPaging) -> R,
    ) -> Result<Option<R>, CommandError> {
        let take = |packed: &[u8], extent: ScanPaging| {
            let entries = Entries::from_packed(packed);
            let extent = if entries.is_compact() { extent } else { ScanPaging::Pages };
            take(entries, extent)
        };
        self.cx.partial_collections().with_packed_scan_page::<SortedSet, _>(self.key, request, take)
    }
}

/// Methods that modify a sorted set.
impl SortedSetHandle<'_, '_, '_> {
    /// Adds members or updates their scores, subject to `condition`.
    pub fn add(
        &mut self,
        members: &[(&[u8], f64)],
        condition: ZaddCondition,
    ) -> Result<ScoreChangeCounts, CommandError> {
        let names = members.iter().map(|(member, _)| *member);
        let mut stored =
            self.cx.partial_collections().select_named::<SortedSet>(self.key, names)?;
        let changes = stored.add(members, condition);
        if changes.total() > 0 {
            let change = ChangeCommands::partial_update(self.cx, self.key, |it| {
                let names: Vec<&[u8]> = members.iter().map(|(member, _)| *member).collect();
                it.set_scores(stored.scores(&names));
            });
            self.cx.partial_collections().save_named(
                self.key,
                &stored,
                change,
                (KeyEvents::SORTED_SET, "zadd"),
            )?;
        }
        Ok(changes)
    }

    /// Adds `by` to a member's score and returns the new score, or `None` if `condition` does not
    /// hold.
    ///
    /// # Errors
    /// Fails if the new score would be NaN.
    pub fn increment(
        &mut self,
        member: &[u8],
        by: f64,
        condition: ZaddCondition,
    ) -> Result<Option<f64>, CommandError> {
        let mut stored = self
            .cx
            .partial_collections()
            .select_named::<SortedSet>(self.key, std::iter::once(member))?;
        let done = stored.increment(member, by, condition).map_err(CommandError::from_reason)?;
        let Some((score, changes)) = done else { return Ok(None) };
        if changes.total() > 0 {
            let event = (KeyEvents::SORTED_SET, "zincr");
            let change = ChangeCommands::partial_update(self.cx, self.key, |it| {
                it.set_scores([(member, score)])
            });
            self.cx.partial_collections().save_named(self.key, &stored, change, event)?;
        }
        Ok(Some(score))
    }

    /// Removes the selected members, and returns how many were removed.
    pub fn remove(&mut self, members: MembersToRemove<'_>) -> Result<usize, CommandError> {
        match members {
            MembersToRemove::Named(names) => self.remove_named(names),
            MembersToRemove::In(span) => self.remove_span(&span),
        }
    }

    fn remove_named(&mut self, members: Args<'_>) -> Result<usize, CommandError> {
        let mut stored =
            self.cx.partial_collections().select_named::<SortedSet>(self.key, members.iter())?;
        let removed = stored.remove(members.iter());
        if removed > 0 {
            let event = (KeyEvents::SORTED_SET, "zrem");
            let change = ChangeCommands::partial_update(self.cx, self.key, |it| {
                it.remove_scores(members.iter())
            });
            self.cx.partial_collections().save_named(self.key, &stored, change, event)?;
        }
        Ok(removed)
    }

    fn remove_span(&mut self, span: &MemberRange<'_>) -> Result<usize, CommandError> {
        let event = match span {
            MemberRange::Ranks(..) => "zremrangebyrank",
            MemberRange::Scores(_) => "zremrangebyscore",
            MemberRange::Members(_) => "zremrangebylex",
        };
        self.remove_rank_range(|set| span.rank_range(set), event, |_, _| ())
    }

    /// Pops up to `count` members from the given end and returns them, outermost first. Returns
    /// `None` if the set does not exist.
    pub fn pop(
        &mut self,
        end: ScoreEnd,
        count: usize,
    ) -> Result<Option<Vec<ScoredMember>>, CommandError> {
        let mut length = 0;
        let mut members = Vec::new();
        let places = |set: &mut dyn RankLookup| {
            length = set.count()?;
            Ok(end.rank_range(count, length))
        };
        self.remove_rank_range(places, end.event(), |member, score| {
            members.push((member.to_vec(), score))
        })?;
        if end == ScoreEnd::Max {
            members.reverse();
        }
        Ok((length > 0).then_some(members))
    }

    /// Removes the members in a rank range, passing them to `show` in ascending order. Returns the
    /// number removed.
    fn remove_rank_range(
        &mut self,
        places: impl FnOnce(&mut dyn RankLookup) -> Result<Range<usize>, CommandError>,
        event: &'static str,
        mut show: impl FnMut(&[u8], f64),
    ) -> Result<usize, CommandError> {
        let cx = &mut *self.cx;
        let key = self.key;
        let event = (KeyEvents::SORTED_SET, event);
        let (found, places) = cx.partial_collections().find_rank_range(key, places)?;
        if places.is_empty() {
            return Ok(0);
        }
        if let (&CollectionLookup::Large(root), 1) = (&found, places.len()) {
            // Fast path for popping a single member, which is common when the set is used as a
            // queue.
            let element = LargeSortedSet::open(cx, root).member_at_rank(places.start)?;
            let (score, member) = decode_score_suffix(element.suffix()).ok_or(MALFORMED)?;
            show(member, score);
            cx.batch_limits().check_elements(4, 2 * (member.len() + key.len()))?;
            ChangeCommands::partial_update(cx, key, |it| it.remove_scores([member]))
                .record_writes(cx, |cx| {
                    let mut elements = LargeSortedSet::open(cx, root).elements;
                    elements.remove(CollectionPart::Scores, element.suffix())?;
                    elements.remove(CollectionPart::Names, &encode_name_suffix(member))?;
                    cx.collections().finish_update::<SortedSet>(key, root.id, event)
                })?;
            return Ok(1);
        }
        let (mut stored, places) = cx.partial_collections().load_rank_range(found, places)?;
        let members = || stored.value.slice(places.clone());
        members().for_each(|(member, score)| show(member, score));
        let change = ChangeCommands::partial_update(cx, key, |it| {
            it.remove_scores(members().map(|(member, _)| member))
        });
        stored.value.remove_rank_range(places.clone());
        cx.partial_collections().save(key, &stored, change, event).map(|()| places.len())
    }

    /// Overwrites the key with `set`, regardless of the type that it held before.
    pub fn replace(&mut self, set: &SortedSet, event: &'static str) -> CommandResult {
        self.cx.collections().replace(self.key, set, (KeyEvents::SORTED_SET, event))
    }
}
