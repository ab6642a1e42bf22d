//! Releases pending entries from their consumers, so that other consumers can claim them
//! immediately.

use aryavarth_types::stream::{HOLDER, StreamId};

use super::group::no_group;
use super::read::charge_pending;
use super::{GroupAt, Needed};
use crate::error::CommandError;

/// How releasing an entry changes its delivery count.
#[derive(Clone, Copy, Debug)]
pub enum Deliveries {
    /// Decrement the count, so that the last delivery is not counted.
    OneLess,
    Unchanged,
    Exactly(i64),
}

pub struct Release {
    pub ids: Vec<StreamId>,
    pub deliveries: Deliveries,
    /// Whether to release stream entries even if they are not pending.
    pub is_forced: bool,
}

impl GroupAt<'_, '_, '_> {
    /// Releases pending entries from their consumers, and returns the IDs of those released.
    pub fn release(
        &mut self,
        release: impl FnOnce() -> Result<Release, CommandError>,
    ) -> Result<Vec<StreamId>, CommandError> {
        let key = self.key;
        let name = self.name;
        let mut found = self.cx.stream(key).open()?.ok_or_else(|| no_group(key, name))?;
        let release = release();
        let ids = release.as_ref().map_or(&[][..], |release| &release.ids);
        charge_pending(self.cx, ids.len(), name, HOLDER)?;
        for needed in [Needed::Consumer(name, HOLDER), Needed::Pending(name, ids)] {
            found.load(self.cx, needed)?;
        }
        let mut groups = found.groups()?;
        let group = groups.get_mut(name).ok_or_else(|| no_group(key, name))?;
        let Release { mut ids, deliveries, is_forced } = release?;
        ids.iter().try_for_each(|id| found.load_entry(self.cx, *id))?;
        ids.retain(|id| {
            let before = match group.pending.get(id) {
                Some(pending) => pending.deliveries,
                None if is_forced && found.value.entry(*id).is_some() => 0,
                None => return false,
            };
            let after = match deliveries {
                Deliveries::OneLess => before.saturating_sub(1).max(0),
                Deliveries::Unchanged => before,
                Deliveries::Exactly(count) => count,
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
