//! Stream blocks, which store consecutive entries in one [listpack] using the same layout as Redis.
//!
//! ```text
//!  first id │ entries │ deleted │ n │ name … │ 0 │ entry │ entry │ …
//!                                 └───┬────┘
//!             the names of the first entry, which most entries share
//!
//!  entry:  flags │ id, less the first id │ value … │ number of items      the same names
//!          flags │ id, less the first id │ n │ name │ value … │ number    others
//! ```
//!
//! Deleting an entry only sets a flag on it. A block is removed once all of its entries are
//! deleted.

mod pieces;

use std::borrow::Cow;

use self::pieces::PiecePosition;
use super::id::StreamId;
use crate::listpack::{self, Items, ListpackItem};

/// The block size limit in bytes. An entry that would reach it starts a new block.
const MAX_BLOCK_BYTES: usize = 4096;
/// Maximum number of entries of a block, including deleted ones.
const MAX_BLOCK_ENTRIES: usize = 100;

const DELETED: i64 = 1;
const SAME_NAMES: i64 = 2;

/// A block of stream entries, or one of the pieces into which a large stream splits a block.
#[derive(Clone, Debug)]
pub struct Block<'a> {
    /// A lower bound on the entry IDs in this block or piece. All earlier entries have smaller IDs.
    pub first_id: StreamId,
    origin: PiecePosition,
    items: Cow<'a, [u8]>,
    /// Whether the block is new, or entries were added or deleted since it was read.
    is_changed: bool,
}

/// The entry count and byte size at which a stream block is full.
#[derive(Clone, Copy, Debug)]
pub struct BlockSizeLimits {
    pub entries: usize,
    pub bytes: usize,
}

impl BlockSizeLimits {
    pub const LARGEST: BlockSizeLimits =
        BlockSizeLimits { entries: MAX_BLOCK_ENTRIES, bytes: MAX_BLOCK_BYTES };

    /// Returns the default limit on the number of entries that approximate trimming removes.
    pub const fn trim_limit(self) -> usize {
        100 * self.entries
    }
}

/// The ID range and entry count of a block, which trimming uses to decide what to remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockSummary {
    pub first_id: StreamId,
    /// The id of the last entry, which may be deleted.
    pub last_id: StreamId,
    /// Number of live (not deleted) entries in the block.
    pub count: usize,
}

/// Properties of the entry IDs in a well-formed block, as determined by [`Block::validate`].
#[derive(Clone, Copy, Debug, Default)]
pub struct BlockIdSummary {
    /// The id of the last entry that is not deleted.
    pub last_live: Option<StreamId>,
    /// Whether some entry's ID is less than or equal to that of an earlier, deleted entry. This can
    /// happen after `XSETID` lowers the stream's last ID.
    pub are_reused: bool,
}

impl BlockSummary {
    /// Extends this summary to include the next piece of the same block.
    #[must_use]
    pub fn merge(self, next: BlockSummary) -> BlockSummary {
        BlockSummary { count: self.count.saturating_add(next.count), ..next }
    }
}

