//! `DUMP` and `RESTORE`: values as Redis serialises them, so that the two can exchange values.
//!
//! ```text
//!  ┌──────┬──────────────────────────────┬──────────────┬──────────────┐
//!  │ type │ value                        │ version      │ CRC64        │  little-endian
//!  │      │                              │ 2 bytes      │ 8 bytes      │
//!  └──────┴──────────────────────────────┴──────────────┴──────────────┘
//! ```
//!
//! The value is what the RDB file format of Redis has. The checksum covers all before it. `DUMP`
//! writes the oldest type that can represent the value, with the version of the first release that
//! has this type. So all later releases accept it. `RESTORE` reads all types up to version 14, of
//! Redis 2.6 to 8.8, and those of Valkey 9.
//!
//! Like Redis, `RESTORE` ignores bytes between the value and the version.
//!
//! ```text
//!  string   lengths and strings          listpack, ziplist   packed elements; also intset and zipmap
//!  read     a value of any type          stream              the streams among them
//!  write    the same, written            object              the result: plain data
//!  file     a whole file, such as dump.rdb   module             the values of module types
//! ```

mod crc64;
mod file;
mod functions;
mod library;
mod listpack;
mod lzf;
pub(crate) mod module;
mod object;
mod read;
mod stream;
mod string;
mod write;
mod ziplist;

pub use file::{
    Entry, Item, RdbError, RdbReader, RdbWriter, Spool, Unsupported, Value, is_rdb_file,
};
pub use functions::{decode_functions, encode_functions};
pub use library::entry_of_library;
pub use module::{ModuleField, ModuleReader};
pub use object::{
    Consumer, EntryId, Field, Group, Object, Pending, Stream, StreamEntries, StreamEntry,
};
pub use string::TakeMemory;
pub use write::{
    Format, encode, encode_exactly, encode_for, encode_for_valkey, encode_string,
    stream_for_redis_6,
};

use read::Dialect;
use string::Reader;

use crate::validity;

/// The newest version of Redis' format that `RESTORE` reads, that of Redis 8.8.
const NEWEST_VERSION: u16 = 14;

/// Why a payload cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DumpError {
    /// The payload is truncated, corrupt, or of a newer version.
    #[error("DUMP payload version or checksum are wrong")]
    VersionOrChecksum,
    /// The checksum matches, but the value is malformed.
    #[error("Bad data format")]
    Format,
    /// Redis may read the value, but it is too long for this server, or of a type that it lacks.
    #[error("Bad data format")]
    Unsupported,
    /// Other clients use the memory that the value needs, or it needs more than all of them may.
    #[error("The value needs more memory than is left for clients (maxmemory-clients)")]
    Memory,
    /// The payload was made by `DUMP`, and not by `FUNCTION DUMP`.
    #[error("given type is not a function")]
    NotAFunction,
}

/// Reads the value of a payload. All its strings together have at most `longest` bytes.
///
/// # Errors
/// [`DumpError`].
pub fn decode(payload: &[u8], longest: usize) -> Result<Object, DumpError> {
    value(verify(payload)?, |value| Reader::new(value, longest))
}

/// Like [`decode`], but takes the memory for the value by `take_memory`.
///
/// # Errors
/// [`DumpError`].
pub fn decode_charged<'a>(
    payload: &'a [u8],
    longest: usize,
    take_memory: &'a mut TakeMemory<'a>,
) -> Result<Object, DumpError> {
    value(verify(payload)?, |value| Reader::charged(value, longest, take_memory))
}

/// Like [`decode`], but also accepts newer versions if the type is known.
///
/// # Errors
/// [`DumpError`].
pub fn decode_any_version(payload: &[u8], longest: usize) -> Result<Object, DumpError> {
    value(open(payload)?, |value| Reader::new(value, longest))
}

/// Whether a payload has a value of a module type.
pub fn is_of_module(payload: &[u8]) -> bool {
    payload.first() == Some(&read::kind::MODULE)
}

/// Whether a payload of this server has a stream with idempotent producers.
pub fn has_producers(payload: &[u8]) -> bool {
    payload.first() == Some(&read::kind::STREAM_4)
}

fn value<'a>(
    (body, version): (&'a [u8], u16),
    reader: impl FnOnce(&'a [u8]) -> Reader<'a>,
) -> Result<Object, DumpError> {
    let (number, value) = body.split_first().ok_or(DumpError::Format)?;
    let kind = Dialect::of_version(version).kind(*number).ok_or(DumpError::Format)?;
    let mut reader = reader(value);
    // Only the module that has written a value knows whether it is malformed.
    let may_be_unknown =
        kind == read::kind::MODULE || (*number > read::kind::STREAM_5 && version >= NEWEST_VERSION);
    let object = read::object(kind, &mut reader).ok_or_else(|| match reader.lacks_memory() {
        true => DumpError::Memory,
        false if may_be_unknown || reader.is_too_long() => DumpError::Unsupported,
        false => DumpError::Format,
    })?;
    validity::check(&object).map_or(Err(DumpError::Format), |()| Ok(object))
}

/// Checks the version and the checksum. Returns the bytes before them, and the version.
fn verify(payload: &[u8]) -> Result<(&[u8], u16), DumpError> {
    match open(payload)? {
        opened @ (_, ..=NEWEST_VERSION | Dialect::VALKEY_9) => Ok(opened),
        _ => Err(DumpError::VersionOrChecksum),
    }
}

/// Checks the checksum. Returns the bytes before the version, and the version.
fn open(payload: &[u8]) -> Result<(&[u8], u16), DumpError> {
    let (covered, checksum) = payload.split_last_chunk().ok_or(DumpError::VersionOrChecksum)?;
    let (body, version) = covered.split_last_chunk().ok_or(DumpError::VersionOrChecksum)?;
    if crc64::checksum(covered) != u64::from_le_bytes(*checksum) {
        return Err(DumpError::VersionOrChecksum);
    }
    Ok((body, u16::from_le_bytes(*version)))
}

/// Appends the version and the checksum.
fn seal(mut body: Vec<u8>, version: u16) -> Vec<u8> {
    body.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64::checksum(&body);
    body.extend_from_slice(&checksum.to_le_bytes());
    body
}

#[cfg(test)]
mod tests;
