//! The stream type: a log of entries ordered by ID, and the consumer groups that read it. A small
//! stream is packed into one record:
//!
//! ```text
//!  ┌─────────┬─────────────────┬───────────────┬──────────┬─────────┬─────────┬───┐
//!  │ last id │ highest deleted │ entries added │ groups   │ block   │ block   │ … │
//!  │ 16      │ id: 16          │ 8             │ listpack │         │         │   │
//!  └─────────┴─────────────────┴───────────────┴──────────┴─────────┴─────────┴───┘
//! ```
//!
//! If the stream has [`IdempotentProducers`], they are stored after the groups.
//!
//! Decoding is lazy. Parsing a [`Stream`] locates its blocks without decoding them, so an entry can
//! be appended without reading the others, and the groups are decoded only by commands that use
//! them.
//!
//! A large stream is stored as separate [elements](crate::elements). A [`Stream`] then holds only
//! the elements that the current command has loaded, plus counts of the entries and blocks that it
//! has not.

mod block;
mod deletion;
mod elements;
mod exchange;
mod group;
mod id;
mod loaded_pieces;
mod nodes;
mod packed_entries;
mod producers;
mod progress;
mod released;
mod sent;
mod tally;
mod trim;

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::VecDeque;

pub use self::block::{Block, BlockIdSummary, BlockSizeLimits, BlockSummary, StreamBlockEntry};
pub use self::deletion::{DeletionPolicy, PerEntryTrimmer};
pub use self::elements::{
    ElementKey, GROUP_KEYS, LoadedElement, MAX_GROUP_NAME_LENGTH, MAX_INDEXED_GROUP_NAME_LENGTH,
    PIECE_KEYS, PendingElement, PendingList, REMOVED_LIST_KEYS, decode_block_piece,
    decode_consumer, is_packable, is_valid_element, piece_key, state_key,
};
pub(crate) use self::group::decode_group_record;
pub use self::group::{Consumer, Group, Groups, PendingEntry};
pub use self::id::{IdError, StreamId};
pub use self::packed_entries::StreamEntries;
pub use self::producers::{
    IdempotentMessage, IdempotentProducers, MessageRetention, ProducerCounts,
};
pub use self::progress::StreamBounds;
pub use self::released::{RELEASE_COUNTER_LIMIT, RELEASED_ENTRY_HOLDER};
pub use self::sent::{MAX_MESSAGE_ID_LENGTH, MessageIndexKind, TrackedMessage};
pub(crate) use self::tally::StreamConsistencyCheck;
pub use self::trim::{TrimOptions, TrimPrecision, TrimProgress, TrimThreshold};

use super::elements::{CollectionPart, Element, ElementSink, ElementSplitStatus, suffix};
use super::listpack;
use super::types::{Collection, ValueType};

#[derive(Clone, Debug)]
pub struct Stream<'a> {
    /// The highest ID assigned to an entry, even if that entry has since been deleted.
    pub last_id: StreamId,
    /// The highest id that `XDEL` has deleted. Trimming does not count.
    pub max_deleted_id: StreamId,
    /// Number of entries that were ever added.
    pub entries_added: u64,
    /// The state of idempotent producers, which is `None` until one is used or its settings are
    /// changed.
    pub producers: Option<Box<IdempotentProducers>>,
    groups: StoredGroups<'a>,
    /// The stream's blocks or, for a large stream, the loaded pieces of its blocks. A block always
    /// has live entries, but a piece may have none.
    blocks: VecDeque<Block<'a>>,
    not_loaded: NotLoaded,
}

#[derive(Clone, Debug)]
enum StoredGroups<'a> {
    /// The groups of a small stream, as a listpack.
    Packed(Cow<'a, [u8]>),
    /// The groups of a large stream that the command has loaded.
    Separate(Groups),
}

/// The numbers of entries and blocks in a large stream that the command has not loaded. A block
/// counts as loaded as soon as its first piece has been loaded.
#[derive(Clone, Copy, Debug, Default)]
struct NotLoaded {
    entries: usize,
    blocks: usize,
}

