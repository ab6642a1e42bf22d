//! Determines the type of a stored value from its record's tag.
//!
//! ```text
//!  tag   bit 3       the value is a root, which has elements or chunks
//!        bits 0-2    0 to 5: the number of a type of Redis itself
//!                    7: a module type, whose number is the first byte of the value
//! ```
//!
//! Strings use type number 0, which is also the tag of every value written before types were
//! introduced.

use aryavarth::ValueTag;

use super::row::{ModuleFunctions, TypeDescriptor, TypeFunctions, TypeInfo};
use super::table::TYPES;
use crate::module::DataType;

/// The tag bit that marks a record as a root, which holds only the metadata of a large value whose
/// elements are stored separately.
const ROOT: u8 = 8;
/// The tag value indicating that the actual type number is in the first byte of the value.
const ESCAPE: u8 = 7;

/// Maps each type number to its index in the table of types.
const INDEX_BY_NUMBER: [Option<u8>; 256] = {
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

/// Returns whether a record with this tag holds only the metadata of a large value, whose elements
/// are stored separately.
#[inline]
pub const fn is_root(tag: ValueTag) -> bool {
    tag.number() & ROOT != 0
}

/// Returns whether a record with this tag holds a module type, including one that only a newer
/// release knows.
#[inline]
pub const fn is_module(tag: ValueTag) -> bool {
    tag.number() & !ROOT == ESCAPE
}

/// The type of a value. New types are added as module types and do not need their own variant.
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

/// Identifies a [`DataType`] that is registered in the table of types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ModuleType(pub(super) u8);

impl ValueType {
    pub fn all() -> impl Iterator<Item = ValueType> {
        TYPES.iter().map(|row| row.value_type)
    }

    /// Returns the type of a record, or `None` for an unknown type written by a newer release.
    /// `value` may be truncated, because nothing after its first byte is read.
    pub fn from_record(tag: ValueTag, value: &[u8]) -> Option<ValueType> {
        match is_module(tag) {
            true => ModuleType::from_number(*value.first()?).map(ValueType::Module),
            false => row(tag.number() & !ROOT).map(|row| row.value_type),
        }
    }

    /// Looks up a type by name, ignoring case.
    pub fn from_name(name: &[u8]) -> Option<ValueType> {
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

    /// Returns the tag for a single-record value of this type. All module types share one tag.
    #[inline]
    pub const fn tag(self) -> ValueTag {
        ValueTag::new(if matches!(self, ValueType::Module(_)) { ESCAPE } else { self.number() })
    }

    #[inline]
    pub const fn root_tag(self) -> ValueTag {
        ValueTag::new(self.tag().number() | ROOT)
    }

    /// Returns the leading value bytes that [`from_record`](ValueType::from_record) needs, in
    /// addition to the tag, to identify this type.
    pub fn identifying_prefix(self) -> Vec<u8> {
        Vec::from_iter(is_module(self.tag()).then_some(self.number()))
    }

    /// Returns the type's name as reported by `TYPE`.
    pub fn name(self) -> &'static str {
        self.info().name
    }

    pub fn info(self) -> &'static TypeInfo {
        &self.descriptor().info
    }

    pub(super) fn descriptor(self) -> &'static TypeDescriptor {
        row(self.number()).expect("each type has a row")
    }
}

impl ModuleType {
    pub(crate) const FIRST_NUMBER: u8 = ESCAPE + 1;

    /// Returns the module type for `T`. Fails to compile if `T` is not in the table of types.
    pub const fn of<T: DataType>() -> ModuleType {
        const {
            assert!(
                INDEX_BY_NUMBER[T::INFO.number as usize].is_some(),
                "add a row to types/table.rs"
            )
        };
        ModuleType(T::INFO.number)
    }

    pub fn all() -> impl Iterator<Item = ModuleType> {
        TYPES.iter().filter_map(|row| ModuleType::from_number(row.info.number))
    }

    pub(crate) fn from_number(number: u8) -> Option<ModuleType> {
        (number >= ModuleType::FIRST_NUMBER && row(number).is_some()).then_some(ModuleType(number))
    }

    pub fn info(self) -> &'static TypeInfo {
        ValueType::Module(self).info()
    }

    pub(crate) fn functions(self) -> &'static ModuleFunctions {
        match &ValueType::Module(self).descriptor().functions {
            TypeFunctions::Module(functions) => functions,
            _ => unreachable!("only module types have such numbers"),
        }
    }
}

fn row(number: u8) -> Option<&'static TypeDescriptor> {
    INDEX_BY_NUMBER[usize::from(number)].map(|place| &TYPES[usize::from(place)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_known_by_their_records_and_by_their_names() {
        for value_type in ValueType::all() {
            for tag in [value_type.tag(), value_type.root_tag()] {
                assert_eq!(
                    ValueType::from_record(tag, &value_type.identifying_prefix()),
                    Some(value_type)
                );
            }
            assert!(is_root(value_type.root_tag()) && !is_root(value_type.tag()));
            let upper = value_type.name().to_ascii_uppercase();
            assert_eq!(ValueType::from_name(upper.as_bytes()), Some(value_type));
        }
        assert_eq!(ValueType::from_name(b"sortedset"), None);
    }

    #[test]
    fn the_tags_of_existing_stores_keep_their_meaning() {
        let name = |tag| ValueType::from_record(ValueTag::new(tag), b"\xff").map(ValueType::name);
        let names = ["string", "list", "set", "zset", "hash", "stream"].map(Some);
        assert_eq!([0, 1, 2, 3, 4, 5].map(name), names);
        assert_eq!([8, 9, 10, 11, 12, 13].map(name), names);
        assert_eq!(name(6), None);
    }

    #[test]
    fn the_escape_names_only_known_module_types() {
        for value in [&[][..], &[0], &[4], &[ESCAPE], &[254]] {
            assert_eq!(ValueType::from_record(ValueTag::new(ESCAPE), value), None);
        }
    }
}
