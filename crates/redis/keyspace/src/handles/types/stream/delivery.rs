//! Loads the entries that `XREADGROUP` delivers to a consumer.
//!
//! One command may read the same stream twice, so these functions also update the command's working
//! copy of the consumer groups.

use aryavarth_types::stream::{Groups, StreamId};

use super::{EntryRange, PendingRange, RequestedEntries, StreamEditor};
use crate::Context;
use crate::error::{CommandError, CommandResult};

impl StreamEditor {
    /// Loads up to `count` stream entries to deliver to a consumer. For those that are already
    /// pending, the pending state is also loaded into `groups`.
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
        // Load the stream's first entry, which is needed to compute the group's entries-read
        // counter. This is unnecessary if the group has already read past that entry.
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

    /// Loads into `groups` the pending entries that a consumer may claim. Returns whether an index
    /// of the pending entries was built in the process. If so, the caller should save the stream
    /// even if nothing is claimed.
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
