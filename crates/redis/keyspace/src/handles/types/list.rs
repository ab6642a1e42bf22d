//! The handle through which commands read and modify a list.

mod search;
mod transfer;

use std::ops::ControlFlow;

use aryavarth_resp::Reply;
use aryavarth_settings::KeyEvents;
use aryavarth_types::list::{self, List, ListEnd};

pub use self::search::ListSearch;
pub use self::transfer::{ListTransfer, TransferCount, TransferOrder};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::map::{CollectionMap, ListItem, MapView};
use crate::handles::write::Event;

const OUT_OF_RANGE: CommandError = CommandError::text("ERR index out of range");

/// A handle to the list at a key, which may not exist.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect; use [`write_atomically`](Context::write_atomically) to make
/// several writes atomic. Removing the last item removes the key and its deadline. Methods without
/// an `event` parameter publish the keyspace event of the equivalent Redis command.
pub struct ListHandle<'h, 'c, 's> {
    pub(in crate::handles) cx: &'h mut Context<'c, 's>,
    pub(in crate::handles) key: &'h [u8],
}

/// The outcome of [`ListHandle::insert`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListInsertOutcome {
    NoList,
    NoPivot,
    /// The item was inserted. Contains the new length of the list.
    Done(usize),
}

/// Returns the keyspace event for pushing items onto the given end.
fn pushed(end: ListEnd) -> Event {
    (KeyEvents::LIST, if end == ListEnd::Left { "lpush" } else { "rpush" })
}

/// Returns the keyspace event for popping items from the given end.
fn popped(end: ListEnd) -> Event {
    (KeyEvents::LIST, if end == ListEnd::Left { "lpop" } else { "rpop" })
}

/// Returns the end of the list from which `index` is counted.
fn counted_from(index: i64) -> ListEnd {
    if index < 0 { ListEnd::Right } else { ListEnd::Left }
}

/// Pushes `items` onto an open list and publishes the change. Returns the new length of the list.
fn push_onto(
    cx: &mut Context<'_, '_>,
    list: &mut CollectionMap<'_, List>,
    end: ListEnd,
    items: &[impl AsRef<[u8]>],
) -> Result<usize, CommandError> {
    let length = list.push(cx, end, items)?;
    list.finish(cx, pushed(end), |it| it.push(end, items))?;
    Ok(length)
}

