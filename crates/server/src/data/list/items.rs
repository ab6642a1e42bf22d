//! Items of lists, small and large.
//!
//! ```text
//!  small list   all items in one record
//!  large list   … 2⁶³ - 2²⁰   2⁶³   2⁶³ + 2²⁰ …     the positions of its items, in one record each
//!                     ▲                  ▲
//!                   LPUSH              RPUSH         LINSERT puts an item halfway between two
//! ```

use std::ops::Range;

use crate::data::changes::Change;
use crate::data::collections::{Found, MALFORMED};
use crate::data::context::Context;
use crate::data::elements::{Elements, Root};
use crate::data::write::Event;
use crate::error::{CommandError, CommandResult};
use crate::value::elements::{Element, Part, SPACING, position, position_suffix};
use crate::value::list::{self, End, List};
use crate::value::types::Stored;

const NO_POSITION: CommandError =
    CommandError::text("ERR the list has no room at this end: copy it to another key with COPY");

/// The list at a key.
pub(super) type FoundList = Found<Stored<List>>;

/// Adds items at an end of a list, one after the other. Returns the new length.
///
/// # Errors
/// As [`Context::put`]; nothing is written then.
pub(super) fn push(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    found: FoundList,
    end: End,
    items: &[&[u8]],
    event: Event,
) -> Result<usize, CommandError> {
    Change::partial(cx, key, |it| it.push(end, items)).write(cx, |cx| {
        let Stored { mut value, expires_at } = match found {
            Found::Missing => Stored::default(),
            Found::Small(list) => list,
            Found::Large(root) => {
                let bytes = items.iter().map(|item| item.len()).sum::<usize>();
                cx.limits().check_elements(items.len() + 1, bytes + key.len())?;
                let mut list = Elements::of::<List>(cx, root.id);
                list.push(end, items)?;
                let length = list.len()? as usize;
                cx.note_change(key, root.id, event);
                return Ok(length);
            }
        };
        value.push(end, items.iter().copied());
        cx.collections().store(key, &value, expires_at, event)?;
        Ok(value.count())
    })
}

/// Removes up to `count` items from an end of a list that exists. Returns them, the outermost
/// first.
///
/// # Errors
/// As [`push`].
pub(super) fn pop(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    found: FoundList,
    (end, count): (End, usize),
    event: Event,
) -> Result<Vec<Vec<u8>>, CommandError> {
    if count == 0 {
        return Ok(Vec::new());
    }
    Change::partial(cx, key, |it| it.pop(end, count)).write(cx, |cx| match found {
        Found::Missing => Ok(Vec::new()),
        Found::Small(Stored { mut value, expires_at }) => {
            let items = value.items().from_end(end).take(count).map(<[u8]>::to_vec).collect();
            value.trim(end, count);
            cx.collections().store(key, &value, expires_at, event)?;
            Ok(items)
        }
        Found::Large(root) => {
            let items = Elements::of::<List>(cx, root.id).outer(end, count)?;
            if items.is_empty() {
                // A list with a root has items. They may be missing while a backup is restored.
                return Err(MALFORMED);
            }
            if cx.limits().has_room_for_elements(items.len() + 2, key.len())? {
                Elements::of::<List>(cx, root.id).remove_outer(end, &items)?;
                cx.collections().changed::<List>(key, root.id, event)?;
            } else {
                rewrite(cx, key, root, event, |list| list.trim(end, count))?;
            }
            Ok(items.into_iter().map(|item| item.value).collect())
        }
    })
}

/// Up to `count` items at an end of a list, the outermost first.
///
/// # Errors
/// If the list cannot be read.
pub(super) fn outermost(
    cx: &mut Context<'_, '_>,
    found: &FoundList,
    (end, count): (End, usize),
) -> Result<Vec<Vec<u8>>, CommandError> {
    Ok(match found {
        Found::Missing => Vec::new(),
        Found::Small(list) => {
            list.value.items().from_end(end).take(count).map(<[u8]>::to_vec).collect()
        }
        Found::Large(root) => {
            let items = Elements::of::<List>(cx, root.id).outer(end, count)?;
            items.into_iter().map(|item| item.value).collect()
        }
    })
}

/// Changes a large list and writes all of it, if one batch cannot contain the single changes.
///
/// # Errors
/// As [`push`].
pub(super) fn rewrite(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    root: Root,
    event: Event,
    change: impl FnOnce(&mut List),
) -> CommandResult {
    let mut value: List = Elements::of::<List>(cx, root.id).gather()?;
    change(&mut value);
    cx.collections().store(key, &value, root.expires_at, event)
}

