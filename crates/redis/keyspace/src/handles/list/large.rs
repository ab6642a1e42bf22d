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

use aryavarth_types::elements::{Element, Part, SPACING, position, position_suffix};
use aryavarth_types::list::{self, End, List};

use crate::Context;
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;
use crate::handles::elements::{Elements, Root};

const NO_POSITION: CommandError =
    CommandError::limit("ERR the list has no room at this end: copy it to another key with COPY");

pub(crate) fn position_of(item: &Element) -> Result<u64, CommandError> {
    position(item.suffix()).ok_or(MALFORMED)
}

pub(crate) struct LargeList<'e, 'c, 's> {
    elements: Elements<'e, 'c, 's>,
}

impl<'e, 'c, 's> LargeList<'e, 'c, 's> {
    pub fn of(cx: &'e mut Context<'c, 's>, root: Root) -> Self {
        LargeList { elements: Elements::of::<List>(cx, root.id) }
    }

    pub fn len(&mut self) -> Result<usize, CommandError> {
        Ok(self.elements.main_len()? as usize)
    }

    /// Returns inclusive lower and upper bounds on the positions of all items. After a pop, a bound
    /// is adjacent to the popped item rather than exact.
    fn ends(&mut self) -> Result<(u64, u64), CommandError> {
        if let Some(ends) = self.elements.ends()? {
            return Ok(ends);
        }
        // Look up the first and last positions by rank, which avoids copying the items.
        let last = self.len()?.saturating_sub(1);
        let mut at = |rank| position(&self.elements.suffix_at(Part::Items, rank)?).ok_or(MALFORMED);
        let ends = (at(0)?, at(last)?);
        self.elements.cache_ends(Some(ends))?;
        Ok(ends)
    }

    pub fn push(&mut self, end: End, items: &[&[u8]]) -> CommandResult {
        let (first, last) = self.ends()?;
        let room = if end == End::Left { first } else { u64::MAX - last };
        if room / SPACING <= items.len() as u64 {
            return Err(NO_POSITION);
        }
        // Round to multiples of the spacing, so that the positions of popped items are reused.
        let first = first.div_ceil(SPACING);
        let last = last / SPACING;
        for (item, number) in items.iter().zip(1..) {
            let place = if end == End::Left { first - number } else { last + number };
            self.elements.add(Part::Items, &position_suffix(place * SPACING), item)?;
        }
        Ok(())
    }

    /// Moves the outermost items from the end `from` to the end `to`. `items` holds their values in
    /// push order. If the ends differ, the list must also contain other items.
    pub fn rotate(&mut self, (from, to): (End, End), items: &[&[u8]]) -> CommandResult {
        let moved = self.outer(from, items.len())?;
        if from == to {
            // Overwrite the items in place. The last item pushed becomes the outermost.
            for (old, item) in moved.iter().zip(items.iter().rev()) {
                self.elements.replace(Part::Items, old.suffix(), item)?;
            }
            return Ok(());
        }
        // Push before removing anything, because the push may be rejected.
        self.push(to, items)?;
        self.remove_outer(from, &moved)
    }

    /// Returns up to `count` items from the given end, outermost first.
    pub fn outer(&mut self, end: End, count: usize) -> Result<Vec<Element>, CommandError> {
        if count == 1
            && let Some(item) = self.elements.at_end(Part::Items, end)?
        {
            return Ok(vec![item]);
        }
        if count == 0 {
            return Ok(Vec::new());
        }
        let length = self.len()?;
        let count = count.min(length);
        let places = if end == End::Left { 0..count } else { length - count..length };
        self.items(places, end)
    }

    /// Removes `items`, which must be the outermost items at the given end.
    pub fn remove_outer(&mut self, end: End, items: &[Element]) -> CommandResult {
        let Some(inmost) = items.last() else { return Ok(()) };
        let inmost = position_of(inmost)?;
        let (first, last) = self.ends()?;
        items.iter().try_for_each(|item| self.elements.remove(Part::Items, item.suffix()))?;
        // Narrow the cached bounds, so that the next search for the outermost item skips the
        // removed ones.
        self.elements.cache_ends(Some(match end {
            End::Left => (inmost.saturating_add(1), last),
            End::Right => (first, inmost.saturating_sub(1)),
        }))
    }

    /// Removes `left` items at the left end, and `right` items at the right end.
    pub fn trim(&mut self, left: usize, right: usize) -> CommandResult {
        let front = self.outer(End::Left, left)?;
        let back = self.outer(End::Right, right)?;
        self.remove_outer(End::Left, &front)?;
        self.remove_outer(End::Right, &back)
    }

    /// Returns the items in an index range, which must be within bounds. [`End::Right`] reverses
    /// their order.
    pub fn items(
        &mut self,
        places: Range<usize>,
        first: End,
    ) -> Result<Vec<Element>, CommandError> {
        self.elements.copies_at(Part::Items, places, first)
    }

    /// Returns the item at `index`. A negative index counts from the end.
    pub fn item(&mut self, index: i64) -> Result<Option<Element>, CommandError> {
        match list::index(index, self.len()?) {
            Some(index) => Ok(self.items(index..index + 1, End::Left)?.pop()),
            None => Ok(None),
        }
    }

    /// Returns up to `most` items equal to `item`, searching from the given end.
    pub fn equal(
        &mut self,
        item: &[u8],
        end: End,
        most: usize,
    ) -> Result<Vec<Element>, CommandError> {
        let mut found = Vec::new();
        let mut walk = self.elements.walk(Part::Items, &[], None, end);
        while found.len() < most
            && let Some(other) = walk.step(&mut self.elements)?
        {
            if other.value() == item {
                found.push(other.to_element());
            }
        }
        Ok(found)
    }

    /// Removes items anywhere in the list.
    pub fn remove_items(&mut self, items: &[Element]) -> CommandResult {
        items.iter().try_for_each(|item| self.elements.remove(Part::Items, item.suffix()))
    }

    /// Inserts an item next to `pivot`, provided that there is a free position between `pivot` and
    /// its neighbor.
    pub fn insert(
        &mut self,
        pivot: &Element,
        side: End,
        item: &[u8],
    ) -> Result<Inserted, CommandError> {
        let at = position_of(pivot)?;
        let towards = if side == End::Left { End::Right } else { End::Left };
        let place = match (self.elements.neighbor(Part::Items, pivot.suffix(), towards)?, side) {
            (Some(other), _) => {
                let other = position_of(&other)?;
                (at.abs_diff(other) > 1).then(|| at.midpoint(other))
            }
            (None, End::Left) => at.checked_sub(SPACING),
            (None, End::Right) => at.checked_add(SPACING),
        };
        let Some(place) = place else { return Ok(Inserted::NoRoom) };
        self.elements.add(Part::Items, &position_suffix(place), item)?;
        Ok(Inserted::Yes)
    }
}

/// Whether an item was inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inserted {
    Yes,
    /// There is no free position between the two neighbors, so the whole list must be rewritten.
    NoRoom,
}
