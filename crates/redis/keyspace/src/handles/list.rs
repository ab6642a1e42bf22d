//! The handle through which commands read and modify a list.
//!
//! ```text
//!  cx.list(key).push(End::Right, &items)?     reads and writes only what it needs, however long the list is
//! ```

mod items;
pub(super) mod large;
mod search;
mod transfer;

use aryavarth_resp::Reply;
use aryavarth_settings::KeyEvents;
use aryavarth_types::elements::Part;
use aryavarth_types::list::{self, End, Items, List};
use aryavarth_types::types::{Stored, ValueType};

use self::large::{Inserted, LargeList};
pub use self::search::Search;
pub use self::transfer::{Amount, Order, Transfer};
use super::changes::Change;
use super::collections::Found;
use super::elements::Elements;
use super::write::Event;
use crate::Context;
use crate::error::{CommandError, CommandResult};

const OUT_OF_RANGE: CommandError = CommandError::text("ERR index out of range");

/// A handle to the list at a key, which may not exist.
///
/// All methods fail if the store cannot be read, or with `WRONGTYPE` if the key holds another type.
/// A failed write has no effect; use [`write_together`](Context::write_together) to make several
/// writes atomic. Removing the last item removes the key and its deadline. Methods without an
/// `event` parameter publish the keyspace event of the equivalent Redis command.
pub struct ListAt<'h, 'c, 's> {
    pub(super) cx: &'h mut Context<'c, 's>,
    pub(super) key: &'h [u8],
}

/// The outcome of [`ListAt::insert`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Insertion {
    NoList,
    NoPivot,
    /// The item was inserted. Contains the new length of the list.
    Done(usize),
}

/// Returns the keyspace event for pushing items onto the given end.
fn pushed(end: End) -> Event {
    (KeyEvents::LIST, if end == End::Left { "lpush" } else { "rpush" })
}

/// Returns the keyspace event for popping items from the given end.
fn popped(end: End) -> Event {
    (KeyEvents::LIST, if end == End::Left { "lpop" } else { "rpop" })
}

