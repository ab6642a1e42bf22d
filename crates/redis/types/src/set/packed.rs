//! Reads the members of a packed set without decoding all of them.

use super::{Encoding, IntegerText};
use crate::integer;
use crate::packing::{
    is_same_name, read_bytes, read_length, read_varint, write_varint, zigzag_decode, zigzag_encode,
};

/// A member of a set.
#[derive(Clone, Copy, Debug)]
pub enum Member<'a> {
    Integer(IntegerText),
    Text(&'a [u8]),
}

impl Member<'_> {
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Member::Integer(text) => text.as_bytes(),
            Member::Text(text) => text,
        }
    }
}

/// An iterator over the members of a packed set.
#[derive(Clone, Debug)]
pub struct Members<'a> {
    pub(super) encoding: Encoding,
    pub(super) rest: &'a [u8],
    /// Number of members that have not been read yet.
    left: usize,
    /// The previous integer member, to which the next delta is added.
    last: Option<i64>,
}

impl<'a> Members<'a> {
    /// Creates an iterator over a packed set. Malformed input yields no members.
    pub fn from_packed(packed: &'a [u8]) -> Members<'a> {
        let none = Members { encoding: Encoding::Intset, rest: &[], left: 0, last: None };
        Members::try_from_packed(packed).unwrap_or(none)
    }

    #[inline]
    pub(super) fn try_from_packed(packed: &'a [u8]) -> Option<Members<'a>> {
        let (form, mut rest) = packed.split_first()?;
        let encoding = Encoding::of(*form)?;
        let left = read_length(&mut rest)?;
        Some(Members { encoding, rest, left, last: None })
    }

    /// Returns the number of remaining members.
    pub fn len(&self) -> usize {
        self.left
    }

    pub fn is_empty(&self) -> bool {
        self.left == 0
    }

    /// Returns whether Redis would store this set as an intset or listpack, in which case `SSCAN`
    /// returns all members in one call.
    pub fn is_compact(&self) -> bool {
        self.encoding != Encoding::Hashtable
    }

    pub fn contains(&self, member: &[u8]) -> bool {
        let mut members = self.clone();
        if self.encoding == Encoding::Intset {
            return integer::parse_i64(member).is_some_and(|number| {
                let next = std::iter::from_fn(|| members.next_integer());
                next.take_while(|other| *other <= number).last() == Some(number)
            });
        }
        std::iter::from_fn(|| members.next_text()).any(|other| is_same_name(other, member))
    }

    /// Reads the next member of an intset.
    #[inline]
    pub(super) fn next_integer(&mut self) -> Option<i64> {
        self.left = self.left.checked_sub(1)?;
        let number = read_varint(&mut self.rest)?;
        self.last = Some(match self.last {
            None => zigzag_decode(number),
            Some(last) => last.wrapping_add_unsigned(number),
        });
        self.last
    }

    /// Reads the next member of a string-encoded set.
    #[inline]
    pub(super) fn next_text(&mut self) -> Option<&'a [u8]> {
        self.left = self.left.checked_sub(1)?;
        let length = read_length(&mut self.rest)?;
        read_bytes(&mut self.rest, length)
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = Member<'a>;

    #[inline]
    fn next(&mut self) -> Option<Member<'a>> {
        if self.encoding == Encoding::Intset {
            return self
                .next_integer()
                .map(|number| Member::Integer(IntegerText::from_i64(number)));
        }
        self.next_text().map(Member::Text)
    }
}

/// Delta-encodes a sorted list of integers.
pub(super) fn write_integers(into: &mut Vec<u8>, numbers: &[i64]) {
    let mut previous = None;
    for &number in numbers {
        write_varint(into, encode_delta(previous.replace(number), number));
    }
}

/// Returns the varint that represents `number` in an intset, given the preceding member.
pub(super) fn encode_delta(previous: Option<i64>, number: i64) -> u64 {
    previous.map_or(zigzag_encode(number), |it| number.wrapping_sub(it).cast_unsigned())
}
