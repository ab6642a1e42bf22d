//! Serializes function libraries for `FUNCTION DUMP` and `FUNCTION RESTORE`.

use super::library::{catalog_entry_from_library, encode_as_library};
use super::string::{Reader, write_length};
use super::{DumpError, seal, verify};
use crate::catalog::CatalogEntry;

/// The RDB opcode that introduces a function library.
const FUNCTION: u8 = 245;
/// The RDB version of the first Redis release that supports functions.
const VERSION: u16 = 10;

/// Serializes catalog entries as function libraries in a `FUNCTION DUMP` payload.
pub fn encode_functions(entries: &[CatalogEntry]) -> Vec<u8> {
    let mut out = Vec::new();
    for code in entries.iter().map(encode_as_library) {
        out.push(FUNCTION);
        write_length(&mut out, code.len() as u64);
        out.extend_from_slice(&code);
    }
    seal(out, VERSION)
}

/// Decodes the libraries in a `FUNCTION DUMP` payload.
///
/// # Errors
/// Fails if the payload is malformed or contains anything other than libraries. Returns
/// [`DumpError::Unsupported`] if the decoded entries would take more than `max_bytes` in total.
pub fn decode_functions(payload: &[u8], max_bytes: usize) -> Result<Vec<CatalogEntry>, DumpError> {
    let mut remaining = max_bytes;
    let (mut rest, _) = verify(payload)?;
    let mut entries = Vec::new();
    while let Some((kind, body)) = rest.split_first() {
        if *kind != FUNCTION {
            return Err(DumpError::NotAFunction);
        }
        let mut reader = Reader::new(body, remaining);
        let entry = match reader.read_string() {
            Some(code) => {
                remaining -= code.len();
                catalog_entry_from_library(code.into_owned())
            }
            None if reader.exceeded_length_limit() => return Err(DumpError::Unsupported),
            None => return Err(DumpError::Format),
        };
        let strings = match &entry {
            CatalogEntry::Library(_) => 0,
            CatalogEntry::Index(index) => {
                index.aliases.len() + index.words.len() + 2 * index.synonyms.len()
            }
            CatalogEntry::Dictionary(dictionary) => dictionary.terms.len(),
        };
        let overhead = size_of::<CatalogEntry>() + strings * size_of::<Vec<u8>>();
        remaining = remaining.checked_sub(overhead).ok_or(DumpError::Unsupported)?;
        entries.push(entry);
        rest = reader.remaining_bytes();
    }
    Ok(entries)
}
