//! Splits the blocks of a large stream into separately stored pieces, so that a change rewrites one
//! small piece instead of a whole block.
//!
//! ```text
//!  block          counts │ names │ a b c d e f g
//!
//!  first piece    counts │ names │ a b c
//!  later pieces   counts │ names │ d e f │ origin
//!                 counts │ names │ g     │ origin
//!
//!  origin         milliseconds since the id of the block │ sequence of that id │
//!                 number of entries in earlier pieces │ their bytes
//! ```
//!
//! Each piece is a listpack with its own counts and field names, so it can be read and modified
//! independently. Its entries are encoded exactly as in the full block, and an unsplit block is
//! itself a valid first piece. A piece whose entries are all deleted is kept until its block is
//! removed.
//!
//! Each piece after the first is keyed by the successor of the preceding entry's ID. A reader that
//! resumes after some entry therefore finds the next entry in the first piece that it loads.

use std::borrow::Cow;

use super::{Block, StreamId};
use crate::listpack::{self, Items, ListpackItem};
use crate::packing::{read_varint, write_varint};

/// Target size in bytes of the entries in each stored piece of a stream block.
///
/// An `XADD` with exact trimming writes about one and a half pieces plus the stream's metadata.
/// This size keeps the total below 1 KiB.
const PIECE: usize = 384;
/// Typical encoding overhead of one listpack item, in bytes.
const ITEM_OVERHEAD: usize = 2;
const ENTRY_OVERHEAD: usize = 10;
/// Maximum length of a stored [`PiecePosition`], in bytes.
const LONGEST_ORIGIN: usize = 30;

/// The position of a piece within its block, which is unaffected by deletions.
#[derive(Clone, Copy, Debug)]
pub(super) struct PiecePosition {
    /// The first ID of the block, relative to which entry IDs are delta-encoded.
    pub id: StreamId,
    /// Number of entries in earlier pieces, including deleted ones.
    pub entries: usize,
    /// Total length in bytes of the entries in earlier pieces.
    pub bytes: usize,
}

impl PiecePosition {
    pub fn at_block_start(id: StreamId) -> PiecePosition {
        PiecePosition { id, entries: 0, bytes: 0 }
    }

    fn decode(first_id: StreamId, mut rest: &[u8]) -> Option<PiecePosition> {
        if rest.is_empty() {
            return Some(PiecePosition::at_block_start(first_id));
        }
        let millis = first_id.millis.checked_sub(read_varint(&mut rest)?)?;
        let id = StreamId::new(millis, read_varint(&mut rest)?);
        let mut number = || Some(u32::try_from(read_varint(&mut rest)?).ok()? as usize);
        let origin = PiecePosition { id, entries: number()?, bytes: number()? };
        (rest.is_empty() && id < first_id).then_some(origin)
    }
}

impl<'a> Block<'a> {
    /// Decodes a piece from the value of a stored element. Returns `None` if it is malformed.
    pub fn from_element(first_id: StreamId, value: impl Into<Cow<'a, [u8]>>) -> Option<Block<'a>> {
        let mut items = value.into();
        let (pack, rest) = listpack::split_leading_listpack(&items)?;
        let length = pack.len();
        let origin = PiecePosition::decode(first_id, rest)?;
        match &mut items {
            Cow::Borrowed(items) => *items = &items[..length],
            Cow::Owned(items) => items.truncate(length),
        }
        Some(Block { first_id, origin, items, is_changed: false })
    }

    /// Encodes this piece as the value of a stored element.
    pub fn into_element(self) -> Cow<'a, [u8]> {
        if self.is_first_piece() {
            return self.items;
        }
        let PiecePosition { id, entries, bytes } = self.origin;
        let mut value = self.items.into_owned();
        value.reserve_exact(LONGEST_ORIGIN);
        let millis = self.first_id.millis.wrapping_sub(id.millis);
        for number in [millis, id.sequence, entries as u64, bytes as u64] {
            write_varint(&mut value, number);
        }
        Cow::Owned(value)
    }

