//! The table of types. `docs/adding-a-type.md` says how to add a row.

use super::row::{Row, TypeInfo};
use crate::hash::Hash;
use crate::list::List;
use crate::set::Set;
use crate::sorted_set::SortedSet;
use crate::stream::Stream;

/// All value types, in the order in which `redis-cli --bigkeys` prints them. Type numbers are
/// persisted in the log and must never change. Module types are numbered from 8.
pub(super) const TYPES: &[Row] = &[
    Row::collection::<List>(TypeInfo::new(1, "list").length("LLEN", "items").encoding("quicklist")),
    Row::collection::<Hash>(
        TypeInfo::new(4, "hash").length("HLEN", "fields").encoding("hashtable"),
    ),
    Row::string(TypeInfo::new(0, "string").length("STRLEN", "bytes")),
    Row::collection::<Stream<'static>>(
        TypeInfo::new(5, "stream").length("XLEN", "entries").encoding("stream"),
    ),
    Row::collection::<Set>(
        TypeInfo::new(2, "set").length("SCARD", "members").encoding("hashtable"),
    ),
    Row::collection::<SortedSet>(
        TypeInfo::new(3, "zset").length("ZCARD", "members").encoding("skiplist"),
    ),
    Row::module::<crate::bloom::Bloom>(),
    Row::module::<crate::json::Json>(),
    #[cfg(test)]
    Row::module::<crate::module::tests::Canvas>(),
];
