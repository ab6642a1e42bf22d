//! Older packed collections: ziplists (until Redis 6.2), intsets, and zipmaps (until Redis 2.4).
//!
//! ```text
//!  ziplist  total bytes u32 │ offset of the last u32 │ count u16 │ elements … │ ff
//!             element: length of the one before │ first byte, rest
//!             00llllll   string of up to 63 bytes        c0 d0 e0 f0 fe   16, 32, 64, 24, 8 bits
//!             01llllll l:8   up to 16 383 bytes          f1 … fd          0 … 12
//!             80 l:32        any length, big-endian
//!  intset   bytes of each u32 │ count u32 │ integers
//!  zipmap   count u8 │ length │ name │ length │ unused u8 │ value, unused bytes │ … │ ff
//! ```

use super::read::PackedItemSink;
use crate::listpack::{ListpackItem, decode_signed_le};

const HEADER_LENGTH: usize = 10;
const END: u8 = 0xff;
/// The marker byte that introduces a 32-bit length.
const LONG: u8 = 0xfe;

/// Calls `on_element` for each element of a ziplist. Returns `None` if the ziplist is malformed or
/// `on_element` returns `None`.
pub(super) fn for_each_ziplist_element(
    bytes: &[u8],
    on_element: &mut PackedItemSink<'_>,
) -> Option<()> {
    let (header, mut rest) = bytes.split_at_checked(HEADER_LENGTH)?;
    if header[..4] != u32::try_from(bytes.len()).ok()?.to_le_bytes() {
        return None;
    }
    let mut count = 0_usize;
    let mut last = HEADER_LENGTH;
    let mut last_length = 0;
    while *rest.first()? != END {
        last = bytes.len() - rest.len();
        let (before, start) = match rest[0] {
            LONG => (u32::from_le_bytes(*rest[1..].first_chunk()?) as usize, 5),
            short => (short.into(), 1),
        };
        if before != last_length {
            return None;
        }
        let (element, length) = element(rest.get(start..)?)?;
        on_element(element)?;
        last_length = start + length;
        rest = rest.get(last_length..)?;
        count += 1;
    }
    let stated = u16::from_le_bytes([header[8], header[9]]);
    let is_counted = stated == u16::MAX || usize::from(stated) == count;
    let has_last = header[4..8] == u32::try_from(last).ok()?.to_le_bytes();
    (rest.len() == 1 && is_counted && has_last).then_some(())
}

/// Decodes one ziplist element and returns it with its encoded length.
fn element(bytes: &[u8]) -> Option<(ListpackItem<'_>, usize)> {
    let number = |length: usize| {
        let number = decode_signed_le(bytes.get(1..1 + length)?);
        Some((ListpackItem::Integer(number), 1 + length))
    };
    let string = |start: usize, length: usize| {
        let end = start.checked_add(length)?;
        Some((ListpackItem::Text(bytes.get(start..end)?), end))
    };
    let first = *bytes.first()?;
    match first {
        0..0x40 => string(1, first.into()),
        0x40..0x80 => string(2, usize::from(first & 0x3f) << 8 | usize::from(*bytes.get(1)?)),
        0x80 => {
            let length = u32::from_be_bytes(*bytes.get(1..)?.first_chunk()?);
            string(5, usize::try_from(length).ok()?)
        }
        0xc0 => number(2),
        0xd0 => number(4),
        0xe0 => number(8),
        0xf0 => number(3),
        0xfe => number(1),
        0xf1..=0xfd => Some((ListpackItem::Integer(i64::from(first) - 0xf1), 1)),
        _ => None,
    }
}

/// Calls `on_integer` for each integer of an intset. Fails in the same way as
/// [`for_each_ziplist_element`], and also if the integers are not strictly ascending.
pub(super) fn for_each_intset_integer(
    bytes: &[u8],
    on_integer: &mut PackedItemSink<'_>,
) -> Option<()> {
    let (width, rest) = bytes.split_first_chunk()?;
    let (count, rest) = rest.split_first_chunk()?;
    let width = usize::try_from(u32::from_le_bytes(*width)).ok()?;
    let count = usize::try_from(u32::from_le_bytes(*count)).ok()?;
    if !matches!(width, 2 | 4 | 8) || width.checked_mul(count) != Some(rest.len()) {
        return None;
    }
    let numbers = rest.chunks_exact(width).map(decode_signed_le);
    if !numbers.clone().is_sorted_by(|one, next| one < next) {
        return None;
    }
    numbers.map(ListpackItem::Integer).try_for_each(on_integer)
}

