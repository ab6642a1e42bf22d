//! Moves members to another sorted set.

use std::collections::HashSet;
use std::ops::Range;

use aryavarth_settings::KeyEvents;
use aryavarth_types::sorted_set::{PresenceCondition, SortedSet, ZaddCondition};

use super::{MemberRange, ScoreEnd, ScoredMember, SortedSetHandle};
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::ChangeCommands;
use crate::handles::ranked::RankLookup;
use crate::handles::selection::{ElementSelector, PartialCollection};

/// Selects the members to move to another sorted set.
#[derive(Clone, Copy, Debug)]
pub enum MembersToMove<'a> {
    /// Up to the given number of members from one end of the set.
    From(ScoreEnd, usize),
    /// Up to the given number of members within a range, starting with the lowest score.
    Between(MemberRange<'a>, usize),
    /// The named members that exist and satisfy the condition on their presence in the target.
    Named(&'a [&'a [u8]], PresenceCondition),
}

/// Methods that move members between sorted sets.
impl SortedSetHandle<'_, '_, '_> {
    /// Moves members to the set at `target` and returns them. Nothing is moved if `target` is this
    /// same set.
    pub fn move_to(
        &mut self,
        target: &[u8],
        members: MembersToMove<'_>,
    ) -> Result<Vec<ScoredMember>, CommandError> {
        match members {
            MembersToMove::From(end, count) => self
                .move_rank_range(target, Some(end), |set| Ok(end.rank_range(count, set.count()?))),
            MembersToMove::Between(span, count) => self.move_rank_range(target, None, |set| {
                let places = span.rank_range(set)?;
                Ok(places.start..places.end.min(places.start.saturating_add(count)))
            }),
            MembersToMove::Named(members, presence) => self.move_named(target, members, presence),
        }
    }

    /// Moves the members in a rank range. If `end` is given, they are ordered and reported as a pop
    /// from that end.
    fn move_rank_range(
        &mut self,
        target: &[u8],
        end: Option<ScoreEnd>,
        places: impl Fn(&mut dyn RankLookup) -> Result<Range<usize>, CommandError>,
    ) -> Result<Vec<ScoredMember>, CommandError> {
        let is_same = self.key == target;
        // If the source and target are the same key, select nothing and only check its type.
        let places = |set: &mut dyn RankLookup| if is_same { Ok(0..0) } else { places(set) };
        let (from, places) = self.cx.partial_collections().select_rank_range(self.key, places)?;
        if is_same || from.is_missing() {
            return Ok(Vec::new());
        }
        let selected = from.value.slice(places);
        let mut moved: Vec<ScoredMember> =
            selected.map(|(member, score)| (member.to_vec(), score)).collect();
        if end == Some(ScoreEnd::Max) {
            moved.reverse();
        }
        // Open the target even if there are no members to move, so that its type is checked.
        let to = self
            .cx
            .partial_collections()
            .select::<SortedSet>(target, ElementSelector::Named(&names(&moved)))?;
        self.write_both(from, (target, to), &moved, end.map_or("zrem", ScoreEnd::event))?;
        Ok(moved)
    }

    fn move_named(
        &mut self,
        target: &[u8],
        members: &[&[u8]],
        presence: PresenceCondition,
    ) -> Result<Vec<ScoredMember>, CommandError> {
        let from = self
            .cx
            .partial_collections()
            .select::<SortedSet>(self.key, ElementSelector::Named(members))?;
        if self.key == target || from.is_missing() {
            return Ok(Vec::new());
        }
        let to = self
            .cx
            .partial_collections()
            .select::<SortedSet>(target, ElementSelector::Named(members))?;
        let mut moved = Vec::new();
        let mut moved_places = HashSet::new();
        let places = from.value.find_ranks(members).into_iter().zip(to.value.find_ranks(members));
        for (member, (place, place_in_target)) in members.iter().zip(places) {
            let is_admitted = match presence {
                PresenceCondition::Any => true,
                PresenceCondition::Absent => place_in_target.is_none(),
                PresenceCondition::Present => place_in_target.is_some(),
            };
            // Skip duplicates, because the request may name a member more than once.
            if let Some(place) = place
                && is_admitted
                && moved_places.insert(place)
            {
                moved.push((member.to_vec(), from.value.score_at(place)));
            }
        }
        self.write_both(from, (target, to), &moved, "zrem")?;
        Ok(moved)
    }

    /// Atomically removes `moved` from this set and adds those members to the target. `event` is
    /// the keyspace event for this set.
    fn write_both(
        &mut self,
        mut from: PartialCollection<SortedSet>,
        (target, mut to): (&[u8], PartialCollection<SortedSet>),
        moved: &[ScoredMember],
        event: &'static str,
    ) -> CommandResult {
        if moved.is_empty() {
            return Ok(());
        }
        from.value.remove(&names(moved));
        let members: Vec<(&[u8], f64)> =
            moved.iter().map(|(member, score)| (member.as_slice(), *score)).collect();
        let changes = to.value.add(&members, ZaddCondition::default());
        let lengths = [(self.key, from.pending_write_bytes()), (target, to.pending_write_bytes())];
        self.cx.batch_limits().check_writes(lengths.into_iter())?;
        self.cx.write_atomically(|cx| {
            let change =
                ChangeCommands::partial_update(cx, self.key, |it| it.remove_scores(names(moved)));
            cx.partial_collections().save(
                self.key,
                &from,
                change,
                (KeyEvents::SORTED_SET, event),
            )?;
            // The target may already contain all the members with the same scores.
            if changes.total() == 0 {
                return Ok(());
            }
            let change = ChangeCommands::partial_update(cx, target, |it| it.set_scores(members));
            cx.partial_collections().save(target, &to, change, (KeyEvents::SORTED_SET, "zadd"))
        })
    }
}

fn names(moved: &[ScoredMember]) -> Vec<&[u8]> {
    moved.iter().map(|(member, _)| member.as_slice()).collect()
}
