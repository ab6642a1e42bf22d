//! Finds documents by a range of numbers. Places are sorted by their latitude.

use std::collections::BTreeSet;
use std::ops::Bound;

use aryavarth_values::elements::pack_score;
use aryavarth_values::geo::Point;

use super::documents::Lists;
use crate::budget::Memory;
use crate::error::Result;

pub(super) trait SortKey: Copy {
    fn key(self) -> f64;
}

impl SortKey for f64 {
    fn key(self) -> f64 {
        self
    }
}

impl SortKey for Point {
    fn key(self) -> f64 {
        self.latitude
    }
}

pub(super) struct Sorted<T> {
    order: BTreeSet<(u64, u32)>,
    pub of_document: Lists<T>,
}

impl<T: SortKey> Sorted<T> {
    pub fn new() -> Sorted<T> {
        Sorted { order: BTreeSet::new(), of_document: Lists::default() }
    }

    pub fn set(&mut self, document: u32, values: &[T], memory: &dyn Memory) -> Result<()> {
        for old in self.of_document.replace(document, values.to_vec()) {
            self.order.remove(&(bits(old.key()), document));
        }
        values.iter().try_for_each(|value| {
            self.order.insert((bits(value.key()), document));
            memory.reserve(0)
        })
    }

    /// The document of each value in the range.
    pub fn range(&self, (low, high): (Bound<f64>, Bound<f64>)) -> impl Iterator<Item = u32> {
        let bound = |bound, step: i64, unbounded| match bound {
            Bound::Included(number) => bits(number),
            Bound::Excluded(number) => bits(number).saturating_add_signed(step),
            Bound::Unbounded => unbounded,
        };
        let high = bound(high, -1, u64::MAX);
        let items = self.order.range((bound(low, 1, 0), 0)..);
        items.take_while(move |(bits, _)| *bits <= high).map(|(_, document)| *document)
    }
}

/// An integer with the order of the number.
fn bits(number: f64) -> u64 {
    u64::from_be_bytes(pack_score(number + 0.0))
}
