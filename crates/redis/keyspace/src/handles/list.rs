//! The handle through which commands read and modify a list.
//!
//! ```text
//!  cx.list(key).push(ListEnd::Right, &items)? reads and writes only what it needs, however long the list is
//! ```

mod items;
pub(super) mod large;
mod search;
mod transfer;

use aryavarth_resp::Reply;
use aryavarth_settings::KeyEvents;
use aryavarth_types::elements::CollectionPart;
use aryavarth_types::list::{self, Items, List, ListEnd};
use aryavarth_types::types::{StoredCollection, ValueType};

use self::large::{InsertOutcome, LargeList};
pub use self::search::ListSearch;
pub use self::transfer::{ListTransfer, TransferCount, TransferOrder};
use super::changes::ChangeCommands;
use super::collections::CollectionLookup;
use super::elements::Elements;
use super::write::Event;
use crate::Context;
use crate::error::{CommandError, CommandResult};

const OUT_OF_RANGE: CommandError = CommandError::text("ERR index out of range");

/// A handle to the list at a key, which may not exist.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect; use [`write_atomically`](Context::write_atomically) to make
/// several writes atomic. Removing the last item removes the key and its deadline. Methods without
/// an `event` parameter publish the keyspace event of the equivalent Redis command.
pub struct ListHandle<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
    pub(super) key: &'h [u8],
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

