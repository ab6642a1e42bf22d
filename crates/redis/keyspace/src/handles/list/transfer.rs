//! Moves items from one list to another, or within a list.
//!
//! ```text
//!  source a b c, target x        target         reply
//!  LEFT LEFT COUNT 2 OBO    ─▶   b a x          b a
//!  LEFT LEFT COUNT 2 BULK   ─▶   a b x          a b
//!  LEFT RIGHT COUNT 2 …     ─▶   x a b          a b
//! ```

use aryavarth_types::list::{List, ListEnd};
use aryavarth_types::types::StoredCollection;

use super::items::{self, FoundList};
use super::large::LargeList;
use super::{popped, pushed};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::ChangeCommands;
use crate::handles::collections::{CollectionLookup, MALFORMED};

/// How many items a command moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferCount {
    /// Move this many items, or all of them if the list is shorter.
    UpTo(usize),
    /// Move exactly this many items, or none if the list is shorter.
    Exactly(usize),
}

/// The order in which moved items end up in the target list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferOrder {
    /// Items are ordered as if they were popped and pushed one at a time.
    OneByOne,
    /// Items keep the order that they had in the source list.
    Kept,
}

/// The parameters for moving items between lists: which ends, how many and in what order.
#[derive(Clone, Copy, Debug)]
pub struct ListTransfer {
    pub from: ListEnd,
    pub to: ListEnd,
    pub amount: TransferCount,
    pub order: TransferOrder,
}

impl ListTransfer {
    /// Creates a transfer of a single item between the given ends.
    pub fn single_item((from, to): (ListEnd, ListEnd)) -> ListTransfer {
        ListTransfer { from, to, amount: TransferCount::UpTo(1), order: TransferOrder::OneByOne }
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
            TransferCount::Exactly(count) if count > length => 0,
            TransferCount::Exactly(count) | TransferCount::UpTo(count) => count.min(length),
        };
        if count == 0 {
            return Ok(Vec::new());
        }
        let mut items = items::peek_items(cx, &found, (self.from, count))?;
        // Popping from and pushing to the same side reverses the items, so reverse them beforehand
        // to keep their order.
        if self.order == TransferOrder::Kept && self.from == self.to {
            items.reverse();
        }
        let pushes: Vec<&[u8]> = items.iter().map(Vec::as_slice).collect();
        if source == target {
            ChangeCommands::partial_update(cx, source, |it| {
                it.rotate((self.from, self.to), &pushes)
            })
            .record_writes(cx, |cx| self.rotate(cx, source, (found, length), &pushes))?;
        } else {
            self.exchange(cx, (source, found), target, &pushes)?;
        }
        if self.to == ListEnd::Left {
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
        cx.batch_limits().check_writes(lengths.into_iter())?;
        cx.write_atomically(|cx| {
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
        let ListTransfer { from, to, order, .. } = self;
        match found {
            CollectionLookup::Missing => return Ok(()),
            CollectionLookup::Small(StoredCollection { mut value, expires_at }) => {
                value.trim(from, items.len());
                value.push(to, items.iter().copied());
                cx.collections().store(key, &value, expires_at, pushed(to))?;
            }
            CollectionLookup::Large(root) => {
                let is_unchanged = match from == to {
                    true => items.len() == 1 || order == TransferOrder::Kept,
                    false => items.len() == length,
                };
                if !is_unchanged {
                    let bytes = items.iter().map(|item| item.len()).sum::<usize>();
                    cx.batch_limits().check_elements(2 * items.len() + 1, key.len() + bytes)?;
                    LargeList::open(cx, root).rotate((from, to), items)?;
                }
                cx.publish_element_change(key, root.id, pushed(to));
            }
        }
        cx.add_event(key, popped(from));
        Ok(())
    }
}

/// Returns the number of items in a list.
fn length(cx: &mut Context<'_, '_>, found: &FoundList) -> Result<usize, CommandError> {
    match found {
        CollectionLookup::Missing => Ok(0),
        CollectionLookup::Small(list) => Ok(list.value.count()),
        CollectionLookup::Large(root) => match LargeList::open(cx, *root).len()? {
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
    let before = if let CollectionLookup::Small(list) = list { list.value.stored_len() } else { 0 };
    before + items.iter().map(|item| item.len() + LENGTHS).sum::<usize>()
}
