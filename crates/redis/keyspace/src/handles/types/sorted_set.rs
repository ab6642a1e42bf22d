//! The handle through which commands read and modify a sorted set. [`GeoSet`] reads a set whose
//! scores encode geographic coordinates.

mod area;
mod moves;
mod span;
mod suggestions;

use std::ops::Range;

use aryavarth_resp::{Args, Reply};
use aryavarth_settings::KeyEvents;
use aryavarth_types::list::ListEnd;
use aryavarth_types::sorted_set::{Entries, ScoreChangeCounts, SortedSet, ZaddCondition};

pub use self::area::{GeoMatch, GeoSet};
pub use self::moves::MembersToMove;
pub use self::span::{Direction, MemberRange, MemberSlice};
pub use self::suggestions::{Completion, SuggestionUpdate};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::changes;
use crate::handles::draws::SampleWithReplacement;
use crate::handles::map::{CollectionMap, MapView, Sample};
use crate::handles::page::{PageRequest, ScanPaging};

/// A handle to the sorted set at a key, which may not exist.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect; use [`write_atomically`](Context::write_atomically) to make
/// several writes atomic. Removing the last member removes the key and its deadline. Methods
/// without an `event` parameter publish the keyspace event of the equivalent Redis command.
pub struct SortedSetHandle<'h, 'c, 's> {
    pub(in crate::handles) cx: &'h mut Context<'c, 's>,
    pub(in crate::handles) key: &'h [u8],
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
        let end = if self == ScoreEnd::Min { ListEnd::Left } else { ListEnd::Right };
        end.outermost_ranks(count, length)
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
        MapView::<SortedSet>::read(self.cx, self.key, |set| set.len())
    }

    pub fn score(&mut self, member: &[u8]) -> Result<Option<f64>, CommandError> {
        MapView::<SortedSet>::read(self.cx, self.key, |set| set.get(member, |score| score))
    }

    /// Returns the score of each of `members`, or `None` for any that is absent.
    pub fn scores(&mut self, members: &[&[u8]]) -> Result<Vec<Option<f64>>, CommandError> {
        MapView::<SortedSet>::read_for_names(self.cx, self.key, members.len(), |set| {
            let mut scores = Vec::with_capacity(members.len());
            set.get_each(members.iter().copied(), |score| scores.push(score))?;
            Ok(scores)
        })
    }

    /// Returns the zero-based rank and the score of `member`.
    pub fn rank(
        &mut self,
        member: &[u8],
        direction: Direction,
    ) -> Result<Option<(usize, f64)>, CommandError> {
        MapView::<SortedSet>::read(self.cx, self.key, |set| {
            let Some((rank, score)) = set.rank(member)? else { return Ok(None) };
            Ok(Some(match direction {
                Direction::Forward => (rank, score),
                // Saturate, because a set that is being restored may still be missing elements.
                Direction::Reverse => (set.len()?.saturating_sub(rank + 1), score),
            }))
        })
    }

    /// Returns the number of members within `span`.
    pub fn count(&mut self, span: &MemberRange<'_>) -> Result<usize, CommandError> {
        MapView::<SortedSet>::read(self.cx, self.key, |set| Ok(span.rank_range(set)?.len()))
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
        let from = match slice.direction {
            Direction::Forward => ListEnd::Left,
            Direction::Reverse => ListEnd::Right,
        };
        MapView::<SortedSet>::reply(self.cx, self.key, reply, |set, reply| {
            let ranks = slice.rank_range(set)?;
            header(ranks.len(), reply);
            set.range(ranks, from, |member, score| show((member, score), reply))
        })
    }

    /// Returns a copy of the members selected by `slice`.
    pub fn slice(&mut self, slice: &MemberSlice<'_>) -> Result<SortedSet, CommandError> {
        MapView::<SortedSet>::read_copying(self.cx, self.key, |set| {
            let ranks = slice.rank_range(set)?;
            let mut members = SortedSet::default();
            set.range(ranks, ListEnd::Left, |member, score| members.push(member, score))?;
            Ok(members)
        })
    }

    /// Returns up to `count` distinct members, chosen at random.
    pub fn sample(&mut self, count: usize) -> Result<Sample, CommandError> {
        MapView::<SortedSet>::read_copying(self.cx, self.key, |view| view.sample(count))
    }

    /// Draws `count` random members, which may repeat.
    pub fn sample_with_replacement(
        &mut self,
        count: usize,
    ) -> Result<SampleWithReplacement, CommandError> {
        SampleWithReplacement::draw::<SortedSet>(self.cx, self.key, count)
    }

    /// Calls `take` with at least the members needed for one `ZSCAN` page, or returns `None` if the
    /// key does not exist. If `take` is called twice, its last result is returned.
    pub fn with_scan_page<R>(
        &mut self,
        request: PageRequest,
        mut take: impl FnMut(Entries<'_>, ScanPaging) -> R,
    ) -> Result<Option<R>, CommandError> {
        MapView::<SortedSet>::read_existing(self.cx, self.key, |set| {
            let (page, paging) = set.scan_page(request)?;
            Ok(take(Entries::from_packed(&page), paging))
        })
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
        let cx = &mut *self.cx;
        let mut set = CollectionMap::<SortedSet>::open_for_names(cx, self.key, members.len())?;
        let mut counts = ScoreChangeCounts::default();
        for &(member, score) in members {
            let old = set.get(cx, member)?;
            if condition.would_change(old, score) {
                set.put(cx, member, score)?;
                counts.added += usize::from(old.is_none());
                counts.updated += usize::from(old.is_some());
            }
        }
        if counts.total() == 0 {
            return Ok(counts);
        }
        // Replicas receive the resulting scores, so that they need not evaluate the condition.
        let mut scores = Vec::new();
        let is_captured = changes::is_change_capture_enabled(cx);
        if is_captured {
            for &(member, _) in members {
                scores.extend(set.get(cx, member)?.map(|score| (member, score)));
            }
        }
        set.save(cx, (KeyEvents::SORTED_SET, "zadd"), |it| {
            if is_captured { it.set_scores(scores) } else { it.abandon() }
        })?;
        Ok(counts)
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
        let cx = &mut *self.cx;
        let mut set = CollectionMap::<SortedSet>::open(cx, self.key)?;
        let old = set.get(cx, member)?;
        let new = condition.incremented_score(old, by).map_err(CommandError::from_reason)?;
        if let Some(score) = new
            && new != old
        {
            set.put(cx, member, score)?;
            set.save(cx, (KeyEvents::SORTED_SET, "zincr"), |it| it.set_scores([(member, score)]))?;
        }
        Ok(new)
    }

    /// Removes the selected members, and returns how many were removed.
    pub fn remove(&mut self, members: MembersToRemove<'_>) -> Result<usize, CommandError> {
        match members {
            MembersToRemove::Named(names) => self.remove_named(names),
            MembersToRemove::In(span) => self.remove_span(&span),
        }
    }

    fn remove_named(&mut self, members: Args<'_>) -> Result<usize, CommandError> {
        let cx = &mut *self.cx;
        let mut set = CollectionMap::<SortedSet>::open_for_names(cx, self.key, members.len())?;
        let mut removed = 0;
        for member in members.iter() {
            removed += usize::from(set.remove(cx, member)?);
        }
        if removed > 0 {
            set.save(cx, (KeyEvents::SORTED_SET, "zrem"), |it| {
                it.remove_sorted_set_members(members.iter())
            })?;
        }
        Ok(removed)
    }

    fn remove_span(&mut self, span: &MemberRange<'_>) -> Result<usize, CommandError> {
        let event = match span {
            MemberRange::Ranks(..) => "zremrangebyrank",
            MemberRange::Scores(_) => "zremrangebyscore",
            MemberRange::Members(_) => "zremrangebylex",
        };
        let cx = &mut *self.cx;
        let mut set = CollectionMap::<SortedSet>::open(cx, self.key)?;
        let ranks = span.rank_range(&mut set.view(cx))?;
        if !ranks.is_empty() {
            // Collect the names of the removed members only if replicas or the change stream need
            // them.
            let mut removed = changes::is_change_capture_enabled(cx).then(Vec::new);
            set.remove_range(cx, ranks.clone(), removed.as_mut())?;
            set.save(cx, (KeyEvents::SORTED_SET, event), |it| match removed {
                Some(removed) => it.remove_sorted_set_members(names(&removed)),
                None => it.abandon(),
            })?;
        }
        Ok(ranks.len())
    }

    /// Pops up to `count` members from the given end and returns them, outermost first. Returns
    /// `None` if the set does not exist.
    pub fn pop(
        &mut self,
        end: ScoreEnd,
        count: usize,
    ) -> Result<Option<Vec<ScoredMember>>, CommandError> {
        let cx = &mut *self.cx;
        let mut set = CollectionMap::<SortedSet>::open(cx, self.key)?;
        let length = set.view(cx).len()?;
        if length == 0 {
            return Ok(None);
        }
        let mut members = Vec::new();
        if count > 0 {
            set.remove_range(cx, end.rank_range(count, length), Some(&mut members))?;
            set.save(cx, (KeyEvents::SORTED_SET, end.event()), |it| {
                it.remove_sorted_set_members(names(&members))
            })?;
        }
        if end == ScoreEnd::Max {
            members.reverse();
        }
        Ok(Some(members))
    }

    /// Overwrites the key with `set`, regardless of the type that it held before.
    pub fn replace(&mut self, set: &SortedSet, event: &'static str) -> CommandResult {
        self.cx.collections().replace(self.key, set, (KeyEvents::SORTED_SET, event))
    }
}

fn names(members: &[ScoredMember]) -> impl Iterator<Item = &[u8]> {
    members.iter().map(|(member, _)| member.as_slice())
}
