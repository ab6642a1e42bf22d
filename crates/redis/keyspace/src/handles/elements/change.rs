//! Changes elements, and keeps the cached summary current.

use aryavarth_types::blocks;
use aryavarth_types::blocks::Arrival;
use aryavarth_types::elements::Part;

use super::Elements;
use crate::blocks::Change;
use crate::error::{CommandError, CommandResult};
use crate::handles::batch_limits::TOO_MUCH;
use crate::handles::context::Mode;

/// Number of changes from which their blocks count for the limits of a batch and of memory.
const MANY: usize = 1000;

impl Elements<'_, '_, '_> {
    /// About the bytes of the blocks that changes of these elements write. Each has a suffix and a value,
    /// and they are in order or in reverse order. Also charges the memory for these bytes.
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
        // A transaction cannot write the collection again in several batches, so it tries the changes.
        Ok(if self.cx.mode == Mode::Transaction { 0 } else { bytes })
    }

    /// Adds an element that does not exist.
    pub fn add(&mut self, part: Part, suffix: &[u8], value: &[u8]) -> CommandResult {
        self.change(part, suffix, Change::Add(value, Arrival::NONE))
    }

    /// Replaces the value of an element that exists.
    pub fn replace(&mut self, part: Part, suffix: &[u8], value: &[u8]) -> CommandResult {
        self.change(part, suffix, Change::Replace(value))
    }

    /// Removes an element that exists.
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
                // The element may be beyond the ends.
                let at = u64::from_be_bytes(*at);
                (*first, *last) = (at.min(*first), at.max(*last));
            }
            summary.has_expiring |= part == Part::Expiring;
            summary.batch = batch;
        }
        batch.inspect(|batch| self.cx.depend_on(*batch));
        // The caller has checked the elements, but their blocks may be longer.
        if self.cx.limits().has_room(0, 0, 0) { Ok(()) } else { Err(self.tear(TOO_MUCH)) }
    }

    /// Makes the command fail, and undoes its writes when it ends.
    #[cold]
    pub(super) fn tear(&mut self, error: CommandError) -> CommandError {
        (self.cx.access.refused_write, self.cx.access.is_torn) = (Some(error.clone()), true);
        error
    }
}
