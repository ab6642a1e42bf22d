//! A block of a stream: consecutive entries in one [listpack], as Redis has them.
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
//! A deleted entry keeps its place and gets a flag. A block without other entries is removed.

mod pieces;

use std::borrow::Cow;

use self::pieces::Origin;
use super::id::StreamId;
use crate::listpack::{self, Item, Items};

/// An entry that would make a block this long, in bytes, begins a new block.
const FULL: usize = 4096;
/// Maximum number of entries of a block, including deleted ones.
const MOST_ENTRIES: usize = 100;

const DELETED: i64 = 1;
const SAME_NAMES: i64 = 2;

/// A block, or one of the pieces in which a large stream stores it.
#[derive(Clone, Debug)]
pub struct Block<'a> {
    /// None of its entries has a lower id, and all earlier entries have one.
    pub first_id: StreamId,
    origin: Origin,
    items: Cow<'a, [u8]>,
    /// Whether the block is new, or entries were added or deleted since it was read.
    is_changed: bool,
}

/// When a block is full.
#[derive(Clone, Copy, Debug)]
pub struct BlockSize {
    pub entries: usize,
    pub bytes: usize,
}

impl BlockSize {
    pub const LARGEST: BlockSize = BlockSize { entries: MOST_ENTRIES, bytes: FULL };

    /// Maximum number of entries that approximate trimming removes by default.
    pub const fn trim_limit(self) -> usize {
        100 * self.entries
    }
}

/// What trimming needs to know of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockSummary {
    pub first_id: StreamId,
    /// The id of the last entry, which may be deleted.
    pub last_id: StreamId,
    /// Number of entries, without the deleted ones.
    pub count: usize,
}

/// What [`Block::check`] has found out about the ids in a well-formed block.
#[derive(Clone, Copy, Debug, Default)]
pub struct BlockIds {
    /// The id of the last entry that is not deleted.
    pub last_live: Option<StreamId>,
    /// Whether an entry follows a deleted one whose id is not lower. This happens after `XSETID`
    /// has lowered the last id of the stream.
    pub are_reused: bool,
}

impl BlockSummary {
    /// The summary with the next piece of the block.
    #[must_use]
    pub fn followed_by(self, next: BlockSummary) -> BlockSummary {
        BlockSummary { count: self.count.saturating_add(next.count), ..next }
    }
}

