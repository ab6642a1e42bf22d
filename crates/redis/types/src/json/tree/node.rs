//! The bytes of a node. All numbers are varints.
//!
//! ```text
//!  suffix   0, or 1 in an index of names │ counter, 6 bytes
//!  node     kind u8, plus 8 at the top │ height u8 │ [counts] │ length of the table │ table │ text
//!  counts   length │ next key │ top of the index of names, or 0            only at the top
//!  table    for each entry: key │ length of its text, or in a branch the number of a child
//! ```
//!
//! | kind | key | text of an entry |
//! |---|---|---|
//! | array | in a branch, the number of items below; a leaf stores none | `value,` |
//! | object | grows with each new member | `"name":value,` |
//! | string | grows with each new piece | a piece of the escaped text |
//! | names | 24 bits of the hash of a name | the keys of the members with this hash |
//!
//! Except in arrays, the table has the difference from the previous key, and a branch has a lower
//! bound for the keys of each child. A long value is the byte 1 and the decimal number of its top.

use xxhash_rust::xxh3::xxh3_64;

use super::Malformed;
use crate::packing::{read_bytes, read_length, read_number, write_number};

/// Begins a reference. Compact JSON has no control characters.
pub(super) const REFERENCE: u8 = 1;
const TOP: u8 = 8;
const MAX_HEIGHT: u8 = 20;
const COUNTER_BITS: u32 = 48;
/// An object with more members has an index of names, unless it is one node.
pub(super) const MAX_UNINDEXED: u64 = 8;

/// Twice a counter, plus 1 in an index of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeNumber(pub(super) u64);

impl NodeNumber {
    /// The top of the outermost container.
    pub const FIRST: NodeNumber = NodeNumber(0);
    /// The nodes before this suffix contain the whole text.
    pub const END_OF_TEXT: &[u8] = &[1];

    pub(super) fn new(counter: u64, kind: Kind) -> Result<NodeNumber, Malformed> {
        require(counter >> COUNTER_BITS == 0)?;
        Ok(NodeNumber(counter << 1 | u64::from(kind == Kind::Names)))
    }

    pub fn suffix(self) -> [u8; 7] {
        let [_, suffix @ ..] = self.order().to_be_bytes();
        suffix
    }

    /// The suffix as a number.
    pub(super) fn order(self) -> u64 {
        (self.0 & 1) << COUNTER_BITS | self.0 >> 1
    }

