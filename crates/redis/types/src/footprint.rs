//! Computes how many bytes a value counts towards `maxmemory`. The result is never more than Redis
//! would need for the same value.
//!
//! | item | accounted size |
//! |---|---|
//! | key | its length plus 16, and 8 more if it has a deadline |
//! | string, string chunk, stream block | its length, or 0 for a string that is an integer |
//! | list item, field, field value, member, score | its size in a listpack or an intset |
//! | module-type value | its state and its whole body, including chunks that are not stored |
//!
//! These sizes follow Redis's most compact encodings, which can be configured to apply at any
//! length. A collection therefore counts about the same whether it is stored in one record or many.

use aryavarth::{UnixMillis, ValueTag};

use crate::elements::{self, CollectionPart, ElementRef};
use crate::module::ModuleValueHeader;
use crate::stream::{ElementKey, MessageIndexKind};
use crate::types::{ValueType, is_root};
use crate::{blocks, hash, integer, list, set, sorted_set};

/// Per-key overhead in bytes, covering an object header and a hash table slot.
const KEY: u64 = 16;
const DEADLINE: u64 = 8;
/// Accounted size in bytes of a stream's consumer group, consumer or pending entry, excluding its
/// name.
const STREAM_PART: u64 = 24;
/// Size in bytes of the smallest possible listpack item.
const LEAST_ITEM: u64 = 2;
/// Maximum length in bytes of a value that may hold an integer: an 8-byte field deadline plus 20
/// characters.
const LONGEST_INTEGER: usize = 8 + 20;
/// If a packed collection is longer than this many bytes, its encoded length is used as its size.
/// Such a collection consists of only a few long elements.
const LONGEST_PACKED: usize = 256 << 10;

/// A value whose size is to be accounted. For a long value, only the length may be available.
#[derive(Clone, Copy, Debug)]
pub struct MeasuredValue<'a> {
    pub length: usize,
    /// The value's contents, which may be omitted if the value is longer than
    /// [`max_inspected_length`].
    pub bytes: &'a [u8],
}

