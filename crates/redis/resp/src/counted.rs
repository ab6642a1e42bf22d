//! Items of a reply that are written before their number is known.

use crate::reply::{Fragment, Reply};

/// The items of an array or a map, and their number.
#[derive(Debug)]
pub struct CountedItems<'a> {
    items: Fragment<'a>,
    count: usize,
}

/// The end of [`CountedItems`] at some moment.
#[derive(Clone, Copy, Debug)]
pub struct ItemsEnd {
    bytes: usize,
    count: usize,
}

impl<'a> CountedItems<'a> {
    /// Begins items that are appended to `reply` later.
    pub fn new(reply: &Reply<'a>) -> CountedItems<'a> {
        CountedItems { items: reply.fragment(), count: 0 }
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Adds an item, which the caller must write to the result.
    #[inline]
    pub fn add(&mut self) -> Reply<'_> {
        self.count += 1;
        self.items.reply()
    }

    pub fn end(&self) -> ItemsEnd {
        ItemsEnd { bytes: self.items.len(), count: self.count }
    }

    /// Drops the items that were added after `end`.
    pub fn truncate(&mut self, end: ItemsEnd) {
        self.items.truncate(end.bytes);
        self.count = end.count;
    }

    pub fn write_array(&self, reply: &mut Reply<'_>) {
        reply.array(self.count);
        reply.append(&self.items);
    }

    /// Each item must be a key and its value.
    pub fn write_map(&self, reply: &mut Reply<'_>) {
        reply.map(self.count);
        reply.append(&self.items);
    }
}
