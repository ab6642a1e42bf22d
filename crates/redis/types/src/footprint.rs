//! The bytes that a value counts for `maxmemory`: at most what Redis needs for it.
//!
//! | what | counts |
//! |---|---|
//! | key | its length and 16; 8 more with a deadline |
//! | string, chunk of a string, block of a stream | its length; a string that is an integer counts 0 |
//! | item, field, value of a field, member, score | its size in a listpack or an intset |
//! | value of a module type | its state and its whole body, also the chunks that are not stored |
//!
//! These are the most compact encodings of Redis, which its settings can extend to any length. So a
//! collection counts about the same whether it has one record or many.

use aryavarth::{UnixMillis, ValueTag};

use crate::elements::{self, ElementRef, Part};
use crate::module::Header;
use crate::stream::{ElementKey, SentBy};
use crate::types::{ValueType, is_root};
use crate::{blocks, hash, integer, list, set, sorted_set};

/// What each key needs besides its name: the header of an object, and a place in a table.
const KEY: u64 = 16;
const DEADLINE: u64 = 8;
/// A group, a consumer or a pending entry of a stream, without its name.
const STREAM_PART: u64 = 24;
/// The shortest item of a listpack.
const LEAST_ITEM: u64 = 2;
/// Maximum length of an integer after the deadline of a field.
const LONGEST_INTEGER: usize = 8 + 20;
/// A longer packed collection counts its length. It has few, long elements.
const LONGEST_PACKED: usize = 256 << 10;

/// A value, of which only the length may be known.
#[derive(Clone, Copy, Debug)]
pub struct Measured<'a> {
    pub length: usize,
    /// May be empty if the value is longer than [`longest_needed`].
    pub bytes: &'a [u8],
}

impl<'a> Measured<'a> {
    pub fn of(bytes: &'a [u8]) -> Measured<'a> {
        Measured { length: bytes.len(), bytes }
    }

    fn integer(self) -> Option<i64> {
        integer::parse_i64(self.bytes).filter(|_| self.bytes.len() == self.length)
    }

    /// Its size as an item of a listpack.
    fn item(self) -> u64 {
        self.integer().map_or(self.length as u64 + LEAST_ITEM, integer_item)
    }
}

/// Maximum length of a value with this tag whose size depends on its bytes.
pub fn longest_needed(tag: ValueTag) -> usize {
    if [ValueTag::PLAIN, ValueTag::ELEMENT, ValueType::Stream.tag()].contains(&tag) {
        LONGEST_INTEGER
    } else if is_root(tag) {
        aryavarth::limits::MAX_VALUE_LENGTH
    } else {
        LONGEST_PACKED
    }
}

/// The size of a key with its value. Without the elements, if the value is a root.
pub fn key(name: &[u8], tag: ValueTag, value: Measured<'_>) -> u64 {
    let packed = value.bytes;
    let content = match ValueType::of(tag, packed) {
        _ if value.length > longest_needed(tag) => value.length as u64,
        Some(ValueType::Module(_)) if is_root(tag) => {
            Header::of_root(packed).map_or(0, |it| (it.state.len() + it.body_length) as u64)
        }
        _ if is_root(tag) => 0,
        Some(ValueType::String) if value.integer().is_some() => 0,
        Some(ValueType::List) => list::Items::of(packed).map(item).sum(),
        Some(ValueType::Set) => set::Members::of(packed).map(|it| member(it.as_bytes())).sum(),
        Some(ValueType::SortedSet) => {
            sorted_set::Entries::of(packed).map(|(name, it)| item(name) + score(it)).sum()
        }
        Some(ValueType::Hash) => hash::Fields::of(packed, UnixMillis(0))
            .map(|field| item(field.name) + item(field.value) + deadline(field.deadline))
            .sum(),
        _ => value.length as u64,
    };
    KEY + name.len() as u64 + content
}

/// The size of the deadline of a key or a field.
pub fn deadline<T>(deadline: Option<T>) -> u64 {
    deadline.map_or(0, |_| DEADLINE)
}

/// The size of the elements in a record of a large collection.
pub fn record(key: &[u8], tag: ValueTag, value: Measured<'_>) -> u64 {
    if tag != ValueTag::BLOCK {
        return element(key, value);
    }
    let mut size = 0;
    blocks::each_element(ElementRef { key, value: value.bytes }, tag, |it, _| {
        size += element(it.key, Measured::of(it.value));
    });
    size
}

/// The size of the element of a large collection with this key.
pub fn element(key: &[u8], value: Measured<'_>) -> u64 {
    let is_in = |part| ElementRef { key, value: &[] }.is_in(part);
    let suffix = elements::suffix(key);
    let name = elements::name(suffix);
    if is_in(Part::Names) {
        match value.length {
            0 => member(name),
            // It may be a score, whose other bytes count in the part `Scores`.
            8 => item(name) + LEAST_ITEM,
            _ => item(name) + value.item(),
        }
    } else if is_in(Part::Scores) {
        rest_of_score(suffix)
    } else if is_in(Part::Items) {
        value.item()
    } else if is_in(Part::Chunks) {
        value.length as u64
    } else if is_in(Part::Expiring) {
        let bytes = elements::split_deadline(value.bytes).map_or(&[][..], |(_, bytes)| bytes);
        item(name) + Measured { length: value.length.saturating_sub(8), bytes }.item() + DEADLINE
    } else if is_in(Part::Stream) {
        match ElementKey::parse(suffix) {
            Some(ElementKey::State | ElementKey::Block(_)) => value.length as u64,
            Some(ElementKey::Group(name) | ElementKey::Consumer(_, name)) => {
                STREAM_PART + name.len() as u64
            }
            Some(ElementKey::Pending(..)) => STREAM_PART,
            Some(ElementKey::Sent(SentBy::Name, sent)) => STREAM_PART + sent.name.len() as u64,
            Some(ElementKey::Delivery(..) | ElementKey::Removed(_) | ElementKey::Sent(..))
            | None => 0,
        }
    } else {
        0
    }
}

/// The size of the second element of a member of a sorted set. `packed` begins with the score.
pub fn rest_of_score(packed: &[u8]) -> u64 {
    elements::score_and_member(packed).map_or(0, |(it, _)| score(it) - LEAST_ITEM)
}

fn item(text: &[u8]) -> u64 {
    Measured::of(text).item()
}

fn integer_item(number: i64) -> u64 {
    match number {
        0..=127 => LEAST_ITEM,
        -0x1000..0x1000 => 3,
        -0x8000..0x8000 => 4,
        -0x80_0000..0x80_0000 => 5,
        -0x8000_0000..0x8000_0000 => 6,
        _ => 10,
    }
}

fn member(text: &[u8]) -> u64 {
    match integer::parse_i64(text) {
        None => item(text),
        Some(number) if i16::try_from(number).is_ok() => 2,
        Some(number) if i32::try_from(number).is_ok() => 4,
        Some(_) => 8,
    }
}

/// A fraction is a text of at least three characters.
fn score(score: f64) -> u64 {
    if (score as i64) as f64 == score { integer_item(score as i64).min(8) } else { 3 + LEAST_ITEM }
}

#[cfg(test)]
mod tests {
    use aryavarth_topology::Slot;