    pub(super) fn of_suffix(suffix: &[u8]) -> Option<NodeNumber> {
        let [last_bit @ 0..=1, a, b, c, d, e, f] = *suffix else { return None };
        Some(NodeNumber(u64::from_be_bytes([0, 0, a, b, c, d, e, f]) << 1 | u64::from(last_bit)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Array = 0,
    Object = 1,
    String = 2,
    /// The index of an object. No value has this kind.
    Names = 3,
}

impl Kind {
    pub(super) fn of(text: &[u8]) -> Option<Kind> {
        let kinds = [Kind::Array, Kind::Object, Kind::String];
        kinds.into_iter().find(|kind| text.first() == Some(&kind.delimiters()[0]))
    }

    /// Also the text of an empty value.
    pub fn delimiters(self) -> [u8; 2] {
        match self {
            Kind::Array | Kind::Names => *b"[]",
            Kind::Object => *b"{}",
            Kind::String => *b"\"\"",
        }
    }

    /// Ends the text of a value after its last entry.
    pub fn close(self, text: &mut Vec<u8>) {
        text.pop_if(|last| self.has_values() && *last == b',');
        text.push(self.delimiters()[1]);
    }

    /// Whether the entries are values, each followed by a comma.
    pub(super) fn has_values(self) -> bool {
        matches!(self, Kind::Array | Kind::Object)
    }

    /// The [size](Entry::size) of a new node. It may grow by a quarter before it is split. A leaf, its
    /// branches and the root together stay below 1 KiB.
    pub(super) fn capacity(self, height: u8) -> usize {
        match (self, height) {
            (Kind::Names, 0) => 128,
            (Kind::Names, _) => 48,
            (_, 0) => 400,
            _ => 16,
        }
    }
}

/// A long value, as its top node describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Container {
    pub(super) top: NodeNumber,
    pub kind: Kind,
    /// Number of items or members, or of the bytes of a string without escapes.
    pub length: u64,
    pub(super) next_key: u64,
    pub(super) names: Option<NodeNumber>,
}

impl Container {
    pub(super) fn empty(top: NodeNumber, kind: Kind) -> Container {
        Container { top, kind, length: 0, next_key: 0, names: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry<'t> {
    /// 1 for an item of an array.
    pub key: u64,
    /// Empty in a branch.
    pub text: &'t [u8],
    /// Unused in a leaf.
    pub child: NodeNumber,
}

impl<'t> Entry<'t> {
    pub fn leaf(key: u64, text: &'t [u8]) -> Entry<'t> {
        Entry { key, text, child: NodeNumber::FIRST }
    }

    /// About its bytes in a leaf, and 1 in a branch.
    pub fn size(&self) -> usize {
        self.text.len() + 1
    }
}

#[derive(Clone, Copy)]
pub(super) struct Node<'b> {
    pub number: NodeNumber,
    pub kind: Kind,
    /// 0 for a leaf.
    pub height: u8,
    /// `None` below the top.
    pub container: Option<Container>,
    table: &'b [u8],
    pub text: &'b [u8],
}

impl<'b> Node<'b> {
    pub fn parse(number: NodeNumber, bytes: &'b [u8]) -> Result<Node<'b>, Malformed> {
        let parse = || {
            let (&[first, height], mut rest) = bytes.split_first_chunk()?;
            let kinds = [Kind::Array, Kind::Object, Kind::String, Kind::Names];
            let kind = *kinds.get(usize::from(first & !TOP))?;
            let mut container = None;
            if first & TOP != 0 {
                let mut next = || read_bounded(&mut rest);
                let length = next()?;
                let next_key = next()?;
                let names = next()?;
                let names = (names > 0).then_some(NodeNumber(names));
                container = Some(Container { top: number, kind, length, next_key, names });
            }
            let length = read_length(&mut rest)?;
            let table = read_bytes(&mut rest, length)?;
            let is_valid = match height {
                0 => container.is_some() || !rest.is_empty(),
                _ => height <= MAX_HEIGHT && rest.is_empty() && !table.is_empty(),
            };
            is_valid.then_some(Node { number, kind, height, container, table, text: rest })
        };
        parse().ok_or(Malformed)
    }

    /// Heights decrease, so malformed branches cannot form a cycle.
    pub fn parse_child<'c>(
        &self,
        number: NodeNumber,
        bytes: &'c [u8],
    ) -> Result<Node<'c>, Malformed> {
        let child = Node::parse(number, bytes)?;
        let fits = child.kind == self.kind && child.height + 1 == self.height;
        require(fits && child.container.is_none()).map(|()| child)
    }

    pub fn entries(&self) -> Result<Vec<Entry<'b>>, Malformed> {
        let Node { kind, height, mut table, mut text, .. } = *self;
        let mut entries = Vec::with_capacity(table.len().min(256) + 1);
        let mut key = 0_u64;
        let mut next = |table: &mut &[u8]| {
            key = match (kind, height) {
                (Kind::Array, 0) => 1,
                (Kind::Array, _) => read_bounded(table)?,
                _ => key.checked_add(read_bounded(table)?)?,
            };
            Some(match height {
                0 => Entry::leaf(key, read_bytes(&mut text, read_length(table)?)?),
                _ => Entry { key, text: &[], child: NodeNumber(read_bounded(table)?) },
            })
        };
        while !table.is_empty() {
            entries.push(next(&mut table).ok_or(Malformed)?);
        }
        require(text.is_empty()).map(|()| entries)
    }

    /// The place of `key` among the entries, and the key to search for below it. In an array, `key`
    /// is an index.
    pub fn locate(&self, entries: &[Entry<'_>], mut key: u64) -> (usize, u64) {
        let at = match (self.kind, self.height) {
            (Kind::Array, 0) => entries.len().min(key as usize),
            (Kind::Array, _) => {
                let mut at = 0;
                while at + 1 < entries.len() && key >= entries[at].key {
                    (key, at) = (key - entries[at].key, at + 1);
                }
                at
            }
            (_, 0) => entries.partition_point(|entry| entry.key < key),
            _ => entries.partition_point(|entry| entry.key <= key).saturating_sub(1),
        };
        (at, key)
    }

    /// The bytes that this node contributes to the text of the document.
    pub fn share(&self) -> Result<usize, Malformed> {
        let mut share = match (self.kind, self.container) {
            (Kind::Names, _) => return Ok(0),
            (_, None) => 0,
            // The closing bracket replaces the last comma.
            (kind, Some(_)) => 2 - usize::from(kind.has_values() && !self.table.is_empty()),
        };
        let mut rest = self.text;
        while let Some((before, _)) = take_reference(&mut rest)? {
            share += before.len();
        }
        Ok(share + rest.len())
    }
}

pub(super) fn encode(
    (kind, height): (Kind, u8),
    container: Option<&Container>,
    entries: &[Entry<'_>],
) -> Vec<u8> {
    let mut table = Vec::with_capacity(6 * entries.len());
    let mut previous = 0;
    let mut length = 0;
    for entry in entries {
        match (kind, height) {
            (Kind::Array, 0) => {}
            (Kind::Array, _) => write_number(&mut table, entry.key),
            _ => write_number(&mut table, entry.key.wrapping_sub(previous)),
        }
        write_number(&mut table, if height == 0 { entry.text.len() as u64 } else { entry.child.0 });
        (previous, length) = (entry.key, length + entry.text.len());
    }
    let mut bytes = Vec::with_capacity(32 + table.len() + length);
    bytes.extend([kind as u8 | container.map_or(0, |_| TOP), height]);
    if let Some(&Container { length, next_key, names, .. }) = container {
        for number in [length, next_key, names.map_or(0, |top| top.0)] {
            write_number(&mut bytes, number);
        }
    }
    write_number(&mut bytes, table.len() as u64);
    bytes.extend_from_slice(&table);
    entries.iter().for_each(|entry| bytes.extend_from_slice(entry.text));
    bytes
}

/// Takes the next reference and the text before it from `text`.
pub(super) fn take_reference<'t>(
    text: &mut &'t [u8],
) -> Result<Option<(&'t [u8], NodeNumber)>, Malformed> {
    let Some(at) = memchr::memchr(REFERENCE, text) else { return Ok(None) };
    let before = &text[..at];
    let rest = &text[at + 1..];
    let (digits, rest) = rest.split_at(rest.iter().take_while(|it| it.is_ascii_digit()).count());
    require((1..=15).contains(&digits.len()))?;
    *text = rest;
    let number = digits.iter().fold(0, |number, digit| 10 * number + u64::from(digit - b'0'));
    Ok(Some((before, NodeNumber(number))))
}

/// The key of a name in an index.
pub(super) fn hash(name: &[u8]) -> u64 {
    xxh3_64(name) >> 40
}

pub(super) fn require(holds: bool) -> Result<(), Malformed> {
    holds.then_some(()).ok_or(Malformed)
}

pub(crate) fn is_valid_element(suffix: &[u8], value: &[u8]) -> bool {
    let node = NodeNumber::of_suffix(suffix).and_then(|number| Node::parse(number, value).ok());
    node.is_some_and(|node| node.entries().is_ok())
}

/// A number to which lengths can be added without an overflow.
#[inline]
fn read_bounded(from: &mut &[u8]) -> Option<u64> {
    read_number(from).filter(|number| number >> (COUNTER_BITS + 1) == 0)
}
