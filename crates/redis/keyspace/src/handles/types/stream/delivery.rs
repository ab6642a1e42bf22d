//! Loads the entries that `XREADGROUP` delivers to a consumer.
//!
//! One command may read the same stream twice, so these functions keep its modified copy of the
//! consumer groups up to date.

use aryavarth_types::stream::{Groups, StreamId};

use super::{EntryRange, PendingRange, RequestedEntries, StreamEditor};
use crate::Context;
use crate::error::{CommandError, CommandResult};

impl StreamEditor {
    /// Loads up to `count` entries for a consumer, and adds those that are pending to `groups`.
    pub(super) fn load_requested_entries(
        &mut self,
        cx: &mut Context<'_, '_>,
        groups: &mut Groups,
        (group, consumer): (&[u8], &[u8]),
        wanted: RequestedEntries,
        count: usize,
    ) -> CommandResult {
        let last_id = groups.get(group).map(|group| group.last_id).unwrap_or_default();
        let after = match wanted {
            RequestedEntries::New => last_id,
            RequestedEntries::Pending(after) => after,
        };
        let Some(from) = after.next().filter(|_| self.is_large()) else { return Ok(()) };
        if wanted == RequestedEntries::New && last_id >= self.value.last_id {
            return Ok(());
        }
        self.value.restore_groups(std::mem::take(groups));
        if wanted == RequestedEntries::New {
            self.load_new(cx, group, from, count)?;
        } else {
            let range = PendingRange { from, count, consumer: Some(consumer), ..PendingRange::ALL };
            self.load_pending_entries(cx, group, &range)?;
        }
        *groups = self.take_groups()?;
        if wanted != RequestedEntries::New
            && let Some(group) = groups.get(group)
        {
            let mut ids = group.pending.range(from..).map(|(id, _)| *id);
            ids.try_for_each(|id| self.load_entry(cx, id))?;
        }
        Ok(())
    }

    /// Loads up to `count` entries, starting at the first ID that a group has not read.
    fn load_new(
        &mut self,
        cx: &mut Context<'_, '_>,
        group: &[u8],
        from: StreamId,
        count: usize,
    ) -> CommandResult {
        self.load_range(cx, EntryRange::starting_at(from, count))?;
        // The group's entries-read counter depends on the stream's first entry, unless the group
        // has already read past it.
        if self.value.first().is_none_or(|entry| entry.id >= from) {
            self.load_first_entry(cx)?;
        }
        let ids = self.value.range(from, StreamId::MAX).take(count).map(|entry| entry.id);
        // These entries may already be pending, because `XGROUP SETID` can move the group's last ID
        // backwards.
        match ids.enumerate().last() {
            None => Ok(()),
            Some((0, only)) => self.load_pending_entries_by_id(cx, group, &[only]),
            Some((_, to)) => self.load_pending_entries(
                cx,
                group,
                &PendingRange { from, to, ..PendingRange::ALL },
            ),
        }
    }

    /// Loads the entries that a consumer may claim into `groups`. Returns whether this built an
    /// index of the pending entries, in which case the stream should be saved even if nothing is
    /// claimed.
    pub(super) fn load_claimable_entries(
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
        self.load_idle_pending_entries(cx, group, range)?;
        let before = std::mem::replace(groups, self.groups()?);
        let was_ordered = before.get(group).is_some_and(|group| group.is_ordered);
        let Some(group) = groups.get(group) else { return Ok(false) };
        group.pending.keys().try_for_each(|id| self.load_entry(cx, *id))?;
        Ok(group.is_ordered && !was_ordered)
    }
}
