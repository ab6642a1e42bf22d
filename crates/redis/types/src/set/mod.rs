//! The set type. A small set that contains only integers is stored as delta-encoded numbers, and
//! any other set as strings.
//!
//! ```text
//!  form 1 byte = 0 │ count │ first number │ difference │ difference …      ascending
//!  form 1 byte     │ count │ length │ bytes │ length │ bytes …             in the order of insertion
//! ```
//!
//! Most commands work [directly on the packed bytes](crate::map). Those that name many members or
//! combine sets decode a [`Set`].

mod map;
mod packed;
#[cfg(test)]
mod tests;

pub use self::packed::{Member, Members};
use super::elements::{
    self, CollectionPart, Element, ElementSink, ElementSplitStatus, MAX_ELEMENT_NAME_LENGTH,
};
use super::integer::{self, IntegerText};
use super::packing::write_varint;
use super::rdb::Object;
use super::table::{InsertionOrderedMap, TextSpan};
use super::types::{Collection, RedisConvertible, ValueType};
use super::validity::{self, ValueValidationError};
use crate::elements::{CompactEncoding, CompactEncodingState, MAX_LISTPACK_TEXT};

/// Maximum number of members in an intset, corresponding to Redis's `set-max-intset-entries`.
const MAX_INTSET_MEMBERS: usize =
    CompactEncodingState::capacity(ValueType::Set, CompactEncoding::Intset);
/// Maximum number of members in a listpack-encoded set, corresponding to Redis's
/// `set-max-listpack-entries`.
const MAX_LISTPACK_MEMBERS: usize =
    CompactEncodingState::capacity(ValueType::Set, CompactEncoding::Listpack);

/// The encoding that Redis would use for a set, which never reverts to a more compact one. The
/// discriminants are persisted in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
enum Encoding {
    #[default]
    Intset = 0,
    Listpack = 1,
    Hashtable = 2,
}

impl Encoding {
    fn of(number: u8) -> Option<Encoding> {
        let all = [Encoding::Intset, Encoding::Listpack, Encoding::Hashtable];
        all.into_iter().find(|encoding| *encoding as u8 == number)
    }
}

/// A decoded set.
#[derive(Clone, Debug, Default)]
pub struct Set {
    encoding: Encoding,
    /// The members in ascending order, if the set is an intset.
    integers: Vec<i64>,
    /// The members in insertion order, if the set is not an intset.
    strings: InsertionOrderedMap<()>,
}

impl Set {
    pub fn len(&self) -> usize {
        self.integers.len() + self.strings.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the members, in ascending order for an intset and in insertion order
    /// otherwise.
    pub fn iter(&self) -> impl Iterator<Item = Member<'_>> {
        let integers =
            self.integers.iter().map(|number| Member::Integer(IntegerText::from_i64(*number)));
        integers.chain(self.strings.iter().map(|(text, ())| Member::Text(text)))
    }

    pub fn contains(&mut self, member: &[u8]) -> bool {
        if self.encoding == Encoding::Intset {
            let number = integer::parse_i64(member);
            return number.is_some_and(|number| self.integers.binary_search(&number).is_ok());
        }
        self.strings.find(member).is_some()
    }

    /// Adds a member and returns whether it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        if self.encoding == Encoding::Intset {
            if let Some(number) = integer::parse_i64(member) {
                return self.add_integer(number);
            }
            self.convert_integers();
        }
        if self.strings.find(member).is_some() {
            return false;
        }
        let text = self.strings.add_text(member);
        self.strings.push(text, ());
        if self.strings.len() > MAX_LISTPACK_MEMBERS || member.len() > MAX_LISTPACK_TEXT {
            self.encoding = Encoding::Hashtable;
        }
        true
    }

    fn add_integer(&mut self, number: i64) -> bool {
        let Err(place) = self.integers.binary_search(&number) else { return false };
        self.integers.insert(place, number);
        if self.integers.len() > MAX_INTSET_MEMBERS {
            self.convert_integers();
        }
        true
    }

    /// Converts an intset to a string encoding.
    fn convert_integers(&mut self) {
        let is_short = self.integers.len() <= MAX_LISTPACK_MEMBERS;
        self.encoding = if is_short { Encoding::Listpack } else { Encoding::Hashtable };
        for number in std::mem::take(&mut self.integers) {
            let text = self.strings.add_text(IntegerText::from_i64(number).as_bytes());
            self.strings.push(text, ());
        }
    }

    /// Removes a member and returns whether it was present.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        if self.encoding == Encoding::Intset {
            let number = integer::parse_i64(member);
            let place = number.and_then(|number| self.integers.binary_search(&number).ok());
            return place.map(|place| self.integers.remove(place)).is_some();
        }
        let Some(row) = self.strings.find(member) else { return false };
        self.strings.remove(row);
        true
    }
}

