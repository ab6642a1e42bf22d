//! The key layout of large collections.
//!
//! Rewriting a large collection on every change would be too expensive, so each element gets its
//! own key in an ordered keyspace, and the client's key holds only a small [`root`] record that
//! identifies the collection. Short elements share records (see [`blocks`](super::blocks)), and the
//! elements of a long string are its [chunks](super::chunks).
//!
//! ```text
//!  key of a client ─▶ root ─▶ elements, in the ordered keyspace `elements`
//!
//!  root:               form u8 │ slot tag │ number u64 │ …
//!  key of an element:  {slot tag} │ number u64 │ part u8 │ suffix
//! ```
//!
//! The slot tag is a two-byte hash tag that maps to the hash slot of the client's key, which places
//! all elements in that same slot. The collection number is random, so the leftover elements of a
//! deleted collection never show up in another one.
//!
//! The `part` byte divides a collection into key ranges that act as its tables and indexes. For
//! example, a hash field that never expires is stored in `Names`. A field with a deadline is stored
//! in `Expiring` instead, and is also indexed in `Deadlines` so that expired fields can be found.

mod check;
mod compact;
mod consistency;
mod list;
pub mod root;

use std::ops::Range;
use std::sync::OnceLock;

use aryavarth::limits::MAX_KEY_LENGTH;
use aryavarth::{KeyspaceNumber, UnixMillis};
use aryavarth_topology::Slot;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::compact::MAX_LISTPACK_TEXT;
pub use self::compact::{CompactEncoding, CompactEncodingState};
pub use self::consistency::{CollectionInconsistency, find_inconsistency};
pub(crate) use self::consistency::{MultisetChecksum, ensure_consistent};
pub use self::list::ElementList;

/// Length in bytes of the collection ID in an element key: the slot tag in braces, followed by the
/// collection number.
const ID_LENGTH: usize = 4 + 8;
/// Length in bytes of the fixed prefix of an element key: the collection ID and the part byte.
pub(crate) const PREFIX_LENGTH: usize = ID_LENGTH + 1;
/// Length in bytes of the name hash that starts the key suffix of a named element.
const HASH_LENGTH: usize = 8;
/// Maximum length of a field or member name in bytes. It leaves room in the key for the prefix and
/// a hash or score.
pub const MAX_ELEMENT_NAME_LENGTH: usize = MAX_KEY_LENGTH - PREFIX_LENGTH - HASH_LENGTH;

/// Maximum number of bytes that an element's key adds to the length of its name.
pub const KEY_OVERHEAD: usize = PREFIX_LENGTH + HASH_LENGTH;

/// Values of up to this many bytes stay in a single record, which is rewritten in full on every
/// partial update.
pub const MAX_UNSPLIT_LENGTH: usize = 900;
/// Collections of at least this many bytes are split into elements even if they are never modified.
pub const MIN_SPLIT_LENGTH: usize = 4 << 10;

/// A key range within a large collection that holds one kind of element.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum CollectionPart {
    /// A back-reference to the client's key, encoded by [`encode_owner`]. It is the only element
    /// without a key suffix.
    Owner = 0,
    /// Non-expiring hash fields, set members and sorted set members, keyed by
    /// [name](encode_name_suffix). For a sorted set, the value is the member's score.
    Names = 1,
    /// An index of sorted set members, keyed by [score](encode_score_suffix). The values are empty.
    Scores = 2,
    /// The items of a list, keyed by [position](encode_position_suffix).
    Items = 3,
    /// All elements of a stream, each under its [element key](crate::stream::ElementKey).
    Stream = 4,
    /// The chunks of a long string, keyed by the [offset](encode_position_suffix) of their first
    /// byte.
    Chunks = 5,
    /// Expiring hash fields, keyed by [name](encode_name_suffix). Each value is prefixed with the
    /// field's [deadline](prefix_with_deadline).
    Expiring = 6,
    /// An index of expiring hash fields, keyed by [deadline](prefix_with_deadline) and then by
    /// name. The values are empty.
    Deadlines = 7,
    /// The chunks of a [module-type](crate::module) value, keyed by
    /// [offset](encode_position_suffix).
    Body = 8,
    /// The nodes of a [JSON document](crate::json::tree), keyed by node number.
    Nodes = 9,
}

/// The inclusive range of `CollectionPart`s, from `main` to `last`, that holds a collection's
/// elements, excluding its secondary indexes. Each element appears in this range exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrimaryPartRange {
    pub main: CollectionPart,
    pub last: CollectionPart,
}

