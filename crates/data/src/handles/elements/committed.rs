//! Reads the committed elements in a range of keys, from one end on.
//!
//! ```text
//!  the caller needs one element      ▪ ▪ ▪▪ ▪▪▪▪ …      the first two one by one, without buffers
//!  it needs more                     ▪▪▪▪ ▪▪▪▪▪▪ …      many at a time, by a `Range`
//! ```

use aryavarth::{EntryRef, Range, RangeEnd};
use aryavarth_values::elements::{Element, ElementRef};
use aryavarth_values::list::End;

use super::stored::StoredElements;
use super::walk::{Bounds, as_slices, exclude};

/// Number of elements that are read one by one if the caller needs one. The first one was often
/// just popped, and its removal is not committed yet. Then the caller needs the second one.
const ALONE: usize = 2;

/// An iterator over committed elements.
#[derive(Default)]
pub(super) struct Committed {
    /// Number of elements that will still be read one by one.
    alone: usize,
    /// The current element, if it was read alone.
    element: Option<Element>,
    /// Number of elements that the range reads first, if the caller knows how many it needs.
    length: Option<usize>,
    /// Reads all later elements. `None` until it is needed.
    range: Option<Range>,
}

impl Committed {
    /// For a caller that needs `count` elements.
    pub fn expecting(count: usize) -> Committed {
        let alone = if count == 1 { ALONE } else { 0 };
        Committed { alone, length: Some(count.max(ALONE)), ..Committed::default() }
    }

    /// Moves to the next element in `rest`, from `end` on. Returns `false` if there is none.
    /// Excludes the previous element from `rest` if it was read alone.
    pub fn advance(
        &mut self,
        stored: &StoredElements<'_>,
        rest: &mut Bounds,
        end: End,
    ) -> aryavarth::Result<bool> {
        let from = if end == End::Left { RangeEnd::Start } else { RangeEnd::End };
        if let Some(range) = &mut self.range {
            return stored.advance(range, from);
        }
        if let Some(passed) = self.element.take() {
            exclude(rest, passed.key, end);
        }
        let bounds = as_slices(rest);
        if self.alone > 0 {
            self.alone -= 1;
            let copy = |entry: EntryRef<'_>| borrow(entry).to_element();
            self.element = stored.in_order(|view| view.outermost(bounds, from, copy))?;
            return Ok(self.element.is_some());
        }
        let range = stored.range(bounds);
        let range = match self.length {
            Some(length) => range.expecting(length),
            None => range,
        };
        stored.advance(self.range.insert(range), from)
    }

    /// The element to which [`advance`](Committed::advance) has moved.
    #[inline]
    pub fn current(&self) -> Option<ElementRef<'_>> {
        match &self.range {
            Some(range) => Some(borrow(range.current())),
            None => self.element.as_ref().map(Element::borrowed),
        }
    }

    /// As [`current`](Committed::current), but returns the element itself.
    pub fn into_current(self) -> Option<Element> {
        match self.range {
            Some(range) => Some(borrow(range.current()).to_element()),
            None => self.element,
        }
    }
}

fn borrow(entry: EntryRef<'_>) -> ElementRef<'_> {
    ElementRef { key: entry.key, value: entry.value }
}
