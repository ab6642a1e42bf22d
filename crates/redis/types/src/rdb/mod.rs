//! Redis's serialization format, which `DUMP` and `RESTORE` use to exchange values with Redis.
//!
//! ```text
//!  ┌──────┬──────────────────────────────┬──────────────┬──────────────┐
//!  │ type │ value                        │ version      │ CRC64        │  little-endian
//!  │      │                              │ 2 bytes      │ 8 bytes      │
//!  └──────┴──────────────────────────────┴──────────────┴──────────────┘
//! ```
//!
//! The value is encoded as in an RDB file, and the checksum covers everything before it. For
//! maximum compatibility, `DUMP` uses the oldest RDB type that can represent the value, along with
//! the version that introduced that type, so every later release accepts the payload. `RESTORE`
//! reads all types up to RDB version 14 (Redis 2.6 to 8.8) and those of Valkey 9.
//!
//! As in Redis, `RESTORE` ignores any bytes between the value and the version.
//!
//! ```text
//!  string     encodes and decodes lengths and strings
//!  listpack   decodes listpacks
//!  ziplist    decodes ziplists, intsets and zipmaps
//!  read       decodes a value of any type
//!  write      encodes a value of any type
//!  stream     encodes and decodes streams
//!  module     encodes and decodes module-type values
//!  object     represents decoded values as plain data
//!  file       reads and writes whole files, such as dump.rdb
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
mod stream_fragments;
mod string;
mod suggestions;
mod write;
mod ziplist;

pub use file::{
    RdbEntry, RdbError, RdbItem, RdbReader, RdbValue, RdbWriter, SpoolFile, UnsupportedRdbData,
    is_rdb_file,
};
pub use functions::{decode_functions, encode_functions};
pub use library::catalog_entry_from_library;
pub use module::{ModuleField, ModuleReader};
pub use object::{
    Consumer, ConsumerGroup, EntryId, HashField, Object, PendingEntry, Stream, StreamEntries,
    StreamEntry,
};
pub(crate) use stream_fragments::FragmentBuilder;
pub use stream_fragments::{MAX_FRAGMENT_ITEMS, is_fragment_command};
pub use string::ReserveMemoryFn;
pub use write::{
    Format, convert_stream_to_redis_6, encode, encode_for_valkey, encode_lossless, encode_string,
    encode_with_format,
};

use read::RdbDialect;
use string::Reader;

use crate::validity;

/// The newest RDB version that `RESTORE` accepts, which is written by Redis 8.8.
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
    /// The value may be valid for Redis, but it is too large for this server or has an unsupported
    /// type.
    #[error("Bad data format")]
    Unsupported,
    /// Decoding the value needs more memory than remains in the budget shared by all clients.
    #[error("The value needs more memory than is left for clients (maxmemory-clients)")]
    Memory,
    /// The payload was made by `DUMP`, and not by `FUNCTION DUMP`.
    #[error("given type is not a function")]
    NotAFunction,
}

/// Decodes a `DUMP` payload, whose strings may total at most `max_string_bytes` bytes.
///
/// # Errors
/// Returns a [`DumpError`] if the payload is corrupt, malformed or unsupported.
pub fn decode(payload: &[u8], max_string_bytes: usize) -> Result<Object, DumpError> {
    value(verify(payload)?, |value| Reader::new(value, max_string_bytes))
}

/// Like [`decode`], but reserves the memory for the value through `take_memory`.
///
/// # Errors
/// Returns a [`DumpError`] if the payload is invalid or a reservation is denied.
pub fn decode_with_memory_accounting<'a>(
    payload: &'a [u8],
    longest: usize,
    take_memory: &'a mut ReserveMemoryFn<'a>,
) -> Result<Object, DumpError> {
    value(verify(payload)?, |value| Reader::with_memory_accounting(value, longest, take_memory))
}

/// Like [`decode`], but also accepts newer RDB versions if the value's type is known.
///
/// # Errors
/// Returns a [`DumpError`] if the payload is corrupt, malformed or unsupported.
pub fn decode_any_version(payload: &[u8], max_string_bytes: usize) -> Result<Object, DumpError> {
    value(open(payload)?, |value| Reader::new(value, max_string_bytes))
}

/// Returns whether a `DUMP` payload contains a module-type value.
pub fn is_module_payload(payload: &[u8]) -> bool {
    payload.first() == Some(&read::kind::MODULE)
}

/// Returns whether a `DUMP` payload written by this server contains a stream with idempotent
/// producers.
pub fn has_idempotent_producers(payload: &[u8]) -> bool {
    payload.first() == Some(&read::kind::STREAM_4)
}

fn value<'a>(
    (body, version): (&'a [u8], u16),
    reader: impl FnOnce(&'a [u8]) -> Reader<'a>,
) -> Result<Object, DumpError> {
    let (number, value) = body.split_first().ok_or(DumpError::Format)?;
    let kind =
        RdbDialect::from_version(version).internal_type_code(*number).ok_or(DumpError::Format)?;
    let mut reader = reader(value);
    // Report an unparsable module value as unsupported, because only the module that wrote it can
    // tell whether it is malformed.
    let may_be_unknown =
        kind == read::kind::MODULE || (*number > read::kind::STREAM_5 && version >= NEWEST_VERSION);
    let object =
        read::read_object(kind, &mut reader).ok_or_else(|| match reader.ran_out_of_memory() {
            true => DumpError::Memory,
            false if may_be_unknown || reader.exceeded_length_limit() => DumpError::Unsupported,
            false => DumpError::Format,
        })?;
    validity::validate_object(&object).map_or(Err(DumpError::Format), |()| Ok(object))
}

/// Verifies a payload's version and checksum, and returns its body and version.
fn verify(payload: &[u8]) -> Result<(&[u8], u16), DumpError> {
    match open(payload)? {
        opened @ (_, ..=NEWEST_VERSION | RdbDialect::VALKEY_9) => Ok(opened),
        _ => Err(DumpError::VersionOrChecksum),
    }
}

/// Verifies a payload's checksum, and returns its body and version.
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
