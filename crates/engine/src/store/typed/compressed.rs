//! A wrapper type that stores values compressed with LZ4. The first byte identifies the encoding:
//!
//! ```text
//!  [0][the bytes of the value]                   if compression saves no space
//!  [1][their length u32 LE][an LZ4 block]
//! ```

use crate::store::typed::StoredValue;

const PLAIN: u8 = 0;
const LZ4: u8 = 1;
/// The maximum LZ4 compression ratio: one compressed byte expands to at most this many.
const MAX_RATIO: usize = 255;

/// A wrapper that stores a value compressed with LZ4, unless compression would not make it smaller.
/// Requires the `lz4` feature.
///
/// Like any value type of a [`TypedKeyspace`](crate::TypedKeyspace), it must be used for all values
/// in the keyspace.
///
/// ```
/// # use aryavarth::{Compressed, Keyspace, KvStore, TypedKeyspace};
/// # let store = KvStore::in_memory()?;
/// let pages = store.keyspace("pages", Keyspace::ordered())?;
/// let pages: TypedKeyspace<String, Compressed<String>> = TypedKeyspace::new(pages)?;
/// let page = Compressed("<p>again</p>".repeat(1000));
/// pages.set("index", &page)?;
/// assert_eq!(pages.get("index")?, Some(page));
/// # Ok::<(), aryavarth::Error>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Compressed<T>(pub T);

impl<T: StoredValue> StoredValue for Compressed<T> {
    fn value_type() -> String {
        format!("Compressed<{}>", T::value_type())
    }

    fn to_value(&self) -> Vec<u8> {
        let bytes = self.0.to_value();
        let block = lz4_flex::block::compress(&bytes);
        match u32::try_from(bytes.len()) {
            Ok(length) if size_of::<u32>() + block.len() < bytes.len() => {
                [&[LZ4][..], &length.to_le_bytes(), &block].concat()
            }
            _ => [&[PLAIN][..], &bytes].concat(),
        }
    }

    fn from_value(value: &[u8]) -> Option<Compressed<T>> {
        let value = match value.split_first()? {
            (&PLAIN, bytes) => T::from_value(bytes),
            (&LZ4, rest) => T::from_value(&decompress(rest)?),
            _ => None,
        };
        value.map(Compressed)
    }
}

fn decompress(stored: &[u8]) -> Option<Vec<u8>> {
    let (length, block) = stored.split_first_chunk()?;
    let length = u32::from_le_bytes(*length) as usize;
    // Reject impossible lengths, so that a value of another type cannot trigger a huge allocation.
    if length > block.len() * MAX_RATIO {
        return None;
    }
    lz4_flex::block::decompress(block, length).ok().filter(|bytes| bytes.len() == length)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(stored: &[u8]) -> Option<Vec<u8>> {
        Compressed::from_value(stored).map(|Compressed(bytes)| bytes)
    }

    #[test]
    fn values_round_trip_and_grow_by_at_most_one_byte() {
        let text = b"the same words ".repeat(1000);
        let cases = [(vec![], 1), (b"short".to_vec(), 6), (text, 150), (vec![0; 1 << 20], 4200)];
        for (bytes, longest) in cases {
            let stored = Compressed(bytes.clone()).to_value();
            assert!(stored.len() <= longest, "{} bytes instead of {longest}", stored.len());
            assert_eq!(read(&stored), Some(bytes));
        }
    }

    #[test]
    fn malformed_bytes_are_rejected() {
        let stored = Compressed(vec![7; 1000]).to_value();
        assert!((0..stored.len()).all(|length| read(&stored[..length]).is_none()));
        assert_eq!(read(b"text"), None);
        assert_eq!(read(&[LZ4, 255, 255, 255, 255, 0]), None);
    }
}
