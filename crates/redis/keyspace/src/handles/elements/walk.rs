//! Iterates over the elements of a large collection. Elements are copied one buffer at a time, and
//! each refill resumes after the last key, so a command may modify or commit the elements that it
//! has already visited.

use std::ops::Range;

use aryavarth::RangeEnd;
use aryavarth_types::elements::{Element, ElementRef};
use aryavarth_types::list::ListEnd;

use super::Elements;
use crate::blocks::{BufferedElement, ElementBuffer};
use crate::error::CommandError;

/// Number of elements in the first read, unless the caller gives a size hint.
const FIRST: usize = 16;
/// Factor by which the number of elements grows from one read to the next.
const GROWTH: usize = 4;
const MOST: usize = 1024;

/// A cursor over the elements of a large collection. It does not borrow the collection, which is
/// passed to each step instead. The command must not modify elements that the cursor has yet to
/// reach.
pub struct ElementCursor {
    /// The key range that covers the buffered elements and all unread ones.
    rest: Range<Vec<u8>>,
    end: ListEnd,
    stretch: ElementBuffer,
    /// The key of the current element.
    key: Vec<u8>,
    /// The index of the next element in the buffer.
    next: usize,
    /// Number of elements to read in the next refill, or 0 if the range is exhausted.
    wanted: usize,
}

impl ElementCursor {
    pub(super) fn new(key_range: Range<Vec<u8>>, end: ListEnd) -> ElementCursor {
        ElementCursor {
            rest: key_range,
            end,
            stretch: ElementBuffer::default(),
            key: Vec::new(),
            next: 0,
            wanted: FIRST,
        }
    }

    /// Hints that the caller needs `count` elements, so that they are read together. Must be called
    /// before the first step.
    pub fn with_size_hint(self, count: usize) -> ElementCursor {
        ElementCursor { wanted: count.clamp(1, MOST), ..self }
    }

    /// Returns a copy of the first element, if any.
    pub fn first(
        self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<Option<Element>, CommandError> {
        self.with_size_hint(1).next_owned(elements)
    }

    /// Advances the cursor and returns an owned copy of the next element.
    pub fn next_owned(
        &mut self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<Option<Element>, CommandError> {
        let key = self.next_buffered(elements)?.map(BufferedElement::key);
        Ok(key.zip(self.take_value()).map(|(key, value)| Element { key, value }))
    }

    /// Returns the value of the [current](ElementCursor::current) element. A very long value is
    /// moved out of the cursor instead of being copied, so it can be taken only once.
    pub fn take_value(&mut self) -> Option<Vec<u8>> {
        self.stretch.take_value(self.next.wrapping_sub(1))
    }

    /// Returns the next element. The reply is held until any uncommitted changes that were read
    /// have committed.
    #[inline]
    pub fn next(
        &mut self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<Option<ElementRef<'_>>, CommandError> {
        self.next_buffered(elements)?;
        Ok(self
            .stretch
            .get(self.next - 1)
            .map(|element| element.assemble_key_and_value(&mut self.key)))
    }

    /// Like [`next`](ElementCursor::next), but faster because it does not assemble the element's
    /// full key.
    #[inline]
    pub fn next_buffered(
        &mut self,
        elements: &mut Elements<'_, '_, '_>,
    ) -> Result<Option<BufferedElement<'_>>, CommandError> {
        if self.next == self.stretch.len() && self.wanted > 0 {
            self.load(elements)?;
        }
        self.next += 1;
        Ok(self.stretch.get(self.next - 1))
    }

    /// Returns the element that the cursor yielded most recently, or `None` if the cursor has not
    /// been advanced yet or has reached the end.
    #[inline]
    pub fn current(&self) -> Option<BufferedElement<'_>> {
        self.stretch.get(self.next.wrapping_sub(1))
    }

    fn load(&mut self, elements: &mut Elements<'_, '_, '_>) -> Result<(), CommandError> {
        let ElementCursor { rest, stretch, wanted, .. } = self;
        match (stretch.get(self.next.wrapping_sub(1)), self.end) {
            (Some(last), ListEnd::Left) => {
                last.assemble_key_and_value(&mut rest.start);
                rest.start.push(0);
            }
            (Some(last), ListEnd::Right) => _ = last.assemble_key_and_value(&mut rest.end),
            (None, _) => {}
        }
        let from = if self.end == ListEnd::Left { RangeEnd::Start } else { RangeEnd::End };
        let keys = (&rest.start[..], &rest.end[..]);
        let has_more = if elements.reads_for_update() {
            let stored = elements.stored();
            let state = elements.cx.queue();
            let result = stored.scan_for_update(state, (elements.id, keys), from, *wanted, stretch);
            elements.finish_read(result)?
        } else {
            elements.in_blocks(|it| it.scan(keys, from, *wanted, stretch))?
        };
        (self.next, *wanted) = (0, if has_more { MOST.min(GROWTH * stretch.len()) } else { 0 });
        elements.cx.work_budget().record_element_reads(stretch.len().max(1))
    }
}
