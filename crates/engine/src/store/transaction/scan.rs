//! How far a transaction has read a range.
//!
//! ```text
//!  ├── read ──┤ unread: writes of others are no conflict ├── read ──┤
//! ```

use std::ops::Range;

use crate::keyspaces::removed_ranges::Span;
use crate::store::ordered::End;

#[derive(Debug)]
pub(super) struct Scan {
    range: Span,
    unread: Span,
    /// Whether the results depend on `unread`, too.
    depends_on_all: bool,
}

impl Scan {
    pub fn new(range: Span) -> Scan {
        Scan { unread: range.clone(), range, depends_on_all: false }
    }

    /// `None` if it is empty.
    pub fn unread(&self) -> Option<&Span> {
        Some(&self.unread).filter(|unread| !unread.is_empty())
    }

    /// Notes that all keys are read from an end up to these, including them.
    pub fn pass(&mut self, end: End, keys: Range<Vec<u8>>) {
        match end {
            End::Start => self.unread.start = keys.end,
            End::End => self.unread.end = Some(keys.start),
        }
    }

    pub fn depend_on_all(&mut self) {
        self.depends_on_all = true;
    }

    /// The parts that must not change before the commit. None is empty.
    pub fn read_parts(&self) -> impl Iterator<Item = Span> {
        let Span { start, end } = self.range.clone();
        let parts = match self.unread().filter(|_| !self.depends_on_all) {
            None => [Some(Span { start, end }), None],
            Some(unread) => [
                Some(Span { start, end: Some(unread.start.clone()) }),
                unread.end.clone().map(|start| Span { start, end }),
            ],
        };
        parts.into_iter().flatten().filter(|part| !part.is_empty())
    }
}
