//! Redis's listpack format, a packed sequence of integers and strings.
//!
//! ```text
//!  ┌─────────────┬────────────┬───────────────────────────────────────┬──────┐
//!  │ length of   │ number of  │ item: header, data, length of both    │ 0xff │
//!  │ all: 4      │ items: 2   │ item …                                │      │
//!  └─────────────┴────────────┴───────────────────────────────────────┴──────┘
//!   header                                  header
//!   0nnnnnnn       integer of  7 bits       10llllll        text of up to   63 bytes
//!   110nnnnn n:8   integer of 13 bits       1110llll l:8    text of up to 4095 bytes
//!   0xf1 … 0xf4    integer of 16, 24, 32, 64 bits           0xf0 l:32       longer text
//! ```
//!
//! Numbers are little-endian. Each item is followed by a trailing length, encoded with 7 bits per
//! byte, which lets Redis iterate backwards. The item count in the header saturates at 65535.
//!
//! For items of exactly 16,383, 2,097,151 or 268,435,455 bytes, older Redis releases pad the
//! trailing length with a leading zero byte, which Redis 8.8 rejects. This module reads both forms
//! and writes the unpadded one.

use std::borrow::Cow;

use crate::integer;

/// Length of the listpack header in bytes, and thus the offset of the first item.
pub const HEADER: usize = 6;
const END: u8 = 0xff;
const SHORTEST: usize = HEADER + 1;
/// The item sizes in bytes for which older Redis releases pad the trailing length.
const PADDED: [usize; 3] = [(1 << 14) - 1, (1 << 21) - 1, (1 << 28) - 1];

/// A listpack item. A string that represents an integer is stored as an integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListpackItem<'a> {
    Integer(i64),
    Text(&'a [u8]),
}

impl<'a> ListpackItem<'a> {
    pub fn from_bytes(text: &'a [u8]) -> ListpackItem<'a> {
        integer::parse_i64(text).map_or(ListpackItem::Text(text), ListpackItem::Integer)
    }

    /// Returns the item's integer value, parsing it if another program stored it as a string.
    pub fn to_integer(self) -> Option<i64> {
        match self {
            ListpackItem::Integer(number) => Some(number),
            ListpackItem::Text(text) => integer::parse_i64(text),
        }
    }

    pub fn text(self) -> Cow<'a, [u8]> {
        match self {
            ListpackItem::Integer(number) => Cow::Owned(number.to_string().into_bytes()),
            ListpackItem::Text(text) => Cow::Borrowed(text),
        }
    }

    pub fn to_vec(self) -> Vec<u8> {
        self.text().into_owned()
    }
}

/// The encoding of an empty listpack.
pub const EMPTY: &[u8] = &[SHORTEST as u8, 0, 0, 0, 0, 0, END];

/// Returns a new, empty listpack that can be extended with [`append`].
pub fn new_empty() -> Vec<u8> {
    EMPTY.to_vec()
}

/// Splits `bytes` into the leading listpack and the data that follows it.
pub fn split_leading_listpack(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = u32::from_le_bytes(*bytes.first_chunk()?) as usize;
    let (pack, rest) = bytes.split_at_checked(length)?;
    (length >= SHORTEST && pack.last() == Some(&END)).then_some((pack, rest))
}

/// Returns whether a listpack is fully well-formed, checking its total length, its item count, and
/// each item's header and trailing length.
pub fn is_valid(pack: &[u8]) -> bool {
    let Some((_, [])) = split_leading_listpack(pack) else { return false };
    let mut rest = &pack[HEADER..];
    let mut found = 0;
    let mut back = Vec::new();
    while rest[0] != END {
        let Some((_, length)) = decode(rest) else { return false };
        back.clear();
        write_back_length(length, &mut back);
        if is_padded(length, &rest[length..]) {
            back[0] |= 0x80;
            back.insert(0, 0);
        }
        if rest.get(length..length + back.len()) != Some(&back) {
            return false;
        }
        rest = &rest[length + back.len()..];
        found += 1;
        if rest.is_empty() {
            return false;
        }
    }
    let count = u16::from_le_bytes([pack[4], pack[5]]);
    rest.len() == 1 && (count == u16::MAX || usize::from(count) == found)
}

