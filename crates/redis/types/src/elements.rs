//! Large collections, whose elements have keys of their own. Short ones share records, see
//! [`blocks`](super::blocks). The elements of a long string are [chunks](super::chunks).
//!
//! ```text
//!  key of a client ─▶ root ─▶ elements, in the ordered keyspace `elements`
//!
//!  root:               form u8 │ slot tag │ number u64 │ …
//!  key of an element:  {slot tag} │ number u64 │ part u8 │ suffix
//! ```
//!
//! The slot tag consists of two bytes with the slot of the client's key. It is a hash tag, so the
//! element has the same slot. Numbers are random, so the elements of a deleted collection never
//! appear in another one. The module [`root`] describes the root.
//!
//! A field of a hash is in the part `Names` while it never expires. A field with a deadline is in
//! `Expiring` instead, and once more in `Deadlines`, which finds the fields that have expired.

mod agreement;
mod check;
mod compact;
mod list;
pub mod root;

use std::ops::Range;
use std::sync::OnceLock;

use aryavarth::limits::MAX_KEY_LENGTH;
use aryavarth::{KeyspaceNumber, UnixMillis};
use aryavarth_topology::Slot;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::agreement::{Balance, require};
pub use self::agreement::{Contradiction, contradiction};
pub(crate) use self::compact::MAX_LISTPACK_TEXT;
pub use self::compact::{Compact, CompactEncoding};
pub use self::list::ElementList;

/// Length of the braces, the slot tag and the number.
const ID_LENGTH: usize = 4 + 8;
/// Length of a key without its suffix.
const PREFIX_LENGTH: usize = ID_LENGTH + 1;
/// Length of the hash in the suffix of a named element.
const HASH_LENGTH: usize = 8;
/// Maximum length of the name of an element, in bytes. The suffix also contains a hash or a score.
pub const MAX_NAME: usize = MAX_KEY_LENGTH - PREFIX_LENGTH - HASH_LENGTH;

/// Maximum length of the key of an element besides its name, in bytes.
pub const KEY_OVERHEAD: usize = PREFIX_LENGTH + HASH_LENGTH;

/// Maximum length of a value that remains one record when a part of it changes, in bytes.
pub const LONGEST_REWRITTEN: usize = 900;
/// Minimum length of a collection that is divided even if it never changes, in bytes.
pub const SHORTEST_DIVIDED: usize = 4 << 10;

/// The kind of an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Part {
    /// The only element without a suffix. Its value contains the client's key, see [`owner`].
    Owner = 0,
    /// The fields of a hash that never expire and the members of a set, by [name](name_suffix). Also
    /// the members of a sorted set; their values are scores.
    Names = 1,
    /// The members of a sorted set, by [score](score_suffix). They have no values.
    Scores = 2,
    /// The items of a list, by [position](position_suffix).
    Items = 3,
    /// All elements of a stream, by [key](crate::stream::ElementKey).
    Stream = 4,
    /// The chunks of a long string, by the [position](position_suffix) of their first byte.
    Chunks = 5,
    /// The fields of a hash that expire, by [name](name_suffix). The value follows the
    /// [deadline](with_deadline).
    Expiring = 6,
    /// The same fields by deadline: the name follows the [deadline](with_deadline). They have no
    /// values.
    Deadlines = 7,
    /// The chunks of a value of a [module type](crate::module), by [position](position_suffix).
    Body = 8,
    /// The nodes of a [JSON document](crate::json::tree), by number.
    Nodes = 9,
}

/// The parts that contain each element of a collection once: from `main` to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MainParts {
    pub main: Part,
    pub last: Part,
}

impl MainParts {
    pub const fn only(part: Part) -> MainParts {
        MainParts { main: part, last: part }
    }
}

/// Identifies a large collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CollectionId {
    slot_tag: [u8; 2],
    number: u64,
}

impl CollectionId {
    /// `number` must be random.
    pub fn new(slot: Slot, number: u64) -> CollectionId {
        CollectionId { slot_tag: slot_tag(slot), number }
    }

