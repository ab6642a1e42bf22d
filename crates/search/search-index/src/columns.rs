//! The columns of an index, which hold the per-document data other than terms. Numbers are stored
//! in little-endian order.

use aryavarth_query::Value;
use aryavarth_query::schema::{Field, FieldKind, FieldNumber};

/// The column that holds each document's encoded [`DocumentMetadata`].
pub const METADATA_COLUMN: usize = 0;
pub const KEYS: usize = 1;
/// The column for words and tags that are too long to store in the term dictionary. Each is stored
/// as its hash, its length as a `u32`, and its text.
pub const LONG_TERMS: usize = 2;
/// The column that holds the digest of the content from which a document was indexed, followed by
/// the expiry time that it had then.
pub const DIGESTS: usize = 3;

/// Returns the column that holds a field's values: numbers, longitude and latitude pairs, or vector
/// codes.
pub fn value_column(field: FieldNumber) -> usize {
    4 + 2 * field
}

/// Returns the column that holds a field's sort key. Text keys are prefixed with one byte, so that
/// an empty string differs from a missing value.
pub fn sort_key_column(number: FieldNumber, field: &Field) -> usize {
    value_column(number) + usize::from(!matches!(field.kind, FieldKind::Numeric))
}

/// Decodes a value from a [`sort_key_column`] column.
#[inline]
pub fn decode_sort_key(field: &Field, bytes: &[u8]) -> Value {
    match field.kind {
        FieldKind::Numeric => decode_numbers(bytes).next().map_or(Value::Null, Value::Number),
        _ => bytes.get(1..).map_or(Value::Null, |text| Value::Text(text.to_vec())),
    }
}

#[inline]
pub fn decode_numbers(bytes: &[u8]) -> impl Iterator<Item = f64> {
    bytes.as_chunks().0.iter().map(|number| f64::from_le_bytes(*number))
}

/// Iterates over the `(hash, text)` pairs in a value of the [`LONG_TERMS`] column.
pub fn decode_long_terms(mut rest: &[u8]) -> impl Iterator<Item = (&[u8; 16], &[u8])> {
    std::iter::from_fn(move || {
        let (hash, behind) = rest.split_first_chunk()?;
        let (length, behind) = behind.split_first_chunk()?;
        let text;
        (text, rest) = behind.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some((hash, text))
    })
}

/// The per-document metadata needed to score and rank results.
#[derive(Clone, Copy, Default)]
pub struct DocumentMetadata {
    /// The key's position in the write order when it was indexed. Results must be ranked by its
    /// current position, which `Index::write_order_reader` provides.
    pub indexed_order: u64,
    pub score: f32,
    /// The length of the document in words, with each word weighted by its field.
    pub length: f32,
    /// The frequency of the document's most common word, weighted by field.
    pub top_frequency: f32,
    /// The total number of words and tags in the document.
    pub records: u32,
    pub slot: u16,
}

impl DocumentMetadata {
    pub fn encode(&self) -> Vec<u8> {
        let floats = [self.score, self.length, self.top_frequency].map(f32::to_le_bytes);
        let order = self.indexed_order.to_le_bytes();
        let records = self.records.to_le_bytes();
        [&order, floats.as_flattened(), &records, &self.slot.to_le_bytes()].concat()
    }

    #[inline(always)]
    pub fn decode(bytes: &[u8]) -> DocumentMetadata {
        fn at<const N: usize>(bytes: &[u8; 26], offset: usize) -> [u8; N] {
            bytes[offset..].first_chunk().copied().unwrap_or([0; N])
        }
        let bytes = bytes.try_into().expect("each document has an entry");
        DocumentMetadata {
            indexed_order: u64::from_le_bytes(at(bytes, 0)),
            score: f32::from_le_bytes(at(bytes, 8)),
            length: f32::from_le_bytes(at(bytes, 12)),
            top_frequency: f32::from_le_bytes(at(bytes, 16)),
            records: u32::from_le_bytes(at(bytes, 20)),
            slot: u16::from_le_bytes(at(bytes, 24)),
        }
    }
}
