//! The handle through which commands read and modify a sorted set. [`Points`] reads a set whose
//! scores encode geographic coordinates.

mod area;
mod moves;
mod span;

use std::ops::Range;

use aryavarth_resp::{Args, Reply};
use aryavarth_settings::KeyEvents;
use aryavarth_types::elements::{Part, name_suffix, score_and_member, unpack_score};
use aryavarth_types::list;
use aryavarth_types::sorted_set::{Changes, Condition, Entries, SortedSet};
use aryavarth_types::types::ValueType;

pub use self::area::Points;
pub use self::moves::Moved;
pub use self::span::{Direction, Slice, Span};
use super::changes::Change;
use super::collections::{Found, MALFORMED};
use super::draws::Draws;
use super::page::{Extent, PageRequest};
use super::ranked::{LargeSortedSet, Ranked};
use super::selection::Needed;
use crate::Context;
use crate::error::{CommandError, CommandResult};

/// A handle to the sorted set at a key, which may not exist.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect; use [`write_together`](Context::write_together) to make several
/// writes atomic. Removing the last member removes the key and its deadline. Methods without an
/// `event` parameter publish the keyspace event of the equivalent Redis command.
pub struct SortedSetAt<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
    pub(super) key: &'h [u8],
}

/// A member with its score.
pub type Scored = (Vec<u8>, f64);

/// Selects the members to remove from a sorted set, either by name or by range.
#[derive(Clone, Copy)]
pub enum Members<'a> {
    Named(Args<'a>),
    In(Span<'a>),
}

/// One end of a sorted set: either the lowest or the highest scores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Min,
    Max,
}

impl End {
    /// Returns the rank range of up to `count` members at this end of a set of `length` members.
    fn places(self, count: usize, length: usize) -> Range<usize> {
        let count = count.min(length);
        match self {
            End::Min => 0..count,
            End::Max => length - count..length,
        }
    }

    /// Returns the keyspace event for popping members from this end.
    fn event(self) -> &'static str {
        match self {
            End::Min => "zpopmin",
            End::Max => "zpopmax",
        }
    }
}