    /// Whether the elements have the slot of this key. Not if a malformed root has a brace in its slot
    /// tag: then each element has another slot.
    pub fn shares_slot_with(self, key: &[u8]) -> bool {
        !self.slot_tag.iter().any(is_brace) && Slot::of(&self.slot_tag) == Slot::of(key)
    }

    /// The collection that has the same elements in the slot of this key.
    pub fn moved_beside(self, key: &[u8]) -> CollectionId {
        CollectionId { slot_tag: slot_tag(Slot::of(key)), ..self }
    }

    /// The id as one number.
    pub fn to_bits(self) -> u128 {
        u128::from(u16::from_be_bytes(self.slot_tag)) << 64 | u128::from(self.number)
    }

    /// Undoes [`to_bits`](CollectionId::to_bits).
    pub fn from_bits(bits: u128) -> CollectionId {
        CollectionId { slot_tag: ((bits >> 64) as u16).to_be_bytes(), number: bits as u64 }
    }

    /// The collection of an element.
    #[inline]
    pub fn of_element(key: &[u8]) -> Option<CollectionId> {
        let [b'{', first, second, b'}', rest @ ..] = key else { return None };
        let number = u64::from_be_bytes(*rest.first_chunk()?);
        Some(CollectionId { slot_tag: [*first, *second], number })
    }

    /// The key of an element.
    pub fn key(self, part: Part, suffix: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(PREFIX_LENGTH + suffix.len());
        key.extend_from_slice(&self.prefix(part));
        key.extend_from_slice(suffix);
        key
    }

    /// The key of an element with a name. Its suffix is that of [`name_suffix`].
    pub fn named_key(self, part: Part, name: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(KEY_OVERHEAD + name.len());
        key.extend_from_slice(&self.start_of_named_key(part, name));
        key.extend_from_slice(name);
        key
    }

    /// The bytes of a [`named_key`](CollectionId::named_key) before the name. They nearly always
    /// distinguish it from all other keys.
    pub fn start_of_named_key(self, part: Part, name: &[u8]) -> [u8; KEY_OVERHEAD] {
        let mut start = [0; KEY_OVERHEAD];
        start[..PREFIX_LENGTH].copy_from_slice(&self.prefix(part));
        start[PREFIX_LENGTH..].copy_from_slice(&xxh3_64(name).to_be_bytes());
        start
    }

    /// The key of an element without its suffix.
    #[inline]
    fn prefix(self, part: Part) -> [u8; PREFIX_LENGTH] {
        let mut prefix = [part as u8; PREFIX_LENGTH];
        prefix[..4].copy_from_slice(&[b'{', self.slot_tag[0], self.slot_tag[1], b'}']);
        prefix[4..ID_LENGTH].copy_from_slice(&self.number.to_be_bytes());
        prefix
    }

    /// A key that follows all elements of a part. No element has this key.
    pub fn end(self, part: Part) -> Vec<u8> {
        let mut key = self.key(part, &[]);
        key[ID_LENGTH] += 1;
        key
    }

    /// The range of the keys of these parts.
    pub fn range(self, parts: MainParts) -> Range<Vec<u8>> {
        self.key(parts.main, &[])..self.end(parts.last)
    }

    /// A key that follows all elements.
    pub fn end_of_all(self) -> Vec<u8> {
        let mut key = self.key(Part::Owner, &[]);
        key[ID_LENGTH] = u8::MAX;
        key
    }

    /// Whether an element of this collection can have this key.
    pub fn has(self, key: &[u8]) -> bool {
        (self.key(Part::Owner, &[]).as_slice()..self.end_of_all().as_slice()).contains(&key)
    }

    /// The key that an element of another collection would have in this one.
    pub fn key_of_copy(self, element: &[u8]) -> Vec<u8> {
        let mut key = self.key(Part::Owner, &[]);
        key.truncate(ID_LENGTH);
        key.extend(element.get(ID_LENGTH..).unwrap_or_default());
        key
    }

    /// Returns the key and the value of the record that names `key` as the [owner](Part::Owner) of
    /// this collection. It must be written in the same batch as the root.
    pub fn owner_record(self, keyspace: KeyspaceNumber, key: &[u8]) -> (Vec<u8>, Vec<u8>) {
        (self.key(Part::Owner, &[]), owner(keyspace, key))
    }
}