/// Trims a large list. Writes either the removals or the remaining items, whichever are fewer.
pub(super) fn trim(
    cx: &mut Context<'_, '_>,
    key: &[u8],
    root: Root,
    (start, stop): (i64, i64),
    event: Event,
) -> CommandResult {
    let length = Elements::of::<List>(cx, root.id).len()? as usize;
    let kept = list::resolve(start, stop, length);
    let (front, back) = (kept.start, length - kept.end);
    if front + back == 0 {
        cx.note_change(key, root.id, event);
        return Ok(());
    }
    if kept.len() >= length / 2 && cx.limits().has_room_for_elements(front + back + 2, key.len())? {
        Elements::of::<List>(cx, root.id).trim(front, back)?;
        return cx.collections().changed::<List>(key, root.id, event);
    }
    let items = Elements::of::<List>(cx, root.id).items(kept, End::Left)?;
    let mut kept = List::default();
    kept.push(End::Right, items.iter().map(|item| item.value.as_slice()));
    cx.collections().store(key, &kept, root.expires_at, event)
}

fn position_of(item: &Element) -> Result<u64, CommandError> {
    position(item.suffix()).ok_or(MALFORMED)
}

/// The functions for the items of a large list.
impl Elements<'_, '_, '_> {
    /// Two positions: no item is before the first or behind the second. They are those of the first
    /// and the last item, or next to items that were popped.
    fn ends(&mut self) -> Result<(u64, u64), CommandError> {
        if let Some(ends) = self.summary()?.ends {
            return Ok(ends);
        }
        let mut outermost = |end| position_of(&self.outermost(Part::Items, end)?.ok_or(MALFORMED)?);
        let ends = (outermost(End::Left)?, outermost(End::Right)?);
        self.cache_ends(Some(ends))?;
        Ok(ends)
    }

    fn push(&mut self, end: End, items: &[&[u8]]) -> CommandResult {
        let (first, last) = self.ends()?;
        let room = if end == End::Left { first } else { u64::MAX - last };
        if room / SPACING <= items.len() as u64 {
            return Err(NO_POSITION);
        }
        // Multiples of the spacing, so that the positions of popped items are used again.
        let (first, last) = (first.div_ceil(SPACING), last / SPACING);
        for (item, number) in items.iter().zip(1..) {
            let place = if end == End::Left { first - number } else { last + number };
            self.add(Part::Items, &position_suffix(place * SPACING), item)?;
        }
        Ok(())
    }

    /// Removes the outermost items at the end `from`, and adds them at the end `to`. `items` are
    /// their values, in the order in which they are added. If the ends differ, the list must have
    /// other items, too.
    pub fn rotate(&mut self, (from, to): (End, End), items: &[&[u8]]) -> CommandResult {
        let moved = self.outer(from, items.len())?;
        if from == to {
            // The positions remain. The last item that is added becomes the outermost.
            for (old, item) in moved.iter().zip(items.iter().rev()) {
                self.replace(Part::Items, old.suffix(), item)?;
            }
            return Ok(());
        }
        // `push` may be refused, so it is first.
        self.push(to, items)?;
        self.remove_outer(from, &moved)
    }

    /// Up to `count` items at an end, the outermost first.
    fn outer(&mut self, end: End, count: usize) -> Result<Vec<Element>, CommandError> {
        if count == 1 {
            if let Some(item) = self.pushed_item(end)? {
                return Ok(vec![item]);
            }
            if let Some(item) = self.at_end(Part::Items, end)? {
                return Ok(vec![item]);
            }
        }
        let length = self.len()? as usize;
        let count = count.min(length);
        let places = if end == End::Left { 0..count } else { length - count..length };
        self.items(places, end)
    }

    /// The outermost item, if it is at the outermost position that a push could have given it.
    fn pushed_item(&mut self, end: End) -> Result<Option<Element>, CommandError> {
        let Some((first, last)) = self.summary()?.ends else { return Ok(None) };
        let (expected, limit) = match end {
            End::Left => (first.checked_next_multiple_of(SPACING), first),
            End::Right => (Some(last / SPACING * SPACING), last),
        };
        let Some(expected) = expected.filter(|at| (first..=last).contains(at)) else {
            return Ok(None);
        };
        // Only inserted items can be between the two positions.
        if self.may_have_inserted_items() {
            return Ok(None);
        }
        let [key, limit] = [expected, limit].map(|at| self.key(Part::Items, &position_suffix(at)));
        Ok(self.value_at_end(&key, &limit, end)?.map(|value| Element { key, value }))
    }

    /// Removes `items`, which are the outermost ones at an end.
    fn remove_outer(&mut self, end: End, items: &[Element]) -> CommandResult {
        let Some(inmost) = items.last() else { return Ok(()) };
        let (inmost, (first, last)) = (position_of(inmost)?, self.ends()?);
        items.iter().try_for_each(|item| self.remove(Part::Items, item.suffix()))?;
        // The next command that needs the outermost item searches from there.
        self.cache_ends(Some(match end {
            End::Left => (inmost.saturating_add(1), last),
            End::Right => (first, inmost.saturating_sub(1)),
        }))
    }

    /// Removes `left` items at the left end, and `right` items at the right end.
    pub fn trim(&mut self, left: usize, right: usize) -> CommandResult {
        let (front, back) = (self.outer(End::Left, left)?, self.outer(End::Right, right)?);
        self.remove_outer(End::Left, &front)?;
        self.remove_outer(End::Right, &back)
    }

    /// The items with these indexes, which must exist. With [`End::Right`], in reverse order.
    pub fn items(
        &mut self,
        places: Range<usize>,
        first: End,
    ) -> Result<Vec<Element>, CommandError> {
        let mut items = Vec::with_capacity(places.len());
        self.each_at(Part::Items, places, first, |item| {
            items.push(item.to_element());
            Ok(())
        })?;
        Ok(items)
    }

    /// The item with this index, which counts from the end if it is negative.
    pub fn item(&mut self, index: i64) -> Result<Option<Element>, CommandError> {
        match list::index(index, self.len()? as usize) {
            Some(index) => Ok(self.items(index..index + 1, End::Left)?.pop()),
            None => Ok(None),
        }
    }

    /// Up to `most` items that are equal to `item`, beginning at an end.
    pub fn equal(
        &mut self,
        item: &[u8],
        end: End,
        most: usize,
    ) -> Result<Vec<Element>, CommandError> {
        let (mut found, mut walk) = (Vec::new(), self.walk(Part::Items, &[], None, end));
        while found.len() < most
            && let Some(other) = walk.next(self)?
        {
            found.extend((other.value == item).then(|| other.to_element()));
        }
        Ok(found)
    }

    /// Removes items anywhere in the list.
    pub fn remove_items(&mut self, items: &[Element]) -> CommandResult {
        items.iter().try_for_each(|item| self.remove(Part::Items, item.suffix()))?;
        self.cache_ends(None)
    }

    /// Inserts an item next to `pivot`, if there is a position between the two neighbors.
    pub fn insert(
        &mut self,
        pivot: &Element,
        side: End,
        item: &[u8],
    ) -> Result<Inserted, CommandError> {
        let at = position_of(pivot)?;
        let towards = if side == End::Left { End::Right } else { End::Left };
        let place = match (self.neighbor(Part::Items, pivot.suffix(), towards)?, side) {
            (Some(other), _) => {
                let other = position_of(&other)?;
                (at.abs_diff(other) > 1).then(|| at.midpoint(other))
            }
            (None, End::Left) => at.checked_sub(SPACING),
            (None, End::Right) => at.checked_add(SPACING),
        };
        let Some(place) = place else { return Ok(Inserted::NoRoom) };
        self.add(Part::Items, &position_suffix(place), item)?;
        Ok(Inserted::Yes)
    }
}

