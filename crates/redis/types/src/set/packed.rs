//! Reads the members of a packed set without decoding all of them.

use super::{Encoding, IntegerText, Set};
use crate::integer;
use crate::packing::{
    read_bytes, read_length, read_varint, write_varint, zigzag_decode, zigzag_encode,
};
use crate::types::Collection;

/// Up to this many members are looked up by scanning the packed bytes. For more, the set is decoded
/// first.
const MAX_LINEAR_LOOKUPS: usize = 8;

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
    packed: &'a [u8],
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
        let none = Members { packed, encoding: Encoding::Intset, rest: &[], left: 0, last: None };
        Members::try_from_packed(packed).unwrap_or(none)
    }

    pub(super) fn try_from_packed(packed: &'a [u8]) -> Option<Members<'a>> {
        let (form, mut rest) = packed.split_first()?;
        let encoding = Encoding::of(*form)?;
        let left = read_length(&mut rest)?;
        Some(Members { packed, encoding, rest, left, last: None })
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
        std::iter::from_fn(|| members.next_text()).any(|other| other == member)
    }

    /// Tests each of `members` for membership and passes the result to `show`.
    pub fn check_memberships<'m>(
        &self,
        members: impl ExactSizeIterator<Item = &'m [u8]>,
        mut show: impl FnMut(bool),
    ) {
        if members.len() <= MAX_LINEAR_LOOKUPS {
            return members.for_each(|member| show(self.contains(member)));
        }
        let mut set = Set::decode(self.packed).unwrap_or_default();
        members.for_each(|member| show(set.contains(member)));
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
    if let Some(first) = numbers.first() {
        write_varint(into, zigzag_encode(*first));
    }
    for pair in numbers.windows(2) {
        write_varint(into, pair[1].wrapping_sub(pair[0]).cast_unsigned());
    }
}