impl PrimaryPartRange {
    pub const fn only(part: CollectionPart) -> PrimaryPartRange {
        PrimaryPartRange { main: part, last: part }
    }
}

/// Identifies a large collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CollectionId {
    slot_tag: [u8; 2],
    number: u64,
}

impl CollectionId {
    /// Creates the ID for a new collection in `slot`. `number` must be chosen at random.
    pub fn new(slot: Slot, number: u64) -> CollectionId {
        CollectionId { slot_tag: slot_tag(slot), number }
    }

    /// Returns whether the collection's elements are in the same hash slot as `key`. Always returns
    /// `false` for a malformed ID whose hash tag contains a brace, because its elements would hash
    /// to different slots.
    pub fn shares_slot_with(self, key: &[u8]) -> bool {
        !self.slot_tag.iter().any(is_brace) && Slot::for_key(&self.slot_tag) == Slot::for_key(key)
    }

    /// Returns the ID that this collection would have in the hash slot of `key`.
    pub fn with_key_slot(self, key: &[u8]) -> CollectionId {
        CollectionId { slot_tag: slot_tag(Slot::for_key(key)), ..self }
    }

    /// Encodes the collection ID as a single integer.
    pub fn to_bits(self) -> u128 {
        u128::from(u16::from_be_bytes(self.slot_tag)) << 64 | u128::from(self.number)
    }

    /// Decodes a collection ID produced by [`to_bits`](CollectionId::to_bits).
    pub fn from_bits(bits: u128) -> CollectionId {
        CollectionId { slot_tag: ((bits >> 64) as u16).to_be_bytes(), number: bits as u64 }
    }

    /// Extracts the collection ID from an element's key.
    #[inline]
    pub fn from_element_key(key: &[u8]) -> Option<CollectionId> {
        let [b'{', first, second, b'}', rest @ ..] = key else { return None };
        let number = u64::from_be_bytes(*rest.first_chunk()?);
        Some(CollectionId { slot_tag: [*first, *second], number })
    }

    /// Builds the full key of the element with `suffix` in the given part.
    pub fn element_key(self, part: CollectionPart, suffix: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(PREFIX_LENGTH + suffix.len());
        key.extend_from_slice(&self.prefix(part));
        key.extend_from_slice(suffix);
        key
    }

    /// Builds the full key of a named element, using the same suffix as [`encode_name_suffix`].
    pub fn named_element_key(self, part: CollectionPart, name: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(KEY_OVERHEAD + name.len());
        key.extend_from_slice(&self.named_element_key_prefix(part, name));
        key.extend_from_slice(name);
        key
    }

    /// Returns the fixed-length prefix of a [`named_element_key`](CollectionId::named_element_key).
    /// It includes the name's hash, so it is almost always unique.
    pub fn named_element_key_prefix(self, part: CollectionPart, name: &[u8]) -> [u8; KEY_OVERHEAD] {
        let mut start = [0; KEY_OVERHEAD];
        start[..PREFIX_LENGTH].copy_from_slice(&self.prefix(part));
        start[PREFIX_LENGTH..].copy_from_slice(&name_hash(name));
        start
    }

    /// Returns the key prefix shared by all elements in `part`.
    #[inline]
    pub fn prefix(self, part: CollectionPart) -> [u8; PREFIX_LENGTH] {
        let mut prefix = [part as u8; PREFIX_LENGTH];
        prefix[..4].copy_from_slice(&[b'{', self.slot_tag[0], self.slot_tag[1], b'}']);
        prefix[4..ID_LENGTH].copy_from_slice(&self.number.to_be_bytes());
        prefix
    }

    /// Returns an exclusive upper bound for the keys in `part`. No element has this key.
    pub fn part_end_key(self, part: CollectionPart) -> Vec<u8> {
        let mut key = self.element_key(part, &[]);
        key[ID_LENGTH] += 1;
        key
    }

    /// Returns the key range that covers the given parts of this collection.
    pub fn key_range(self, parts: PrimaryPartRange) -> Range<Vec<u8>> {
        self.element_key(parts.main, &[])..self.part_end_key(parts.last)
    }

    /// Returns an exclusive upper bound for all keys of this collection.
    pub fn collection_end_key(self) -> Vec<u8> {
        let mut key = self.element_key(CollectionPart::Owner, &[]);
        key[ID_LENGTH] = u8::MAX;
        key
    }

