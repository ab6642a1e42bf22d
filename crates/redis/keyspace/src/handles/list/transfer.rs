//! Moves items from one list to another, or within a list.
//!
//! ```text
//!  source a b c, target x        target         reply
//!  LEFT LEFT COUNT 2 OBO    ─▶   b a x          b a
//!  LEFT LEFT COUNT 2 BULK   ─▶   a b x          a b
//!  LEFT RIGHT COUNT 2 …     ─▶   x a b          a b
//! ```

use aryavarth_types::list::{End, List};
use aryavarth_types::types::Stored;

use super::items::{self, FoundList};
use super::large::LargeList;
use super::{popped, pushed};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::Change;
use crate::handles::collections::{Found, MALFORMED};

/// How many items a command moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Amount {
    /// Move this many items, or all of them if the list is shorter.
    UpTo(usize),
    /// Move exactly this many items, or none if the list is shorter.
    Exactly(usize),
}

/// The order in which moved items end up in the target list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Items are ordered as if they were popped and pushed one at a time.
    OneByOne,
    /// Items keep the order that they had in the source list.
    Kept,
}

/// The parameters for moving items between lists: which ends, how many and in what order.
#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    pub from: End,
    pub to: End,
    pub amount: Amount,
    pub order: Order,
}

impl Transfer {
    /// Creates a transfer of a single item between the given ends.
    pub fn of_one((from, to): (End, End)) -> Transfer {
        Transfer { from, to, amount: Amount::UpTo(1), order: Order::OneByOne }
    }

    /// Moves the items and returns them in their order in the target, or nothing if the source has
    /// too few.
    ///
    /// # Errors
    /// Fails without writing anything if a key holds another type or the changes do not fit into
    /// one batch.
    pub(super) fn run(
        self,
        cx: &mut Context<'_, '_>,
        source: &[u8],
        target: &[u8],
    ) -> Result<Vec<Vec<u8>>, CommandError> {
        let found = cx.collections().find_decoded::<List>(source)?;
        let length = length(cx, &found)?;
        let count = match self.amount {
            Amount::Exactly(count) if count > length => 0,
            Amount::Exactly(count) | Amount::UpTo(count) => count.min(length),
        };
        if count == 0 {
            return Ok(Vec::new());
        }
        let mut items = items::outermost(cx, &found, (self.from, count))?;
        // Popping from and pushing to the same side reverses the items, so reverse them beforehand
        // to keep their order.
        if self.order == Order::Kept && self.from == self.to {
            items.reverse();
        }
        let pushes: Vec<&[u8]> = items.iter().map(Vec::as_slice).collect();
        if source == target {
            Change::partial(cx, source, |it| it.rotate((self.from, self.to), &pushes))
                .write(cx, |cx| self.rotate(cx, source, (found, length), &pushes))?;
        } else {
            self.exchange(cx, (source, found), target, &pushes)?;
        }
        if self.to == End::Left {
            items.reverse();
        }
        Ok(items)
    }

    /// Pushes `items` onto the target list and pops the same number from the source, atomically.
    fn exchange(
        self,
        cx: &mut Context<'_, '_>,
        (source, found): (&[u8], FoundList),
        target: &[u8],
        items: &[&[u8]],
    ) -> CommandResult {
        let other = cx.collections().find_decoded::<List>(target)?;
        // Check both writes together, so that either both lists are written or neither is.
        let lengths = [(target, size(&other, items)), (source, size(&found, &[]))];
        cx.limits().check_all(lengths.into_iter())?;
        cx.write_together(|cx| {
            items::push(cx, target, other, self.to, items, pushed(self.to))?;
            items::pop(cx, source, found, (self.from, items.len()), popped(self.from))
        })?;
        Ok(())
    }

    /// Moves items within a single list of `length` items.
    fn rotate(
        self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        (found, length): (FoundList, usize),
        items: &[&[u8]],
    ) -> CommandResult {
        let Transfer { from, to, order, .. } = self;
        match found {
            Found::Missing => return Ok(()),
            Found::Small(Stored { mut value, expires_at }) => {
                value.trim(from, items.len());
                value.push(to, items.iter().copied());
                cx.collections().store(key, &value, expires_at, pushed(to))?;
            }
            Found::Large(root) => {
                let is_unchanged = match from == to {
                    true => items.len() == 1 || order == Order::Kept,
                    false => items.len() == length,
                };
                if !is_unchanged {
                    let bytes = items.iter().map(|item| item.len()).sum::<usize>();
                    cx.limits().check_elements(2 * items.len() + 1, key.len() + bytes)?;
                    LargeList::of(cx, root).rotate((from, to), items)?;
                }
                cx.note_change(key, root.id, pushed(to));
            }
        }
        cx.note_event(key, popped(from));
        Ok(())
    }
}

/// Returns the number of items in a list.
fn length(cx: &mut Context<'_, '_>, found: &FoundList) -> Result<usize, CommandError> {
    match found {
        Found::Missing => Ok(0),
        Found::Small(list) => Ok(list.value.count()),
        Found::Large(root) => match LargeList::of(cx, *root).len()? {
            // A large list's items may be missing while a backup is being restored.
            0 => Err(MALFORMED),
            length => Ok(length),
        },
    }
}

/// Estimates the number of bytes written when `items` are added to a list.
fn size(list: &FoundList, items: &[&[u8]]) -> usize {
    /// Maximum size of the length fields stored around an item, in bytes.
    const LENGTHS: usize = 10;
    let before = if let Found::Small(list) = list { list.value.stored_len() } else { 0 };
    before + items.iter().map(|item| item.len() + LENGTHS).sum::<usize>()
}
