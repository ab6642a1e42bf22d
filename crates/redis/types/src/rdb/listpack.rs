//! Reads the listpacks in RDB payloads, which Redis has used to pack small collections since
//! version 5. See [`listpack`] for the format.

use super::read::PackedItemSink;
use crate::listpack::{self, Items};

/// Calls `visit` for each item of a listpack. Returns `None` if the listpack is malformed or
/// `visit` returns `None`.
pub(super) fn for_each_item(bytes: &[u8], visit: &mut PackedItemSink<'_>) -> Option<()> {
    if !listpack::is_valid(bytes) {
        return None;
    }
    Items::from_listpack(bytes).try_for_each(visit)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::listpack::ListpackItem;
    use crate::rdb::read::unpack_items;

    /// The count stored in a listpack header when the number of items does not fit in 16 bits.
    const UNCOUNTED: u16 = u16::MAX;

    #[test]
    fn items_of_every_width_round_trip() {
        let numbers = (0..63).flat_map(|bits| {
            let power = 1_i64 << bits;
            [power - 1, power, power + 1, -power - 1, -power, 1 - power]
        });
        let numbers: Vec<i64> = numbers.chain([i64::MIN, i64::MAX]).collect();
        let strings = [0, 1, 63, 64, 125, 126, 127, 4095, 4096, 16_380, 16_384, 2_097_150];
        let strings: Vec<Vec<u8>> = strings.map(|length| vec![b'x'; length]).to_vec();
        let numbers = numbers.into_iter().map(ListpackItem::Integer);
        let expected = numbers.chain(strings.iter().map(|value| ListpackItem::Text(value)));
        let mut packed = listpack::new_empty();
        listpack::append(&mut packed, expected.clone());
        assert_eq!(
            unpack_items(&packed, for_each_item),
            Some(expected.map(ListpackItem::to_vec).collect())
        );
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(mut bytes in prop::collection::vec(any::<u8>(), 6..60)) {
            let length = bytes.len() as u32;
            bytes[..4].copy_from_slice(&length.to_le_bytes());
            bytes[4..6].copy_from_slice(&UNCOUNTED.to_le_bytes());
            let _ = unpack_items(&bytes, for_each_item);
        }
    }
}