impl ListHandle<'_, '_, '_> {
    /// Returns the number of items, or 0 if the list does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        self.cx.collections().length::<List>(self.key, |packed| Items::from_packed(packed).len())
    }

    /// Replies with the items from `start` to `stop`, inclusive. Negative indexes count from the
    /// end.
    pub fn reply_with_range(
        &mut self,
        start: i64,
        stop: i64,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let before = reply.buffer().len();
        let found = self.cx.collections().find_collection(self.key, ValueType::List, |entry| {
            let items = Items::from_packed(entry.value);
            let items = items.range(list::resolve_range(start, stop, items.len()));
            reply.buffer().truncate(before);
            reply.array_header(items.len());
            items.for_each(|item| reply.bulk(item));
        })?;
        match found {
            CollectionLookup::Missing => reply.array_header(0),
            CollectionLookup::Small(()) => {}
            CollectionLookup::Large(root) => {
                let mut list = Elements::open::<List>(self.cx, root.id);
                let places = list::resolve_range(start, stop, list.len()? as usize);
                reply.array_header(places.len());
                list.for_each_in_range(CollectionPart::Items, places, ListEnd::Left, |item| {
                    reply.bulk(item.value());
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// Replies with the item at `index`, or null.
    pub fn reply_with_item(&mut self, index: i64, reply: &mut Reply<'_>) -> CommandResult {
        let before = reply.buffer().len();
        let found = self.cx.collections().find_collection(self.key, ValueType::List, |entry| {
            let items = Items::from_packed(entry.value);
            let place = list::resolve_index(index, items.len());
            reply.buffer().truncate(before);
            reply.bulk_or_null(place.and_then(|place| items.range(place..place + 1).next()));
        })?;
        match found {
            CollectionLookup::Missing => reply.null(),
            CollectionLookup::Small(()) => {}
            CollectionLookup::Large(root) => {
                let item = LargeList::open(self.cx, root).item(index)?;
                reply.bulk_or_null(item.as_ref().map(|item| item.value.as_slice()));
            }
        }
        Ok(())
    }

    /// Returns the indexes of the items that equal `wanted`.
    pub fn find_positions(
        &mut self,
        wanted: &[u8],
        search: &ListSearch,
    ) -> Result<Vec<usize>, CommandError> {
        let found = self.cx.collections().find_collection(self.key, ValueType::List, |entry| {
            search.find(&Items::from_packed(entry.value), wanted)
        })?;
        match found {
            CollectionLookup::Missing => Ok(Vec::new()),
            CollectionLookup::Small(found) => Ok(found),
            CollectionLookup::Large(root) => {
                search.find_in_large_list(&mut Elements::open::<List>(self.cx, root.id), wanted)
            }
        }
    }

    /// Pushes `items` one by one onto the given end, and returns the new length of the list.
    pub fn push(&mut self, end: ListEnd, items: &[&[u8]]) -> Result<usize, CommandError> {
        let found = self.cx.collections().find_decoded::<List>(self.key)?;
        items::push(self.cx, self.key, found, end, items, pushed(end))
    }

    /// Like [`push`](ListHandle::push), but does nothing and returns 0 if the list does not exist.
    pub fn push_if_present(
        &mut self,
        end: ListEnd,
        items: &[&[u8]],
    ) -> Result<usize, CommandError> {
        match self.cx.collections().find_decoded::<List>(self.key)? {
            CollectionLookup::Missing => Ok(0),
            found => items::push(self.cx, self.key, found, end, items, pushed(end)),
        }
    }

    /// Pops up to `count` items from the given end and returns them, outermost first. Returns
    /// `None` if the list does not exist.
    pub fn pop(
        &mut self,
        end: ListEnd,
        count: usize,
    ) -> Result<Option<Vec<Vec<u8>>>, CommandError> {
        match self.cx.collections().find_decoded::<List>(self.key)? {
            CollectionLookup::Missing => Ok(None),
            found => items::pop(self.cx, self.key, found, (end, count), popped(end)).map(Some),
        }
    }

    /// Replaces the item at `index`.
    ///
    /// # Errors
    /// Fails if the list does not exist or the index is out of range.
    pub fn replace_item(&mut self, index: i64, item: &[u8]) -> CommandResult {
        let cx = &mut *self.cx;
        let key = self.key;
        let event = (KeyEvents::LIST, "lset");
        ChangeCommands::partial_update(cx, key, |it| it.set_item(index, item)).record_writes(
            cx,
            |cx| match cx.collections().find_decoded::<List>(key)? {
                CollectionLookup::Missing => Err(CommandError::NoSuchKey),
                CollectionLookup::Small(StoredCollection { mut value, expires_at }) => {
                    let place = list::resolve_index(index, value.count()).ok_or(OUT_OF_RANGE)?;
                    value.splice(place..place + 1, [item]);
                    cx.collections().store(key, &value, expires_at, event)
                }
                CollectionLookup::Large(root) => {
                    let old = LargeList::open(cx, root).item(index)?.ok_or(OUT_OF_RANGE)?;
                    cx.batch_limits().check_elements(2, key.len() + item.len())?;
                    Elements::open::<List>(cx, root.id).replace(
                        CollectionPart::Items,
                        old.suffix(),
                        item,
                    )?;
                    cx.publish_element_change(key, root.id, event);
                    Ok(())
                }
            },
        )
    }

    /// Removes up to `most` items equal to `item`, searching from the given end. Returns the number
    /// removed.
    pub fn remove(
        &mut self,
        item: &[u8],
        end: ListEnd,
        most: usize,
    ) -> Result<usize, CommandError> {
        let cx = &mut *self.cx;
        let key = self.key;
        let event = (KeyEvents::LIST, "lrem");
        ChangeCommands::partial_update(cx, key, |it| it.remove_items(item, end, most))
            .record_writes(cx, |cx| {
                match cx.collections().find_decoded::<List>(key)? {
                    CollectionLookup::Missing => Ok(0),
                    CollectionLookup::Small(StoredCollection { mut value, expires_at }) => {
                        let removed = value.remove_occurrences(item, end, most);
                        if removed > 0 {
                            cx.collections().store(key, &value, expires_at, event)?;
                        }
                        Ok(removed)
                    }
                    CollectionLookup::Large(root) => {
                        let found =
                            LargeList::open(cx, root).find_matching_items(item, end, most)?;
                        if found.is_empty() {
                            // Nothing matched, so skip the check for room in the batch.
                            return Ok(0);
                        }
                        let items = found.iter().map(|it| (it.suffix(), item));
                        let blocks = Elements::open::<List>(cx, root.id)
                            .estimate_block_bytes(CollectionPart::Items, items)?;
                        if cx
                            .batch_limits()
                            .has_room_for_elements(found.len() + 2, blocks + key.len())?
                            && !items::should_rewrite_list(cx, root, &found)?
                        {
                            LargeList::open(cx, root).remove_items(&found)?;
                            cx.collections().finish_update::<List>(key, root.id, event)?;
                        } else {
                            items::rewrite(cx, key, root, event, |list| {
                                list.remove_occurrences(item, end, most);
                            })?;
                        }
                        Ok(found.len())
                    }
                }
            })
    }

    /// Removes all items outside the inclusive range from `start` to `stop`. Negative indexes count
    /// from the end.
    pub fn trim(&mut self, start: i64, stop: i64) -> CommandResult {
        let cx = &mut *self.cx;
        let key = self.key;
        let event = (KeyEvents::LIST, "ltrim");
        ChangeCommands::partial_update(cx, key, |it| it.trim(start, stop)).record_writes(cx, |cx| {
            match cx.collections().find_decoded::<List>(key)? {
                CollectionLookup::Missing => Ok(()),
                CollectionLookup::Small(StoredCollection { mut value, expires_at }) => {
                    let kept = list::resolve_range(start, stop, value.count());
                    value.trim(ListEnd::Right, value.count() - kept.end);
                    value.trim(ListEnd::Left, kept.start);
                    cx.collections().store(key, &value, expires_at, event)
                }
                CollectionLookup::Large(root) => items::trim(cx, key, root, (start, stop), event),
            }
        })
    }

    /// Inserts `item` before or after the first item that equals `pivot`.
    pub fn insert(
        &mut self,
        side: ListEnd,
        pivot: &[u8],
        item: &[u8],
    ) -> Result<ListInsertOutcome, CommandError> {
        let key = self.key;
        ChangeCommands::partial_update(self.cx, key, |it| it.insert(side, pivot, item))
            .record_writes(self.cx, |cx| ListHandle { cx, key }.insert_beside(side, pivot, item))
    }

    fn insert_beside(
        &mut self,
        side: ListEnd,
        pivot: &[u8],
        item: &[u8],
    ) -> Result<ListInsertOutcome, CommandError> {
        let cx = &mut *self.cx;
        let key = self.key;
        let event = (KeyEvents::LIST, "linsert");
        let StoredCollection { mut value, expires_at } =
            match cx.collections().find_decoded::<List>(key)? {
                CollectionLookup::Missing => return Ok(ListInsertOutcome::NoList),
                CollectionLookup::Small(list) => list,
                CollectionLookup::Large(root) => {
                    let mut list = LargeList::open(cx, root);
                    let Some(pivot) = list.find_matching_items(pivot, ListEnd::Left, 1)?.pop()
                    else {
                        return Ok(ListInsertOutcome::NoPivot);
                    };
                    cx.batch_limits().check_elements(2, key.len() + item.len())?;
                    let mut list = LargeList::open(cx, root);
                    if list.insert(&pivot, side, item)? == InsertOutcome::Yes {
                        let length = list.len()?;
                        cx.publish_element_change(key, root.id, event);
                        return Ok(ListInsertOutcome::Done(length));
                    }
                    StoredCollection {
                        value: Elements::open::<List>(cx, root.id).load_all()?,
                        expires_at: root.expires_at,
                    }
                }
            };
        let Some(pivot) = value.items().position(|item| item == pivot) else {
            return Ok(ListInsertOutcome::NoPivot);
        };
        let place = if side == ListEnd::Left { pivot } else { pivot + 1 };
        value.splice(place..place, [item]);
        cx.collections().store(key, &value, expires_at, event)?;
        Ok(ListInsertOutcome::Done(value.count()))
    }

    /// Moves items to the list at `target`, which may be this same list. Returns them in their
    /// order in the target, or nothing if the source has too few.
    pub fn move_to(
        &mut self,
        target: &[u8],
        transfer: ListTransfer,
    ) -> Result<Vec<Vec<u8>>, CommandError> {
        transfer.run(self.cx, self.key, target)
    }

    /// Overwrites the key with `list`, regardless of the type that it held before.
    pub fn replace(&mut self, list: &List, event: &'static str) -> CommandResult {
        self.cx.collections().replace(self.key, list, (KeyEvents::LIST, event))
    }
}