impl<'a> MeasuredValue<'a> {
    pub fn from_bytes(bytes: &'a [u8]) -> MeasuredValue<'a> {
        MeasuredValue { length: bytes.len(), bytes }
    }

    fn integer(self) -> Option<i64> {
        integer::parse_i64(self.bytes).filter(|_| self.bytes.len() == self.length)
    }

    /// Returns the size that this value would have as a listpack item.
    fn item(self) -> u64 {
        self.integer().map_or(self.length as u64 + LEAST_ITEM, integer_item)
    }
}

/// Returns a length threshold, in bytes, for values with this tag. Up to the threshold, a value's
/// contents must be inspected to compute how much it counts towards `maxmemory`. Above it, the
/// value's length is enough.
pub fn max_inspected_length(tag: ValueTag) -> usize {
    if [ValueTag::PLAIN, ValueTag::ELEMENT, ValueType::Stream.tag()].contains(&tag) {
        LONGEST_INTEGER
    } else if is_root(tag) {
        aryavarth::limits::MAX_VALUE_LENGTH
    } else {
        LONGEST_PACKED
    }
}

/// Returns the accounted size of a key and its value, excluding the separately stored elements of a
/// large collection.
pub fn key_footprint(name: &[u8], tag: ValueTag, value: MeasuredValue<'_>) -> u64 {
    let packed = value.bytes;
    let content = match ValueType::from_record(tag, packed) {
        _ if value.length > max_inspected_length(tag) => value.length as u64,
        Some(ValueType::Module(_)) if is_root(tag) => ModuleValueHeader::from_root(packed)
            .map_or(0, |it| (it.state.len() + it.body_length) as u64),
        _ if is_root(tag) => 0,
        Some(ValueType::String) if value.integer().is_some() => 0,
        Some(ValueType::List) => list::Items::from_packed(packed).map(item).sum(),
        Some(ValueType::Set) => {
            set::Members::from_packed(packed).map(|it| member(it.as_bytes())).sum()
        }
        Some(ValueType::SortedSet) => {
            sorted_set::Entries::from_packed(packed).map(|(name, it)| item(name) + score(it)).sum()
        }
        Some(ValueType::Hash) => hash::Fields::from_packed(packed, UnixMillis(0))
            .map(|field| item(field.name) + item(field.value) + deadline_footprint(field.deadline))
            .sum(),
        _ => value.length as u64,
    };
    KEY + name.len() as u64 + content
}

/// Returns the bytes accounted for a key's or field's deadline, or 0 if it has none.
pub fn deadline_footprint<T>(deadline: Option<T>) -> u64 {
    deadline.map_or(0, |_| DEADLINE)
}

/// Returns the total footprint of all elements that are stored in one record of a large collection.
pub fn record_footprint(key: &[u8], tag: ValueTag, value: MeasuredValue<'_>) -> u64 {
    if tag != ValueTag::BLOCK {
        return element_footprint(key, value);
    }
    let mut size = 0;
    blocks::for_each_element(ElementRef { key, value: value.bytes }, tag, |it, _| {
        size += element_footprint(it.key, MeasuredValue::from_bytes(it.value));
    });
    size
}

/// Returns the accounted size of one element of a large collection.
pub fn element_footprint(key: &[u8], value: MeasuredValue<'_>) -> u64 {
    let is_in = |part| ElementRef { key, value: &[] }.belongs_to_part(part);
    let suffix = elements::suffix(key);
    let name = elements::decode_name_suffix(suffix);
    if is_in(CollectionPart::Names) {
        match value.length {
            0 => member(name),
            // An 8-byte value may be a sorted set score. Count only the minimum item size for it
            // here, because the remainder is attributed to the member's entry in the score index.
            8 => item(name) + LEAST_ITEM,
            _ => item(name) + value.item(),
        }
    } else if is_in(CollectionPart::Scores) {
        score_index_footprint(suffix)
    } else if is_in(CollectionPart::Items) {
        value.item()
    } else if is_in(CollectionPart::Chunks) {
        value.length as u64
    } else if is_in(CollectionPart::Expiring) {
        let bytes = elements::split_deadline(value.bytes).map_or(&[][..], |(_, bytes)| bytes);
        item(name)
            + MeasuredValue { length: value.length.saturating_sub(8), bytes }.item()
            + DEADLINE
    } else if is_in(CollectionPart::Stream) {
        match ElementKey::parse(suffix) {
            Some(ElementKey::State | ElementKey::Block(_)) => value.length as u64,
            Some(ElementKey::Group(name) | ElementKey::Consumer(_, name)) => {
                STREAM_PART + name.len() as u64
            }
            Some(ElementKey::Pending(..)) => STREAM_PART,
            Some(ElementKey::Sent(MessageIndexKind::Name, sent)) => {
                STREAM_PART + sent.name.len() as u64
            }
            Some(ElementKey::Delivery(..) | ElementKey::Removed(_) | ElementKey::Sent(..))
            | None => 0,
        }
    } else {
        0
    }
}

/// Returns the accounted size of a sorted set member's entry in the score index. `packed` starts
/// with the encoded score.
pub fn score_index_footprint(packed: &[u8]) -> u64 {
    elements::decode_score_suffix(packed).map_or(0, |(it, _)| score(it) - LEAST_ITEM)
}

fn item(text: &[u8]) -> u64 {
    MeasuredValue::from_bytes(text).item()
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

/// Returns the size that a score contributes to a key's footprint. A fractional score counts as
/// three characters, which is the minimum length of such a number as text.
fn score(score: f64) -> u64 {
    if (score as i64) as f64 == score { integer_item(score as i64).min(8) } else { 3 + LEAST_ITEM }
}

#[cfg(test)]
mod tests {
    use aryavarth_topology::Slot;

    use super::*;
    use crate::elements::CollectionId;
    use crate::listpack::{self, ListpackItem};
    use crate::rdb::{HashField, Object};
    use crate::types;

    #[test]
    fn integers_count_their_size_in_a_listpack() {
        for number in
            (0..63).flat_map(|bits| [1 << bits, (1 << bits) - 1, -(1 << bits), !(1 << bits)])
        {
            let mut encoded = Vec::new();
            listpack::encode(ListpackItem::Integer(number), &mut encoded);
            assert_eq!(item(number.to_string().as_bytes()), encoded.len() as u64, "{number}");
        }
    }

    #[test]
    fn a_collection_counts_the_same_in_one_record_and_in_many() {
        let texts = || (0..3000).map(|n| format!("{}{n}", ["", "text"][n % 2]).into_bytes());
        let fields = texts().zip(0..).map(|(name, n): (_, u64)| HashField {
            name,
            value: (n * 7).to_string().into_bytes(),
            expires_at: n.is_multiple_of(3).then_some(n + 1),
        });
        let scores = texts().zip(0..).map(|(member, n)| (member, f64::from(n) * 1.5));
        let id = CollectionId::new(Slot::for_key(b"k"), 1);
        for object in [
            Object::List(texts().collect()),
            Object::Set(texts().collect()),
            Object::SortedSet(scores.collect()),
            Object::Hash(fields.collect()),
        ] {
            let (tag, packed) = types::pack(object).unwrap();
            let mut scattered = KEY + 1;
            types::split_into_elements(tag, &packed, &mut |part, suffix, value| {
                scattered += element_footprint(
                    &id.element_key(part, suffix),
                    MeasuredValue::from_bytes(value),
                );
            });
            assert_eq!(
                scattered,
                key_footprint(b"k", tag, MeasuredValue::from_bytes(&packed)),
                "{tag:?}"
            );
        }
    }
}
