//! Iterates over the elements of a large collection. It copies a stretch of them at a time, and the
//! next stretch begins behind the last key. So the command may change or commit what it has passed.

use std::ops::Range;

use aryavarth::RangeEnd;
use aryavarth_types::elements::{Element, ElementRef};
use aryavarth_types::list::End;

use super::Elements;
use crate::blocks::{Copied, Stretch};
use crate::error::CommandError;

/// Number of elements in the first stretch, unless the caller expects another number.
const FIRST: usize = 16;
/// Each later stretch has so many times as many elements as the one before.
const GROWTH: usize = 4;
const MOST: usize = 1024;

/// An iterator over elements. It does not borrow them: each step receives them. Meanwhile, the
/// command must not change elements that are still to come.
pub struct Walk {
    /// The keys of the stretch and of all later elements.
    rest: Range<Vec<u8>>,
    end: End,
    stretch: Stretch,
    /// The key of the current element.
    key: Vec<u8>,
    /// The number of the next element in the stretch.
    next: usize,
    /// Number of elements for the next stretch; 0 if none follows.
    wanted: usize,
}

impl Walk {
    pub(super) fn new(rest: Range<Vec<u8>>, end: End) -> Walk {
        Walk { rest, end, stretch: Stretch::default(), key: Vec::new(), next: 0, wanted: FIRST }
    }

    /// Reads `count` elements at once, because the caller needs so many. Called before the first
    /// step.
    pub fn expecting(self, count: usize) -> Walk {
        Walk { wanted: count.clamp(1, MOST), ..self }
    }

    /// A copy of the first element.
    pub fn first(
        self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<Option<Element>, CommandError> {
        self.expecting(1).take(elements)
    }

    /// A copy of the next element.
    pub fn take(
        &mut self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<Option<Element>, CommandError> {
        self.step(elements)?;
        Ok(self.stretch.take(self.next - 1))
    }

    /// The next element. The reply waits for uncommitted changes that were seen.
    #[inline]
    pub fn next(
        &mut self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<Option<ElementRef<'_>>, CommandError> {
        self.step(elements)?;
        Ok(self.stretch.get(self.next - 1).map(|element| element.with_key(&mut self.key)))
    }

    /// As [`next`](Walk::next), and faster for a caller that needs no whole key.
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