impl ListHandle<'_, '_, '_> {
    /// Returns the number of items, or 0 if the list does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        MapView::<List>::read(self.cx, self.key, |list| list.len())
    }

    /// Replies with the items from `start` to `stop`, inclusive. Negative indexes count from the
    /// end.
    pub fn reply_with_range(
        &mut self,
        start: i64,
        stop: i64,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        MapView::<List>::reply(self.cx, self.key, reply, |list, reply| {
            let ranks = list::resolve_range(start, stop, list.len()?);
            reply.array_header(ranks.len());
            list.range(ranks, ListEnd::Left, usize::MAX, |item| {
                reply.bulk(item.value);
                Ok(ControlFlow::Continue(()))
            })
        })
    }

    /// Replies with the item at `index`, or null.
    pub fn reply_with_item(&mut self, index: i64, reply: &mut Reply<'_>) -> CommandResult {
        MapView::<List>::reply(self.cx, self.key, reply, |list, reply| {
            let Some(rank) = list::resolve_index(index, list.len()?) else {
                reply.null();
                return Ok(());
            };
            list.range(rank..rank + 1, counted_from(index), 1, |item| {
                reply.bulk(item.value);
                Ok(ControlFlow::Break(()))
            })
        })
    }

    /// Returns the indexes of the items that equal `wanted`.
    pub fn find_positions(
        &mut self,
        wanted: &[u8],
        search: &ListSearch,
    ) -> Result<Vec<usize>, CommandError> {
        MapView::<List>::read(self.cx, self.key, |list| {
            search.find(list, wanted, |item| Ok(item.rank))
        })
    }

    /// Pushes `items` one by one onto the given end, and returns the new length of the list.
    pub fn push(&mut self, end: ListEnd, items: &[&[u8]]) -> Result<usize, CommandError> {
        let cx = &mut *self.cx;
        let mut list = CollectionMap::<List>::open(cx, self.key)?;
        push_onto(cx, &mut list, end, items)
    }

    /// Like [`push`](ListHandle::push), but does nothing and returns 0 if the list does not exist.
    pub fn push_if_present(
        &mut self,
        end: ListEnd,
        items: &[&[u8]],
    ) -> Result<usize, CommandError> {
        let cx = &mut *self.cx;
        let mut list = CollectionMap::<List>::open(cx, self.key)?;
        if list.exists() { push_onto(cx, &mut list, end, items) } else { Ok(0) }
    }

    /// Pops up to `count` items from the given end and returns them, outermost first. Returns
    /// `None` if the list does not exist.
    pub fn pop(
        &mut self,
        end: ListEnd,
        count: usize,
    ) -> Result<Option<Vec<ListItem>>, CommandError> {
        let cx = &mut *self.cx;
        let mut list = CollectionMap::<List>::open(cx, self.key)?;
        if !list.exists() {
            return Ok(None);
        }
        let items = list.peek(cx, end, count)?;
        if !items.is_empty() {
            list.remove_items(cx, &items)?;
            list.finish(cx, popped(end), |it| it.pop(end, count))?;
        }
        Ok(Some(items))
    }

    /// Replaces the item at `index`.
    ///
    /// # Errors
    /// Fails if the list does not exist or the index is out of range.
    pub fn replace_item(&mut self, index: i64, item: &[u8]) -> CommandResult {
        let cx = &mut *self.cx;
        let mut list = CollectionMap::<List>::open(cx, self.key)?;
        if !list.exists() {
            return Err(CommandError::NoSuchKey);
        }
        let rank = list::resolve_index(index, list.view(cx).len()?).ok_or(OUT_OF_RANGE)?;
        let old = list.view(cx).copy_range(rank..rank + 1, counted_from(index))?;
        list.replace_items(cx, &old, &[item])?;
        list.finish(cx, (KeyEvents::LIST, "lset"), |it| it.set_item(index, item))
    }

    /// Removes items equal to `item`, searching from the given end, and returns the number removed.
    /// `most` is the maximum number to remove.
    pub fn remove(
        &mut self,
        item: &[u8],
        end: ListEnd,
        most: usize,
    ) -> Result<usize, CommandError> {
        let cx = &mut *self.cx;
        let mut list = CollectionMap::<List>::open(cx, self.key)?;
        list.reserve_copies(cx, end, most, |value| value == item)?;
        let search = ListSearch::first_matches(end, most);
        let found = search.find(&mut list.view(cx), item, |it| it.to_item())?;
        if !found.is_empty() {
            list.remove_items(cx, &found)?;
            list.finish(cx, (KeyEvents::LIST, "lrem"), |it| it.remove_items(item, end, most))?;
        }
        Ok(found.len())
    }

    /// Removes all items outside the inclusive range from `start` to `stop`. Negative indexes count
    /// from the end.
    pub fn trim(&mut self, start: i64, stop: i64) -> CommandResult {
        let cx = &mut *self.cx;
        let mut list = CollectionMap::<List>::open(cx, self.key)?;
        if !list.exists() {
            return Ok(());
        }
        let kept = list::resolve_range(start, stop, list.view(cx).len()?);
        list.retain_range(cx, kept)?;
        list.finish(cx, (KeyEvents::LIST, "ltrim"), |it| it.trim(start, stop))
    }

    /// Inserts `item` before or after the first item that equals `pivot`.
    pub fn insert(
        &mut self,
        side: ListEnd,
        pivot: &[u8],
        item: &[u8],
    ) -> Result<ListInsertOutcome, CommandError> {
        let cx = &mut *self.cx;
        let mut list = CollectionMap::<List>::open(cx, self.key)?;
        if !list.exists() {
            return Ok(ListInsertOutcome::NoList);
        }
        let search = ListSearch::first_matches(ListEnd::Left, 1);
        let Some(found) = search.find(&mut list.view(cx), pivot, |it| it.to_item())?.pop() else {
            return Ok(ListInsertOutcome::NoPivot);
        };
        let length = list.insert(cx, &found, side, item)?;
        list.finish(cx, (KeyEvents::LIST, "linsert"), |it| it.insert(side, pivot, item))?;
        Ok(ListInsertOutcome::Done(length))
    }

    /// Moves items to the list at `target`, which may be this same list. Returns them in their
    /// order in the target, or nothing if the source has too few.
    pub fn move_to(
        &mut self,
        target: &[u8],
        transfer: ListTransfer,
    ) -> Result<Vec<ListItem>, CommandError> {
        transfer.run(self.cx, self.key, target)
    }

    /// Overwrites the key with `list`, regardless of the type that it held before.
    pub fn replace(&mut self, list: &List, event: &'static str) -> CommandResult {
        self.cx.collections().replace(self.key, list, (KeyEvents::LIST, event))
    }
}
