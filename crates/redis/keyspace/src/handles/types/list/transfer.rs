//! Moves items from one list to another, or within a list.
//!
//! ```text
//!  source a b c, target x        target         reply
//!  LEFT LEFT COUNT 2 OBO    ─▶   b a x          b a
//!  LEFT LEFT COUNT 2 BULK   ─▶   a b x          a b
//!  LEFT RIGHT COUNT 2 …     ─▶   x a b          a b
//! ```

use aryavarth_types::list::{List, ListEnd};

use super::{popped, push_onto, pushed};
use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::changes::ChangeCommands;
use crate::handles::map::{CollectionMap, ListItem};

/// Maximum size of the length fields stored around a list item, in bytes.
const ITEM_OVERHEAD: usize = 10;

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
    ) -> Result<Vec<ListItem>, CommandError> {
        let mut list = CollectionMap::<List>::open(cx, source)?;
        let count = match self.amount {
            TransferCount::Exactly(count) if count > list.view(cx).len()? => 0,
            TransferCount::Exactly(count) | TransferCount::UpTo(count) => count,
        };
        let mut items = list.peek(cx, self.from, count)?;
        if items.is_empty() {
            return Ok(items);
        }
        // Popping from and pushing to the same side reverses the items, so reverse them beforehand
        // to keep their order.
        if self.order == TransferOrder::Kept && self.from == self.to {
            items.reverse();
        }
        if source == target {
            self.rotate(cx, source, &mut list, &mut items)?;
        } else {
            let mut other = CollectionMap::<List>::open(cx, target)?;
            // Check both writes together, so that either both lists are written or neither is.
            let added: usize = items.iter().map(|item| item.value.len() + ITEM_OVERHEAD).sum();
            let existing = if other.exists() { other.unsaved_size().1 } else { 0 };
            let sizes = [(target, existing + added), list.unsaved_size()];
            cx.batch_limits().check_writes_fit(sizes.into_iter())?;
            cx.write_atomically(|cx| {
                push_onto(cx, &mut other, self.to, &items)?;
                list.remove_items(cx, &items)?;
                list.finish(cx, popped(self.from), |it| it.pop(self.from, items.len()))
            })?;
        }
        if self.to == ListEnd::Left {
            items.reverse();
        }
        Ok(items)
    }

    /// Moves `items` when the source and the target are the same list. The items must be given in
    /// push order.
    fn rotate(
        self,
        cx: &mut Context<'_, '_>,
        key: &[u8],
        list: &mut CollectionMap<'_, List>,
        items: &mut [ListItem],
    ) -> CommandResult {
        let ListTransfer { from, to, order, .. } = self;
        // Build the replication commands before writing anything. There may be one per item, so
        // building them can exceed the memory budget and fail.
        let change = ChangeCommands::partial_update(cx, key, |it| {
            let values: Vec<&[u8]> = items.iter().map(AsRef::as_ref).collect();
            it.rotate((from, to), &values);
        });
        change.record_writes(cx, |cx| {
            if from == to && items.len() > 1 && order == TransferOrder::OneByOne {
                let values: Vec<&[u8]> = items.iter().rev().map(AsRef::as_ref).collect();
                list.replace_items(cx, items, &values)?;
            } else if from != to && items.len() < list.view(cx).len()? {
                list.move_items(cx, items, to)?;
            }
            list.finish(cx, pushed(to), |it| it.abandon())?;
            cx.add_event(key, popped(from));
            Ok(())
        })
    }
}
