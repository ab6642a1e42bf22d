//! The binary format of a JSON tree node. All numbers are varints.
//!
//! ```text
//!  suffix   0, or 1 in an index of names │ counter, 6 bytes
//!  node     kind u8, plus 8 at the top │ height u8 │ [counts] │ length of the table │ table │ text
//!  counts   length │ next key │ top of the index of names, or 0 │ [seed]   only at the top
//!  table    for each entry: key │ length of its text, or in a branch the number of a child
//! ```
//!
//! | kind | key | entry text |
//! |---|---|---|
//! | array | in a branch, the number of items in the subtree; not stored in leaves | `value,` |
//! | object | increases with each new member | `"name":value,` |
//! | string | increases with each new piece | a piece of the escaped text |
//! | names | a 24-bit hash of a member name | the keys of the members with that hash |
//!
//! Except in arrays, the keys in the table are delta-encoded, and a branch stores a lower bound for
//! each child's keys. A reference to a long value is the byte 1 followed by the decimal number of
//! that value's top node.
//!
//! A name index starts with an unkeyed hash, so that equal documents have equal nodes. If too many
//! names collide, it is rebuilt with SipHash under a random seed, which is marked by adding 16 to
//! the object's kind. Members are listed in insertion order, so no reply depends on the seed.

use std::num::NonZeroU64;

use siphasher::sip::SipHasher13;
use xxhash_rust::xxh3::xxh3_64;

use super::MalformedNode;
use crate::packing::{read_bytes, read_length, read_varint, write_varint};

/// The byte that starts a container reference. It is unambiguous because compact JSON contains no
/// control characters.
pub(super) const CONTAINER_REFERENCE_MARKER: u8 = 1;
const TOP: u8 = 8;
const HAS_SEED: u8 = 16;
const MAX_HEIGHT: u8 = 20;
const COUNTER_BITS: u32 = 48;
/// An object with more members than this gets a name index, unless it fits in a single node.
pub(super) const MAX_UNINDEXED_MEMBERS: u64 = 8;
/// A name index gets a seed if more names than this have the same unkeyed hash.
pub(super) const MAX_COLLIDING_NAMES: usize = 8;

/// Identifies a node within a document. The lowest bit marks name index nodes, and the other bits
/// hold an allocation counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeNumber(pub(super) u64);

impl NodeNumber {
    /// The top node of the outermost container.
    pub const FIRST: NodeNumber = NodeNumber(0);
    /// The key suffix at which the name index nodes begin. All document text is in the nodes before
    /// it.
    pub const END_OF_TEXT: &[u8] = &[1];

    pub(super) fn new(counter: u64, kind: ContainerKind) -> Result<NodeNumber, MalformedNode> {
        require_well_formed(counter >> COUNTER_BITS == 0)?;
        Ok(NodeNumber(counter << 1 | u64::from(kind == ContainerKind::Names)))
    }

    pub fn key_suffix(self) -> [u8; 7] {
        let [_, suffix @ ..] = self.sort_key().to_be_bytes();
        suffix
    }

    /// Returns the node's key suffix as an integer, which sorts in storage order.
    pub(super) fn sort_key(self) -> u64 {
        (self.0 & 1) << COUNTER_BITS | self.0 >> 1
    }

