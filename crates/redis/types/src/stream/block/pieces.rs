//! The pieces in which a large stream stores a block, so that a change writes only one of them.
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
//! A piece is a listpack with its own counts, so it is read and changed alone. Its entries have the
//! same bytes as in the block. A whole block is a valid first piece. A piece whose entries are all
//! deleted remains until its block is removed.
//!
//! The key of a later piece is the id that follows the entry before it. So a reader that continues
//! after an entry finds the next one in the first piece that it reads.

use std::borrow::Cow;

use super::{Block, StreamId};
use crate::listpack::{self, Item, Items};
use crate::packing::{read_number, write_number};

/// Bytes of entries in a full piece. `XADD` with exact trimming writes a full piece, half a piece
/// and the state, which is below 1 KiB with this value.
const PIECE: usize = 384;
/// Typical bytes of an item besides its text, and of an entry besides its fields.
const ITEM_OVERHEAD: usize = 2;
const ENTRY_OVERHEAD: usize = 10;
/// Maximum length of a stored [`Origin`], in bytes.
const LONGEST_ORIGIN: usize = 30;

/// The place of a piece in its block. Deletions do not change it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    /// The first id of the block. The ids of entries are stored as differences from it.
    pub id: StreamId,
    /// Number of entries in earlier pieces, including deleted ones.
    pub entries: usize,
    /// Their length.
    pub bytes: usize,
}

impl Origin {
    pub fn first(id: StreamId) -> Origin {
        Origin { id, entries: 0, bytes: 0 }
    }

    fn decode(first_id: StreamId, mut rest: &[u8]) -> Option<Origin> {
        if rest.is_empty() {
            return Some(Origin::first(first_id));
        }
        let millis = first_id.millis.checked_sub(read_number(&mut rest)?)?;
        let id = StreamId::new(millis, read_number(&mut rest)?);
        let mut number = || Some(u32::try_from(read_number(&mut rest)?).ok()? as usize);
        let origin = Origin { id, entries: number()?, bytes: number()? };
        (rest.is_empty() && id < first_id).then_some(origin)
    }
}

impl<'a> Block<'a> {
    /// The piece that an element stores. `None` if the value is malformed.
    pub fn of_element(first_id: StreamId, value: impl Into<Cow<'a, [u8]>>) -> Option<Block<'a>> {
        let mut items = value.into();
        let (pack, rest) = listpack::split(&items)?;
        let length = pack.len();
        let origin = Origin::decode(first_id, rest)?;
        match &mut items {
            Cow::Borrowed(items) => *items = &items[..length],
            Cow::Owned(items) => items.truncate(length),
        }
        Some(Block { first_id, origin, items, is_changed: false })
    }

    /// The value of its element.
    pub fn into_element(self) -> Cow<'a, [u8]> {
        if self.begins_block() {
            return self.items;
        }
        let Origin { id, entries, bytes } = self.origin;
        let mut value = self.items.into_owned();
        value.reserve_exact(LONGEST_ORIGIN);
        let millis = self.first_id.millis.wrapping_sub(id.millis);
        for number in [millis, id.sequence, entries as u64, bytes as u64] {
            write_number(&mut value, number);
        }
        Cow::Owned(value)
    }

    /// A copy with enough memory to become a full piece.
    pub fn copy_with_room(&self) -> Block<'static> {
        let mut items = Vec::with_capacity(self.items.len() + PIECE + LONGEST_ORIGIN);
        items.extend_from_slice(&self.items);
        self.with_items(Cow::Owned(items))
    }

    fn with_items<'i>(&self, items: Cow<'i, [u8]>) -> Block<'i> {
        Block { first_id: self.first_id, origin: self.origin, items, is_changed: self.is_changed }
    }

    /// The first id of the block to which the piece belongs.
    pub fn block_id(&self) -> StreamId {
        self.origin.id
    }

    pub fn begins_block(&self) -> bool {
        self.origin.id == self.first_id
    }

    /// The bytes of its names, and those of its entries.
    fn sections(&self) -> (&[u8], &[u8]) {
        let mut items = Items::of(&self.items);
        items.pass(2);
        let names = items.position();
        let entries = self.entries().rest.position();
        let section = |range| self.items.get(range).unwrap_or_default();
        (section(names..entries), section(entries..self.items.len() - 1))
    }

    /// Bytes of its entries, including the deleted ones.
    pub fn entries_length(&self) -> usize {
        self.sections().1.len()
    }

    /// Whether an entry with these fields is added to this piece, and not to a new one.
    pub(in crate::stream) fn piece_has_room(&self, fields: &[&[u8]]) -> bool {
        let (names, entries) = self.sections();
        let step = if self.has_names(fields) { 2 } else { 1 };
        let texts = fields.iter().rev().step_by(step).map(|text| text.len() + ITEM_OVERHEAD);
        entries.len() + texts.sum::<usize>() + ENTRY_OVERHEAD <= capacity(names)
    }

    /// An empty piece that follows this one.
    pub(in crate::stream) fn next_piece(&self, first_id: StreamId) -> Block<'static> {
        let bytes = self.origin.bytes + self.entries_length();
        self.empty_piece(first_id, Origin { entries: self.entries_so_far(), bytes, ..self.origin })
    }

    fn empty_piece(&self, first_id: StreamId, origin: Origin) -> Block<'static> {
        let (names, _) = self.sections();
        let mut items = Vec::with_capacity(names.len() + PIECE + LONGEST_ORIGIN);
        items.extend_from_slice(listpack::EMPTY);
        listpack::append(&mut items, [Item::Integer(0); 2]);
        listpack::append_encoded(&mut items, names);
        Block { first_id, origin, items: Cow::Owned(items), is_changed: true }
    }

    /// Adds encoded entries, of which so many are live and deleted.
    fn extend(&mut self, entries: &[u8], (live, deleted): (usize, usize)) {
        let old = self.counts();
        listpack::append_encoded(self.items.to_mut(), entries);
        self.set_counts(old.0.saturating_add(live), old.1.saturating_add(deleted));
    }

    /// Adds the entries of the next piece. `None` if that piece does not follow this one.
    pub(in crate::stream) fn join(&mut self, next: &Block<'_>) -> Option<()> {
        let (names, entries) = next.sections();
        let follows = next.origin.id == self.origin.id
            && next.origin.entries == self.entries_so_far()
            && names == self.sections().0;
        follows.then(|| self.extend(entries, next.counts()))
    }

    /// Calls `put` with the pieces in which it is stored.
    pub(in crate::stream) fn split<'s>(&'s self, mut put: impl FnMut(Block<'s>)) {
        let (names, bytes) = self.sections();
        let capacity = capacity(names);
        // `piece_has_room` only estimates, so a piece may be a little longer than its capacity.
        let is_long = bytes.len() > capacity + capacity / 4 && self.entries().nth(1).is_some();
        if !is_long || self.check().is_none_or(|ids| ids.are_reused) {
            return put(self.with_items(Cow::Borrowed(&self.items)));
        }
        // After `XSETID`, later ids may be used again, so they must not become keys.
        let last_live = self.live_entries().last().map(|entry| entry.id);
        let mut piece = self.empty_piece(self.first_id, self.origin);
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

/// Bytes of entries in a full piece. Each piece repeats the names, so long names need long pieces.
fn capacity(names: &[u8]) -> usize {
    PIECE.max(names.len())
}
