//! Gives command tests access to the internals of a `Context`.

use std::ops::Range;

use aryavarth_types::elements::{CollectionId, Part};
use aryavarth_types::list::{End, List};
use aryavarth_types::sorted_set::SortedSet;
use aryavarth_write_path::State;

use super::access::DataAccess;
use super::collections::Found;
use super::context::{CallState, Context};
use super::elements::Elements;
use super::list::large::{LargeList, position_of};
use super::ranked::LargeSortedSet;
use crate::error::{CommandError, CommandResult};

type Result<T> = std::result::Result<T, CommandError>;

const SMALL: CommandError = CommandError::text("ERR the value has no records for its elements");

pub struct Probe<'h, 'c, 's>(pub &'h mut Context<'c, 's>);

impl<'h, 'c, 's> Probe<'h, 'c, 's> {
    pub fn access(self) -> &'h mut DataAccess<'s> {
        self.0.access
    }

    pub fn call(self) -> &'h mut CallState {
        self.0.call
    }

    pub fn queue(self) -> &'h mut State {
        self.0.queue()
    }

    pub fn write_together(
        self,
        work: impl FnOnce(&mut Context<'c, 's>) -> CommandResult,
    ) -> CommandResult {
        self.0.write_together(work)
    }

    /// Writes a value of any length as one record.
    pub fn write_record(self, key: &[u8], effect: aryavarth::Effect<'_>) -> CommandResult {
        self.0.write(key, effect, &[])
    }

    /// Returns the ID of the large collection at `key`.
    pub fn collection(&mut self, key: &[u8]) -> Result<CollectionId> {
        self.0
            .find(key, |entry| CollectionId::of_record(entry.tag, entry.value))?
            .flatten()
            .ok_or(SMALL)
    }

    /// Returns a range of items from a large list, read in one pass.
    pub fn items(mut self, key: &[u8], places: Range<usize>, first: End) -> Result<Vec<Vec<u8>>> {
        let id = self.collection(key)?;
        let mut items = Vec::new();
        Elements::of::<List>(self.0, id).each_at(Part::Items, places, first, |item| {
            items.push(item.value().to_vec());
            Ok(())
        })?;
        Ok(items)
    }

    /// Returns the items of a large list by stepping from each item to its neighbor.
    pub fn neighbors(mut self, key: &[u8], first: End) -> Result<Vec<Vec<u8>>> {
        let id = self.collection(key)?;
        let mut list = Elements::of::<List>(self.0, id);
        let mut items = Vec::new();
        let mut next = list.outermost(Part::Items, first)?;
        while let Some(item) = next {
            next = list.neighbor(Part::Items, item.suffix(), first)?;
            items.push(item.value);
        }
        Ok(items)
    }

    /// Tries to read `count` named elements from a large list, which has none, to exercise the
    /// error path.
    pub fn read_names(mut self, key: &[u8], count: u64) -> CommandResult {
        let id = self.collection(key)?;
        Elements::of::<List>(self.0, id).each_named(count, |_, _| ())
    }

    /// Returns the number of members that a large sorted set yields for a range of ranks.
    pub fn count_members(self, key: &[u8], ranks: Range<usize>) -> Result<usize> {
        let Found::Large(root) = self.0.collections().find_decoded::<SortedSet>(key)? else {
            return Err(SMALL);
        };
        Ok(LargeSortedSet::of(self.0, root).members_at(ranks)?.len())
    }

    /// Returns the stored position of the item at one end of a large list.
    pub fn position(self, key: &[u8], end: End) -> Result<u64> {
        position_of(&self.list(key)?.outer(end, 1)?[0])
    }

    /// Simulates data loss by removing the first items of a large list without updating its root.
    pub fn lose_items(self, key: &[u8], count: usize) -> CommandResult {
        let mut list = self.list(key)?;
        let items = list.items(0..count, End::Left)?;
        list.remove_outer(End::Left, &items)
    }

    fn list(self, key: &[u8]) -> Result<LargeList<'h, 'c, 's>> {
        let Found::Large(root) = self.0.collections().find_decoded::<List>(key)? else {
            return Err(SMALL);
        };
        Ok(LargeList::of(self.0, root))
    }
}
