//! Loads what `XREADGROUP` delivers to a consumer.
//!
//! The command may read a stream twice, so these functions keep its changed copy of the groups
//! up to date.

use aryavarth_values::stream::{Groups, StreamId};

use super::{EntryRange, OpenStream, PendingRange, Wanted};
use crate::Context;
use crate::error::{CommandError, CommandResult};

impl OpenStream {
    /// Loads up to `count` entries for a consumer, and adds those that are pending to `groups`.
    pub(super) fn load_wanted(
        &mut self,
        cx: &mut Context<'_, '_>,
        groups: &mut Groups,
        (group, consumer): (&[u8], &[u8]),
        wanted: Wanted,
        count: usize,
    ) -> CommandResult {
        let last_id = groups.get(group).map(|group| group.last_id).unwrap_or_default();
        let after = match wanted {
            Wanted::New => last_id,
            Wanted::Pending(after) => after,
        };
        let Some(from) = after.next().filter(|_| self.is_large()) else { return Ok(()) };
        if wanted == Wanted::New && last_id >= self.value.last_id {
            return Ok(());
        }
        self.value.set_groups(groups);
        let mut range = PendingRange { from, ..PendingRange::ALL };
        if wanted == Wanted::New {
            // What groups have read is counted from the first entry on.
            self.load_first(cx, 1)?;
            self.load_range(cx, EntryRange::starting_at(from, count))?;
            let entries = self.value.range(from, StreamId::MAX).take(count);
            let Some(last) = entries.last() else { return Ok(()) };
            // They may be pending already: `XGROUP SETID` can lower the last id.
            range.to = last.id;
        } else {
            (range.consumer, range.count) = (Some(consumer), count);
        }
        self.load_pending(cx, group, &range)?;
        *groups = self.groups()?;
        if wanted != Wanted::New
            && let Some(group) = groups.get(group)
        {
            let mut ids = group.pending.range(from..).map(|(id, _)| *id);
            ids.try_for_each(|id| self.load_entry(cx, id))?;
        }
        Ok(())
    }

    /// Loads the entries that a consumer may claim, and adds them to `groups`. Returns whether the
    /// stream has got an index of its pending entries, and should be saved for that alone.
    pub(super) fn load_claimable(
        &mut self,
        cx: &mut Context<'_, '_>,
        groups: &mut Groups,
        group: &[u8],
        range: &PendingRange<'_>,
    ) -> Result<bool, CommandError> {
        if !self.is_large() {
            return Ok(false);
        }
        self.value.set_groups(groups);
        self.load_idle(cx, group, range)?;
        let before = std::mem::replace(groups, self.groups()?);
        let was_ordered = before.get(group).is_some_and(|group| group.is_ordered);
        let Some(group) = groups.get(group) else { return Ok(false) };
        group.pending.keys().try_for_each(|id| self.load_entry(cx, *id))?;
        Ok(group.is_ordered && !was_ordered)
    }
}
