//! Support for module types, meaning all data types other than the six built into Redis. Redis
//! loads them from modules, whereas here each is a [`DataType`] implementation registered in the
//! table of types.
//!
//! A value consists of a state and an optional body. A Bloom filter, for example, keeps its
//! parameters in the state and its bit arrays in the body.
//!
//! ```text
//!  state   decoded by the type, and rewritten in full on every change
//!  body    optional bulk data, initially all zeros; only modified chunks are rewritten
//! ```
//!
//! The `stored` submodule defines the record formats, and `body` tracks a command's changes. Both
//! treat the bytes as opaque.

mod body;
mod patch;
mod stored;
#[cfg(test)]
pub(crate) mod tests;

use aryavarth_resp::Command;

pub use self::body::{BodyChunkCache, Chunk, ModuleBody};
pub use self::patch::{ChunkPatch, PATCH_OFFSET};
pub use self::stored::{
    CHUNK, CHUNKS, MAX_BODY, MAX_INLINE_BODY_LENGTH, ModuleValue, ModuleValueHeader,
};
pub(crate) use self::stored::{chunk_start, copy_chunk, split_body_into_chunks};
use crate::rdb::{ModuleField, ModuleReader};
use crate::types::TypeInfo;

/// The decoded state of a module-type value, such as a Bloom filter or JSON document, and its
/// serialization.
pub trait DataType: Sized {
    const INFO: TypeInfo;
    /// The encoding version of the fields returned by [`write_rdb`](DataType::write_rdb). Must be
    /// less than 1024.
    const RDB_VERSION: u16 = 0;
    /// Commands for recreating a value in pieces. Without them, a backup stores each value as a
    /// single `RESTORE`, which must fit in one request.
    const LOADER: Option<ChunkLoader> = None;

    /// Decodes and validates a state from untrusted bytes. Returns `None` unless commands could
    /// have produced this state.
    fn decode(state: &[u8]) -> Option<Self>;

    /// Like [`decode`](DataType::decode), but for a state read from the store, so expensive checks
    /// may be skipped.
    fn decode_stored(state: &[u8]) -> Option<Self> {
        Self::decode(state)
    }

    fn encode(&self) -> Vec<u8>;

    /// Returns the length of the value's bulk data (its *body*), at most [`MAX_BODY`] bytes. A body
    /// may grow but never shrinks.
    fn body_length(&self) -> usize {
        0
    }

    /// Reads a value from an RDB file or `DUMP` payload. The result is then validated with
    /// [`decode`](DataType::decode). The default implementation suits types that do not exist in
    /// Redis.
    fn read_rdb(reader: &mut ModuleReader<'_, '_>) -> Option<Self> {
        let value = Self::decode(&reader.read_string()?)?;
        reader.read_string_into_body()?;
        (reader.version() == Self::RDB_VERSION).then_some(value)
    }

    /// Returns the RDB fields that [`read_rdb`](DataType::read_rdb) reads back. Together they must
    /// cover the whole body, in order.
    fn write_rdb(&self) -> Vec<ModuleField> {
        vec![ModuleField::String(self.encode()), ModuleField::Body(0..self.body_length())]
    }
}

/// The commands that recreate a module-type value in pieces.
///
/// Each command must meet these requirements:
///
/// - It takes the key as its first argument.
/// - Its key specification lacks the `access` flag, because restoring into a running server rejects
///   commands that may return data.
/// - Its name contains a dot, which is how the server recognizes module commands in a replication
///   stream.
#[derive(Clone, Copy, Debug)]
pub struct ChunkLoader {
    /// Builds the command that creates a key with the given state and an all-zero body.
    pub create: fn(key: &[u8], state: &[u8]) -> Command,
    /// Builds the command that writes `bytes` at offset `at` of the body. The bytes fall within a
    /// single [`ModuleField::Body`].
    pub fill: fn(key: &[u8], at: usize, bytes: &[u8]) -> Command,
}
