//! Gives command tests access to the internals of a `Context`.

use std::ops::Range;

use aryavarth_types::elements::{CollectionId, CollectionPart};
use aryavarth_types::list::{List, ListEnd};
use aryavarth_types::sorted_set::SortedSet;
use aryavarth_write_path::QueueState;

use super::access::DataAccess;
use super::context::{CallState, Context};
use super::elements::Elements;
use super::map::{CollectionMap, MapView};
use crate::error::{CommandError, CommandResult};

type Result<T> = std::result::Result<T, CommandError>;

const SMALL: CommandError = CommandError::text("ERR the value has no records for its elements");

pub struct TestProbe<'h, 'c, 's>(pub &'h mut Context<'c, 's>);

impl<'h, 'c, 's> TestProbe<'h, 'c, 's> {
    pub fn data_access(self) -> &'h mut DataAccess<'s> {
        self.0.access
    }

    pub fn call_state(self) -> &'h mut CallState {
        self.0.call
    }

    pub fn queue(self) -> &'h mut QueueState {
        self.0.queue()
    }

    pub fn write_atomically(
        self,
        work: impl FnOnce(&mut Context<'c, 's>) -> CommandResult,
    ) -> CommandResult {
        self.0.write_atomically(work)
    }

    /// Writes a value of any length as one record.
    pub fn write_record(self, key: &[u8], effect: aryavarth::WriteEffect<'_>) -> CommandResult {
        self.0.write(key, effect, &[])
    }

    /// Returns the ID of the large collection at `key`.
    pub fn collection_id(&mut self, key: &[u8]) -> Result<CollectionId> {
        self.0
            .find(key, |entry| CollectionId::from_record(entry.tag, entry.value))?
            .flatten()
            .ok_or(SMALL)
    }

    /// Returns a range of items from a large list, read in one pass.
    pub fn read_list_range(
        mut self,
        key: &[u8],
        ranks: Range<usize>,
        first: ListEnd,
    ) -> Result<Vec<Vec<u8>>> {
        self.collection_id(key)?;
        let items =
            MapView::<List>::read(self.0, key, |list| list.copy_range(ranks.clone(), first))?;
        Ok(items.into_iter().map(|item| item.value).collect())
    }

    /// Returns the items of a large list by stepping from each item to its neighbor.
    pub fn read_items_one_by_one(
        mut self,
        key: &[u8],
        starting_end: ListEnd,
    ) -> Result<Vec<Vec<u8>>> {
        let id = self.collection_id(key)?;
        let mut list = Elements::open::<List>(self.0, id);
        let mut items = Vec::new();
        let mut next = list.boundary_element(CollectionPart::Items, starting_end)?;
        while let Some(item) = next {
            next = list.adjacent_element(CollectionPart::Items, item.suffix(), starting_end)?;
            items.push(item.value);
        }
        Ok(items)
    }

    /// Tries to read the names of `count` elements from a large list. List elements have no names,
    /// so this exercises the error path.
    pub fn read_element_names(mut self, key: &[u8], count: u64) -> CommandResult {
        let id = self.collection_id(key)?;
        Elements::open::<List>(self.0, id).for_each_name_and_value(count, |_, _| ())
    }

    /// Returns the number of members that a large sorted set yields for a range of ranks.
    pub fn count_members(mut self, key: &[u8], ranks: Range<usize>) -> Result<usize> {
        self.collection_id(key)?;
        MapView::<SortedSet>::read(self.0, key, |set| {
            let mut count = 0;
            set.range(ranks.clone(), ListEnd::Left, |_, _| count += 1)?;
            Ok(count)
        })
    }

    /// Returns the stored position of the item at one end of a large list.
    pub fn list_end_position(mut self, key: &[u8], end: ListEnd) -> Result<u64> {
        self.collection_id(key)?;
        Ok(CollectionMap::<List>::open(self.0, key)?.peek(self.0, end, 1)?[0].position())
    }

    /// Simulates data loss by removing the first items of a large list without updating its root.
    pub fn simulate_item_loss(mut self, key: &[u8], count: usize) -> CommandResult {
        self.collection_id(key)?;
        let mut list = CollectionMap::<List>::open(self.0, key)?;
        let items = list.peek(self.0, ListEnd::Left, count)?;
        list.remove_items(self.0, &items)
    }
}
