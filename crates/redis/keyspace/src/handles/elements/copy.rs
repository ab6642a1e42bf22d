//! Copies all elements of a collection, in all its parts.

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_types::blocks::SortedPacker;
use aryavarth_types::elements::{CollectionId, Part};
use aryavarth_types::list::End;

use super::{Elements, Walk};
use crate::error::{CommandError, CommandResult};
use crate::handles::batch_limits::TOO_MUCH;

impl Elements<'_, '_, '_> {
    /// Iterates over all elements but the owner.
    fn walk_parts(&mut self) -> Result<Walk, CommandError> {
        let keys = self.id.end(Part::Owner)..self.id.end_of_all();
        let length = self.count((&keys.start, &keys.end))?;
        self.cx.work().expect_elements(length)?;
        Ok(Walk::new(keys, End::Left))
    }

    /// Number of elements, and the length of their names and values in bytes.
    pub fn size(&mut self) -> Result<(usize, u64), CommandError> {
        let mut walk = self.walk_parts()?;
        let mut elements = 0;
        let mut bytes = 0;
        while let Some(element) = walk.next(self)? {
            elements += 1;
            bytes += (element.key.len() + element.value.len()) as u64;
        }
        Ok((elements, bytes))
    }

    /// Copies all elements to a new collection, whose root is written afterwards.
    ///
    /// # Errors
    /// Also if there are more than 512 MiB: they remain in memory until they are committed.
    pub fn copy_to(&mut self, copy: CollectionId) -> CommandResult {
        if self.cx.access.attempt.is_running() {
            // Finds the misses first. Copies that were written ahead cannot be taken back.
            self.size()?;
        }
        let mut walk = self.walk_parts()?;
        let mut bytes = 0;
        self.cx.work().finish_on_thread();
        let mut packer = SortedPacker::default();
        let mut key = Vec::new();
        while let Some(copied) = walk.step(self)? {
            let element = copied.with_key(&mut key);
            let arrival = copied.arrival();
            bytes += element.key.len() + element.value.len();
            if bytes > MAX_VALUE_LENGTH {
                return Err(TOO_MUCH);
            }
            self.cx.charge_write(bytes)?;
            self.cx.collections().write_ahead(|emit| {
                packer.add(copy.key_of_copy(element.key), element.value, arrival, emit)
            })?;
        }
        self.cx.collections().write_ahead(|emit| packer.flush(emit))
    }
}