impl ListAt<'_, '_, '_> {
    /// Returns the number of items, or 0 if the list does not exist.
    pub fn len(&mut self) -> Result<usize, CommandError> {
        self.cx.collections().length::<List>(self.key, |packed| Items::of(packed).len())
    }

    /// Replies with the items from `start` to `stop`, inclusive. Negative indexes count from the
    /// end.
    pub fn show_range(&mut self, start: i64, stop: i64, reply: &mut Reply<'_>) -> CommandResult {
        let before = reply.buffer().len();
        let found = self.cx.collections().find_collection(self.key, ValueType::List, |entry| {
            let items = Items::of(entry.value);
            let items = items.range(list::resolve(start, stop, items.len()));
            reply.buffer().truncate(before);
            reply.array(items.len());
            items.for_each(|item| reply.bulk(item));
        })?;
        match found {
            Found::Missing => reply.array(0),
            Found::Small(()) => {}
            Found::Large(root) => {
                let mut list = Elements::of::<List>(self.cx, root.id);
                let places = list::resolve(start, stop, list.len()? as usize);
                reply.array(places.len());
                list.each_at(Part::Items, places, End::Left, |item| {
                    reply.bulk(item.value());
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// Replies with the item at `index`, or null.
    pub fn show_item(&mut self, index: i64, reply: &mut Reply<'_>) -> CommandResult {
        let before = reply.buffer().len();
        let found = self.cx.collections().find_collection(self.key, ValueType::List, |entry| {
            let items = Items::of(entry.value);
            let place = list::index(index, items.len());
            reply.buffer().truncate(before);
            reply.bulk_or_null(place.and_then(|place| items.range(place..place + 1).next()));
        })?;
        match found {
            Found::Missing => reply.null(),
            Found::Small(()) => {}
            Found::Large(root) => {
                let item = LargeList::of(self.cx, root).item(index)?;
                reply.bulk_or_null(item.as_ref().map(|item| item.value.as_slice()));
            }
        }
        Ok(())
    }

    /// Returns the indexes of the items that equal `wanted`.
    pub fn positions(
        &mut self,
        wanted: &[u8],
        search: &Search,
    ) -> Result<Vec<usize>, CommandError> {
        let found = self.cx.collections().find_collection(self.key, ValueType::List, |entry| {
            search.find(&Items::of(entry.value), wanted)
        })?;
        match found {
            Found::Missing => Ok(Vec::new()),
            Found::Small(found) => Ok(found),
            Found::Large(root) => {
                search.find_large(&mut Elements::of::<List>(self.cx, root.id), wanted)
            }
        }
    }

    /// Pushes `items` one by one onto the given end, and returns the new length of the list.
    pub fn push(&mut self, end: End, items: &[&[u8]]) -> Result<usize, CommandError> {
        let found = self.cx.collections().find_decoded::<List>(self.key)?;
        items::push(self.cx, self.key, found, end, items, pushed(end))
    }

    /// Like [`push`](ListAt::push), but does nothing and returns 0 if the list does not exist.
    pub fn push_if_present(&mut self, end: End, items: &[&[u8]]) -> Result<usize, CommandError> {
        match self.cx.collections().find_decoded::<List>(self.key)? {
            Found::Missing => Ok(0),
            found => items::push(self.cx, self.key, found, end, items, pushed(end)),
        }
    }

    /// Pops up to `count` items from the given end and returns them, outermost first. Returns
    /// `None` if the list does not exist.
    pub fn pop(&mut self, end: End, count: usize) -> Result<Option<Vec<Vec<u8>>>, CommandError> {
        match self.cx.collections().find_decoded::<List>(self.key)? {
            Found::Missing => Ok(None),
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
        Change::partial(cx, key, |it| it.set_item(index, item)).write(cx, |cx| {
            match cx.collections().find_decoded::<List>(key)? {
                Found::Missing => Err(CommandError::NoSuchKey),
                Found::Small(Stored { mut value, expires_at }) => {
                    let place = list::index(index, value.count()).ok_or(OUT_OF_RANGE)?;
                    value.splice(place..place + 1, [item]);
                    cx.collections().store(key, &value, expires_at, event)
                }
                Found::Large(root) => {
                    let old = LargeList::of(cx, root).item(index)?.ok_or(OUT_OF_RANGE)?;
                    cx.limits().check_elements(2, key.len() + item.len())?;
                    Elements::of::<List>(cx, root.id).replace(Part::Items, old.suffix(), item)?;
                    cx.note_change(key, root.id, event);
                    Ok(())
                }
            }
        })
    }

    /// Removes up to `most` items equal to `item`, searching from the given end. Returns the number
    /// removed.
    pub fn remove(&mut self, item: &[u8], end: End, most: usize) -> Result<usize, CommandError> {
        let cx = &mut *self.cx;
        let key = self.key;
        let event = (KeyEvents::LIST, "lrem");
        Change::partial(cx, key, |it| it.remove_items(item, end, most)).write(cx, |cx| {
            match cx.collections().find_decoded::<List>(key)? {
                Found::Missing => Ok(0),
                Found::Small(Stored { mut value, expires_at }) => {
                    let removed = value.remove_equal(item, end, most);
                    if removed > 0 {
                        cx.collections().store(key, &value, expires_at, event)?;
                    }
                    Ok(removed)
                }
                Found::Large(root) => {
                    let found = LargeList::of(cx, root).equal(item, end, most)?;
                    if found.is_empty() {
                        // Nothing matched, so skip the check for room in the batch.
                        return Ok(0);
                    }
                    let items = found.iter().map(|it| (it.suffix(), item));
                    let blocks =
                        Elements::of::<List>(cx, root.id).bytes_of_blocks(Part::Items, items)?;
                    if cx.limits().has_room_for_elements(found.len() + 2, blocks + key.len())?
                        && !items::prefers_remainder(cx, root, &found)?
                    {
                        LargeList::of(cx, root).remove_items(&found)?;
                        cx.collections().changed::<List>(key, root.id, event)?;
                    } else {
                        items::rewrite(cx, key, root, event, |list| {
                            list.remove_equal(item, end, most);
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
        Change::partial(cx, key, |it| it.trim(start, stop)).write(cx, |cx| {
            match cx.collections().find_decoded::<List>(key)? {
                Found::Missing => Ok(()),
                Found::Small(Stored { mut value, expires_at }) => {
                    let kept = list::resolve(start, stop, value.count());
                    value.trim(End::Right, value.count() - kept.end);
                    value.trim(End::Left, kept.start);
                    cx.collections().store(key, &value, expires_at, event)
                }
                Found::Large(root) => items::trim(cx, key, root, (start, stop), event),
            }
        })
    }

    /// Inserts `item` before or after the first item that equals `pivot`.
    pub fn insert(
        &mut self,
        side: End,
        pivot: &[u8],
        item: &[u8],
    ) -> Result<Insertion, CommandError> {
        let key = self.key;
        Change::partial(self.cx, key, |it| it.insert(side, pivot, item))
            .write(self.cx, |cx| ListAt { cx, key }.insert_beside(side, pivot, item))
    }

    fn insert_beside(
        &mut self,
        side: End,
        pivot: &[u8],
        item: &[u8],
    ) -> Result<Insertion, CommandError> {
        let cx = &mut *self.cx;
        let key = self.key;
        let event = (KeyEvents::LIST, "linsert");
        let Stored { mut value, expires_at } = match cx.collections().find_decoded::<List>(key)? {
            Found::Missing => return Ok(Insertion::NoList),
            Found::Small(list) => list,
            Found::Large(root) => {
                let mut list = LargeList::of(cx, root);
                let Some(pivot) = list.equal(pivot, End::Left, 1)?.pop() else {
                    return Ok(Insertion::NoPivot);
                };
                cx.limits().check_elements(2, key.len() + item.len())?;
                let mut list = LargeList::of(cx, root);
                if list.insert(&pivot, side, item)? == Inserted::Yes {
                    let length = list.len()?;
                    cx.note_change(key, root.id, event);
                    return Ok(Insertion::Done(length));
                }
                Stored {
                    value: Elements::of::<List>(cx, root.id).gather()?,
                    expires_at: root.expires_at,
                }
            }
        };
        let Some(pivot) = value.items().position(|item| item == pivot) else {
            return Ok(Insertion::NoPivot);
        };
        let place = if side == End::Left { pivot } else { pivot + 1 };
        value.splice(place..place, [item]);
        cx.collections().store(key, &value, expires_at, event)?;
        Ok(Insertion::Done(value.count()))
    }

    /// Moves items to the list at `target`, which may be this same list. Returns them in their
    /// order in the target, or nothing if the source has too few.
    pub fn move_to(
        &mut self,
        target: &[u8],
        transfer: Transfer,
    ) -> Result<Vec<Vec<u8>>, CommandError> {
        transfer.run(self.cx, self.key, target)
    }

    /// Overwrites the key with `list`, regardless of the type that it held before.
    pub fn replace(&mut self, list: &List, event: &'static str) -> CommandResult {
        self.cx.collections().replace(self.key, list, (KeyEvents::LIST, event))
    }
}
