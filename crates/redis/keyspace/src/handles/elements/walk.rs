//! Iterates over the elements of a large collection. Elements are copied one buffer at a time, and
//! each refill resumes after the last key, so a command may modify or commit the elements that it
//! has already visited.

use std::ops::Range;

use aryavarth::RangeEnd;
use aryavarth_types::elements::{Element, ElementRef};
use aryavarth_types::list::End;

use super::Elements;
use crate::blocks::{Copied, Stretch};
use crate::error::CommandError;

/// Number of elements in the first read, unless the caller gives a size hint.
const FIRST: usize = 16;
/// Factor by which the number of elements grows from one read to the next.
const GROWTH: usize = 4;
const MOST: usize = 1024;

/// A cursor over the elements of a large collection. It does not borrow the collection, which is
/// passed to each step instead. The command must not modify elements that the cursor has yet to
/// reach.
pub struct Walk {
    /// The key range that covers the buffered elements and all unread ones.
    rest: Range<Vec<u8>>,
    end: End,
    stretch: Stretch,
    /// The key of the current element.
    key: Vec<u8>,
    /// The index of the next element in the buffer.
    next: usize,
    /// Number of elements to read in the next refill, or 0 if the range is exhausted.
    wanted: usize,
}

impl Walk {
    pub(super) fn new(rest: Range<Vec<u8>>, end: End) -> Walk {
        Walk { rest, end, stretch: Stretch::default(), key: Vec::new(), next: 0, wanted: FIRST }
    }

    /// Hints that the caller needs `count` elements, so that they are read together. Must be called
    /// before the first step.
    pub fn expecting(self, count: usize) -> Walk {
        Walk { wanted: count.clamp(1, MOST), ..self }
    }

    /// Returns a copy of the first element, if any.
    pub fn first(
        self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<Option<Element>, CommandError> {
        self.expecting(1).take(elements)
    }

    /// Advances the cursor and returns an owned copy of the next element.
    pub fn take(
        &mut self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<Option<Element>, CommandError> {
        self.step(elements)?;
        Ok(self.stretch.take(self.next - 1))
    }

    /// Returns the next element. The reply is held until any uncommitted changes that were read
    /// have committed.
    #[inline]
    pub fn next(
        &mut self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<Option<ElementRef<'_>>, CommandError> {
        self.step(elements)?;
        Ok(self.stretch.get(self.next - 1).map(|element| element.with_key(&mut self.key)))
    }

    /// Like [`next`](Walk::next), but faster because it does not assemble the element's full key.
    #[inline]
    pub fn step(
        &mut self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<Option<Copied<'_>>, CommandError> {
        if self.next == self.stretch.len() && self.wanted > 0 {
            self.load(elements)?;
        }
        self.next += 1;
        Ok(self.stretch.get(self.next - 1))
    }

    fn load(&mut self, elements: &mut Elements<'_, '_, '_>) -> Result<(), CommandError> {
        let Walk { rest, stretch, wanted, .. } = self;
        match (stretch.get(self.next.wrapping_sub(1)), self.end) {
            (Some(last), End::Left) => {
                last.with_key(&mut rest.start);
                rest.start.push(0);
            }
            (Some(last), End::Right) => _ = last.with_key(&mut rest.end),
            (None, _) => {}
        }
        let from = if self.end == End::Left { RangeEnd::Start } else { RangeEnd::End };
        let has_more =
            elements.in_blocks(|it| it.scan((&rest.start, &rest.end), from, *wanted, stretch))?;
        (self.next, *wanted) = (0, if has_more { MOST.min(GROWTH * stretch.len()) } else { 0 });
        elements.cx.work().count_elements(stretch.len().max(1))
    }
}