/// Returns whether the length field that follows a `length`-byte item has a padding byte. `behind`
/// holds the bytes after the item.
fn is_padded(length: usize, behind: &[u8]) -> bool {
    length >= PADDED[0] && PADDED.contains(&length) && behind.first() == Some(&0)
}

/// Re-encodes a listpack without padding in the length fields that follow its items. Returns `None`
/// if no such field is padded.
pub fn strip_padding(pack: &[u8]) -> Option<Vec<u8>> {
    if pack.len() <= PADDED[0] {
        return None;
    }
    let mut items = Items::from_listpack(pack);
    loop {
        let rest = pack.get(items.position()..)?;
        let (_, length) = decode(rest)?;
        if is_padded(length, &rest[length..]) {
            break;
        }
        items.next()?;
    }
    let mut unpadded = new_empty();
    append(&mut unpadded, Items::from_listpack(pack));
    Some(unpadded)
}

/// Appends items to a listpack.
pub fn append<'a>(pack: &mut Vec<u8>, items: impl IntoIterator<Item = ListpackItem<'a>>) {
    let mut added = 0;
    pack.pop();
    for item in items {
        encode(item, pack);
        added += 1;
    }
    close(pack, added);
}

/// Appends already encoded items copied from another listpack.
pub fn append_encoded(pack: &mut Vec<u8>, items: &[u8]) {
    pack.pop();
    pack.extend_from_slice(items);
    close(pack, Items { pack: items, position: 0 }.count());
}

/// Writes the terminator and updates the header after `added` items were appended.
fn close(pack: &mut Vec<u8>, added: usize) {
    pack.push(END);
    let count = usize::from(u16::from_le_bytes([pack[4], pack[5]])) + added;
    let count = u16::try_from(count).unwrap_or(u16::MAX);
    pack[4..HEADER].copy_from_slice(&count.to_le_bytes());
    write_length(pack);
}

/// Replaces the item at the given [position](Items::position) with an integer.
pub fn replace_with_integer(pack: &mut Vec<u8>, position: usize, number: i64) {
    let found = pack.get(position..).and_then(decode);
    let Some(length) = found.map(|(_, length)| length) else { return };
    // Fast path for counts and flags, whose old and new values usually both fit in one byte.
    if length == 1 && (0..=127).contains(&number) {
        pack[position] = number as u8;
        return;
    }
    let mut new = Vec::new();
    encode(ListpackItem::Integer(number), &mut new);
    let end = pack.len().min(position + length + backlen_size(length));
    drop(pack.splice(position..end, new));
    write_length(pack);
}

fn write_length(pack: &mut [u8]) {
    let length = pack.len() as u32;
    pack[..4].copy_from_slice(&length.to_le_bytes());
}

/// An iterator over the items of a listpack. It stops early if the data is malformed.
#[derive(Clone, Debug)]
pub struct Items<'a> {
    pack: &'a [u8],
    position: usize,
}