    pub(super) fn from_suffix(suffix: &[u8]) -> Option<NodeNumber> {
        let [last_bit @ 0..=1, a, b, c, d, e, f] = *suffix else { return None };
        Some(NodeNumber(u64::from_be_bytes([0, 0, a, b, c, d, e, f]) << 1 | u64::from(last_bit)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContainerKind {
    Array = 0,
    Object = 1,
    String = 2,
    /// An object's internal name index, which does not correspond to a JSON value.
    Names = 3,
}

impl ContainerKind {
    pub(super) fn from_json_text(text: &[u8]) -> Option<ContainerKind> {
        let kinds = [ContainerKind::Array, ContainerKind::Object, ContainerKind::String];
        kinds.into_iter().find(|kind| text.first() == Some(&kind.delimiters()[0]))
    }

    /// Returns the opening and closing delimiters, which together also form the empty value of this
    /// kind.
    pub fn delimiters(self) -> [u8; 2] {
        match self {
            ContainerKind::Array | ContainerKind::Names => *b"[]",
            ContainerKind::Object => *b"{}",
            ContainerKind::String => *b"\"\"",
        }
    }

    /// Appends the closing delimiter to `text`, removing the comma after the last entry of an array
    /// or object.
    pub fn write_closing_delimiter(self, text: &mut Vec<u8>) {
        text.pop_if(|last| self.is_array_or_object() && *last == b',');
        text.push(self.delimiters()[1]);
    }

    /// Returns whether the container is an array or an object, whose entries are stored as
    /// comma-terminated JSON values.
    pub(super) fn is_array_or_object(self) -> bool {
        matches!(self, ContainerKind::Array | ContainerKind::Object)
    }

    /// Returns the target size of a new node, in bytes for a leaf and in entries for a branch. A
    /// node may grow by a quarter before it is split. The sizes are chosen so that a leaf, its
    /// ancestors and the root record together take less than 1 KiB.
    pub(super) fn capacity(self, height: u8) -> usize {
        match (self, height) {
            (ContainerKind::Names, 0) => 128,
            (ContainerKind::Names, _) => 48,
            (_, 0) => 400,
            _ => 16,
        }
    }
}

/// The metadata of a long array, object or string, as stored in its top node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Container {
    pub(super) top: NodeNumber,
    pub kind: ContainerKind,
    /// Number of items or members or, for a string, its unescaped length in bytes.
    pub length: u64,
    pub(super) next_key: u64,
    pub(super) names: Option<NodeNumber>,
    /// The secret key of the name index's hash, if it has one.
    pub(super) seed: Option<NonZeroU64>,
}

impl Container {
    pub(super) fn empty(top: NodeNumber, kind: ContainerKind) -> Container {
        Container { top, kind, length: 0, next_key: 0, names: None, seed: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeEntry<'t> {
    /// The entry's B-tree key. For an array, this field instead holds the number of items under the
    /// entry, which is 1 for a leaf entry.
    pub key: u64,
    /// The entry's contents in a leaf node. Empty in a branch node.
    pub text: &'t [u8],
    /// The child node that a branch entry points to. Unused in a leaf.
    pub child: NodeNumber,
}

impl<'t> NodeEntry<'t> {
    pub fn leaf(key: u64, text: &'t [u8]) -> NodeEntry<'t> {
        NodeEntry { key, text, child: NodeNumber::FIRST }
    }

    /// Returns how much this entry counts towards its node's capacity. A leaf entry counts as its
    /// approximate size in bytes, and a branch entry counts as 1.
    pub fn size(&self) -> usize {
        self.text.len() + 1
    }
}

#[derive(Clone, Copy)]
pub(super) struct Node<'b> {
    pub number: NodeNumber,
    pub kind: ContainerKind,
    /// The node's height in the B-tree, where leaves have height 0.
    pub height: u8,
    /// The container's metadata, which is present only in its top node.
    pub container: Option<Container>,
    table: &'b [u8],
    pub text: &'b [u8],
}

impl<'b> Node<'b> {
    pub fn parse(number: NodeNumber, bytes: &'b [u8]) -> Result<Node<'b>, MalformedNode> {
        let parse = || {
            let (&[first, height], mut rest) = bytes.split_first_chunk()?;
            let kinds = [
                ContainerKind::Array,
                ContainerKind::Object,
                ContainerKind::String,
                ContainerKind::Names,
            ];
            let flags = if first & TOP == 0 { 0 } else { TOP | HAS_SEED };
            let kind = *kinds.get(usize::from(first & !flags))?;
            let mut container = None;
            if first & TOP != 0 {
                let mut next = || read_bounded(&mut rest);
                let length = next()?;
                let next_key = next()?;
                let names = next()?;
                let names = (names > 0).then_some(NodeNumber(names));
                let seed = match first & HAS_SEED {
                    0 => None,
                    _ => Some(NonZeroU64::new(read_varint(&mut rest)?)?),
                };
                container = Some(Container { top: number, kind, length, next_key, names, seed });
            }
            let length = read_length(&mut rest)?;
            let table = read_bytes(&mut rest, length)?;
            let is_valid = match height {
                0 => container.is_some() || !rest.is_empty(),
                _ => height <= MAX_HEIGHT && rest.is_empty() && !table.is_empty(),
            };
            is_valid.then_some(Node { number, kind, height, container, table, text: rest })
        };
        parse().ok_or(MalformedNode)
    }

    /// Parses a child of this node, requiring it to be exactly one level lower so that malformed
    /// branches cannot form a cycle.
    pub fn parse_child<'c>(
        &self,
        number: NodeNumber,
        bytes: &'c [u8],
    ) -> Result<Node<'c>, MalformedNode> {
        let child = Node::parse(number, bytes)?;
        let fits = child.kind == self.kind && child.height + 1 == self.height;
        require_well_formed(fits && child.container.is_none()).map(|()| child)
    }

    pub fn entries(&self) -> Result<Vec<NodeEntry<'b>>, MalformedNode> {
        let Node { kind, height, mut table, mut text, .. } = *self;
        let mut entries = Vec::with_capacity(table.len().min(256) + 1);
        let mut key = 0_u64;
        let mut next = |table: &mut &[u8]| {
            key = match (kind, height) {
                (ContainerKind::Array, 0) => 1,
                (ContainerKind::Array, _) => read_bounded(table)?,
                _ => key.checked_add(read_bounded(table)?)?,
            };
            Some(match height {
                0 => NodeEntry::leaf(key, read_bytes(&mut text, read_length(table)?)?),
                _ => NodeEntry { key, text: &[], child: NodeNumber(read_bounded(table)?) },
            })
        };
        while !table.is_empty() {
            entries.push(next(&mut table).ok_or(MalformedNode)?);
        }
        require_well_formed(text.is_empty()).map(|()| entries)
    }

    /// Returns the position of `key` among the entries, and the key to search for in the child at
    /// that position. For an array, `key` is an item index.
    pub fn locate_key(&self, entries: &[NodeEntry<'_>], mut key: u64) -> (usize, u64) {
        let at = match (self.kind, self.height) {
            (ContainerKind::Array, 0) => entries.len().min(key as usize),
            (ContainerKind::Array, _) => {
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

    /// Returns the number of bytes that this node contributes to the document's text.
    pub fn document_text_length(&self) -> Result<usize, MalformedNode> {
        let mut share = match (self.kind, self.container) {
            (ContainerKind::Names, _) => return Ok(0),
            (_, None) => 0,
            // Count the two delimiters. A non-empty array or object needs one byte less, because
            // its closing bracket replaces the comma after its last item.
            (kind, Some(_)) => 2 - usize::from(kind.is_array_or_object() && !self.table.is_empty()),
        };
        let mut rest = self.text;
        while let Some((before, _)) = consume_next_reference(&mut rest)? {
            share += before.len();
        }
        Ok(share + rest.len())
    }
}

pub(super) fn encode(
    (kind, height): (ContainerKind, u8),
    container: Option<&Container>,
    entries: &[NodeEntry<'_>],
) -> Vec<u8> {
    let mut table = Vec::with_capacity(6 * entries.len());
    let mut previous = 0;
    let mut length = 0;
    for entry in entries {
        match (kind, height) {
            (ContainerKind::Array, 0) => {}
            (ContainerKind::Array, _) => write_varint(&mut table, entry.key),
            _ => write_varint(&mut table, entry.key.wrapping_sub(previous)),
        }
        write_varint(&mut table, if height == 0 { entry.text.len() as u64 } else { entry.child.0 });
        (previous, length) = (entry.key, length + entry.text.len());
    }
    let mut bytes = Vec::with_capacity(32 + table.len() + length);
    bytes.extend([kind as u8 | container.map_or(0, |_| TOP), height]);
    if let Some(&Container { length, next_key, names, seed, .. }) = container {
        for number in [length, next_key, names.map_or(0, |top| top.0)] {
            write_varint(&mut bytes, number);
        }
        if let Some(seed) = seed {
            bytes[0] |= HAS_SEED;
            write_varint(&mut bytes, seed.get());
        }
    }
    write_varint(&mut bytes, table.len() as u64);
    bytes.extend_from_slice(&table);
    entries.iter().for_each(|entry| bytes.extend_from_slice(entry.text));
    bytes
}

/// Consumes `text` through the next container reference. Returns the preceding text and the
/// referenced node.
pub(super) fn consume_next_reference<'t>(
    text: &mut &'t [u8],
) -> Result<Option<(&'t [u8], NodeNumber)>, MalformedNode> {
    let Some(at) = memchr::memchr(CONTAINER_REFERENCE_MARKER, text) else { return Ok(None) };
    let before = &text[..at];
    let rest = &text[at + 1..];
    let (digits, rest) = rest.split_at(rest.iter().take_while(|it| it.is_ascii_digit()).count());
    require_well_formed((1..=15).contains(&digits.len()))?;
    *text = rest;
    let number = digits.iter().fold(0, |number, digit| 10 * number + u64::from(digit - b'0'));
    Ok(Some((before, NodeNumber(number))))
}

/// Returns the 24-bit hash under which a member name is indexed.
pub(super) fn hash_member_name(seed: Option<NonZeroU64>, name: &[u8]) -> u64 {
    match seed {
        Some(seed) => SipHasher13::new_with_keys(seed.get(), 0).hash(name) >> 40,
        None => xxh3_64(name) >> 40,
    }
}

pub(super) fn require_well_formed(is_well_formed: bool) -> Result<(), MalformedNode> {
    is_well_formed.then_some(()).ok_or(MalformedNode)
}

pub(crate) fn is_valid_element(suffix: &[u8], value: &[u8]) -> bool {
    let node = NodeNumber::from_suffix(suffix).and_then(|number| Node::parse(number, value).ok());
    node.is_some_and(|node| node.entries().is_ok())
}

/// Reads a varint, rejecting values large enough to overflow when lengths are added to them.
#[inline]
fn read_bounded(from: &mut &[u8]) -> Option<u64> {
    read_varint(from).filter(|number| number >> (COUNTER_BITS + 1) == 0)
}