/// Calls `visit` alternately with the names and values of a zipmap. Like
/// [`for_each_ziplist_element`], returns `None` if the data is malformed or `visit` fails.
pub(super) fn for_each_zipmap_item(bytes: &[u8], visit: &mut PackedItemSink<'_>) -> Option<()> {
    let (stated, mut rest) = bytes.split_first()?;
    let mut count = 0_usize;
    while *rest.first()? != END {
        let (length, after) = map_length(rest)?;
        let (name, after) = after.split_at_checked(length)?;
        let (length, after) = map_length(after)?;
        let (unused, after) = after.split_first()?;
        let (value, after) = after.split_at_checked(length)?;
        visit(ListpackItem::Text(name))?;
        visit(ListpackItem::Text(value))?;
        rest = after.get(usize::from(*unused)..)?;
        count += 1;
    }
    let is_counted = *stated >= LONG || usize::from(*stated) == count;
    (rest.len() == 1 && is_counted).then_some(())
}

/// Decodes a zipmap length prefix and returns it with the remaining bytes.
fn map_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    match *bytes.first()? {
        LONG => {
            let (length, rest) = bytes[1..].split_first_chunk()?;
            Some((usize::try_from(u32::from_le_bytes(*length)).ok()?, rest))
        }
        END => None,
        short => Some((short.into(), &bytes[1..])),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::rdb::read::unpack_items;

    #[test]
    fn all_elements_of_a_ziplist() {
        let long = [b'x'; 300];
        let body = [
            &b"\x00\x01a"[..],
            b"\x03\x41\x2c",
            &long,
            b"\xfe\x2f\x01\x00\x00\x80\x00\x00\x00\x02ab",
            b"\x0c\xc0\x00\x80\x04\xd0\x00\x00\x00\x80\x06\xe0\x01\x00\x00\x00\x00\x00\x00\x00",
            b"\x0a\xf0\xff\xff\xff\x05\xfe\x80\x03\xf1\x02\xfd\xff",
        ]
        .concat();
        let length = (HEADER_LENGTH + body.len()) as u32;
        let mut packed = length.to_le_bytes().to_vec();
        packed.extend_from_slice(&(length - 3).to_le_bytes());
        packed.extend_from_slice(&[10, 0]);
        packed.extend_from_slice(&body);
        let numbers = [-32_768, -2_147_483_648, 1, -1, -128, 0, 12].map(ListpackItem::Integer);
        let strings = [&b"a"[..], &long, b"ab"].map(ListpackItem::Text);
        let expected = strings.into_iter().chain(numbers).map(ListpackItem::to_vec);
        assert_eq!(unpack_items(&packed, for_each_ziplist_element), Some(expected.collect()));
        for cut in 0..packed.len() {
            assert_eq!(unpack_items(&packed[..cut], for_each_ziplist_element), None, "{cut} bytes");
        }
        // Corrupt the total length, the tail offset, the count, and the previous-element lengths.
        for place in [0, 4, 8, 10, 13, packed.len() - 3] {
            let mut changed = packed.clone();
            changed[place] ^= 1;
            assert_eq!(unpack_items(&changed, for_each_ziplist_element), None, "byte {place}");
        }
    }

    #[test]
    fn a_zipmap_may_have_unused_bytes() {
        let packed = b"\x02\x03foo\x03\x02bar..\xfe\x05\x00\x00\x00hello\x05\x00world\xff";
        let expected = [&b"foo"[..], b"bar", b"hello", b"world"].map(<[u8]>::to_vec);
        assert_eq!(unpack_items(packed, for_each_zipmap_item).as_deref(), Some(&expected[..]));
        for cut in 0..packed.len() {
            assert_eq!(unpack_items(&packed[..cut], for_each_zipmap_item), None, "{cut} bytes");
        }
        assert_eq!(unpack_items(&[b"\x03", &packed[1..]].concat(), for_each_zipmap_item), None);
    }

    #[test]
    fn the_integers_of_an_intset_ascend() {
        let packed = |numbers: [i16; 3]| {
            let numbers = numbers.map(i16::to_le_bytes);
            [&[2, 0, 0, 0, 3, 0, 0, 0][..], numbers.as_flattened()].concat()
        };
        let expected = ["-5", "0", "7"].map(|number| number.as_bytes().to_vec());
        assert_eq!(
            unpack_items(&packed([-5, 0, 7]), for_each_intset_integer).as_deref(),
            Some(&expected[..])
        );
        assert_eq!(unpack_items(&packed([-5, 7, 7]), for_each_intset_integer), None);
        assert_eq!(unpack_items(&packed([-5, 7, 0]), for_each_intset_integer), None);
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(mut bytes in prop::collection::vec(any::<u8>(), 10..60)) {
            let _ = (unpack_items(&bytes, for_each_zipmap_item), unpack_items(&bytes, for_each_intset_integer));
            let length = bytes.len() as u32;
            bytes[..4].copy_from_slice(&length.to_le_bytes());
            let _ = unpack_items(&bytes, for_each_ziplist_element);
        }
    }
}
