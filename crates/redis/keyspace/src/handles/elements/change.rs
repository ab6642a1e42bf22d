//! Modifies the elements of a large collection and keeps its cached summary up to date.

use aryavarth_types::blocks;
use aryavarth_types::blocks::InsertionOrder;
use aryavarth_types::elements::CollectionPart;

use super::Elements;
use crate::blocks::ElementUpdate;
use crate::error::{CommandError, CommandResult};
use crate::handles::batch_limits::WRITE_TOO_LARGE;
use crate::handles::context::CommandMode;

/// If a command changes at least this many elements, the blocks that it rewrites are counted
/// against the batch and memory limits.
const MANY_CHANGES: usize = 1000;

impl Elements<'_, '_, '_> {
    /// Estimates the total size of the blocks that must be rewritten to change `elements`, and
    /// accounts for that much memory. The `(suffix, value)` pairs must be in ascending or
    /// descending order.
    #[inline]
    pub(in crate::handles) fn estimate_block_bytes<'e>(
        &mut self,
        part: CollectionPart,
        elements: impl ExactSizeIterator<Item = (&'e [u8], &'e [u8])>,
    ) -> Result<usize, CommandError> {
        if elements.len() < MANY_CHANGES {
            return Ok(0);
        }
        let mut key = self.key(part, &[]);
        let prefix_length = key.len();
        let mut short = elements.filter(|(suffix, value)| {
            key.truncate(prefix_length);
            key.extend_from_slice(suffix);
            blocks::belongs_in_block(&key, value)
        });
        let Some((first, value)) = short.next() else { return Ok(0) };
        let (count, last) = short.fold((1, first), |(count, _), (suffix, _)| (count + 1, suffix));
        let first = self.key(part, first);
        let last = self.key(part, last);
        let records = self
            .cx
            .data()
            .databases
            .elements_keyspace()
            .count(first.as_slice().min(&last)..first.as_slice().max(&last));
        let records = records.map_err(|error| self.cx.report_read_error(error))? as usize;
        let bytes = (records + 2).min(count) * blocks::block_capacity_for(&first, value);
        self.cx.work_budget().declare_bytes_to_copy(bytes)?;
        // A transaction cannot fall back to rewriting the collection in several batches, so let it
        // attempt the changes anyway.
        Ok(if self.cx.mode == CommandMode::Transaction { 0 } else { bytes })
    }

    /// Adds an element, which must not exist yet.
    pub fn add(&mut self, part: CollectionPart, suffix: &[u8], value: &[u8]) -> CommandResult {
        self.change(part, suffix, ElementUpdate::Add(value, InsertionOrder::NONE))
    }

    /// Replaces the value of an existing element.
    pub fn replace(&mut self, part: CollectionPart, suffix: &[u8], value: &[u8]) -> CommandResult {
        self.change(part, suffix, ElementUpdate::Replace(value))
    }

    /// Removes an existing element.
    pub fn remove(&mut self, part: CollectionPart, suffix: &[u8]) -> CommandResult {
        self.change(part, suffix, ElementUpdate::Remove)
    }

    /// Removes existing elements. If `suffixes` is in ascending order, all elements that share a
    /// block are removed in one edit.
    pub(in crate::handles) fn remove_many(
        &mut self,
        part: CollectionPart,
        mut suffixes: &[&[u8]],
    ) -> CommandResult {
        while let Some((first, following)) = suffixes.split_first() {
            let additional = self.change_run(part, first, ElementUpdate::Remove, following)?;
            suffixes = &following[additional..];
        }
        Ok(())
    }

    #[inline]
    pub(in crate::handles) fn change(
        &mut self,
        part: CollectionPart,
        suffix: &[u8],
        change: ElementUpdate<'_>,
    ) -> CommandResult {
        self.change_run(part, suffix, change, &[]).map(drop)
    }

    /// Changes one element. If the change is a removal, this also removes the elements listed in
    /// `following`, at least for as long as they are in the same block. Returns the number of these
    /// additional removals.
    fn change_run(
        &mut self,
        part: CollectionPart,
        suffix: &[u8],
        change: ElementUpdate<'_>,
        following: &[&[u8]],
    ) -> Result<usize, CommandError> {
        self.cx.work_budget().mark_not_restartable();
        let key = self.inline_key(part, suffix);
        let stored = self.stored();
        let (state, edit) = self.cx.access.lock_queue_with_editor(self.cx.call.queue_id);
        let additional = match stored.stage_run(state, (self.id, &*key), change, following, edit) {
            Ok(additional) => additional,
            Err(error) => return Err(self.unreadable(error)),
        };
        let batch = state.newest_uncommitted_batch();
        if let Some(summary) = state.summary_mut(self.id) {
            match change {
                ElementUpdate::Add(..) if part == self.parts.main => summary.count += 1,
                ElementUpdate::Remove if part == self.parts.main => {
                    summary.count = summary.count.saturating_sub(1 + additional as u64)
                }
                _ => {}
            }
            if let (Some((first, last)), Some(at)) = (&mut summary.ends, suffix.first_chunk())
                && matches!(
                    (change, part),
                    (ElementUpdate::Add(..), CollectionPart::Items | CollectionPart::Scores)
                )
            {
                // Widen the cached bounds if the new element falls outside them.
                let at = u64::from_be_bytes(*at);
                (*first, *last) = (at.min(*first), at.max(*last));
            }
            summary.has_expiring |= part == CollectionPart::Expiring;
            summary.batch = batch;
        }
        batch.inspect(|batch| self.cx.add_commit_dependency(*batch));
        // The caller checked that the elements fit into the batch, but their rewritten blocks may
        // be larger.
        if self.cx.batch_limits().has_room(0, 0, 0) {
            Ok(additional)
        } else {
            Err(self.abort_command(WRITE_TOO_LARGE))
        }
    }

    /// Marks the command as failed, so that its partial writes are rolled back when it finishes.
    #[cold]
    pub(in crate::handles) fn abort_command(&mut self, error: CommandError) -> CommandError {
        self.cx.access.abort_command(error.clone());
        error
    }
}