impl<'a> Block<'a> {
    /// A block with one entry. `fields` are names and values in turn.
    pub fn new(id: StreamId, fields: &[&[u8]]) -> Block<'a> {
        let mut items = listpack::empty();
        let counts = [1, 0, fields.len() as i64 / 2].map(Item::Integer);
        let names = fields.iter().step_by(2).map(|name| Item::of(name));
        listpack::append(&mut items, counts.into_iter().chain(names).chain([Item::Integer(0)]));
        let origin = Origin::first(id);
        let mut block = Block { first_id: id, origin, items: Cow::Owned(items), is_changed: true };
        block.write(id, fields, SAME_NAMES);
        block
    }

    /// Reads a stored block. Also returns the bytes that follow it.
    pub fn decode(bytes: &'a [u8]) -> Option<(Block<'a>, &'a [u8])> {
        let (first_id, rest) = StreamId::decode(bytes)?;
        let (items, rest) = listpack::split(rest)?;
        Some((Block::of(first_id, items)?, rest))
    }

    /// The block with these [items](Block::items). `None` if they are malformed.
    pub fn of(first_id: StreamId, items: impl Into<Cow<'a, [u8]>>) -> Option<Block<'a>> {
        Block::of_element(first_id, items).filter(Block::begins_block)
    }

    /// Checks the syntax of the block. Returns `None` if a count, a flag or a length is wrong, or if
    /// an id is not above those of all earlier entries that are not deleted.
    pub fn check(&self) -> Option<BlockIds> {
        if !listpack::is_valid(&self.items) {
            return None;
        }
        let number = |items: &mut Items<'_>| usize::try_from(items.integer()?).ok();
        let mut items = Items::of(&self.items);
        // Redis reads the other numbers also as texts, but not this one.
        let Item::Integer(live) = items.next()? else { return None };
        let live = usize::try_from(live).ok()?;
        let deleted = number(&mut items)?;
        let names = number(&mut items)?;
        items.pass(names)?;
        if items.integer()? != 0 {
            return None;
        }
        let mut found = [0; 2];
        let mut last = None;
        let mut ids = BlockIds::default();
        while let Some(flags) = items.next() {
            let flags = flags.integer()?;
            let id = self.origin.id.plus(items.integer()?, items.integer()?);
            if id < self.first_id || Some(id) <= ids.last_live {
                return None;
            }
            let length = match flags & SAME_NAMES {
                0 => {
                    let fields = number(&mut items)?;
                    items.pass(fields.checked_mul(2)?)?;
                    4 + 2 * fields
                }
                _ => {
                    items.pass(names)?;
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

    /// Removes the [padding](listpack::without_padding) that Redis 8.8 would refuse. The block must
    /// be well-formed.
    pub(super) fn remove_padding(&mut self) {
        if let Some(items) = listpack::without_padding(&self.items) {
            self.items = Cow::Owned(items);
        }
    }

    /// Returns whether it has more entries, including deleted ones, than commands put into a block.
    pub(super) fn is_oversized(&self) -> bool {
        self.entries().nth(MOST_ENTRIES).is_some()
    }

    /// Its listpack.
    pub fn items(&self) -> &[u8] {
        &self.items
    }

    pub(super) fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub fn encode(&self, into: &mut Vec<u8>) {
        debug_assert!(self.begins_block(), "pieces are joined first");
        self.first_id.encode(into);
        into.extend_from_slice(&self.items);
    }

    /// Length of the stored block, in bytes.
    pub fn length(&self) -> usize {
        StreamId::LENGTH + self.items.len()
    }

    pub fn into_owned(self) -> Block<'static> {
        let Block { first_id, origin, items, is_changed } = self;
        Block { first_id, origin, items: Cow::Owned(items.into_owned()), is_changed }
    }

    /// Number of entries, without the deleted ones.
    pub fn count(&self) -> usize {
        Items::of(&self.items).number()
    }

    /// Numbers of its live and its deleted entries.
    fn counts(&self) -> (usize, usize) {
        let mut counts = Items::of(&self.items);
        (counts.number(), counts.number())
    }

    fn set_counts(&mut self, live: usize, deleted: usize) {
        let mut counts = Items::of(&self.items);
        counts.pass(1);
        let position = counts.position();
        listpack::replace(self.items.to_mut(), position, deleted as i64);
        listpack::replace(self.items.to_mut(), listpack::HEADER, live as i64);
    }

    /// Number of entries of the block up to the end of this piece, including the deleted ones.
    fn entries_so_far(&self) -> usize {
        let (live, deleted) = self.counts();
        self.origin.entries.saturating_add(live + deleted)
    }

    /// Whether Redis would add an entry with these fields to the block that ends with this piece.
    pub fn has_room(&self, fields: &[&[u8]], size: BlockSize) -> bool {
        let added: usize = fields.iter().map(|text| text.len()).sum();
        self.origin.bytes + self.items.len() + added < size.bytes
            && self.entries_so_far() < size.entries
    }

    pub fn summary(&self) -> BlockSummary {
        BlockSummary { first_id: self.origin.id, last_id: self.last_id(), count: self.count() }
    }

    /// Adds an entry, whose id is higher than all others.
    pub fn append(&mut self, id: StreamId, fields: &[&[u8]]) {
        let flags = if self.has_names(fields) { SAME_NAMES } else { 0 };
        let count = self.count() as i64;
        listpack::replace(self.items.to_mut(), listpack::HEADER, count + 1);
        self.write(id, fields, flags);
        self.is_changed = true;
    }

    fn has_names(&self, fields: &[&[u8]]) -> bool {
        let mut items = Items::of(&self.items);
        items.pass(2);
        items.number() == fields.len() / 2
            && fields.iter().step_by(2).all(|name| items.next() == Some(Item::of(name)))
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
            _ => (Some(Item::Integer(pairs as i64)), fields, 1),
        };
        let length = head.len() + usize::from(number.is_some()) + texts.len().div_ceil(step);
        let texts = texts.iter().step_by(step).map(|text| Item::of(text));
        let head = head.map(Item::Integer).into_iter().chain(number);
        let items = head.chain(texts).chain([Item::Integer(length as i64)]);
        listpack::append(self.items.to_mut(), items);
    }

    /// All entries in order, including the deleted ones.
    pub fn entries(&self) -> Entries<'_> {
        let mut rest = Items::of(&self.items);
        rest.pass(2);
        let count = rest.number();
        let names = rest.clone();
        rest.pass(count + 1);
        Entries { first_id: self.origin.id, count, names, rest }
    }

    /// The entries that are not deleted, in order.
    pub fn live_entries(&self) -> impl Iterator<Item = Entry<'_>> {
        self.entries().filter(|entry| !entry.is_deleted())
    }

    /// The id of the last entry, which may be deleted.
    pub fn last_id(&self) -> StreamId {
        self.entries().last().map_or(self.first_id, |entry| entry.id)
    }

    /// Deletes the entries for which `is_gone` is true, and returns how many there were.
    pub fn delete(&mut self, mut is_gone: impl FnMut(StreamId) -> bool) -> usize {
        let gone: Vec<(usize, i64)> = self
            .entries()
            .filter(|entry| !entry.is_deleted() && is_gone(entry.id))
            .map(|entry| (entry.position, entry.flags))
            .collect();
        if gone.is_empty() {
            return 0;
        }
        let (live, deleted) = self.counts();
        let items = self.items.to_mut();
        // From back to front, so that the positions remain valid.
        for (position, flags) in gone.iter().rev() {
            listpack::replace(items, *position, flags | DELETED);
        }
        self.set_counts(live.saturating_sub(gone.len()), deleted + gone.len());
        self.is_changed = true;
        gone.len()
    }
}

