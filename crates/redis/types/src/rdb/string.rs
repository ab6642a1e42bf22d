//! The RDB encodings of lengths and strings.
//!
//! ```text
//!  first byte of a length, which is big-endian
//!  00nnnnnn                 6 bits              11000000  integer of  8 bits follows
//!  01nnnnnn n:8            14 bits              11000001  integer of 16 bits follows
//!  10000000 n:32           32 bits              11000010  integer of 32 bits follows
//!  10000001 n:64           64 bits              11000011  compressed: length of what
//!                                               follows, length unpacked, LZF
//! ```
//!
//! A string may be stored as raw bytes, as a little-endian integer, or LZF-compressed.

use std::borrow::Cow;

use super::lzf;
use crate::integer::{self, IntegerText};

const LENGTH_14: u8 = 0b0100_0000;
const LENGTH_32: u8 = 0b1000_0000;
pub(super) const LENGTH_64: u8 = 0b1000_0001;
const INTEGER_8: u8 = 0b1100_0000;
const INTEGER_16: u8 = 0b1100_0001;
const INTEGER_32: u8 = 0b1100_0010;
pub(super) const COMPRESSED: u8 = 0b1100_0011;

/// Maximum length of a 32-bit integer in decimal. Longer strings are not considered for integer
/// encoding.
const LONGEST_INTEGER: usize = 11;

/// The encoding of an RDB string, as indicated by its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StringEncoding {
    /// A raw string whose length prefix continues for this many more bytes.
    Length(usize),
    /// An integer with this number of bytes follows.
    Integer(usize),
    /// An LZF string: the compressed and original lengths follow, and then the compressed data.
    Compressed,
}

impl StringEncoding {
    /// Classifies the first byte of a string. Returns `None` if it is not a valid encoding.
    pub(super) fn from_first_byte(first: u8) -> Option<StringEncoding> {
        Some(match first {
            ..LENGTH_14 => StringEncoding::Length(0),
            LENGTH_14..LENGTH_32 => StringEncoding::Length(1),
            LENGTH_32 => StringEncoding::Length(4),
            LENGTH_64 => StringEncoding::Length(8),
            INTEGER_8 => StringEncoding::Integer(1),
            INTEGER_16 => StringEncoding::Integer(2),
            INTEGER_32 => StringEncoding::Integer(4),
            COMPRESSED => StringEncoding::Compressed,
            _ => return None,
        })
    }
}

/// Memory overhead charged for each decoded string or element, in bytes (rounded up).
const OVERHEAD: usize = 64;
/// The minimum amount of memory that a reader reserves at a time, in bytes.
const PORTION: usize = 1 << 20;

/// A callback that reserves the given number of bytes before a reader allocates them. It returns
/// `false` if the memory is unavailable.
pub type ReserveMemoryFn<'t> = dyn FnMut(usize) -> bool + 't;

/// Reads a payload. Each method returns `None` if the bytes are malformed.
pub(super) struct Reader<'a> {
    rest: &'a [u8],
    /// The callback that reserves memory, or `None` if memory is unlimited.
    take_memory: Option<&'a mut ReserveMemoryFn<'a>>,
    /// Bytes of memory that have been reserved but not used yet.
    memory: usize,
    /// Whether a memory reservation has been denied.
    lacks_memory: bool,
    /// The remaining allowance for the total length of decoded strings, in bytes.
    left: usize,
    is_too_long: bool,
}

impl<'a> Reader<'a> {
    /// Creates a reader whose decoded strings may total at most `max_string_bytes` bytes.
    pub(super) fn new(bytes: &'a [u8], max_string_bytes: usize) -> Reader<'a> {
        let memory = usize::MAX;
        Reader {
            rest: bytes,
            take_memory: None,
            memory,
            lacks_memory: false,
            left: max_string_bytes,
            is_too_long: false,
        }
    }

    /// Like [`new`](Reader::new), but reserves memory through `take_memory`, because a short,
    /// highly compressed payload can expand enormously.
    pub(super) fn with_memory_accounting(
        bytes: &'a [u8],
        longest: usize,
        take_memory: &'a mut ReserveMemoryFn<'a>,
    ) -> Reader<'a> {
        let take_memory = Some(take_memory);
        Reader { take_memory, memory: 0, ..Reader::new(bytes, longest) }
    }

    /// Reserves memory for an element of `length` bytes before it is allocated. Returns `None` if
    /// the memory is unavailable.
    pub(super) fn reserve_memory(&mut self, length: usize) -> Option<()> {
        let needed = length.saturating_add(OVERHEAD);
        if needed > self.memory
            && let Some(take) = &mut self.take_memory
        {
            let more = needed.max(PORTION);
            if !take(more) {
                self.lacks_memory = true;
                return None;
            }
            self.memory = self.memory.saturating_add(more);
        }
        self.memory = self.memory.checked_sub(needed)?;
        Some(())
    }

