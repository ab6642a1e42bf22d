//! The entries of a stream for `DUMP`, `RESTORE` and exports, in the blocks in which Redis and this
//! server store them. So entries share the names of their fields, and need little memory.

use std::collections::VecDeque;
use std::fmt;

use super::block::MOST_ENTRIES;
use super::exchange::{inner, outer};
use super::{Block, Entry, Stream, StreamId};
use crate::rdb::{EntryId, StreamEntry};

/// Entries in the order of their ids.
#[derive(Clone, Default)]
pub struct StreamEntries {
    /// Without groups.
    pub(super) stream: Stream<'static>,
    /// Whether an entry without fields was added, or one with an id that is not higher than the others.
    pub(super) has_errors: bool,
}

impl StreamEntries {
    pub(super) fn of(blocks: VecDeque<Block<'static>>) -> StreamEntries {
        let last_id = blocks.back().map_or(StreamId::MIN, Block::last_id);
        let stream = Stream { blocks, last_id, ..Stream::default() };
        StreamEntries { stream, has_errors: false }
    }

    pub fn len(&self) -> usize {
        self.stream.count()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = StreamEntry> {
        self.stream.range(StreamId::MIN, StreamId::MAX).map(|entry| unpack(&entry))
    }

    /// The id of the first entry.
    pub fn first_id(&self) -> Option<EntryId> {
        self.stream.first().map(|entry| outer(entry.id))
    }

    /// The nodes that Redis would have: their ids, and their listpacks.
    pub(crate) fn nodes(&self) -> impl ExactSizeIterator<Item = (EntryId, &[u8])> {
        self.stream.blocks.iter().map(|block| (outer(block.first_id), block.items()))
    }

    /// Adds the entries of a node of Redis. `charge` is called before more memory is needed than for the
    /// node. `None` if the node is malformed, or `charge` returns `None`.
    pub(crate) fn add_node(
        &mut self,
        id: EntryId,
        items: Vec<u8>,
        mut charge: impl FnMut(usize) -> Option<()>,
    ) -> Option<()> {
        let block = Block::of(inner(id), items)?;
        let last = block.check()?;
        if block.first_id <= self.stream.last_id || block.entries().any(|entry| entry.count == 0) {
            return None;
        }
        if block.entries().take(MOST_ENTRIES + 1).count() <= MOST_ENTRIES {
            self.stream.last_id = last;
            if block.count() > 0 {
                self.stream.blocks.push_back(block);
            }
            return Some(());
        }
        // Redis was configured to have longer nodes.
        for entry in block.live_entries() {
            let texts: Vec<_> = entry.fields().map(|item| item.text()).collect();
            let texts: Vec<&[u8]> = texts.iter().map(|text| &text[..]).collect();
            charge(texts.iter().map(|text| text.len()).sum())?;
            self.add(entry.id, &texts);
        }
        (!self.has_errors).then_some(())
    }

    /// `fields` are names and values in turn.
    fn add(&mut self, id: StreamId, fields: &[&[u8]]) {
        if id <= self.stream.last_id || fields.is_empty() {
            self.has_errors = true;
        } else {
            self.stream.append(id, fields);
        }
    }
}

fn unpack(entry: &Entry<'_>) -> StreamEntry {
    let mut texts = entry.fields().map(|item| item.text().into_owned());
    let mut fields = Vec::with_capacity(entry.count);
    while let (Some(name), Some(value)) = (texts.next(), texts.next()) {
        fields.push((name, value));
    }
    StreamEntry { id: outer(entry.id), fields }
}

/// Entries that no stream can have make [`types::pack`](crate::types::pack) fail.
impl FromIterator<StreamEntry> for StreamEntries {
    fn from_iter<I: IntoIterator<Item = StreamEntry>>(entries: I) -> StreamEntries {
        let mut all = StreamEntries::default();
        for StreamEntry { id, fields } in entries {
            let pairs = fields.iter().flat_map(|(name, value)| [&name[..], &value[..]]);
            all.add(inner(id), &pairs.collect::<Vec<_>>());
        }
        all
    }
}

impl PartialEq for StreamEntries {
    fn eq(&self, other: &StreamEntries) -> bool {
        self.has_errors == other.has_errors && self.iter().eq(other.iter())
    }
}

impl Eq for StreamEntries {}

impl fmt::Debug for StreamEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