/// Methods that read a sorted set.
impl SortedSetAt<'_, '_, '_> {
    /// Returns the number of members, or 0 if the set does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        self.cx.collections().length::<SortedSet>(self.key, |packed| Entries::of(packed).len())
    }

    pub fn score(&mut self, member: &[u8]) -> Result<Option<f64>, CommandError> {
        let score =
            self.cx.selections().named_element::<SortedSet, _>(self.key, member, |score| {
                score.map(|score| score.try_into().map(unpack_score)).transpose()
            })?;
        score.map_err(|_| MALFORMED)
    }

    /// Returns a copy of part of the set that includes every existing member in `needed`.
    pub fn view(&mut self, needed: Needed<'_>) -> Result<SortedSet, CommandError> {
        self.cx.selections().read_selection(self.key, needed)
    }

    /// Returns the zero-based rank and the score of `member`.
    pub fn rank(
        &mut self,
        member: &[u8],
        direction: Direction,
    ) -> Result<Option<(usize, f64)>, CommandError> {
        let found =
            self.cx.collections().find_collection(self.key, ValueType::SortedSet, |entry| {
                let entries = Entries::of(entry.value);
                let length = entries.len();
                let found = entries.enumerate().find(|(_, (other, _))| *other == member);
                (length, found.map(|(rank, (_, score))| (rank, score)))
            })?;
        let (length, found) = match found {
            Found::Missing => return Ok(None),
            Found::Small(found) => found,
            Found::Large(root) => {
                let mut set = LargeSortedSet::of(self.cx, root);
                (set.count()?, set.place_of(member)?)
            }
        };
        Ok(found.map(|(rank, score)| match direction {
            Direction::Forward => (rank, score),
            // Saturate, because a set that is being restored may still be missing elements.
            Direction::Reverse => (length.saturating_sub(rank + 1), score),
        }))
    }

    /// Returns the number of members within `span`.
    pub fn count(&mut self, span: &Span<'_>) -> Result<usize, CommandError> {
        let found =
            self.cx.collections().find_collection(self.key, ValueType::SortedSet, |entry| {
                let entries = Entries::of(entry.value);
                match span {
                    Span::Ranks(start, stop) => list::resolve(*start, *stop, entries.len()).len(),
                    Span::Scores(scores) => {
                        entries.filter(|(_, score)| scores.contains(score)).count()
                    }
                    Span::Members(names) => {
                        entries.filter(|(name, _)| names.contains(name)).count()
                    }
                }
            })?;
        match found {
            Found::Missing => Ok(0),
            Found::Small(count) => Ok(count),
            Found::Large(root) => Ok(span.places(&mut LargeSortedSet::of(self.cx, root))?.len()),
        }
    }

    /// Replies with the members in `slice`. `header` starts the reply given the member count, and
    /// `show` writes each member.
    pub fn show(
        &mut self,
        slice: &Slice<'_>,
        reply: &mut Reply<'_>,
        header: impl Fn(usize, &mut Reply<'_>),
        show: impl Fn((&[u8], f64), &mut Reply<'_>),
    ) -> CommandResult {
        let mut set = match self.cx.collections().find_decoded::<SortedSet>(self.key)? {
            Found::Missing => SortedSet::default(),
            Found::Small(stored) => stored.value,
            Found::Large(root) => {
                let mut set = LargeSortedSet::of(self.cx, root);
                let places = slice.places(&mut set)?;
                header(places.len(), reply);
                let first = match slice.direction {
                    Direction::Forward => list::End::Left,
                    Direction::Reverse => list::End::Right,
                };
                let mut key = Vec::new();
                return set.elements.each_at(Part::Scores, places, first, |element| {
                    let (score, member) =
                        score_and_member(element.with_key(&mut key).suffix()).ok_or(MALFORMED)?;
                    show((member, score), reply);
                    Ok(())
                });
            }
        };
        let places = slice.places(&mut set)?;
        header(places.len(), reply);
        let members = set.slice(places);
        match slice.direction {
            Direction::Forward => members.for_each(|member| show(member, reply)),
            Direction::Reverse => members.rev().for_each(|member| show(member, reply)),
        }
        Ok(())
    }

    /// Returns a copy of the members selected by `slice`.
    pub fn slice(&mut self, slice: &Slice<'_>) -> Result<SortedSet, CommandError> {
        let (set, places) =
            self.cx.selections().select_places(self.key, |set| slice.places(set))?;
        Ok(set.value.slice(places).collect())
    }

    /// Samples `count` random members with replacement.
    pub fn draw(&mut self, count: usize) -> Result<(SortedSet, Draws), CommandError> {
        Draws::of(self.cx, self.key, count)
    }

    /// Calls `take` with at least the members needed for one `ZSCAN` page, or returns `None` if the
    /// key does not exist. If `take` is called twice, its last result is returned.
    pub fn page<R>(
        &mut self,
        request: PageRequest,
        mut take: impl FnMut(Entries<'_>, Extent) -> R,
    ) -> Result<Option<R>, CommandError> {
        let take = |packed: &[u8], extent: Extent| {
            let entries = Entries::of(packed);
            let extent = if entries.is_compact() { extent } else { Extent::Pages };
            take(entries, extent)
        };
        self.cx.selections().packed_page::<SortedSet, _>(self.key, request, take)
    }
}

/// Methods that modify a sorted set.
impl SortedSetAt<'_, '_, '_> {
    /// Adds members or updates their scores, subject to `condition`.
    pub fn add(
        &mut self,
        members: &[(&[u8], f64)],
        condition: Condition,
    ) -> Result<Changes, CommandError> {
        let names = members.iter().map(|(member, _)| *member);
        let mut stored = self.cx.selections().select_named::<SortedSet>(self.key, names)?;
        let changes = stored.add(members, condition);
        if changes.total() > 0 {
            let change = Change::partial(self.cx, self.key, |it| {
                let names: Vec<&[u8]> = members.iter().map(|(member, _)| *member).collect();
                it.set_scores(stored.scores(&names));
            });
            self.cx.selections().save_named(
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
        condition: Condition,
    ) -> Result<Option<f64>, CommandError> {
        let mut stored =
            self.cx.selections().select_named::<SortedSet>(self.key, std::iter::once(member))?;
        let done = stored.increment(member, by, condition).map_err(CommandError::because)?;
        let Some((score, changes)) = done else { return Ok(None) };
        if changes.total() > 0 {
            let event = (KeyEvents::SORTED_SET, "zincr");
            let change = Change::partial(self.cx, self.key, |it| it.set_scores([(member, score)]));
            self.cx.selections().save_named(self.key, &stored, change, event)?;
        }
        Ok(Some(score))
    }

    /// Removes the selected members, and returns how many were removed.
    pub fn remove(&mut self, members: Members<'_>) -> Result<usize, CommandError> {
        match members {
            Members::Named(names) => self.remove_named(names),
            Members::In(span) => self.remove_span(&span),
        }
    }

    fn remove_named(&mut self, members: Args<'_>) -> Result<usize, CommandError> {
        let mut stored =
            self.cx.selections().select_named::<SortedSet>(self.key, members.iter())?;
        let removed = stored.remove(members.iter());
        if removed > 0 {
            let event = (KeyEvents::SORTED_SET, "zrem");
            let change = Change::partial(self.cx, self.key, |it| it.remove_scores(members.iter()));
            self.cx.selections().save_named(self.key, &stored, change, event)?;
        }
        Ok(removed)
    }

    fn remove_span(&mut self, span: &Span<'_>) -> Result<usize, CommandError> {
        let event = match span {
            Span::Ranks(..) => "zremrangebyrank",
            Span::Scores(_) => "zremrangebyscore",
            Span::Members(_) => "zremrangebylex",
        };
        self.remove_places(|set| span.places(set), event, |_, _| ())
    }

    /// Pops up to `count` members from the given end and returns them, outermost first. Returns
    /// `None` if the set does not exist.
    pub fn pop(&mut self, end: End, count: usize) -> Result<Option<Vec<Scored>>, CommandError> {
        let mut length = 0;
        let mut members = Vec::new();
        let places = |set: &mut dyn Ranked| {
            length = set.count()?;
            Ok(end.places(count, length))
        };
        self.remove_places(places, end.event(), |member, score| {
            members.push((member.to_vec(), score))
        })?;
        if end == End::Max {
            members.reverse();
        }
        Ok((length > 0).then_some(members))
    }

    /// Removes the members in a rank range, passing them to `show` in ascending order. Returns the
    /// number removed.
    fn remove_places(
        &mut self,
        places: impl FnOnce(&mut dyn Ranked) -> Result<Range<usize>, CommandError>,
        event: &'static str,
        mut show: impl FnMut(&[u8], f64),
    ) -> Result<usize, CommandError> {
        let cx = &mut *self.cx;
        let key = self.key;
        let event = (KeyEvents::SORTED_SET, event);
        let (found, places) = cx.selections().find_places(key, places)?;
        if places.is_empty() {
            return Ok(0);
        }
        if let (&Found::Large(root), 1) = (&found, places.len()) {
            // Fast path for popping a single member, which is common when the set is used as a
            // queue.
            let element = LargeSortedSet::of(cx, root).member_at(places.start)?;
            let (score, member) = score_and_member(element.suffix()).ok_or(MALFORMED)?;
            show(member, score);
            cx.limits().check_elements(4, 2 * (member.len() + key.len()))?;
            Change::partial(cx, key, |it| it.remove_scores([member])).write(cx, |cx| {
                let mut elements = LargeSortedSet::of(cx, root).elements;
                elements.remove(Part::Scores, element.suffix())?;
                elements.remove(Part::Names, &name_suffix(member))?;
                cx.collections().changed::<SortedSet>(key, root.id, event)
            })?;
            return Ok(1);
        }
        let (mut stored, places) = cx.selections().select_found(found, places)?;
        let members = || stored.value.slice(places.clone());
        members().for_each(|(member, score)| show(member, score));
        let change =
            Change::partial(cx, key, |it| it.remove_scores(members().map(|(member, _)| member)));
        stored.value.remove_places(places.clone());
        cx.selections().save(key, &stored, change, event).map(|()| places.len())
    }

    /// Overwrites the key with `set`, regardless of the type that it held before.
    pub fn replace(&mut self, set: &SortedSet, event: &'static str) -> CommandResult {
        self.cx.collections().replace(self.key, set, (KeyEvents::SORTED_SET, event))
    }
}