/// The ID that a client requests for a new entry in `XADD`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestedId {
    /// `*`: the server generates the whole ID.
    Automatic,
    /// `millis-*`: the client gives the timestamp, and the server generates the sequence number.
    InMillisecond(u64),
    Given(StreamId),
}

/// The reason why no ID can be assigned to a new stream entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdAssignmentError {
    #[error("The stream has exhausted the last possible ID, unable to add more items")]
    Exhausted,
    #[error("The ID specified in XADD is equal or smaller than the target stream top item")]
    NotHigher,
}

impl RequestedId {
    /// Parses the ID argument of `XADD`.
    ///
    /// # Errors
    /// Returns [`IdError::Invalid`] if it is malformed.
    pub fn parse(text: &[u8]) -> Result<RequestedId, IdError> {
        if text == b"*" {
            return Ok(RequestedId::Automatic);
        }
        match text.strip_suffix(b"-*") {
            Some(millis) => {
                id::parse_number(millis).map(RequestedId::InMillisecond).ok_or(IdError::Invalid)
            }
            None => StreamId::parse(text, 0).map(RequestedId::Given),
        }
    }
}

impl<'a> Stream<'a> {
    /// Parses a packed stream without copying it. Returns `None` if it is malformed.
    pub fn parse(bytes: &'a [u8]) -> Option<Stream<'a>> {
        let (last_id, rest) = StreamId::decode(bytes)?;
        let (max_deleted_id, rest) = StreamId::decode(rest)?;
        let (added, rest) = rest.split_first_chunk()?;
        let (groups, mut rest) = listpack::split_leading_listpack(rest)?;
        let producers = IdempotentProducers::unpack(&mut rest)?;
        let mut blocks = VecDeque::new();
        while !rest.is_empty() {
            let (block, after) = Block::decode(rest)?;
            blocks.push_back(block);
            rest = after;
        }
        let entries_added = u64::from_le_bytes(*added);
        let groups = StoredGroups::Packed(groups.into());
        let not_loaded = NotLoaded::default();
        Some(Stream {
            last_id,
            max_deleted_id,
            entries_added,
            producers,
            groups,
            blocks,
            not_loaded,
        })
    }

    /// Returns the length of the packed stream in bytes.
    pub fn encoded_length(&self) -> usize {
        let blocks: usize = self.blocks.iter().map(Block::length).sum();
        let producers = self.producers.as_ref().map_or(0, |it| it.pack().len());
        2 * StreamId::LENGTH + size_of::<u64>() + self.packed_groups().len() + producers + blocks
    }

    /// Returns the number of entries, including those that are not loaded.
    pub fn count(&self) -> usize {
        self.not_loaded.entries + self.blocks.iter().map(Block::live_entry_count).sum::<usize>()
    }

    // Operations on entries.

    /// Resolves the requested ID for the next entry, using `now` as the timestamp of an automatic
    /// ID.
    ///
    /// # Errors
    /// Fails if the resulting ID would not be greater than the stream's last ID.
    pub fn next_id(&self, wanted: RequestedId, now: u64) -> Result<StreamId, IdAssignmentError> {
        let following = self.last_id.next().ok_or(IdAssignmentError::Exhausted)?;
        let id = match wanted {
            RequestedId::Automatic if now > self.last_id.millis => StreamId::new(now, 0),
            RequestedId::Automatic => following,
            RequestedId::InMillisecond(millis) if millis != self.last_id.millis => {
                StreamId::new(millis, 0)
            }
            RequestedId::InMillisecond(millis) if millis == following.millis => following,
            RequestedId::InMillisecond(_) => return Err(IdAssignmentError::NotHigher),
            RequestedId::Given(id) => id,
        };
        if id > self.last_id { Ok(id) } else { Err(IdAssignmentError::NotHigher) }
    }

    /// Appends an entry whose `id` was obtained from [`next_id`](Stream::next_id). `fields`
    /// alternates between names and values.
    pub fn append(&mut self, id: StreamId, fields: &[&[u8]]) {
        self.append_with_block_size(BlockSizeLimits::LARGEST, id, fields);
    }

    /// Like [`append`](Stream::append), but limits blocks to the given `size`.
    pub fn append_with_block_size(
        &mut self,
        size: BlockSizeLimits,
        id: StreamId,
        fields: &[&[u8]],
    ) {
        let is_large = matches!(self.groups, StoredGroups::Separate(_));
        match self.blocks.back_mut().filter(|block| block.has_room(fields, size)) {
            Some(last) if is_large && !last.piece_has_room(fields) => {
                let mut piece = last.next_piece(self.last_id.next().unwrap_or(id));
                piece.append(id, fields);
                self.blocks.push_back(piece);
            }
            Some(block) => block.append(id, fields),
            None => self.blocks.push_back(Block::new(id, fields)),
        }
        self.last_id = id;
        self.entries_added = self.entries_added.wrapping_add(1);
    }

    /// Iterates over the entries with IDs from `from` to `to`, inclusive.
    pub fn range(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl Iterator<Item = StreamBlockEntry<'_>> {
        let first = self.find_block_piece_index(from).unwrap_or(0);
        let entries = self.blocks.range(first..).flat_map(Block::live_entries);
        let entries = entries.skip_while(move |entry| entry.id < from);
        entries.take_while(move |entry| entry.id <= to)
    }

    /// Like [`range`](Stream::range), but iterates in descending ID order.
    pub fn range_rev(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl Iterator<Item = StreamBlockEntry<'_>> {
        let end = self.blocks.partition_point(|block| block.first_id <= to);
        let entries = self.blocks.range(..end).rev().flat_map(|block| {
            let mut entries: Vec<_> = block.live_entries().collect();
            entries.reverse();
            entries
        });
        let entries = entries.skip_while(move |entry| entry.id > to);
        entries.take_while(move |entry| entry.id >= from)
    }

    /// Returns the entry with this ID, if it exists.
    pub fn entry(&self, id: StreamId) -> Option<StreamBlockEntry<'_>> {
        self.range(id, id).next()
    }