    /// Returns whether `key` falls within this collection's key range.
    pub fn contains_key(self, key: &[u8]) -> bool {
        (self.element_key(CollectionPart::Owner, &[]).as_slice()
            ..self.collection_end_key().as_slice())
            .contains(&key)
    }

    /// Returns the key that an element of another collection would have if it were copied into this
    /// one.
    pub fn rebase_element_key(self, element: &[u8]) -> Vec<u8> {
        let mut key = self.element_key(CollectionPart::Owner, &[]);
        key.truncate(ID_LENGTH);
        key.extend(element.get(ID_LENGTH..).unwrap_or_default());
        key
    }

    /// Returns the key and value of the [owner record](CollectionPart::Owner), which points from
    /// this collection back to the client's `key`. It must be written in the same batch as `key`
    /// itself.
    pub fn encode_owner_record(self, keyspace: KeyspaceNumber, key: &[u8]) -> (Vec<u8>, Vec<u8>) {
        (self.element_key(CollectionPart::Owner, &[]), encode_owner(keyspace, key))
    }
}

/// Encodes a collection's [owner record](CollectionPart::Owner), which holds the keyspace and name
/// of the key that the collection belongs to.
pub fn encode_owner(keyspace: KeyspaceNumber, key: &[u8]) -> Vec<u8> {
    [&keyspace.0.to_be_bytes(), key].concat()
}

/// Decodes the keyspace and key from a value encoded by [`encode_owner`].
pub fn decode_owner(value: &[u8]) -> Option<(KeyspaceNumber, &[u8])> {
    let (keyspace, key) = value.split_first_chunk()?;
    Some((KeyspaceNumber(u16::from_be_bytes(*keyspace)), key))
}

/// Returns the prefix of an element key, which identifies its collection and part.
#[inline]
pub fn part_prefix(key: &[u8]) -> &[u8] {
    key.get(..PREFIX_LENGTH).unwrap_or(key)
}

/// Returns the suffix of an element key, which follows the collection ID and part byte.
#[inline]
pub fn suffix(key: &[u8]) -> &[u8] {
    key.get(PREFIX_LENGTH..).unwrap_or_default()
}

/// Builds the key suffix of a named element: the name's hash followed by the name. `HSCAN` relies
/// on this hash order, which spreads names evenly.
pub fn encode_name_suffix(name: &[u8]) -> Vec<u8> {
    [&name_hash(name), name].concat()
}

/// Returns the hash that precedes `name` in its key suffix.
#[inline]
pub fn name_hash(name: &[u8]) -> [u8; HASH_LENGTH] {
    xxh3_64(name).to_be_bytes()
}

/// Extracts the name from a key suffix built by [`encode_name_suffix`].
#[inline]
pub fn decode_name_suffix(suffix: &[u8]) -> &[u8] {
    suffix.get(HASH_LENGTH..).unwrap_or_default()
}

/// Prefixes a field's name or value with its deadline, so that the results sort by deadline.
pub fn prefix_with_deadline(deadline: UnixMillis, bytes: &[u8]) -> Vec<u8> {
    [&deadline.0.to_be_bytes(), bytes].concat()
}

/// Splits bytes encoded by [`prefix_with_deadline`] into the deadline and the field's name or
/// value.
pub fn split_deadline(bytes: &[u8]) -> Option<(UnixMillis, &[u8])> {
    let (deadline, rest) = bytes.split_first_chunk()?;
    Some((UnixMillis(u64::from_be_bytes(*deadline)), rest))
}

/// Builds the key suffix of a sorted set member. These suffixes sort by score and then by member.
pub fn encode_score_suffix(score: f64, member: &[u8]) -> Vec<u8> {
    [&pack_score(score), member].concat()
}

/// Extracts the score and member from a key suffix built by [`encode_score_suffix`].
#[inline]
pub fn decode_score_suffix(suffix: &[u8]) -> Option<(f64, &[u8])> {
    let (score, member) = suffix.split_first_chunk()?;
    Some((unpack_score(*score), member))
}

