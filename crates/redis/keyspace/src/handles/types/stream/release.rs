//! Releases pending entries from their consumers, so that other consumers can claim them
//! immediately.

use aryavarth_types::stream::{RELEASED_ENTRY_HOLDER, StreamId};

use super::group::no_such_key_or_group_error;
use super::read::reserve_memory_for_pending;
use super::{ConsumerGroupHandle, StreamLoadScope};
use crate::error::CommandError;

/// How releasing an entry changes its delivery count.
#[derive(Clone, Copy, Debug)]
pub enum DeliveryCountUpdate {
    /// Decrement the count, so that the last delivery is not counted.
    OneLess,
    Unchanged,
    Exactly(i64),
}

pub struct NackRequest {
    pub ids: Vec<StreamId>,
    pub deliveries: DeliveryCountUpdate,
    /// Whether to release stream entries even if they are not pending.
    pub is_forced: bool,
}

impl ConsumerGroupHandle<'_, '_, '_> {
    /// Releases pending entries from their consumers, and returns the IDs of those released.
    pub fn release_pending_entries(
        &mut self,
        release: impl FnOnce() -> Result<NackRequest, CommandError>,
    ) -> Result<Vec<StreamId>, CommandError> {
        let key = self.key;
        let name = self.name;
        let mut found =
            self.cx.stream(key).open()?.ok_or_else(|| no_such_key_or_group_error(key, name))?;
        let release = release();
        let ids = release.as_ref().map_or(&[][..], |release| &release.ids);
        reserve_memory_for_pending(self.cx, ids.len(), name, RELEASED_ENTRY_HOLDER)?;
        for needed in [
            StreamLoadScope::Consumer(name, RELEASED_ENTRY_HOLDER),
            StreamLoadScope::Pending(name, ids),
        ] {
            found.load(self.cx, needed)?;
        }
        let mut groups = found.groups()?;
        let group = groups.get_mut(name).ok_or_else(|| no_such_key_or_group_error(key, name))?;
        let NackRequest { mut ids, deliveries, is_forced } = release?;
        ids.iter().try_for_each(|id| found.load_entry(self.cx, *id))?;
        ids.retain(|id| {
            let before = match group.pending.get(id) {
                Some(pending) => pending.deliveries,
                None if is_forced && found.value.entry(*id).is_some() => 0,
                None => return false,
            };
            let after = match deliveries {
                DeliveryCountUpdate::OneLess => before.saturating_sub(1).max(0),
                DeliveryCountUpdate::Unchanged => before,
                DeliveryCountUpdate::Exactly(count) => count,
            };
            group.nack_entry(*id, after);
            true
        });
        if !ids.is_empty() {
            self.save(found, groups, None)?;
        }
        Ok(ids)
    }
}
