//! Moves members to another sorted set.

use aryavarth_settings::KeyEvents;
use aryavarth_types::sorted_set::{PresenceCondition, SortedSet};

use super::{MemberRange, ScoreEnd, ScoredMember, SortedSetHandle, names};
use crate::error::CommandError;
use crate::handles::map::CollectionMap;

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
        let cx = &mut *self.cx;
        let named = if let MembersToMove::Named(names, _) = members { names.len() } else { 0 };
        let mut from = CollectionMap::<SortedSet>::open_for_names(cx, self.key, named)?;
        let mut moved = Vec::new();
        if self.key == target || !from.exists() {
            return Ok(moved);
        }
        let (ranks, event) = match members {
            MembersToMove::From(end, count) => {
                (end.rank_range(count, from.view(cx).len()?), end.event())
            }
            MembersToMove::Between(span, count) => {
                let ranks = span.rank_range(&mut from.view(cx))?;
                (ranks.start..ranks.start + ranks.len().min(count), "zrem")
            }
            MembersToMove::Named(..) => (0..0, "zrem"),
        };
        // Open the target even if there are no members to move, so that its type is checked.
        let mut to = CollectionMap::<SortedSet>::open_for_names(cx, target, named + ranks.len())?;
        if let MembersToMove::Named(names, presence) = members {
            for &member in names {
                if let Some(score) = from.get(cx, member)?
                    && presence.admits(to.get(cx, member)?.is_some())
                {
                    from.remove(cx, member)?;
                    moved.push((member.to_vec(), score));
                }
            }
        } else if !ranks.is_empty() {
            from.remove_range(cx, ranks, Some(&mut moved))?;
        }
        if moved.is_empty() {
            return Ok(moved);
        }
        if let MembersToMove::From(ScoreEnd::Max, _) = members {
            moved.reverse();
        }

        let scores = moved.iter().map(|(member, score)| (member.as_slice(), *score));
        let mut changes_target = false;
        for (member, score) in scores.clone() {
            changes_target |= to.get(cx, member)? != Some(score);
            to.put(cx, member, score)?;
        }
        cx.batch_limits().check_writes_fit([from.unsaved_size(), to.unsaved_size()].into_iter())?;
        cx.write_atomically(|cx| {
            from.save(cx, (KeyEvents::SORTED_SET, event), |it| {
                it.remove_sorted_set_members(names(&moved))
            })?;
            if changes_target {
                to.save(cx, (KeyEvents::SORTED_SET, "zadd"), |it| it.set_scores(scores))?;
            }
            Ok(())
        })?;
        Ok(moved)
    }
}