impl<'a> Block<'a> {
    /// Creates a block with a single entry. `fields` alternates between names and values.
    pub fn new(id: StreamId, fields: &[&[u8]]) -> Block<'a> {
        let mut items = listpack::new_empty();
        let counts = [1, 0, fields.len() as i64 / 2].map(ListpackItem::Integer);
        let names = fields.iter().step_by(2).map(|name| ListpackItem::from_bytes(name));
        listpack::append(
            &mut items,
            counts.into_iter().chain(names).chain([ListpackItem::Integer(0)]),
        );
        let origin = PiecePosition::at_block_start(id);
        let mut block = Block { first_id: id, origin, items: Cow::Owned(items), is_changed: true };
        block.write(id, fields, SAME_NAMES);
        block
    }

    /// Decodes the block at the start of `bytes` and returns it with the remaining bytes.
    pub fn decode(bytes: &'a [u8]) -> Option<(Block<'a>, &'a [u8])> {
        let (first_id, rest) = StreamId::decode(bytes)?;
        let (items, rest) = listpack::split_leading_listpack(rest)?;
        Some((Block::from_listpack(first_id, items)?, rest))
    }

    /// Creates a block from its [listpack](Block::listpack_bytes). Returns `None` if that is
    /// malformed.
    pub fn from_listpack(first_id: StreamId, items: impl Into<Cow<'a, [u8]>>) -> Option<Block<'a>> {
        Block::from_element(first_id, items).filter(Block::is_first_piece)
    }

    /// Validates the block's structure. Returns `None` if a count, flag or length is wrong, or if
    /// an ID is not greater than those of all earlier live entries.
    pub fn validate(&self) -> Option<BlockIdSummary> {
        if !listpack::is_valid(&self.items) {
            return None;
        }
        let number = |items: &mut Items<'_>| usize::try_from(items.next_integer()?).ok();
        let mut items = Items::from_listpack(&self.items);
        // Redis requires the live count to be integer-encoded, although it accepts strings for the
        // other numbers.
        let ListpackItem::Integer(live) = items.next()? else { return None };
        let live = usize::try_from(live).ok()?;
        let deleted = number(&mut items)?;
        let names = number(&mut items)?;
        items.skip_items(names)?;
        if items.next_integer()? != 0 {
            return None;
        }
        let mut found = [0; 2];
        let mut last = None;
        let mut ids = BlockIdSummary::default();
        while let Some(flags) = items.next() {
            let flags = flags.to_integer()?;
            let id =
                self.origin.id.wrapping_add_signed(items.next_integer()?, items.next_integer()?);
            if id < self.first_id || Some(id) <= ids.last_live {
                return None;
            }
            let length = match flags & SAME_NAMES {
                0 => {
                    let fields = number(&mut items)?;
                    items.skip_items(fields.checked_mul(2)?)?;
                    4 + 2 * fields
                }
                _ => {
                    items.skip_items(names)?;
                    3 + names
                }
            };
            if number(&mut items)? != length {
                return None;
            }
            found[usize::from(flags & DELETED != 0)] += 1;
            if flags & DELETED == 0 {
                ids.last_live = Some(id);
            }
            ids.are_reused |= Some(id) <= last;
            last = Some(id);
        }
        (found == [live, deleted] && last.is_some()).then_some(ids)
    }

    /// Removes the listpack [padding](listpack::strip_padding) that Redis 8.8 would reject. The
    /// block must be well-formed.
    pub(super) fn remove_padding(&mut self) {
        if let Some(items) = listpack::strip_padding(&self.items) {
            self.items = Cow::Owned(items);
        }
    }

    /// Returns whether the block holds more entries, including deleted ones, than commands would
    /// ever put in one block.
    pub(super) fn is_oversized(&self) -> bool {
        self.entries().nth(MAX_BLOCK_ENTRIES).is_some()
    }

    /// Returns the block's encoded listpack.
    pub fn listpack_bytes(&self) -> &[u8] {
        &self.items
    }

    pub(super) fn is_modified(&self) -> bool {
        self.is_changed
    }

    pub fn encode(&self, into: &mut Vec<u8>) {
        debug_assert!(self.is_first_piece(), "pieces are joined first");
        self.first_id.encode(into);
        into.extend_from_slice(&self.items);
    }

    /// Returns the encoded length of the block in bytes.
    pub fn length(&self) -> usize {
        StreamId::LENGTH + self.items.len()
    }

    pub fn into_owned(self) -> Block<'static> {
        let Block { first_id, origin, items, is_changed } = self;
        Block { first_id, origin, items: Cow::Owned(items.into_owned()), is_changed }
    }

    /// Returns the number of live (not deleted) entries.
    pub fn live_entry_count(&self) -> usize {
        Items::from_listpack(&self.items).next_count()
    }

    /// Returns the numbers of live and deleted entries.
    fn counts(&self) -> (usize, usize) {
        let mut counts = Items::from_listpack(&self.items);
        (counts.next_count(), counts.next_count())
    }

    fn set_counts(&mut self, live: usize, deleted: usize) {
        let mut counts = Items::from_listpack(&self.items);
        counts.skip_items(1);
        let position = counts.position();
        listpack::replace_with_integer(self.items.to_mut(), position, deleted as i64);
        listpack::replace_with_integer(self.items.to_mut(), listpack::HEADER, live as i64);
    }

    /// Returns the number of entries in this piece and all earlier pieces of its block, including
    /// deleted ones.
    fn entries_so_far(&self) -> usize {
        let (live, deleted) = self.counts();
        self.origin.entries.saturating_add(live + deleted)
    }

    /// Returns whether Redis would append an entry with these fields to this block instead of
    /// starting a new one. If the block is stored in several pieces, call this on the last one.
    pub fn has_room(&self, fields: &[&[u8]], size: BlockSizeLimits) -> bool {
        let added: usize = fields.iter().map(|text| text.len()).sum();
        self.origin.bytes + self.items.len() + added < size.bytes
            && self.entries_so_far() < size.entries
    }

    pub fn summary(&self) -> BlockSummary {
        BlockSummary {
            first_id: self.origin.id,
            last_id: self.last_id(),
            count: self.live_entry_count(),
        }
    }

    /// Appends an entry, whose ID must be greater than all existing IDs.
    pub fn append(&mut self, id: StreamId, fields: &[&[u8]]) {
        let flags = if self.has_names(fields) { SAME_NAMES } else { 0 };
        let count = self.live_entry_count() as i64;
        listpack::replace_with_integer(self.items.to_mut(), listpack::HEADER, count + 1);
        self.write(id, fields, flags);
        self.is_changed = true;
    }

    fn has_names(&self, fields: &[&[u8]]) -> bool {
        let mut items = Items::from_listpack(&self.items);
        items.skip_items(2);
        items.next_count() == fields.len() / 2
            && fields
                .iter()
                .step_by(2)
                .all(|name| items.next() == Some(ListpackItem::from_bytes(name)))
    }

    fn write(&mut self, id: StreamId, fields: &[&[u8]], flags: i64) {
        let head = [
            flags,
            id.millis.wrapping_sub(self.origin.id.millis) as i64,
            id.sequence.wrapping_sub(self.origin.id.sequence) as i64,
        ];
        let pairs = fields.len() / 2;
        let (number, texts, step) = match flags {
            SAME_NAMES => (None, &fields[1..], 2),
            _ => (Some(ListpackItem::Integer(pairs as i64)), fields, 1),
        };
        let length = head.len() + usize::from(number.is_some()) + texts.len().div_ceil(step);
        let texts = texts.iter().step_by(step).map(|text| ListpackItem::from_bytes(text));
        let head = head.map(ListpackItem::Integer).into_iter().chain(number);
        let items = head.chain(texts).chain([ListpackItem::Integer(length as i64)]);
        listpack::append(self.items.to_mut(), items);
    }

    /// Iterates over all entries in order, including deleted ones.
    pub fn entries(&self) -> Entries<'_> {
        let mut rest = Items::from_listpack(&self.items);
        rest.skip_items(2);
        let count = rest.next_count();
        let names = rest.clone();
        rest.skip_items(count + 1);
        Entries { first_id: self.origin.id, count, names, rest }
    }

    /// Iterates over the entries in order, skipping deleted ones.
    pub fn live_entries(&self) -> impl Iterator<Item = StreamBlockEntry<'_>> {
        self.entries().filter(|entry| !entry.is_deleted())
    }

    /// Returns the ID of the last entry, even if that entry is deleted.
    pub fn last_id(&self) -> StreamId {
        self.entries().last().map_or(self.first_id, |entry| entry.id)
    }

    /// Marks the entries for which `should_delete` returns `true` as deleted, and returns how many
    /// were deleted.
    pub fn delete_matching(&mut self, mut should_delete: impl FnMut(StreamId) -> bool) -> usize {
        let gone: Vec<(usize, i64)> = self
            .entries()
            .filter(|entry| !entry.is_deleted() && should_delete(entry.id))
            .map(|entry| (entry.position, entry.flags))
            .collect();
        if gone.is_empty() {
            return 0;
        }
        let (live, deleted) = self.counts();
        let items = self.items.to_mut();
        // Update the flags from back to front, so that the remaining offsets stay valid.
        for (position, flags) in gone.iter().rev() {
            listpack::replace_with_integer(items, *position, flags | DELETED);
        }
        self.set_counts(live.saturating_sub(gone.len()), deleted + gone.len());
        self.is_changed = true;
        gone.len()
    }
}

