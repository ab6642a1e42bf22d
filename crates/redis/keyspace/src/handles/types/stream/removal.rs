//! Deletes stream entries while taking into account the consumer groups that still refer to them.

use std::collections::BTreeSet;

use aryavarth_types::stream::{DeletionPolicy, StreamId};

use super::{ConsumerGroupHandle, StreamEditor, StreamHandle, StreamLoadScope};
use crate::Context;
use crate::error::{CommandError, CommandResult};

/// The outcome of trying to delete one stream entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryDeletionOutcome {
    /// There is no such entry, or it is not pending in the group that acknowledges it.
    NotFound,
    Removed,
    /// The entry was kept because a group has not read or acknowledged it yet.
    Referenced,
}

impl StreamHandle<'_, '_, '_> {
    /// Like [`remove`](StreamHandle::remove), but handles references from consumer groups according
    /// to `policy`. Returns `None` if the stream does not exist.
    pub fn remove_with_policy(
        &mut self,
        policy: DeletionPolicy,
        ids: impl FnOnce() -> Result<Vec<StreamId>, CommandError>,
    ) -> Result<Option<Vec<EntryDeletionOutcome>>, CommandError> {
        let Some(mut found) = self.open()? else { return Ok(None) };
        let ids = ids()?;
        load(self.cx, &mut found, policy, &ids)?;
        let mut groups = found.groups()?;
        let mut removed = 0;
        let mut deletable = BTreeSet::from_iter(ids.iter().copied());
        let released = policy.release_all(&mut groups, &mut deletable);
        let remove = |id: StreamId| {
            if !deletable.contains(&id) {
                return EntryDeletionOutcome::Referenced;
            }
            if !found.value.delete(id) {
                return EntryDeletionOutcome::NotFound;
            }
            removed += 1;
            EntryDeletionOutcome::Removed
        };
        let outcomes = ids.into_iter().map(remove).collect();
        if released > 0 {
            found.value.set_groups(&groups);
        }
        if removed + released > 0 {
            found.save(self.cx, self.key, (removed > 0).then_some("xdel"))?;
        }
        Ok(Some(outcomes))
    }
}

impl ConsumerGroupHandle<'_, '_, '_> {
    /// Acknowledges the given entries. Those that were pending are also deleted from the stream.
    /// Returns `None` if the consumer group does not exist.
    pub fn acknowledge_and_remove(
        &mut self,
        policy: DeletionPolicy,
        ids: impl FnOnce() -> Result<Vec<StreamId>, CommandError>,
    ) -> Result<Option<Vec<EntryDeletionOutcome>>, CommandError> {
        let Some(mut found) = self.cx.stream(self.key).open()? else { return Ok(None) };
        found.load(self.cx, StreamLoadScope::Group(self.name))?;
        if !found.groups()?.contains_key(self.name) {
            return Ok(None);
        }
        let ids = ids()?;
        load(self.cx, &mut found, policy, &ids)?;
        found.load(self.cx, StreamLoadScope::Pending(self.name, &ids))?;
        let mut groups = found.groups()?;
        let Some(group) = groups.get_mut(self.name) else { return Ok(None) };
        let mut acknowledged: BTreeSet<StreamId> =
            ids.iter().copied().filter(|id| group.pending.remove(id).is_some()).collect();
        let is_changed = !acknowledged.is_empty();
        let mut deletable = acknowledged.clone();
        policy.release_all(&mut groups, &mut deletable);
        let mut removed = 0;
        let remove = |id: StreamId| {
            // Only the first occurrence of a repeated ID counts as acknowledged.
            if !acknowledged.remove(&id) {
                return EntryDeletionOutcome::NotFound;
            }
            if !deletable.contains(&id) {
                return EntryDeletionOutcome::Referenced;
            }
            removed += usize::from(found.value.delete(id));
            EntryDeletionOutcome::Removed
        };
        let outcomes = ids.into_iter().map(remove).collect();
        if is_changed {
            self.save(found, groups, (removed > 0).then_some("xdel"))?;
        }
        Ok(Some(outcomes))
    }
}

/// Loads the entries to be deleted, along with any group references that `policy` has to check.
fn load(
    cx: &mut Context<'_, '_>,
    stream: &mut StreamEditor,
    policy: DeletionPolicy,
    ids: &[StreamId],
) -> CommandResult {
    stream.load(cx, StreamLoadScope::Deleted(ids))?;
    match policy {
        DeletionPolicy::KeepReferences => Ok(()),
        _ => stream.load(cx, StreamLoadScope::References(ids)),
    }
}
