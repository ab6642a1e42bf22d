//! A large list, in which each item is keyed by a 64-bit position. Positions start in the middle of
//! the range and are widely spaced, so that items can be pushed or inserted without renumbering the
//! others.
//!
//! ```text
//!  … 2⁶³ - 2²⁰   2⁶³   2⁶³ + 2²⁰ …
//!        ▲                  ▲
//!      LPUSH              RPUSH         LINSERT puts an item halfway between two
//! ```

use std::ops::Range;

use aryavarth_types::elements::{
    CollectionPart, Element, LIST_POSITION_GAP, decode_position_suffix, encode_position_suffix,
};
use aryavarth_types::list::{self, List, ListEnd};

use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;
use crate::handles::elements::{CollectionRoot, Elements};

const NO_POSITION: CommandError =
    CommandError::limit("ERR the list has no room at this end: copy it to another key with COPY");

pub(crate) fn item_position(item: &Element) -> Result<u64, CommandError> {
    decode_position_suffix(item.suffix()).ok_or(MALFORMED)
}

pub(crate) struct LargeList<'e, 'c, 's> {
    elements: Elements<'e, 'c, 's>,
}

impl<'e, 'c, 's> LargeList<'e, 'c, 's> {
    pub fn open(cx: &'e mut Context<'c, 's>, root: CollectionRoot) -> Self {
        LargeList { elements: Elements::open::<List>(cx, root.id) }
    }

    pub fn len(&mut self) -> Result<usize, CommandError> {
        Ok(self.elements.non_expiring_len()? as usize)
    }

    /// Returns inclusive lower and upper bounds on the positions of all items. The bounds may be
    /// loose, because a pop only moves a bound just past the popped item.
    fn ends(&mut self) -> Result<(u64, u64), CommandError> {
        if let Some(ends) = self.elements.end_positions()? {
            return Ok(ends);
        }
        // Look up the first and last positions by rank, which avoids copying the items.
        let last = self.len()?.saturating_sub(1);
        let mut at = |rank| {
            decode_position_suffix(&self.elements.key_suffix_at_rank(CollectionPart::Items, rank)?)
                .ok_or(MALFORMED)
        };
        let ends = (at(0)?, at(last)?);
        self.elements.cache_end_positions(Some(ends))?;
        Ok(ends)
    }

    pub fn push(&mut self, end: ListEnd, items: &[&[u8]]) -> CommandResult {
        let (first, last) = self.ends()?;
        let room = if end == ListEnd::Left { first } else { u64::MAX - last };
        if room / LIST_POSITION_GAP <= items.len() as u64 {
            return Err(NO_POSITION);
        }
        // Round to multiples of the spacing, so that the positions of popped items are reused.
        let first = first.div_ceil(LIST_POSITION_GAP);
        let last = last / LIST_POSITION_GAP;
        for (item, number) in items.iter().zip(1..) {
            let place = if end == ListEnd::Left { first - number } else { last + number };
            self.elements.add(
                CollectionPart::Items,
                &encode_position_suffix(place * LIST_POSITION_GAP),
                item,
            )?;
        }
        Ok(())
    }

    /// Moves the outermost items from the end `from` to the end `to`. `items` holds their values in
    /// push order. If the ends differ, the list must also contain other items.
    pub fn rotate(&mut self, (from, to): (ListEnd, ListEnd), items: &[&[u8]]) -> CommandResult {
        let moved = self.peek_end(from, items.len())?;
        if from == to {
            // Overwrite the items in place. The last item pushed becomes the outermost.
            for (old, item) in moved.iter().zip(items.iter().rev()) {
                self.elements.replace(CollectionPart::Items, old.suffix(), item)?;
            }
            return Ok(());
        }
        // Push before removing anything, because the push may be rejected.
        self.push(to, items)?;
        self.remove_from_end(from, &moved)
    }

    /// Returns up to `count` items from the given end, outermost first.
    pub fn peek_end(&mut self, end: ListEnd, count: usize) -> Result<Vec<Element>, CommandError> {
        if count == 1
            && let Some(item) = self.elements.element_at_end(CollectionPart::Items, end)?
        {
            return Ok(vec![item]);
        }
        if count == 0 {
            return Ok(Vec::new());
        }
        let length = self.len()?;
        let count = count.min(length);
        let places = if end == ListEnd::Left { 0..count } else { length - count..length };
        self.items(places, end)
    }