    use super::*;
    use crate::elements::CollectionId;
    use crate::listpack::{self, Item};
    use crate::rdb::{Field, Object};
    use crate::types;

    #[test]
    fn integers_count_their_size_in_a_listpack() {
        for number in
            (0..63).flat_map(|bits| [1 << bits, (1 << bits) - 1, -(1 << bits), !(1 << bits)])
        {
            let mut encoded = Vec::new();
            listpack::encode(Item::Integer(number), &mut encoded);
            assert_eq!(item(number.to_string().as_bytes()), encoded.len() as u64, "{number}");
        }
    }

    #[test]
    fn a_collection_counts_the_same_in_one_record_and_in_many() {
        let texts = || (0..3000).map(|n| format!("{}{n}", ["", "text"][n % 2]).into_bytes());
        let fields = texts().zip(0..).map(|(name, n): (_, u64)| Field {
            name,
            value: (n * 7).to_string().into_bytes(),
            expires_at: n.is_multiple_of(3).then_some(n + 1),
        });
        let scores = texts().zip(0..).map(|(member, n)| (member, f64::from(n) * 1.5));
        let id = CollectionId::new(Slot::of(b"k"), 1);
        for object in [
            Object::List(texts().collect()),
            Object::Set(texts().collect()),
            Object::SortedSet(scores.collect()),
            Object::Hash(fields.collect()),
        ] {
            let (tag, packed) = types::pack(object).unwrap();
            let mut scattered = KEY + 1;
            types::scatter(tag, &packed, &mut |part, suffix, value| {
                scattered += element(&id.key(part, suffix), Measured::of(value));
            });
            assert_eq!(scattered, key(b"k", tag, Measured::of(&packed)), "{tag:?}");
        }
    }
}
