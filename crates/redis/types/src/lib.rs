//! The data types of Redis as pure functions on bytes: how values are stored, what commands
//! compute, and how Redis exchanges values. This crate uses no sockets and no files.
//!
//! ```text
//!  stored bytes ◀─▶ List, Hash, Set, SortedSet, Stream ◀─▶ rdb::Object ◀─▶ DUMP, dump.rdb, JSON
//! ```
//!
//! Results are those of Redis 7.2 on x86-64, or of the release that a file names. The texts of
//! errors are those of Redis, without the `ERR ` that precedes them on the wire.
//!
//! | module | contents |
//! |---|---|
//! | `types` | the trait of all collections, and the table of types |
//! | `validity` | the rules that a value satisfies in every format |
//! | `list`, `hash`, `set`, `sorted_set`, `stream` | each type, packed into one value |
//! | `module` | all further types: their trait, and their stored form |
//! | `elements`, `chunks` | large collections with a record for each element; long strings in chunks |
//! | `catalog` | libraries of functions and definitions of indexes, as they are stored |
//! | `dump` | all keys of a snapshot of the store, in pieces |
//! | `footprint` | the bytes that a value counts for `maxmemory` |
//! | `rdb` | the format of `DUMP` and `dump.rdb` |
//! | `integer`, `float`, `bits`, `bitfield`, `range`, `lcs`, `digest`, `hyperloglog` | operations on strings |
//! | `score`, `geo`, `glob`, `time_to_live` | scores, points on the earth, patterns, lifetimes |
//! | `table`, `packing`, `listpack`, `picks` | shared by the types |

#![allow(missing_docs, reason = "only crates of this workspace use it")]

pub mod append_only;
pub mod bitfield;
pub mod bits;
pub mod blocks;
pub mod bloom;
pub mod catalog;
pub mod chunks;
pub mod digest;
pub mod dump;
pub mod elements;
pub mod float;
pub mod footprint;
pub mod geo;
pub mod glob;
pub mod hash;
pub mod hyperloglog;
pub mod integer;
pub mod json;
pub mod lcs;
pub mod list;
pub mod listpack;
pub mod module;
mod murmur;
pub mod packing;
pub mod picks;
pub mod range;
pub mod rdb;
pub mod score;
pub mod set;
pub mod sorted_set;
pub mod stream;
pub mod table;
pub mod time_to_live;
pub mod types;
pub mod validity;
