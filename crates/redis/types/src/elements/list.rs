//! A list of elements that share one buffer. Most commands change only a few short elements, so
//! allocating each separately would dominate their cost.

use super::CollectionPart;
use crate::blocks::{BlockItem, InsertionOrder};

#[derive(Debug, Default)]
pub struct ElementList {
    /// The key suffix and value of every element, concatenated.
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

/// The location of an element in the shared buffer. Its key suffix is at `start..middle` and its
/// value at `middle..end`.
#[derive(Clone, Copy, Debug)]
struct Span {
    part: CollectionPart,
    arrival: InsertionOrder,
    start: usize,
    middle: usize,
    end: usize,
}

impl ElementList {
    /// Appends an element, recording its 1-based index as its insertion order.
    pub fn push(&mut self, part: CollectionPart, suffix: &[u8], value: &[u8]) {
        let arrival = InsertionOrder(u16::try_from(self.len() + 1).unwrap_or(u16::MAX));
        let start = self.bytes.len();
        self.bytes.reserve(suffix.len() + value.len());
        self.bytes.extend_from_slice(suffix);
        let middle = self.bytes.len();
        self.bytes.extend_from_slice(value);
        self.spans.push(Span { part, arrival, start, middle, end: self.bytes.len() });
    }

    /// Sorts the elements into key order, by part and then by suffix.
    pub fn sort(&mut self) {
        let bytes = &self.bytes;
        self.spans.sort_unstable_by_key(|span| (span.part, &bytes[span.start..span.middle]));
    }

    pub fn len(&self) -> usize {
        self.spans.len()
    }

    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    pub fn items(&self) -> impl Iterator<Item = (CollectionPart, BlockItem<'_>)> {
        self.spans.iter().map(|&Span { part, arrival, start, middle, end }| {
            let suffix = &self.bytes[start..middle];
            let value = &self.bytes[middle..end];
            (part, BlockItem { suffix, value, arrival })
        })
    }

    /// Iterates over the elements as `((part, suffix), value)`.
    pub fn iter(&self) -> impl Iterator<Item = ((CollectionPart, &[u8]), &[u8])> {
        self.items().map(|(part, item)| ((part, item.suffix), item.value))
    }
}
