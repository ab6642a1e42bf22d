//! Buffers the elements of a reply whose element count is not known in advance.

use crate::reply::{Reply, ReplyFragment};

/// Buffers and counts the items of an array or map reply, so that its length header can be written
/// once they are complete.
#[derive(Debug)]
pub struct ReplyItemBuffer<'a> {
    items: ReplyFragment<'a>,
    count: usize,
}

/// A saved end position to which [`ReplyItemBuffer`] can later be truncated.
#[derive(Clone, Copy, Debug)]
pub struct ItemsSavepoint {
    bytes: usize,
    count: usize,
}

impl<'a> ReplyItemBuffer<'a> {
    /// Creates an empty buffer of items that will later be appended to `reply`.
    pub fn new(reply: &Reply<'a>) -> ReplyItemBuffer<'a> {
        ReplyItemBuffer { items: reply.new_fragment(), count: 0 }
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Counts one more item and returns the encoder to which the caller must write it.
    #[inline]
    pub fn next_item(&mut self) -> Reply<'_> {
        self.count += 1;
        self.items.encoder()
    }

    pub fn savepoint(&self) -> ItemsSavepoint {
        ItemsSavepoint { bytes: self.items.len(), count: self.count }
    }

    /// Drops the items that were added after `end`.
    pub fn truncate(&mut self, end: ItemsSavepoint) {
        self.items.truncate(end.bytes);
        self.count = end.count;
    }

    pub fn write_array(&self, reply: &mut Reply<'_>) {
        reply.array_header(self.count);
        reply.append(&self.items);
    }

    /// Writes the items to `reply` as a map. Each item must consist of a key followed by its value.
    pub fn write_map(&self, reply: &mut Reply<'_>) {
        reply.map_header(self.count);
        reply.append(&self.items);
    }
}