/// An entry of a stream.
#[derive(Clone, Debug)]
pub struct StreamBlockEntry<'a> {
    pub id: StreamId,
    /// Number of fields.
    pub count: usize,
    flags: i64,
    position: usize,
    /// The block's shared field names, or `None` if this entry stores its own names between its
    /// values.
    names: Option<Items<'a>>,
    values: Items<'a>,
}

impl<'a> StreamBlockEntry<'a> {
    pub(super) fn is_deleted(&self) -> bool {
        self.flags & DELETED != 0
    }

    /// Iterates over the entry's field names and values, alternating between them.
    pub fn fields(&self) -> impl Iterator<Item = ListpackItem<'a>> + use<'a> {
        let mut names = self.names.clone();
        let mut values = self.values.clone();
        (0..2 * self.count).map_while(move |number| match &mut names {
            Some(names) if number % 2 == 0 => names.next(),
            _ => values.next(),
        })
    }
}

/// An iterator over the entries of a stream block, including deleted ones.
pub struct Entries<'a> {
    first_id: StreamId,
    /// Number of shared field names in the block's header.
    count: usize,
    names: Items<'a>,
    rest: Items<'a>,
}

impl<'a> Iterator for Entries<'a> {
    type Item = StreamBlockEntry<'a>;

    fn next(&mut self) -> Option<StreamBlockEntry<'a>> {
        let position = self.rest.position();
        let flags = self.rest.next_integer()?;
        let millis = self.rest.next_integer()?;
        let sequence = self.rest.next_integer()?;
        let id = self.first_id.wrapping_add_signed(millis, sequence);
        let names = (flags & SAME_NAMES != 0).then(|| self.names.clone());
        let (count, items) = match names {
            Some(_) => (self.count, self.count),
            None => {
                let count = self.rest.next_count();
                (count, count.saturating_mul(2))
            }
        };
        let values = self.rest.clone();
        self.rest.skip_items(items.saturating_add(1))?;
        Some(StreamBlockEntry { id, count, flags, position, names, values })
    }
}
