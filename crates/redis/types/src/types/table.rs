//! The table of types. `docs/adding-a-type.md` says how to add a row.

use super::row::{TypeDescriptor, TypeInfo};
use crate::hash::Hash;
use crate::list::List;
use crate::set::Set;
use crate::sorted_set::SortedSet;
use crate::stream::Stream;

/// All value types, in the order in which `redis-cli --bigkeys` prints them. Type numbers are
/// persisted in the log and must never change. Module types are numbered from 8.
pub(super) const TYPES: &[TypeDescriptor] = &[
    TypeDescriptor::collection::<List>(
        TypeInfo::new(1, "list").with_length_command("LLEN", "items").with_encoding("quicklist"),
    ),
    TypeDescriptor::collection::<Hash>(
        TypeInfo::new(4, "hash").with_length_command("HLEN", "fields").with_encoding("hashtable"),
    ),
    TypeDescriptor::string(TypeInfo::new(0, "string").with_length_command("STRLEN", "bytes")),
    TypeDescriptor::collection::<Stream<'static>>(
        TypeInfo::new(5, "stream").with_length_command("XLEN", "entries").with_encoding("stream"),
    ),
    TypeDescriptor::collection::<Set>(
        TypeInfo::new(2, "set").with_length_command("SCARD", "members").with_encoding("hashtable"),
    ),
    TypeDescriptor::collection::<SortedSet>(
        TypeInfo::new(3, "zset").with_length_command("ZCARD", "members").with_encoding("skiplist"),
    ),
    TypeDescriptor::module::<crate::bloom::Bloom>(),
    TypeDescriptor::module::<crate::json::Json>(),
    #[cfg(test)]
    TypeDescriptor::module::<crate::module::tests::TestModuleType>(),
];