/// Whether an item was inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inserted {
    Yes,
    /// There is no position between the two neighbors. The whole list must be written again.
    NoRoom,
}

#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests {
    use super::*;
    use crate::command::client_for_tests::{Client, with_client};
    use crate::resp::{Protocol, Reply};

    /// The positions of the first and the last item of the large list `list`.
    fn positions(client: &mut Client<'_>) -> [u64; 2] {
        client.during(&["LRANGE", "list", "0", "-1"], |cx, _| {
            let found = cx.collections().find_decoded::<List>(b"list").unwrap();
            let Found::Large(root) = found else { panic!("the list is small") };
            let mut list = Elements::of::<List>(cx, root.id);
            let mut outermost = |end| position_of(&list.outer(end, 1).unwrap()[0]).unwrap();
            [outermost(End::Left), outermost(End::Right)]
        })
    }

    #[test]
    fn a_list_whose_items_are_missing_stays() {
        with_client(|client, _| {
            client.run(&["RPUSH", "list", &"x".repeat(9000), "1"]);
            client.during(&["LTRIM", "list", "0", "-1"], |cx, _| {
                let found = cx.collections().find_decoded::<List>(b"list").unwrap();
                let Found::Large(root) = found else { panic!("the list is small") };
                let mut list = Elements::of::<List>(cx, root.id);
                let items = list.items(0..2, End::Left).unwrap();
                list.remove_outer(End::Left, &items).unwrap();
            });
            let popped = client.during(&["LPOP", "list"], |cx, args| {
                cx.run(args, &mut Reply::new(&mut Vec::new(), Protocol::Two))
            });
            assert!(popped.is_err());
            assert_eq!(client.run(&["EXISTS", "list"]), ":1\r\n");
        });
    }

    #[test]
    fn positions_of_popped_items_are_used_again() {
        with_client(|client, _| {
            client.run(&["RPUSH", "list", &"x".repeat(9000), "1", "2", "3"]);
            let before = positions(client);
            for _ in 0..3 {
                client.run(&["RPOP", "list"]);
                client.run(&["RPUSH", "list", "3"]);
                client.run(&["LPOP", "list", "2"]);
                client.run(&["LPUSH", "list", "1", "0"]);
                client.run(&["LINSERT", "list", "AFTER", "3", "4"]);
                assert_eq!(client.run(&["RPOP", "list", "2"]), "*2\r\n$1\r\n4\r\n$1\r\n3\r\n");
                client.run(&["RPUSH", "list", "3"]);
            }
            assert_eq!(positions(client), before);
            let items = client.run(&["LRANGE", "list", "0", "-1"]);
            assert_eq!(items, "*4\r\n$1\r\n0\r\n$1\r\n1\r\n$1\r\n2\r\n$1\r\n3\r\n");
        });
    }
}