/// An entry of a stream.
#[derive(Clone, Debug)]
pub struct Entry<'a> {
    pub id: StreamId,
    /// Number of fields.
    pub count: usize,
    flags: i64,
    position: usize,
    /// The names, if they are not among the values.
    names: Option<Items<'a>>,
    values: Items<'a>,
}

impl<'a> Entry<'a> {
    pub(super) fn is_deleted(&self) -> bool {
        self.flags & DELETED != 0
    }

    /// Names and values in turn.
    pub fn fields(&self) -> impl Iterator<Item = Item<'a>> + use<'a> {
        let mut names = self.names.clone();
        let mut values = self.values.clone();
        (0..2 * self.count).map_while(move |number| match &mut names {
            Some(names) if number % 2 == 0 => names.next(),
            _ => values.next(),
        })
    }
}

/// The entries of a block.
pub struct Entries<'a> {
    first_id: StreamId,
    /// Number of names that entries may share.
    count: usize,
    names: Items<'a>,
    rest: Items<'a>,
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    fn next(&mut self) -> Option<Entry<'a>> {
        let position = self.rest.position();
        let flags = self.rest.integer()?;
        let millis = self.rest.integer()?;
        let sequence = self.rest.integer()?;
        let id = self.first_id.plus(millis, sequence);
        let names = (flags & SAME_NAMES != 0).then(|| self.names.clone());
        let (count, items) = match names {
            Some(_) => (self.count, self.count),
            None => {
                let count = self.rest.number();
                (count, count.saturating_mul(2))
            }
        };
        let values = self.rest.clone();
        self.rest.pass(items.saturating_add(1))?;
        Some(Entry { id, count, flags, position, names, values })
    }
}