/// Encodes a score so that byte order matches numeric order.
pub fn pack_score(score: f64) -> [u8; 8] {
    // Adding zero normalizes -0 to +0.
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

/// The position of the first item in a new list. Starting here leaves room for 2⁴³ more items at
/// each end.
pub const INITIAL_LIST_POSITION: u64 = 1 << 63;
/// The gap between the positions of adjacent list items, which leaves room for `LINSERT`.
pub const LIST_POSITION_GAP: u64 = 1 << 20;

/// Encodes a list item's position as its key suffix.
pub fn encode_position_suffix(position: u64) -> [u8; 8] {
    position.to_be_bytes()
}

/// Decodes a position from a key suffix built by [`encode_position_suffix`].
pub fn decode_position_suffix(suffix: &[u8]) -> Option<u64> {
    suffix.try_into().ok().map(u64::from_be_bytes)
}

/// An element of a large collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Element {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

impl Element {
    pub fn as_element_ref(&self) -> ElementRef<'_> {
        ElementRef { key: &self.key, value: &self.value }
    }

    pub fn suffix(&self) -> &[u8] {
        suffix(&self.key)
    }

    /// Returns whether the element belongs to `part`.
    pub fn belongs_to_part(&self, part: CollectionPart) -> bool {
        self.as_element_ref().belongs_to_part(part)
    }
}

/// A borrowed element of a large collection.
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

    /// Returns whether the element belongs to `part`.
    #[inline]
    pub fn belongs_to_part(self, part: CollectionPart) -> bool {
        self.key.get(ID_LENGTH) == Some(&(part as u8))
    }

    pub fn to_element(self) -> Element {
        Element { key: self.key.to_vec(), value: self.value.to_vec() }
    }
}

/// A callback that receives each element's part, key suffix and value.
pub type ElementSink<'p> = dyn FnMut(CollectionPart, &[u8], &[u8]) + 'p;

/// Whether a collection could be split into separately stored elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElementSplitStatus {
    Yes,
    /// The collection must remain a single record, and no elements were passed to the callback.
    No,
}

fn is_brace(byte: &u8) -> bool {
    matches!(byte, b'{' | b'}')
}

/// Returns a two-byte hash tag that maps to `slot` and contains no braces.
fn slot_tag(slot: Slot) -> [u8; 2] {
    static TAGS: OnceLock<Vec<[u8; 2]>> = OnceLock::new();
    let tags = TAGS.get_or_init(|| {
        let mut tags = vec![[0; 2]; usize::from(Slot::COUNT)];
        let is_allowed = |byte: &u8| !is_brace(byte);
        for first in (0..=u8::MAX).filter(is_allowed) {
            for second in (0..=u8::MAX).filter(is_allowed) {
                let tag = [first, second];
                tags[usize::from(Slot::for_key(&tag).number())] = tag;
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
            let key = id.element_key(CollectionPart::Names, b"name");
            assert_eq!(Slot::for_key(&key), slot);
            assert_eq!(CollectionId::from_element_key(&key), Some(id));
            let named = id.named_element_key(CollectionPart::Names, b"name");
            assert_eq!(named, id.element_key(CollectionPart::Names, &encode_name_suffix(b"name")));
            assert_eq!(CollectionId::from_root(&id.encode_plain_root()), Some(id));
            assert!(
                key < id.part_end_key(CollectionPart::Names)
                    && id.part_end_key(CollectionPart::Names) < id.collection_end_key()
            );
            assert!(
                id.part_end_key(CollectionPart::Names)
                    <= id.element_key(CollectionPart::Scores, &[])
            );

            assert!(id.shares_slot_with(&key));
            let moved = id.with_key_slot(b"other");
            assert!(
                moved.shares_slot_with(b"other")
                    && Slot::for_key(&moved.rebase_element_key(&key)) == Slot::for_key(b"other")
            );
            assert_eq!(
                moved.rebase_element_key(&key),
                moved.element_key(CollectionPart::Names, b"name")
            );
        }
        let id = CollectionId::new(Slot::for_key(b"key"), 1);
        assert!(
            id.contains_key(&id.element_key(CollectionPart::Owner, &[]))
                && id.contains_key(&id.element_key(CollectionPart::Chunks, b"x"))
        );
        let end = id.collection_end_key();
        assert!(
            !id.contains_key(&end)
                && !id.contains_key(&end[..ID_LENGTH])
                && !id.contains_key(b"key")
        );
        let malformed = CollectionId { slot_tag: *b"}x", number: 1 };
        assert!(!malformed.shares_slot_with(b"}x"));
        assert_eq!(CollectionId::from_element_key(b"{ab}1234567"), None);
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
