//! The entries of a stream for `DUMP`, `RESTORE` and exports, in the blocks in which Redis and this
//! server store them. So entries share the names of their fields, and need little memory.

use std::collections::VecDeque;
use std::fmt;

use super::exchange::{inner, outer};
use super::{Block, Entry, Stream, StreamId};
use crate::rdb::{EntryId, StreamEntry};
use crate::validity::{Defect, require};

/// Entries in the order of their ids.
#[derive(Clone, Default)]
pub struct StreamEntries {
    /// Has no groups, and its last id is that of the last entry that is not deleted.
    pub(super) stream: Stream<'static>,
    /// The first defect of an entry. It is noted when the entry is added, so that the blocks are
    /// parsed only once however often the stream is validated.
    defect: Option<Defect>,
}

impl StreamEntries {
    /// Takes the blocks of a stored stream. Invalid blocks are kept, so that they can be shown.
    pub(super) fn of(blocks: VecDeque<Block<'static>>) -> StreamEntries {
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

    /// Checks a block that is to follow the others, and returns the last id with this block.
    fn check_next(&self, block: &Block<'_>) -> Result<StreamId, Defect> {
        let ids = block.check().ok_or(Defect::Malformed)?;
        let Some(last_id) = ids.last_live else { return Ok(self.stream.last_id) };
        let fewest_fields = block.live_entries().map(|entry| entry.count).min();
        self.check_entry(block.first_id, fewest_fields.unwrap_or(0)).map(|()| last_id)
    }

    /// Checks an entry that is to follow the others.
    fn check_entry(&self, id: StreamId, fields: usize) -> Result<(), Defect> {
        require(id > self.stream.last_id, Defect::UnorderedIds)?;
        require(fields > 0, Defect::EntryWithoutFields)
    }

    /// Returns the id of the last entry, or `0-0` if there is none.
    ///
    /// # Errors
    /// The first defect of an entry.
    pub(crate) fn checked_last_id(&self) -> Result<EntryId, Defect> {
        self.defect.map_or(Ok(outer(self.stream.last_id)), Err)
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
        let mut block = Block::of(inner(id), items)?;
        let last_id = self.check_next(&block).ok()?;
        if !block.is_oversized() {
            self.stream.last_id = last_id;
            block.remove_padding();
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
        Some(())
    }

    /// `fields` are names and values in turn.
    fn add(&mut self, id: StreamId, fields: &[&[u8]]) {
        match self.check_entry(id, fields.len()) {
            Ok(()) => self.stream.append(id, fields),
            Err(defect) => self.defect = self.defect.or(Some(defect)),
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
        self.defect == other.defect && self.iter().eq(other.iter())
    }
}

impl Eq for StreamEntries {}

impl fmt::Debug for StreamEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