/// The value of the [owner](Part::Owner) of a collection: the keyspace and the key of its root.
pub fn owner(keyspace: KeyspaceNumber, key: &[u8]) -> Vec<u8> {
    [&keyspace.0.to_be_bytes(), key].concat()
}

/// The keyspace and the key in a value that [`owner`] has returned.
pub fn read_owner(value: &[u8]) -> Option<(KeyspaceNumber, &[u8])> {
    let (keyspace, key) = value.split_first_chunk()?;
    Some((KeyspaceNumber(u16::from_be_bytes(*keyspace)), key))
}

/// The key of an element without its suffix.
#[inline]
pub fn part_prefix(key: &[u8]) -> &[u8] {
    key.get(..PREFIX_LENGTH).unwrap_or(key)
}

/// The suffix of the key of an element.
#[inline]
pub fn suffix(key: &[u8]) -> &[u8] {
    key.get(PREFIX_LENGTH..).unwrap_or_default()
}

/// The suffix for an element with a name: the hash of the name, and the name. `HSCAN` needs the
/// order of hashes, in which names are distributed evenly.
pub fn name_suffix(name: &[u8]) -> Vec<u8> {
    [&xxh3_64(name).to_be_bytes(), name].concat()
}

/// The name in a suffix that [`name_suffix`] has returned.
#[inline]
pub fn name(suffix: &[u8]) -> &[u8] {
    suffix.get(HASH_LENGTH..).unwrap_or_default()
}

/// A deadline, followed by the name or the value of a field. The bytes have the order of the
/// deadlines.
pub fn with_deadline(deadline: UnixMillis, bytes: &[u8]) -> Vec<u8> {
    [&deadline.0.to_be_bytes(), bytes].concat()
}

/// The deadline and the name or value in bytes that [`with_deadline`] has returned.
pub fn split_deadline(bytes: &[u8]) -> Option<(UnixMillis, &[u8])> {
    let (deadline, rest) = bytes.split_first_chunk()?;
    Some((UnixMillis(u64::from_be_bytes(*deadline)), rest))
}

/// The suffix for a member of a sorted set. Suffixes have the order of the set.
pub fn score_suffix(score: f64, member: &[u8]) -> Vec<u8> {
    [&pack_score(score), member].concat()
}

/// The score and the member in a suffix that [`score_suffix`] has returned.
#[inline]
pub fn score_and_member(suffix: &[u8]) -> Option<(f64, &[u8])> {
    let (score, member) = suffix.split_first_chunk()?;
    Some((unpack_score(*score), member))
}

/// Encodes a score so that the bytes have the order of the scores.
pub fn pack_score(score: f64) -> [u8; 8] {
    // Without the sign of zero.
    let bits = (score + 0.0).to_bits();
    let is_negative = bits >> 63 == 1;
    (if is_negative { !bits } else { bits | 1 << 63 }).to_be_bytes()
}

#[inline]
pub fn unpack_score(bytes: [u8; 8]) -> f64 {
    let bits = u64::from_be_bytes(bytes);
    let is_negative = bits >> 63 == 0;
    f64::from_bits(if is_negative { !bits } else { bits & !(1 << 63) })
}

/// The position of the first item of a new list. Both ends have room for 2⁴³ more.
pub const MIDDLE: u64 = 1 << 63;
/// Distance between two items. `LINSERT` needs room between them.
pub const SPACING: u64 = 1 << 20;

/// The suffix for an item of a list.
pub fn position_suffix(position: u64) -> [u8; 8] {
    position.to_be_bytes()
}

/// The position in a suffix that [`position_suffix`] has returned.
pub fn position(suffix: &[u8]) -> Option<u64> {
    suffix.try_into().ok().map(u64::from_be_bytes)
}

/// An element of a large collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Element {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

impl Element {
    pub fn borrowed(&self) -> ElementRef<'_> {
        ElementRef { key: &self.key, value: &self.value }
    }

    pub fn suffix(&self) -> &[u8] {
        suffix(&self.key)
    }

    /// Whether the element belongs to this part.
    pub fn is_in(&self, part: Part) -> bool {
        self.borrowed().is_in(part)
    }
}