impl<'a> Items<'a> {
    pub fn from_listpack(pack: &'a [u8]) -> Items<'a> {
        Items { pack, position: HEADER }
    }

    /// Returns the byte offset of the next item.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Consumes the next item and returns its value if it is an integer.
    pub fn next_integer(&mut self) -> Option<i64> {
        self.next()?.to_integer()
    }

    /// Consumes the next item as a count. Returns 0 if it is missing or not a non-negative integer.
    pub fn next_count(&mut self) -> usize {
        self.next_integer().and_then(|number| usize::try_from(number).ok()).unwrap_or(0)
    }

    /// Skips `count` items. Returns `None` if fewer remain.
    pub fn skip_items(&mut self, count: usize) -> Option<()> {
        (0..count).try_for_each(|_| self.next().map(drop))
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = ListpackItem<'a>;

    fn next(&mut self) -> Option<ListpackItem<'a>> {
        let rest = self.pack.get(self.position..)?;
        let (item, length) = decode(rest)?;
        let padding = usize::from(is_padded(length, &rest[length..]));
        self.position += length + padding + backlen_size(length);
        Some(item)
    }
}

/// Decodes the item at the start of `bytes` and returns it with its encoded size, excluding the
/// trailing length.
pub fn decode(bytes: &[u8]) -> Option<(ListpackItem<'_>, usize)> {
    let (first, rest) = bytes.split_first()?;
    let text = |header: usize, length: usize| {
        let text = bytes.get(header..header + length)?;
        Some((ListpackItem::Text(text), header + length))
    };
    match *first {
        first @ 0..0x80 => Some((ListpackItem::Integer(i64::from(first)), 1)),
        first @ 0x80..0xc0 => text(1, usize::from(first & 0x3f)),
        first @ 0xc0..0xe0 => {
            let bits = (i64::from(first & 0x1f) << 8) | i64::from(*rest.first()?);
            let number = if bits < 1 << 12 { bits } else { bits - (1 << 13) };
            Some((ListpackItem::Integer(number), 2))
        }
        first @ 0xe0..0xf0 => {
            text(2, (usize::from(first & 0x0f) << 8) | usize::from(*rest.first()?))
        }
        0xf0 => text(5, u32::from_le_bytes(*rest.first_chunk()?) as usize),
        0xf1 => decode_integer(rest, 2),
        0xf2 => decode_integer(rest, 3),
        0xf3 => decode_integer(rest, 4),
        0xf4 => decode_integer(rest, 8),
        _ => None,
    }
}

fn decode_integer(bytes: &[u8], length: usize) -> Option<(ListpackItem<'_>, usize)> {
    Some((ListpackItem::Integer(decode_signed_le(bytes.get(..length)?)), length + 1))
}

/// Decodes a little-endian signed integer of up to 8 bytes.
pub fn decode_signed_le(bytes: &[u8]) -> i64 {
    let mut wide = [0; 8];
    wide[8 - bytes.len()..].copy_from_slice(bytes);
    i64::from_le_bytes(wide) >> (64 - 8 * bytes.len())
}

/// Appends an encoded item, followed by its trailing length.
pub fn encode(item: ListpackItem<'_>, out: &mut Vec<u8>) {
    let start = out.len();
    match item {
        ListpackItem::Integer(number) => encode_integer(number, out),
        ListpackItem::Text(text) => encode_text(text, out),
    }
    write_back_length(out.len() - start, out);
}

/// Appends the trailing length that follows each item.
fn write_back_length(length: usize, out: &mut Vec<u8>) {
    let groups = backlen_size(length);
    for group in (0..groups).rev() {
        let bits = (length >> (7 * group)) as u8 & 0x7f;
        out.push(if group + 1 == groups { bits } else { bits | 0x80 });
    }
}

fn encode_integer(number: i64, out: &mut Vec<u8>) {
    let (header, length) = match number {
        0..=127 => return out.push(number as u8),
        -4096..=4095 => {
            let bits = number as u16 & 0x1fff;
            return out.extend_from_slice(&[0xc0 | (bits >> 8) as u8, bits as u8]);
        }
        -0x8000..=0x7fff => (0xf1, 2),
        -0x80_0000..=0x7f_ffff => (0xf2, 3),
        -0x8000_0000..=0x7fff_ffff => (0xf3, 4),
        _ => (0xf4, 8),
    };
    out.push(header);
    out.extend_from_slice(&number.to_le_bytes()[..length]);
}

fn encode_text(text: &[u8], out: &mut Vec<u8>) {
    match text.len() {
        length @ 0..64 => out.push(0x80 | length as u8),
        length @ 64..4096 => out.extend_from_slice(&[0xe0 | (length >> 8) as u8, length as u8]),
        length => {
            out.push(0xf0);
            out.extend_from_slice(&(length as u32).to_le_bytes());
        }
    }
    out.extend_from_slice(text);
}

/// Returns the size in bytes of the length field that follows an item of `length` bytes. The
/// thresholds are those of Redis 8.8.
pub fn backlen_size(length: usize) -> usize {
    match length {
        0..=127 => 1,
        128..=16_383 => 2,
        16_384..=2_097_151 => 3,
        2_097_152..=268_435_455 => 4,
        _ => 5,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn bytes_are_those_of_redis() {
        let mut pack = new_empty();
        append(
            &mut pack,
            [
                ListpackItem::from_bytes(b"1"),
                ListpackItem::from_bytes(b"name"),
                ListpackItem::from_bytes(b"-1"),
                ListpackItem::from_bytes(b"1000000"),
            ],
        );
        let items = b"\x01\x01\x84name\x05\xdf\xff\x02\xf2\x40\x42\x0f\x04\xff";
        assert_eq!(pack, [b"\x17\0\0\0\x04\0".as_slice(), items].concat());
    }

    #[test]
    fn trailing_lengths_round_trip() {
        for length in [0, 62, 63, 64, 126, 127, 4095, 4096, 16_377, 16_378, 16_379, 2_097_146] {
            let text = vec![b'x'; length];
            let mut pack = new_empty();
            append(&mut pack, [ListpackItem::Text(&text), ListpackItem::Integer(7)]);
            assert_eq!(
                Items::from_listpack(&pack).collect::<Vec<_>>(),
                [ListpackItem::Text(&text), ListpackItem::Integer(7)]
            );
        }
    }

    #[test]
    fn malformed_listpacks_are_rejected() {
        assert_eq!(
            split_leading_listpack(b"\x07\0\0\0\0\0\xffrest"),
            Some((new_empty().as_slice(), b"rest".as_slice()))
        );
        for bytes in [b"".as_slice(), b"\x06\0\0\0\0\0", b"\x08\0\0\0\0\0\xff", b"\x07\0\0\0\0\0\0"]
        {
            assert_eq!(split_leading_listpack(bytes), None);
        }
    }

    #[test]
    fn each_byte_besides_the_items_is_checked() {
        let mut pack = new_empty();
        append(
            &mut pack,
            [
                ListpackItem::from_bytes(b"name"),
                ListpackItem::Integer(5000),
                ListpackItem::Text(&[b'x'; 200]),
            ],
        );
        assert!(is_valid(&pack) && is_valid(EMPTY));
        // Corrupt the length fields and the item count, one byte at a time.
        for place in [0, 3, 4, 5, 6, 11, 15, 16, pack.len() - 3, pack.len() - 2, pack.len() - 1] {
            let mut changed = pack.clone();
            changed[place] ^= 1;
            assert!(!is_valid(&changed), "byte {place}");
        }
        assert!((0..pack.len()).all(|length| !is_valid(&pack[..length])));
        assert!(!is_valid(&[&pack[..], b"x"].concat()));
    }

    fn integers(pack: &[u8]) -> Vec<i64> {
        Items::from_listpack(pack).filter_map(ListpackItem::to_integer).collect()
    }

    fn packed(numbers: &[i64]) -> Vec<u8> {
        let mut pack = new_empty();
        append(&mut pack, numbers.iter().copied().map(ListpackItem::Integer));
        pack
    }

    proptest! {
        #[test]
        fn items_round_trip(numbers: Vec<(i64, u8)>, replaced: (i64, u8)) {
            let shifted = |(number, shift): (i64, u8)| number >> (shift % 64);
            let replaced = shifted(replaced);
            let mut numbers: Vec<i64> = numbers.into_iter().map(shifted).collect();
            let mut pack = packed(&numbers);
            prop_assert_eq!(split_leading_listpack(&pack), Some((pack.as_slice(), b"".as_slice())));
            prop_assert_eq!(integers(&pack), numbers.clone());

            let middle = numbers.len() / 2;
            let mut items = Items::from_listpack(&pack);
            items.skip_items(middle);
            let position = items.position();
            replace_with_integer(&mut pack, position, replaced);
            if let Some(number) = numbers.get_mut(middle) {
                *number = replaced;
            }
            prop_assert_eq!(pack, packed(&numbers));
        }

        #[test]
        fn any_bytes_can_be_read(bytes: Vec<u8>) {
            prop_assert!(Items::from_listpack(&bytes).count() <= bytes.len());
            let mut pack = [&[0; 4][..], &[0xff; 2], &bytes, &[END]].concat();
            write_length(&mut pack);
            let items = Items::from_listpack(&pack).count();
            prop_assert!(!is_valid(&pack) || items <= bytes.len());
        }
    }
}
