//! Module types: all types besides the six of Redis itself. Redis gets them from modules; here each is a
//! [`DataType`] and a row of the table of types.
//!
//! ```text
//!  state   what the type decodes. Each change writes all of it.
//!  body    optional bytes, at first zeros. A change writes only the chunks that it touches.
//! ```
//!
//! `stored` has the records, and `body` the changes of a command. Neither knows what the bytes mean.

mod body;
mod patch;
mod stored;
#[cfg(test)]
pub(crate) mod tests;

use aryavarth_resp::Command;

pub use self::body::{Body, Chunk, OpenBody};
pub use self::patch::{PATCH_OFFSET, Patch};
pub use self::stored::{CHUNK, CHUNKS, Header, LONGEST_INLINE, MAX_BODY, ModuleValue};
pub(crate) use self::stored::{chunk_start, copy_chunk, scatter};
use crate::rdb::{ModuleField, ModuleReader};
use crate::types::TypeInfo;

/// The state of a value of a module type.
pub trait DataType: Sized {
    const INFO: TypeInfo;
    /// The version of the form that [`write_rdb`](DataType::write_rdb) returns, below 1024.
    const RDB_VERSION: u16 = 0;
    /// Without one, a backup has each value as one `RESTORE`, which must fit into a request.
    const LOADER: Option<Loader> = None;

    /// `None` unless commands could have created this state. Clients can choose the bytes.
    fn decode(state: &[u8]) -> Option<Self>;

    /// As [`decode`](DataType::decode), for a state from the store. A type may leave out slow checks.
    fn decode_stored(state: &[u8]) -> Option<Self> {
        Self::decode(state)
    }

    fn encode(&self) -> Vec<u8>;

    /// At most [`MAX_BODY`] bytes. A body can grow, but never shrinks.
    fn body_length(&self) -> usize {
        0
    }

    /// Reads the fields of a value in an RDB file or a payload of `DUMP`. The result is checked with
    /// [`decode`](DataType::decode). The default is for types that no Redis has.
    fn read_rdb(reader: &mut ModuleReader<'_, '_>) -> Option<Self> {
        let value = Self::decode(&reader.string()?)?;
        reader.body()?;
        (reader.version() == Self::RDB_VERSION).then_some(value)
    }

    /// The fields for [`read_rdb`](DataType::read_rdb). They contain the whole body, in order.
    fn write_rdb(&self) -> Vec<ModuleField> {
        vec![ModuleField::String(self.encode()), ModuleField::Body(0..self.body_length())]
    }
}

/// Commands of a type that build a value in pieces. The key is the first argument of each, and has no
/// flag `access`: a restore into a running server refuses commands that may return data.
/// Replicas also get them, so their names need the dot by which the server recognizes a module.
#[derive(Clone, Copy, Debug)]
pub struct Loader {
    /// Gives a missing key this state, and a body of zeros.
    pub create: fn(key: &[u8], state: &[u8]) -> Command,
    /// Writes bytes of the body from `at` on. They are within one [`ModuleField::Body`].
    pub fill: fn(key: &[u8], at: usize, bytes: &[u8]) -> Command,
}