/// A borrowed element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElementRef<'e> {
    pub key: &'e [u8],
    pub value: &'e [u8],
}

impl<'e> ElementRef<'e> {
    #[inline]
    pub fn suffix(self) -> &'e [u8] {
        suffix(self.key)
    }

    /// Whether the element belongs to this part.
    #[inline]
    pub fn is_in(self, part: Part) -> bool {
        self.key.get(ID_LENGTH) == Some(&(part as u8))
    }

    pub fn to_element(self) -> Element {
        Element { key: self.key.to_vec(), value: self.value.to_vec() }
    }
}

/// A callback for elements: its arguments are the part, the suffix and the value.
pub type Put<'p> = dyn FnMut(Part, &[u8], &[u8]) + 'p;

/// Whether a collection can be stored as elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scattered {
    Yes,
    /// It remains one record. The callback has received no elements.
    No,
}

fn is_brace(byte: &u8) -> bool {
    matches!(byte, b'{' | b'}')
}

/// Two bytes with this slot, neither of them a brace.
fn slot_tag(slot: Slot) -> [u8; 2] {
    static TAGS: OnceLock<Vec<[u8; 2]>> = OnceLock::new();
    let tags = TAGS.get_or_init(|| {
        let mut tags = vec![[0; 2]; usize::from(Slot::COUNT)];
        let is_allowed = |byte: &u8| !is_brace(byte);
        for first in (0..=u8::MAX).filter(is_allowed) {
            for second in (0..=u8::MAX).filter(is_allowed) {
                let tag = [first, second];
                tags[usize::from(Slot::of(&tag).number())] = tag;
            }
        }
        tags
    });
    tags[usize::from(slot.number())]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn elements_have_the_slot_of_their_collection() {
        for number in 0..Slot::COUNT {
            let slot = Slot::new(number).unwrap();
            let id = CollectionId::new(slot, u64::from(number) << 40);
            let key = id.key(Part::Names, b"name");
            assert_eq!(Slot::of(&key), slot);
            assert_eq!(CollectionId::of_element(&key), Some(id));
            let named = id.named_key(Part::Names, b"name");
            assert_eq!(named, id.key(Part::Names, &name_suffix(b"name")));
            assert_eq!(CollectionId::of_root(&id.root()), Some(id));
            assert!(key < id.end(Part::Names) && id.end(Part::Names) < id.end_of_all());
            assert!(id.end(Part::Names) <= id.key(Part::Scores, &[]));

            assert!(id.shares_slot_with(&key));
            let moved = id.moved_beside(b"other");
            assert!(
                moved.shares_slot_with(b"other")
                    && Slot::of(&moved.key_of_copy(&key)) == Slot::of(b"other")
            );
            assert_eq!(moved.key_of_copy(&key), moved.key(Part::Names, b"name"));
        }
        let id = CollectionId::new(Slot::of(b"key"), 1);
        assert!(id.has(&id.key(Part::Owner, &[])) && id.has(&id.key(Part::Chunks, b"x")));
        let end = id.end_of_all();
        assert!(!id.has(&end) && !id.has(&end[..ID_LENGTH]) && !id.has(b"key"));
        let malformed = CollectionId { slot_tag: *b"}x", number: 1 };
        assert!(!malformed.shares_slot_with(b"}x"));
        assert_eq!(CollectionId::of_element(b"{ab}1234567"), None);
    }

    proptest! {
        #[test]
        fn scores_keep_their_order(one: f64, other: f64) {
            prop_assume!(!one.is_nan() && !other.is_nan());
            prop_assert_eq!(one.partial_cmp(&other), Some(pack_score(one).cmp(&pack_score(other))));
            prop_assert_eq!(unpack_score(pack_score(one)), one);
        }
    }

    #[test]
    fn special_scores_are_ordered() {
        let scores = [f64::NEG_INFINITY, -1.5, -f64::MIN_POSITIVE, 0.0, 1e-300, 2.0, f64::INFINITY];
        assert!(scores.windows(2).all(|pair| pack_score(pair[0]) < pack_score(pair[1])));
        assert_eq!(pack_score(-0.0), pack_score(0.0));
    }
}
