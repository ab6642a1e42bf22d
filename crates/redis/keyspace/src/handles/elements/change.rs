//! Modifies the elements of a large collection and keeps its cached summary up to date.

use aryavarth_types::blocks;
use aryavarth_types::blocks::Arrival;
use aryavarth_types::elements::Part;

use super::Elements;
use crate::blocks::Change;
use crate::error::{CommandError, CommandResult};
use crate::handles::batch_limits::TOO_MUCH;
use crate::handles::context::Mode;

/// Minimum number of element changes for which the rewritten blocks are counted against the batch
/// and memory limits.
const MANY: usize = 1000;

impl Elements<'_, '_, '_> {
    /// Estimates the total size of the blocks that changing `elements` will rewrite, and charges
    /// that memory. The `(suffix, value)` pairs must be in ascending or descending order.
    #[inline]
    pub(in crate::handles) fn bytes_of_blocks<'e>(
        &mut self,
        part: Part,
        elements: impl ExactSizeIterator<Item = (&'e [u8], &'e [u8])>,
    ) -> Result<usize, CommandError> {
        if elements.len() < MANY {
            return Ok(0);
        }
        let mut short = elements
            .map(|(suffix, value)| (self.id.key(part, suffix), value))
            .filter(|(key, value)| blocks::accept(key, value));
        let Some((first, value)) = short.next() else { return Ok(0) };
        let (count, last) = short.fold((1, first.clone()), |(count, _), (key, _)| (count + 1, key));
        let records = self
            .cx
            .data()
            .databases
            .elements()
            .count(first.as_slice().min(&last)..first.as_slice().max(&last));
        let records = records.map_err(|error| self.cx.unreadable(error))? as usize;
        let bytes = (records + 2).min(count) * blocks::capacity(&first, value);
        self.cx.work().expect_bytes(bytes)?;
        // A transaction cannot fall back to rewriting the collection in several batches, so let it
        // attempt the changes anyway.
        Ok(if self.cx.mode == Mode::Transaction { 0 } else { bytes })
    }

    /// Adds an element, which must not exist yet.
    pub fn add(&mut self, part: Part, suffix: &[u8], value: &[u8]) -> CommandResult {
        self.change(part, suffix, Change::Add(value, Arrival::NONE))
    }

    /// Replaces the value of an existing element.
    pub fn replace(&mut self, part: Part, suffix: &[u8], value: &[u8]) -> CommandResult {
        self.change(part, suffix, Change::Replace(value))
    }

    /// Removes an existing element.
    pub fn remove(&mut self, part: Part, suffix: &[u8]) -> CommandResult {
        self.change(part, suffix, Change::Remove)
    }

    pub(in crate::handles) fn change(
        &mut self,
        part: Part,
        suffix: &[u8],
        change: Change<'_>,
    ) -> CommandResult {
        self.cx.work().stay_on_thread();
        let key = self.id.key(part, suffix);
        let stored = self.stored();
        let (state, edit) = self.cx.access.queue_and_editor(self.cx.call.queue_id);
        if let Err(error) = stored.stage(state, (self.id, &key), change, edit) {
            return Err(self.unreadable(error));
        }
        let batch = state.newest_uncommitted();
        if let Some(summary) = state.summary_mut(self.id) {
            match change {
                Change::Add(..) if part == self.parts.main => summary.count += 1,
                Change::Remove if part == self.parts.main => {
                    summary.count = summary.count.saturating_sub(1)
                }
                _ => {}
            }
            if let (Some((first, last)), Some(at)) = (&mut summary.ends, suffix.first_chunk())
                && matches!((change, part), (Change::Add(..), Part::Items | Part::Scores))
            {
                // Widen the cached bounds if the new element falls outside them.
                let at = u64::from_be_bytes(*at);
                (*first, *last) = (at.min(*first), at.max(*last));
            }
            summary.has_expiring |= part == Part::Expiring;
            summary.batch = batch;
        }
        batch.inspect(|batch| self.cx.depend_on(*batch));
        // The caller checked that the elements fit into the batch, but their rewritten blocks may
        // be larger.
        if self.cx.limits().has_room(0, 0, 0) { Ok(()) } else { Err(self.tear(TOO_MUCH)) }
    }

    /// Marks the command as failed, so that its partial writes are rolled back when it finishes.
    #[cold]
    pub(super) fn tear(&mut self, error: CommandError) -> CommandError {
        (self.cx.access.refused_write, self.cx.access.is_torn) = (Some(error.clone()), true);
        error
    }
}
