//! The type of a stored value, from the tag of its record.
//!
//! ```text
//!  tag   bit 3       the value is a root, which has elements or chunks
//!        bits 0-2    0 to 5: the number of a type of Redis itself
//!                    7: a module type, whose number is the first byte of the value
//! ```
//!
//! Strings have number 0, like all values from before there were types.

use aryavarth::ValueTag;

use super::row::{Functions, ModuleFunctions, Row, TypeInfo};
use super::table::TYPES;
use crate::module::DataType;

/// The bit in the tag of a root.
const ROOT: u8 = 8;
/// The tag number which means that the first byte of the value has the number of the type.
const ESCAPE: u8 = 7;

/// The place in the table for each number.
const PLACES: [Option<u8>; 256] = {
    let mut places = [None; 256];
    let mut place = 0;
    while place < TYPES.len() {
        let number = TYPES[place].info.number as usize;
        assert!(places[number].is_none(), "two types have the same number");
        places[number] = Some(place as u8);
        place += 1;
    }
    places
};

/// Whether a value with this tag is the root of a large value.
#[inline]
pub const fn is_root(tag: ValueTag) -> bool {
    tag.number() & ROOT != 0
}

/// Whether a value with this tag has a module type, which may be one of a later release.
#[inline]
pub const fn is_module(tag: ValueTag) -> bool {
    tag.number() & !ROOT == ESCAPE
}

/// The type of a value. A new type needs no variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ValueType {
    String,
    List,
    Set,
    SortedSet,
    Hash,
    Stream,
    Module(ModuleType),
}

/// A [`DataType`] of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ModuleType(pub(super) u8);

impl ValueType {
    pub fn all() -> impl Iterator<Item = ValueType> {
        TYPES.iter().map(|row| row.value_type)
    }

    /// The type of a record. Needs only the first byte of `value`. `None` if a later release wrote it.
    pub fn of(tag: ValueTag, value: &[u8]) -> Option<ValueType> {
        match is_module(tag) {
            true => ModuleType::numbered(*value.first()?).map(ValueType::Module),
            false => row(tag.number() & !ROOT).map(|row| row.value_type),
        }
    }

    /// The type with this name, in any case.
    pub fn named(name: &[u8]) -> Option<ValueType> {
        ValueType::all().find(|known| known.name().as_bytes().eq_ignore_ascii_case(name))
    }

    #[inline]
    pub const fn number(self) -> u8 {
        match self {
            ValueType::String => 0,
            ValueType::List => 1,
            ValueType::Set => 2,
            ValueType::SortedSet => 3,
            ValueType::Hash => 4,
            ValueType::Stream => 5,
            ValueType::Module(ModuleType(number)) => number,
        }
    }

    /// All module types have the same tag.
    #[inline]
    pub const fn tag(self) -> ValueTag {
        ValueTag::new(if matches!(self, ValueType::Module(_)) { ESCAPE } else { self.number() })
    }

    #[inline]
    pub const fn root_tag(self) -> ValueTag {
        ValueTag::new(self.tag().number() | ROOT)
    }

    /// The bytes of a value that [`of`](ValueType::of) needs besides the tag.
    pub fn prefix(self) -> Vec<u8> {
        Vec::from_iter(is_module(self.tag()).then_some(self.number()))
    }

    /// The name that `TYPE` replies.
    pub fn name(self) -> &'static str {
        self.info().name
    }

    pub fn info(self) -> &'static TypeInfo {
        &self.row().info
    }

    pub(super) fn row(self) -> &'static Row {
        row(self.number()).expect("each type has a row")
    }
}

impl ModuleType {
    pub(crate) const FIRST_NUMBER: u8 = ESCAPE + 1;

    /// Does not compile if the table lacks the type.
    pub const fn of<T: DataType>() -> ModuleType {
        const { assert!(PLACES[T::INFO.number as usize].is_some(), "add a row to types/table.rs") };
        ModuleType(T::INFO.number)
    }

    pub fn all() -> impl Iterator<Item = ModuleType> {
        TYPES.iter().filter_map(|row| ModuleType::numbered(row.info.number))
    }

    pub(crate) fn numbered(number: u8) -> Option<ModuleType> {
        (number >= ModuleType::FIRST_NUMBER && row(number).is_some()).then_some(ModuleType(number))
    }

    pub fn info(self) -> &'static TypeInfo {
        ValueType::Module(self).info()
    }

    pub(crate) fn functions(self) -> &'static ModuleFunctions {
        match &ValueType::Module(self).row().functions {
            Functions::Module(functions) => functions,
            _ => unreachable!("only module types have such numbers"),
        }
    }
}

fn row(number: u8) -> Option<&'static Row> {
    PLACES[usize::from(number)].map(|place| &TYPES[usize::from(place)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_known_by_their_records_and_by_their_names() {
        for value_type in ValueType::all() {
            for tag in [value_type.tag(), value_type.root_tag()] {
                assert_eq!(ValueType::of(tag, &value_type.prefix()), Some(value_type));
            }
            assert!(is_root(value_type.root_tag()) && !is_root(value_type.tag()));
            let upper = value_type.name().to_ascii_uppercase();
            assert_eq!(ValueType::named(upper.as_bytes()), Some(value_type));
        }
        assert_eq!(ValueType::named(b"sortedset"), None);
    }

    #[test]
    fn the_tags_of_existing_stores_keep_their_meaning() {
        let name = |tag| ValueType::of(ValueTag::new(tag), b"\xff").map(ValueType::name);
        let names = ["string", "list", "set", "zset", "hash", "stream"].map(Some);
        assert_eq!([0, 1, 2, 3, 4, 5].map(name), names);
        assert_eq!([8, 9, 10, 11, 12, 13].map(name), names);
        assert_eq!(name(6), None);
    }

    #[test]
    fn the_escape_names_only_known_module_types() {
        for value in [&[][..], &[0], &[4], &[ESCAPE], &[254]] {
            assert_eq!(ValueType::of(ValueTag::new(ESCAPE), value), None);
        }
    }
}