    /// Returns an owned copy with enough capacity to grow into a full piece.
    pub fn copy_with_spare_capacity(&self) -> Block<'static> {
        let mut items = Vec::with_capacity(self.items.len() + PIECE + LONGEST_ORIGIN);
        items.extend_from_slice(&self.items);
        self.with_items(Cow::Owned(items))
    }

    fn with_items<'i>(&self, items: Cow<'i, [u8]>) -> Block<'i> {
        Block { first_id: self.first_id, origin: self.origin, items, is_changed: self.is_changed }
    }

    /// Returns the first ID of the block to which this piece belongs.
    pub fn block_id(&self) -> StreamId {
        self.origin.id
    }

    pub fn is_first_piece(&self) -> bool {
        self.origin.id == self.first_id
    }

    /// Returns the encoded shared field names and the encoded entries.
    fn sections(&self) -> (&[u8], &[u8]) {
        let mut items = Items::from_listpack(&self.items);
        items.skip_items(2);
        let names = items.position();
        let count = items.next_count();
        items.skip_items(count + 1);
        let entries = items.position();
        let section = |range| self.items.get(range).unwrap_or_default();
        (section(names..entries), section(entries..self.items.len() - 1))
    }

    /// Returns the total encoded length of the entries in bytes, including deleted ones.
    pub fn encoded_entries_length(&self) -> usize {
        self.sections().1.len()
    }

    /// Returns whether an entry with these fields fits in this piece. If it does not, a new piece
    /// must be started.
    pub(in crate::stream) fn piece_has_room(&self, fields: &[&[u8]]) -> bool {
        let (names, entries) = self.sections();
        let fits = |step: usize| {
            let texts = fields.iter().rev().step_by(step).map(|text| text.len() + ITEM_OVERHEAD);
            entries.len() + texts.sum::<usize>() + ENTRY_OVERHEAD <= capacity(names)
        };
        // An entry omits its names if the piece has the same ones. Comparing them is necessary only
        // if the values alone would fit, but the values with their names would not.
        fits(2) && (fits(1) || self.has_names(fields))
    }

    /// Creates an empty piece that continues the block after this one.
    pub(in crate::stream) fn next_piece(&self, first_id: StreamId) -> Block<'static> {
        let (names, entries) = self.sections();
        let bytes = self.origin.bytes + entries.len();
        let origin = PiecePosition { entries: self.entries_so_far(), bytes, ..self.origin };
        Block::empty_piece(first_id, origin, names)
    }

    fn empty_piece(first_id: StreamId, origin: PiecePosition, names: &[u8]) -> Block<'static> {
        let mut items = Vec::with_capacity(names.len() + PIECE + LONGEST_ORIGIN);
        items.extend_from_slice(listpack::EMPTY);
        listpack::append(&mut items, [ListpackItem::Integer(0); 2]);
        listpack::append_encoded(&mut items, names);
        Block { first_id, origin, items: Cow::Owned(items), is_changed: true }
    }

    /// Appends entries that are already encoded, and increases the block's counts of live and
    /// deleted entries by `live` and `deleted`.
    fn extend(&mut self, entries: &[u8], (live, deleted): (usize, usize)) {
        let old = self.counts();
        listpack::append_encoded(self.items.to_mut(), entries);
        self.set_counts(old.0.saturating_add(live), old.1.saturating_add(deleted));
    }

    /// Appends the entries of `next`. Returns `None` if it is not the piece that directly follows
    /// this one.
    pub(in crate::stream) fn join(&mut self, next: &Block<'_>) -> Option<()> {
        let (names, entries) = next.sections();
        let follows = next.origin.id == self.origin.id
            && next.origin.entries == self.entries_so_far()
            && names == self.sections().0;
        follows.then(|| self.extend(entries, next.counts()))
    }

    /// Splits the block into pieces for storage and calls `put` for each.
    pub(in crate::stream) fn split<'s>(&'s self, mut put: impl FnMut(Block<'s>)) {
        let (names, bytes) = self.sections();
        let capacity = capacity(names);
        // `piece_has_room` gives only an estimate, so a piece may be a little longer than its
        // capacity.
        let is_long = bytes.len() > capacity + capacity / 4 && self.entries().nth(1).is_some();
        if !is_long || self.validate().is_none_or(|ids| ids.are_reused) {
            return put(self.with_items(Cow::Borrowed(&self.items)));
        }
        // Never start a new piece after the last live entry. A piece is keyed by its first ID, and
        // `XSETID` allows the IDs after the last live entry to be reused, so two pieces could end
        // up with the same key.
        let last_live = self.live_entries().last().map(|entry| entry.id);
        let mut piece = Block::empty_piece(self.first_id, self.origin, names);
        let mut entries = self.entries();
        let mut key = None;
        let mut length = 0;
        while let Some(entry) = entries.next() {
            let bytes = &self.items[entry.position..entries.rest.position()];
            length += bytes.len();
            if let Some(key) = key.filter(|_| length > capacity && Some(entry.id) <= last_live) {
                let next = piece.next_piece(key);
                put(std::mem::replace(&mut piece, next));
                length = bytes.len();
            }
            piece.extend(bytes, if entry.is_deleted() { (0, 1) } else { (1, 0) });
            key = entry.id.next();
        }
        put(piece);
    }
}

/// Returns the capacity for entries, in bytes, of one stored piece of a stream block. Every piece
/// repeats the field names, so long names call for larger pieces.
fn capacity(names: &[u8]) -> usize {
    PIECE.max(names.len())
}
