//! The columns of an index: what it keeps of each document besides its terms. Numbers are little-endian.

use aryavarth_query::Value;
use aryavarth_query::schema::{Field, FieldKind, FieldNumber};

/// An [`Entry`].
pub const ENTRIES: usize = 0;
pub const KEYS: usize = 1;
/// For each word or tag that is too long for a term: its hash, its length as `u32`, and its text.
pub const LONG_TERMS: usize = 2;

/// The numbers of a field; the longitude and latitude of each place; or the codes of its vectors.
pub fn values(field: FieldNumber) -> usize {
    3 + 2 * field
}

/// The column by which a field is sorted. A text has a leading byte, so that it is never empty.
pub fn sort_keys(number: FieldNumber, field: &Field) -> usize {
    values(number) + usize::from(!matches!(field.kind, FieldKind::Numeric))
}

/// Decodes a value of [`sort_keys`].
#[inline]
pub fn sort_key(field: &Field, bytes: &[u8]) -> Value {
    match field.kind {
        FieldKind::Numeric => numbers(bytes).next().map_or(Value::Null, Value::Number),
        _ => bytes.get(1..).map_or(Value::Null, |text| Value::Text(text.to_vec())),
    }
}

#[inline]
pub fn numbers(bytes: &[u8]) -> impl Iterator<Item = f64> {
    bytes.as_chunks().0.iter().map(|number| f64::from_le_bytes(*number))
}

/// The hashes and texts in a value of [`LONG_TERMS`].
pub fn long_terms(mut rest: &[u8]) -> impl Iterator<Item = (&[u8; 16], &[u8])> {
    std::iter::from_fn(move || {
        let (hash, behind) = rest.split_first_chunk()?;
        let (length, behind) = behind.split_first_chunk()?;
        let text;
        (text, rest) = behind.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some((hash, text))
    })
}

/// What ranking needs of a document.
#[derive(Clone, Copy, Default)]
pub struct Entry {
    pub order: u64,
    pub score: f32,
    /// Number of words. Each counts with the weight of its field.
    pub length: f32,
    /// How often the most frequent word occurs, with the same weights.
    pub top_frequency: f32,
    /// Number of words and tags.
    pub records: u32,
    pub slot: u16,
}

impl Entry {
    pub fn encode(&self) -> Vec<u8> {
        let floats = [self.score, self.length, self.top_frequency].map(f32::to_le_bytes);
        let order = self.order.to_le_bytes();
        let records = self.records.to_le_bytes();
        [&order, floats.as_flattened(), &records, &self.slot.to_le_bytes()].concat()
    }

    #[inline(always)]
    pub fn decode(bytes: &[u8]) -> Entry {
        fn at<const N: usize>(bytes: &[u8; 26], offset: usize) -> [u8; N] {
            bytes[offset..].first_chunk().copied().unwrap_or([0; N])
        }
        let bytes = bytes.try_into().expect("each document has an entry");
        Entry {
            order: u64::from_le_bytes(at(bytes, 0)),
            score: f32::from_le_bytes(at(bytes, 8)),
            length: f32::from_le_bytes(at(bytes, 12)),
            top_frequency: f32::from_le_bytes(at(bytes, 16)),
            records: u32::from_le_bytes(at(bytes, 20)),
            slot: u16::from_le_bytes(at(bytes, 24)),
        }
    }
}