    /// Removes `items`, which must be the outermost items at the given end.
    pub fn remove_from_end(&mut self, end: ListEnd, items: &[Element]) -> CommandResult {
        let Some(inmost) = items.last() else { return Ok(()) };
        let inmost = item_position(inmost)?;
        let (first, last) = self.ends()?;
        items
            .iter()
            .try_for_each(|item| self.elements.remove(CollectionPart::Items, item.suffix()))?;
        // Narrow the cached bounds, so that the next search for the outermost item skips the
        // removed ones.
        self.elements.cache_end_positions(Some(match end {
            ListEnd::Left => (inmost.saturating_add(1), last),
            ListEnd::Right => (first, inmost.saturating_sub(1)),
        }))
    }

    /// Removes `left` items at the left end, and `right` items at the right end.
    pub fn trim(&mut self, left: usize, right: usize) -> CommandResult {
        let front = self.peek_end(ListEnd::Left, left)?;
        let back = self.peek_end(ListEnd::Right, right)?;
        self.remove_from_end(ListEnd::Left, &front)?;
        self.remove_from_end(ListEnd::Right, &back)
    }

    /// Returns the items in an index range, which must be within bounds. [`ListEnd::Right`]
    /// reverses their order.
    pub fn items(
        &mut self,
        places: Range<usize>,
        first: ListEnd,
    ) -> Result<Vec<Element>, CommandError> {
        self.elements.copy_range(CollectionPart::Items, places, first)
    }

    /// Returns the item at `index`. A negative index counts from the end.
    pub fn item(&mut self, index: i64) -> Result<Option<Element>, CommandError> {
        match list::resolve_index(index, self.len()?) {
            Some(index) => Ok(self.items(index..index + 1, ListEnd::Left)?.pop()),
            None => Ok(None),
        }
    }

    /// Returns up to `most` items equal to `item`, searching from the given end.
    pub fn find_matching_items(
        &mut self,
        item: &[u8],
        end: ListEnd,
        most: usize,
    ) -> Result<Vec<Element>, CommandError> {
        let mut found = Vec::new();
        let mut walk = self.elements.range_cursor(CollectionPart::Items, &[], None, end);
        while found.len() < most
            && let Some(other) = walk.next_buffered(&mut self.elements)?
        {
            if other.value() == item {
                found.push(other.to_element());
            }
        }
        Ok(found)
    }

    /// Removes items anywhere in the list.
    pub fn remove_items(&mut self, items: &[Element]) -> CommandResult {
        items.iter().try_for_each(|item| self.elements.remove(CollectionPart::Items, item.suffix()))
    }

    /// Inserts an item next to `pivot`, provided that there is a free position between `pivot` and
    /// its neighbor.
    pub fn insert(
        &mut self,
        pivot: &Element,
        side: ListEnd,
        item: &[u8],
    ) -> Result<InsertOutcome, CommandError> {
        let at = item_position(pivot)?;
        let towards = if side == ListEnd::Left { ListEnd::Right } else { ListEnd::Left };
        let place = match (
            self.elements.adjacent_element(CollectionPart::Items, pivot.suffix(), towards)?,
            side,
        ) {
            (Some(other), _) => {
                let other = item_position(&other)?;
                (at.abs_diff(other) > 1).then(|| at.midpoint(other))
            }
            (None, ListEnd::Left) => at.checked_sub(LIST_POSITION_GAP),
            (None, ListEnd::Right) => at.checked_add(LIST_POSITION_GAP),
        };
        let Some(place) = place else { return Ok(InsertOutcome::NoRoom) };
        self.elements.add(CollectionPart::Items, &encode_position_suffix(place), item)?;
        Ok(InsertOutcome::Yes)
    }
}

/// Whether an item was inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InsertOutcome {
    Yes,
    /// There is no free position between the two neighbors, so the whole list must be rewritten.
    NoRoom,
}
