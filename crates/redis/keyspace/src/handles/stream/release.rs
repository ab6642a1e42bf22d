//! Releases pending entries from their consumers, so that other consumers can claim them
//! immediately.

use aryavarth_types::stream::{RELEASED_ENTRY_HOLDER, StreamId};

use super::group::no_group_error;
use super::read::charge_pending;
use super::{ConsumerGroupHandle, NeededStreamPart};
use crate::error::CommandError;

/// How releasing an entry changes its delivery count.
#[derive(Clone, Copy, Debug)]
pub enum DeliveryCountUpdate {
    /// Decrement the count, so that the last delivery is not counted.
    OneLess,
    Unchanged,
    Exactly(i64),
}

pub struct ReleaseRequest {
    pub ids: Vec<StreamId>,
    pub deliveries: DeliveryCountUpdate,
    /// Whether to release stream entries even if they are not pending.
    pub is_forced: bool,
}

impl ConsumerGroupHandle<'_, '_, '_> {
    /// Releases pending entries from their consumers, and returns the IDs of those released.
    pub fn release(
        &mut self,
        release: impl FnOnce() -> Result<ReleaseRequest, CommandError>,
    ) -> Result<Vec<StreamId>, CommandError> {
        let key = self.key;
        let name = self.name;
        let mut found = self.cx.stream(key).open()?.ok_or_else(|| no_group_error(key, name))?;
        let release = release();
        let ids = release.as_ref().map_or(&[][..], |release| &release.ids);
        charge_pending(self.cx, ids.len(), name, RELEASED_ENTRY_HOLDER)?;
        for needed in [
            NeededStreamPart::Consumer(name, RELEASED_ENTRY_HOLDER),
            NeededStreamPart::Pending(name, ids),
        ] {
            found.load(self.cx, needed)?;
        }
        let mut groups = found.groups()?;
        let group = groups.get_mut(name).ok_or_else(|| no_group_error(key, name))?;
        let ReleaseRequest { mut ids, deliveries, is_forced } = release?;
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
            group.release(*id, after);
            true
        });
        if !ids.is_empty() {
            self.save(found, groups, None)?;
        }
        Ok(ids)
    }
}
