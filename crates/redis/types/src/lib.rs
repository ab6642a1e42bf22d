//! The Redis data types, implemented as pure functions on bytes. This crate defines how values are
//! stored, what commands compute from them, and how they are exchanged with Redis.
//!
//! The engine stores only byte strings, so every richer type needs an encoding. A small hash, for
//! example, is packed into a single value, whereas a large one is spread over many records so that
//! changing a field does not rewrite the whole hash. This crate works only on the data it is given
//! and opens no sockets or files.
//!
//! ```text
//!  stored bytes ◀─▶ List, Hash, Set, SortedSet, Stream ◀─▶ rdb::Object ◀─▶ DUMP, dump.rdb, JSON
//! ```
//!
//! Results match Redis 7.2 on x86-64, unless a module names another release. Error messages are the
//! same as in Redis, without the `ERR ` prefix that is added on the wire.
//!
//! | module | contents |
//! |---|---|
//! | `types` | the trait shared by all collections, and the table of types |
//! | `validity` | the rules that a value satisfies in every format |
//! | `list`, `hash`, `set`, `sorted_set`, `stream` | each type, packed into one value |
//! | `map` | searching and editing packed collections without decoding them |
//! | `module` | the trait and storage format for all other types |
//! | `elements`, `chunks` | large collections with one record per element, and long strings split into chunks |
//! | `suggestions` | suggestion dictionaries, which are stored as sorted sets |
//! | `catalog` | the storage format of function libraries and index definitions |
//! | `dump` | incremental reading of all keys in a snapshot of the store |
//! | `footprint` | the size that a value counts towards `maxmemory` |
//! | `rdb` | the format of `DUMP` and `dump.rdb` |
//! | `integer`, `float`, `bits`, `bitfield`, `range`, `lcs`, `digest`, `hyperloglog` | operations on strings |
//! | `score`, `geo`, `glob`, `time_to_live` | scores, geographic coordinates, glob patterns and expiration times |
//! | `table`, `packing`, `listpack`, `picks` | building blocks shared by the types |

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
pub mod map;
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
pub mod suggestions;
pub mod table;
pub mod time_to_live;
pub mod types;
pub mod validity;