    pub fn first(&self) -> Option<StreamBlockEntry<'_>> {
        self.range(StreamId::MIN, StreamId::MAX).next()
    }

    pub fn last(&self) -> Option<StreamBlockEntry<'_>> {
        self.range_rev(StreamId::MIN, StreamId::MAX).next()
    }

    /// Deletes an entry and returns whether it existed. If the entry is the only live one in its
    /// piece of a block, the caller must have loaded all pieces of that block.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let Some(place) = self.find_block_piece_index(id) else { return false };
        let is_deleted = self.blocks[place].delete_matching(|other| other == id) > 0;
        if is_deleted {
            self.max_deleted_id = self.max_deleted_id.max(id);
            self.remove_block_if_empty(self.blocks[place].block_id());
        }
        is_deleted
    }

    // Operations on consumer groups.

    /// Returns the consumer groups keyed by name, or `None` if they are malformed.
    pub fn groups(&self) -> Option<Groups> {
        self.decoded_groups().map(Cow::into_owned)
    }

    /// Like [`groups`](Stream::groups), but borrows the groups of a large stream instead of cloning
    /// them.
    pub fn decoded_groups(&self) -> Option<Cow<'_, Groups>> {
        match &self.groups {
            StoredGroups::Packed(pack) => group::decode(pack).map(Cow::Owned),
            StoredGroups::Separate(groups) => Some(Cow::Borrowed(groups)),
        }
    }

    pub fn set_groups(&mut self, groups: &Groups) {
        match &mut self.groups {
            StoredGroups::Packed(pack) => *pack = Cow::Owned(group::encode(groups)),
            StoredGroups::Separate(old) => old.clone_from(groups),
        }
    }

    /// Takes the consumer groups out for modification, to be returned with
    /// [`restore_groups`](Stream::restore_groups). Returns `None` if they are malformed.
    pub fn take_groups(&mut self) -> Option<Groups> {
        match &mut self.groups {
            StoredGroups::Packed(pack) => group::decode(pack),
            StoredGroups::Separate(groups) => Some(std::mem::take(groups)),
        }
    }

    pub fn restore_groups(&mut self, groups: Groups) {
        match &mut self.groups {
            StoredGroups::Packed(pack) => *pack = Cow::Owned(group::encode(&groups)),
            StoredGroups::Separate(old) => *old = groups,
        }
    }

    fn packed_groups(&self) -> Cow<'_, [u8]> {
        match &self.groups {
            StoredGroups::Packed(pack) => Cow::Borrowed(pack),
            StoredGroups::Separate(groups) => Cow::Owned(group::encode(groups)),
        }
    }

    // Emulation of the radix tree statistics that Redis reports in `XINFO`.

    /// Returns the number of blocks, which corresponds to the number of keys in Redis's radix tree.
    pub fn block_count(&self) -> usize {
        self.blocks.iter().filter(|piece| piece.is_first_piece()).count() + self.not_loaded.blocks
    }

    /// Returns the number of nodes that Redis's radix tree would have. This is an estimate if some
    /// blocks are not loaded.
    pub fn radix_node_count(&self) -> usize {
        let mut ids: Vec<StreamId> = self.blocks.iter().map(Block::block_id).collect();
        ids.dedup();
        let nodes = nodes::count_radix_nodes(ids.iter().copied());
        nodes + nodes * self.block_count().saturating_sub(ids.len()) / ids.len().max(1)
    }

    pub fn into_owned(self) -> Stream<'static> {
        Stream {
            last_id: self.last_id,
            max_deleted_id: self.max_deleted_id,
            entries_added: self.entries_added,
            producers: self.producers,
            groups: match self.groups {
                StoredGroups::Packed(pack) => StoredGroups::Packed(Cow::Owned(pack.into_owned())),
                StoredGroups::Separate(groups) => StoredGroups::Separate(groups),
            },
            blocks: self.blocks.into_iter().map(Block::into_owned).collect(),
            not_loaded: self.not_loaded,
        }
    }
}