    /// Returns whether decoding failed for lack of memory.
    pub(super) fn ran_out_of_memory(&self) -> bool {
        self.lacks_memory
    }

    /// Returns whether decoding failed because the strings exceeded the length limit.
    pub(super) fn exceeded_length_limit(&self) -> bool {
        self.is_too_long
    }

    pub(super) fn remaining_bytes(&self) -> &'a [u8] {
        self.rest
    }

    pub(super) fn read_bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(taken)
    }

    pub(super) fn read_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*taken)
    }

    pub(super) fn read_byte(&mut self) -> Option<u8> {
        self.read_array::<1>().map(|[byte]| byte)
    }

    /// Reads a little-endian 64-bit integer, such as a timestamp.
    pub(super) fn read_u64(&mut self) -> Option<u64> {
        self.read_array().map(u64::from_le_bytes)
    }

    pub(super) fn read_length(&mut self) -> Option<u64> {
        match self.read_byte()? {
            LENGTH_32 => Some(u32::from_be_bytes(self.read_array()?).into()),
            LENGTH_64 => Some(u64::from_be_bytes(self.read_array()?)),
            short @ ..LENGTH_14 => Some(short.into()),
            high @ LENGTH_14..LENGTH_32 => {
                Some(u64::from(high - LENGTH_14) << 8 | u64::from(self.read_byte()?))
            }
            _ => None,
        }
    }

    /// Reads an element count, rejecting it if fewer bytes remain than there are elements.
    pub(super) fn read_count(&mut self) -> Option<usize> {
        let count = usize::try_from(self.read_length()?).ok()?;
        (count <= self.rest.len()).then_some(count)
    }

    pub(super) fn read_string(&mut self) -> Option<Cow<'a, [u8]>> {
        let text =
            |number: i32| Cow::Owned(IntegerText::from_i64(number.into()).as_bytes().to_vec());
        let value: Cow<'a, [u8]> = match *self.rest.first()? {
            INTEGER_8 => text(i8::from_le_bytes(self.integer()?).into()),
            INTEGER_16 => text(i16::from_le_bytes(self.integer()?).into()),
            INTEGER_32 => text(i32::from_le_bytes(self.integer()?)),
            COMPRESSED => {
                self.read_byte()?;
                let packed = usize::try_from(self.read_length()?).ok()?;
                let length = usize::try_from(self.read_length()?).ok()?;
                let packed = self.read_bytes(packed)?;
                if length > self.left {
                    self.is_too_long = length <= lzf::max_decompressed_length(packed);
                    return None;
                }
                self.reserve_memory(length.min(lzf::max_decompressed_length(packed)))?;
                let value = lzf::decompress(packed, length)?;
                self.left -= length;
                return (value.len() == length).then_some(Cow::Owned(value));
            }
            _ => {
                let length = usize::try_from(self.read_length()?).ok()?;
                Cow::Borrowed(self.read_bytes(length)?)
            }
        };
        self.is_too_long = value.len() > self.left;
        self.left = self.left.checked_sub(value.len())?;
        self.reserve_memory(value.len())?;
        Some(value)
    }

    /// Skips the encoding byte of an integer-encoded string and reads its `N` data bytes.
    fn integer<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.read_byte()?;
        self.read_array()
    }
}

pub(super) fn write_length(out: &mut Vec<u8>, length: u64) {
    if length < 1 << 6 {
        out.push(length as u8);
    } else if length < 1 << 14 {
        out.extend_from_slice(&[LENGTH_14 | (length >> 8) as u8, length as u8]);
    } else if let Ok(length) = u32::try_from(length) {
        out.push(LENGTH_32);
        out.extend_from_slice(&length.to_be_bytes());
    } else {
        out.push(LENGTH_64);
        out.extend_from_slice(&length.to_be_bytes());
    }
}

/// Writes a string as Redis does, except that long ones are not compressed.
pub(super) fn write_string(out: &mut Vec<u8>, value: &[u8]) {
    if let Some(number) = integer_of_32_bits(value) {
        return write_integer(out, number);
    }
    write_length(out, value.len() as u64);
    out.extend_from_slice(value);
}

fn integer_of_32_bits(value: &[u8]) -> Option<i32> {
    if value.len() > LONGEST_INTEGER {
        return None;
    }
    integer::parse_i64(value)?.try_into().ok()
}

fn write_integer(out: &mut Vec<u8>, number: i32) {
    if let Ok(number) = i8::try_from(number) {
        out.extend_from_slice(&[INTEGER_8, number.cast_unsigned()]);
    } else if let Ok(number) = i16::try_from(number) {
        out.push(INTEGER_16);
        out.extend_from_slice(&number.to_le_bytes());
    } else {
        out.push(INTEGER_32);
        out.extend_from_slice(&number.to_le_bytes());
    }
}
