//! Finds documents by a range of numbers. Places are sorted by their latitude.

use std::collections::BTreeSet;
use std::ops::Bound;

use aryavarth_values::elements::pack_score;
use aryavarth_values::geo::Point;

use super::documents::Lists;

/// Memory of an item in a B-tree whose nodes are not full.
const ITEM_BYTES: usize = 24;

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

    pub fn set(&mut self, document: u32, values: Vec<T>) {
        for old in self.of_document.replace(document, values) {
            self.order.remove(&(bits(old.key()), document));
        }
        let values = self.of_document.get(document).iter();
        self.order.extend(values.map(|value| (bits(value.key()), document)));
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

    pub fn memory(&self) -> usize {
        self.of_document.memory() + self.order.len() * ITEM_BYTES
    }
}

/// An integer with the order of the number.
fn bits(number: f64) -> u64 {
    u64::from_be_bytes(pack_score(number + 0.0))
}
