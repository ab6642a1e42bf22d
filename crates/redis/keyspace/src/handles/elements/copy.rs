//! Copies every element record of a large collection to a new collection.

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_types::blocks::SortedBlockPacker;
use aryavarth_types::elements::{CollectionId, CollectionPart};
use aryavarth_types::list::ListEnd;

use super::{ElementCursor, Elements};
use crate::error::{CommandError, CommandResult};
use crate::handles::batch_limits::WRITE_TOO_LARGE;

impl Elements<'_, '_, '_> {
    /// Iterates over all of the collection's element records, skipping the record that names its
    /// owning key.
    fn walk_parts(&mut self) -> Result<ElementCursor, CommandError> {
        let keys = self.id.part_end_key(CollectionPart::Owner)..self.id.collection_end_key();
        let length = self.count((&keys.start, &keys.end))?;
        self.cx.work_budget().declare_element_reads(length)?;
        Ok(ElementCursor::new(keys, ListEnd::Left))
    }

    /// Returns the number of elements and the total length of their keys and values in bytes.
    pub fn element_count_and_size(&mut self) -> Result<(usize, u64), CommandError> {
        let mut walk = self.walk_parts()?;
        let mut elements = 0;
        let mut bytes = 0;
        while let Some(element) = walk.next(self)? {
            elements += 1;
            bytes += (element.key.len() + element.value.len()) as u64;
        }
        Ok((elements, bytes))
    }

    /// Copies all elements to a new collection, whose root the caller writes afterwards.
    ///
    /// # Errors
    /// Fails if the store cannot be read, or if the elements exceed 512 MiB. The limit exists
    /// because the copies stay in memory until they are committed.
    pub fn copy_to(&mut self, destination: CollectionId) -> CommandResult {
        if self.cx.access.non_blocking_attempt().is_running() {
            // Read all elements first, so that any cache miss aborts the attempt before it has
            // written anything. The copy may span several batches, and a batch cannot be rolled
            // back once it has been proposed.
            self.element_count_and_size()?;
        }
        let mut walk = self.walk_parts()?;
        let mut bytes = 0;
        self.cx.work_budget().pin_to_current_thread();
        let mut packer = SortedBlockPacker::default();
        let mut key = Vec::new();
        while let Some(copied) = walk.next_buffered(self)? {
            let element = copied.assemble_key_and_value(&mut key);
            let arrival = copied.insertion_order();
            bytes += element.key.len() + element.value.len();
            if bytes > MAX_VALUE_LENGTH {
                return Err(WRITE_TOO_LARGE);
            }
            self.cx.charge_write(bytes)?;
            self.cx.collections().stage_new_collection_elements(|emit| {
                packer.add(
                    destination.rebase_element_key(element.key),
                    element.value,
                    arrival,
                    emit,
                )
            })?;
        }
        self.cx.collections().stage_new_collection_elements(|emit| packer.flush(emit))
    }
}