impl Default for Stream<'_> {
    fn default() -> Self {
        Stream {
            last_id: StreamId::MIN,
            max_deleted_id: StreamId::MIN,
            entries_added: 0,
            producers: None,
            groups: StoredGroups::Packed(Cow::Borrowed(listpack::EMPTY)),
            blocks: VecDeque::new(),
            not_loaded: NotLoaded::default(),
        }
    }
}

impl Collection for Stream<'static> {
    const TYPE: ValueType = ValueType::Stream;
    const MAIN: CollectionPart = CollectionPart::Stream;

    fn decode(bytes: &[u8]) -> Option<Self> {
        Stream::parse(bytes).map(Stream::into_owned)
    }

    fn encode(&self, into: &mut Vec<u8>) {
        into.reserve(self.encoded_length());
        self.last_id.encode(into);
        self.max_deleted_id.encode(into);
        into.extend_from_slice(&self.entries_added.to_le_bytes());
        into.extend_from_slice(&self.packed_groups());
        self.producers.iter().for_each(|producers| into.extend(producers.pack()));
        self.blocks.iter().for_each(|block| block.encode(into));
    }

    fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    fn scatter(&self, put: &mut ElementSink<'_>) -> ElementSplitStatus {
        self.emit_elements(put)
    }

    fn gather(elements: &mut dyn Iterator<Item = Element>) -> Option<Self> {
        let mut stream = Stream::default();
        for Element { key, mut value } in elements {
            stream.load_element(suffix(&key), &mut value)?;
        }
        stream.merge_block_pieces()?;
        Some(stream)
    }
}