impl Collection for Set {
    const TYPE: ValueType = ValueType::Set;

    fn decode(bytes: &[u8]) -> Option<Set> {
        let mut members = Members::try_from_packed(bytes)?;
        let encoding = members.encoding;
        let count = members.len();
        if encoding == Encoding::Intset {
            let integers: Vec<i64> = std::iter::from_fn(|| members.next_integer()).collect();
            let is_whole = integers.len() == count && members.rest.is_empty();
            return is_whole.then(|| Set { integers, ..Set::default() });
        }
        let mut strings = InsertionOrderedMap::with_buffer(bytes, count);
        while let Some(member) = members.next_text() {
            strings.push(TextSpan::ending_at(bytes.len() - members.rest.len(), member.len()), ());
        }
        let is_whole = strings.len() == count && members.rest.is_empty();
        is_whole.then(|| Set { encoding, strings, ..Set::default() })
    }

    fn encode(&self, into: &mut Vec<u8>) {
        into.push(self.encoding as u8);
        write_varint(into, self.len() as u64);
        packed::write_integers(into, &self.integers);
        for (member, ()) in self.strings.iter() {
            write_varint(into, member.len() as u64);
            into.extend_from_slice(member);
        }
    }

    fn is_empty(&self) -> bool {
        Set::is_empty(self)
    }

    fn compact(&self) -> Option<CompactEncodingState> {
        match self.encoding {
            Encoding::Intset => CompactEncodingState::new(CompactEncoding::Intset, 0),
            Encoding::Listpack => CompactEncodingState::new(CompactEncoding::Listpack, self.len()),
            Encoding::Hashtable => None,
        }
    }

    fn into_compact(self, encoding: CompactEncoding) -> Set {
        if encoding != CompactEncoding::Intset {
            return Set { encoding: Encoding::Listpack, ..self };
        }
        let mut integers = Set::default();
        self.iter().for_each(|member| _ = integers.add(member.as_bytes()));
        integers
    }

    fn scatter(&self, put: &mut ElementSink<'_>) -> ElementSplitStatus {
        let is_short = |(member, ()): (&[u8], ())| member.len() <= MAX_ELEMENT_NAME_LENGTH;
        if !self.strings.iter().all(is_short) {
            return ElementSplitStatus::No;
        }
        let members = self.iter().map(|member| elements::encode_name_suffix(member.as_bytes()));
        members.for_each(|member| put(CollectionPart::Names, &member, &[]));
        ElementSplitStatus::Yes
    }

    fn gather(elements: &mut dyn Iterator<Item = Element>) -> Option<Set> {
        let mut strings = InsertionOrderedMap::default();
        for element in elements {
            let member = strings.add_text(elements::decode_name_suffix(element.suffix()));
            strings.push(member, ());
        }
        Some(Set { encoding: Encoding::Hashtable, strings, ..Set::default() })
    }
}

impl RedisConvertible for Set {
    fn encoding(&self) -> &'static str {
        match self.encoding {
            Encoding::Intset => "intset",
            Encoding::Listpack => "listpack",
            Encoding::Hashtable => "hashtable",
        }
    }

    fn into_object(self) -> Object {
        Object::Set(self.iter().map(|member| member.as_bytes().to_vec()).collect())
    }

    fn from_object(object: Object) -> Option<Set> {
        let Object::Set(members) = object else { return None };
        let mut set = Set::default();
        members.iter().for_each(|member| _ = set.add(member));
        Some(set)
    }

    fn admit(self) -> Result<Set, ValueValidationError> {
        if self.encoding == Encoding::Intset {
            let ascend = self.integers.is_sorted_by(|one, next| one < next);
            validity::ensure_valid(ascend, ValueValidationError::Malformed)?;
            validity::check_not_empty(self.integers.len())?;
        } else {
            validity::check_unique_names(self.strings.iter().map(|(member, ())| member))?;
        }
        Ok(self)
    }
}
