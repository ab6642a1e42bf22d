//! Holds a stream's entries for `DUMP`, `RESTORE` and exports. The entries stay in the block format
//! used by both Redis and this server, which saves memory by sharing field names.

use std::collections::VecDeque;
use std::fmt;

use super::exchange::{from_rdb_id, to_rdb_id};
use super::{Block, Stream, StreamBlockEntry, StreamId};
use crate::rdb::{EntryId, StreamEntry};
use crate::validity::{ValueValidationError, ensure_valid};

/// A stream's entries in ID order, packed into blocks.
#[derive(Clone, Default)]
pub struct StreamEntries {
    /// The stream that stores the entries. It has no groups, and its last ID is that of the last
    /// live entry.
    pub(super) stream: Stream<'static>,
    /// The first defect found in any entry. It is recorded as entries are added, so repeated
    /// validation does not reparse the blocks.
    defect: Option<ValueValidationError>,
}

impl StreamEntries {
    /// Wraps the blocks of a stored stream. Invalid blocks are kept so that they can still be
    /// displayed.
    pub(super) fn from_blocks(blocks: VecDeque<Block<'static>>) -> StreamEntries {
        let mut entries = StreamEntries::default();
        for mut block in blocks {
            match entries.check_next(&block) {
                Ok(last_id) => {
                    entries.stream.last_id = last_id;
                    block.remove_padding();
                }
                Err(defect) => entries.defect = entries.defect.or(Some(defect)),
            }
            entries.stream.blocks.push_back(block);
        }
        entries
    }

    /// Validates a block that is about to be appended, and returns the resulting last ID.
    fn check_next(&self, block: &Block<'_>) -> Result<StreamId, ValueValidationError> {
        let ids = block.validate().ok_or(ValueValidationError::Malformed)?;
        let Some(last_id) = ids.last_live else { return Ok(self.stream.last_id) };
        let fewest_fields = block.live_entries().map(|entry| entry.count).min();
        self.check_entry(block.first_id, fewest_fields.unwrap_or(0)).map(|()| last_id)
    }

    /// Validates the ID and field count of an entry that is about to be appended.
    fn check_entry(&self, id: StreamId, fields: usize) -> Result<(), ValueValidationError> {
        ensure_valid(id > self.stream.last_id, ValueValidationError::UnorderedIds)?;
        ensure_valid(fields > 0, ValueValidationError::EntryWithoutFields)
    }

    /// Returns the ID of the last entry, or `0-0` if there is none.
    ///
    /// # Errors
    /// Returns the first defect found in any entry.
    pub(crate) fn checked_last_id(&self) -> Result<EntryId, ValueValidationError> {
        self.defect.map_or(Ok(to_rdb_id(self.stream.last_id)), Err)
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

    /// Returns the ID of the first entry, if any.
    pub fn first_id(&self) -> Option<EntryId> {
        self.stream.first().map(|entry| to_rdb_id(entry.id))
    }

    /// Iterates over the blocks as Redis stream nodes, yielding each node's ID and listpack.
    pub(crate) fn nodes(&self) -> impl ExactSizeIterator<Item = (EntryId, &[u8])> {
        self.stream.blocks.iter().map(|block| (to_rdb_id(block.first_id), block.listpack_bytes()))
    }

    /// Appends the entries of a Redis stream node, calling `charge` before allocating memory beyond
    /// the node itself. Returns `None` if the node is malformed or `charge` returns `None`.
    pub(crate) fn add_node(
        &mut self,
        id: EntryId,
        items: Vec<u8>,
        mut charge: impl FnMut(usize) -> Option<()>,
    ) -> Option<()> {
        let mut block = Block::from_listpack(from_rdb_id(id), items)?;
        let last_id = self.check_next(&block).ok()?;
        if !block.is_oversized() {
            self.stream.last_id = last_id;
            block.remove_padding();
            if block.live_entry_count() > 0 {
                self.stream.blocks.push_back(block);
            }
            return Some(());
        }
        // This node came from a Redis configured for larger nodes, so repack its entries into
        // normal blocks.
        for entry in block.live_entries() {
            let texts: Vec<_> = entry.fields().map(|item| item.text()).collect();
            let texts: Vec<&[u8]> = texts.iter().map(|text| &text[..]).collect();
            charge(texts.iter().map(|text| text.len()).sum())?;
            self.add(entry.id, &texts);
        }
        Some(())
    }

    /// Appends an entry, or records its defect if it is invalid. `fields` alternates between names
    /// and values.
    fn add(&mut self, id: StreamId, fields: &[&[u8]]) {
        match self.check_entry(id, fields.len()) {
            Ok(()) => self.stream.append(id, fields),
            Err(defect) => self.defect = self.defect.or(Some(defect)),
        }
    }
}

fn unpack(entry: &StreamBlockEntry<'_>) -> StreamEntry {
    let mut texts = entry.fields().map(|item| item.text().into_owned());
    let mut fields = Vec::with_capacity(entry.count);
    while let (Some(name), Some(value)) = (texts.next(), texts.next()) {
        fields.push((name, value));
    }
    StreamEntry { id: to_rdb_id(entry.id), fields }
}

/// Collects entries into blocks. An invalid entry is not reported here, but makes
/// [`types::pack`](crate::types::pack) fail later.
impl FromIterator<StreamEntry> for StreamEntries {
    fn from_iter<I: IntoIterator<Item = StreamEntry>>(entries: I) -> StreamEntries {
        let mut all = StreamEntries::default();
        for StreamEntry { id, fields } in entries {
            let pairs = fields.iter().flat_map(|(name, value)| [&name[..], &value[..]]);
            all.add(from_rdb_id(id), &pairs.collect::<Vec<_>>());
        }
        all
    }
}

impl PartialEq for StreamEntries {
    fn eq(&self, other: &StreamEntries) -> bool {
        self.defect == other.defect && self.iter().eq(other.iter())
    }
}

impl Eq for StreamEntries {}

impl fmt::Debug for StreamEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
